-- `string.format` as in Lua 5.1.
--
-- LuaJIT's own conversion of floats is wrong for some numbers, such as 1e-153 with `%.2f` and 25e9 with `%.0e`. Its `%s` and `%q`
-- differ too. So those arguments are converted first, and LuaJIT gets a layout that has `%s` in their place.

local tools, cache = ...

local select, type, unpack = select, type, unpack
local find, format, gsub, match, sub = string.find, string.format, string.gsub, string.match, string.sub
local fail, expected, format_float, to_number = tools.fail, tools.expected, tools.format_float, tools.to_number

local CACHED_LAYOUTS_MAX = 256
local CACHED_LAYOUT_BYTES_MAX = 1024
local FLAGS_MAX = 5
-- Lua 5.1 passes a shorter string to sprintf(3), which stops at a NUL.
local WHOLE_STRING_BYTES_MIN = 100

local QUOTED = {['"'] = '\\"', ['\\'] = '\\\\', ['\n'] = '\\\n', ['\r'] = '\\r', ['\0'] = '\\000'}

local function number_of(value, place)
  return type(value) == 'number' and value or to_number(value) or expected('format', place, 'number', value)
end

local function text_of(value, place)
  return type(value) == 'string' and value or type(value) == 'number' and value .. '' or expected('format', place, 'string', value)
end

local function until_nul(text)
  local ending = find(text, '\0', 1, true)
  return ending and sub(text, 1, ending - 1) or text
end

local function float(value, place, conversion)
  local number = number_of(value, place)
  -- lupa would pass -0 to Python as 0, and Python pads an infinity with zeros.
  return number ~= 0 and number - number == 0 and format_float(conversion, number) or format(conversion, number)
end

local function character(value, place, conversion)
  return until_nul(format(conversion, number_of(value, place)))
end

local function quoted(value, place)
  return '"' .. gsub(text_of(value, place), '["\\\n\r%z]', QUOTED) .. '"'
end

local function text(value, place, conversion)
  value = text_of(value, place)
  if #value >= WHOLE_STRING_BYTES_MIN and not find(conversion, '.', 1, true) then
    return value
  end
  return until_nul(value)
end

local CONVERTERS = {
  d = number_of, i = number_of, o = number_of, u = number_of, x = number_of, X = number_of,
  e = float, E = float, f = float, g = float, G = float, c = character, q = quoted, s = text,
}

-- Return the layout for LuaJIT, the function that converts each argument, and its conversion specification.
local function plan_of(layout)
  local converters, conversions = {}, {}
  local own = gsub(text_of(layout, 1), '%%([-+ #0]*)(%d*%.?%d*)(.?)', function(flags, sizes, letter)
    local conversion, converter = '%' .. flags .. sizes .. letter, CONVERTERS[letter]
    if conversion == '%%' then
      return nil
    elseif #flags > FLAGS_MAX then
      fail('invalid format (repeated flags)')
    elseif match(sizes, '%d%d%d') then
      fail('invalid format (width or precision too long)')
    elseif not converter then
      fail("invalid option '%" .. letter .. "' to 'format'")
    end
    converters[#converters + 1], conversions[#conversions + 1] = converter, conversion
    return converter ~= number_of and converter ~= text and '%s' or nil
  end)
  return {layout = own, converters = converters, conversions = conversions}
end

local plans = cache(plan_of, CACHED_LAYOUTS_MAX, CACHED_LAYOUT_BYTES_MAX)

return function(layout, ...)
  local plan = plans[layout]
  local converters, conversions, arguments = plan.converters, plan.conversions, {...}
  local count = #converters
  if select('#', ...) < count then
    fail(format("bad argument #%d to 'format' (no value)", select('#', ...) + 2))
  end
  for index = 1, count do
    arguments[index] = converters[index](arguments[index], index + 1, conversions[index])
  end
  return format(plan.layout, unpack(arguments, 1, count))
end
