-- Binary packing, compatible with Lua's struct library.

local tools, host = ...

local tonumber, type, unpack = tonumber, type, unpack
local byte, char, find, format, match, rep, reverse, sub = string.byte, string.char, string.find, string.format, string.match, string.rep, string.reverse, string.sub
local band, concat, floor = bit.band, table.concat, math.floor
local fail, expected, whole = tools.fail, tools.expected, tools.whole

local SIZE_MAX = 32
local ALIGNMENT = 8
local INT_MAX = 2 ^ 31 - 1
local sizes = {b = 1, h = 2, l = 8, t = 8, f = 4, d = 8, x = 1}

local function argument(name, place, why)
  fail(format("bad argument #%d to '%s' (%s)", place, name, why))
end

-- Call `take` with each format option, its size and its leading padding. `position` gives the current offset.
local function each(name, layout, position, take)
  local at, alignment, big = 1, 1, false
  local function count_or(otherwise)
    local digits = match(layout, '^%d+', at)
    if not digits then
      return otherwise
    end
    at = at + #digits
    if tonumber(digits) > INT_MAX then
      fail('integral size overflow')
    end
    return tonumber(digits)
  end
  while at <= #layout do
    local option = sub(layout, at, at)
    at = at + 1
    local size = find(option, '[bBhHlLTfdx]') and sizes[option:lower()]
    if option == 'c' then
      size = count_or(1)
    elseif option == 'i' or option == 'I' then
      size = count_or(4)
      if size > SIZE_MAX then
        fail(format('integral size %d is larger than limit of %d', size, SIZE_MAX))
      end
    end
    if size or option == 's' then
      local unit = size and size < alignment and size or alignment
      local padding = (not size or size == 0 or option == 'c') and 0 or band(unit - band(position(), unit - 1), unit - 1)
      take(option, size or 0, padding, big)
    elseif option == '>' or option == '<' then
      big = option == '>'
    elseif option == '!' then
      alignment = count_or(ALIGNMENT)
      local power = alignment
      while power > 1 and power % 2 == 0 do
        power = power / 2
      end
      if power ~= 1 then
        fail(format('alignment %d is not a power of 2', alignment))
      end
    elseif option ~= ' ' and not (name == 'size' and find(option, '%w')) then
      argument(name, 1, "invalid format option '" .. option .. "'")
    end
  end
end

local function layout_of(name, layout)
  if type(layout) ~= 'string' and type(layout) ~= 'number' then
    expected(name, 1, 'string', layout)
  end
  return match(layout .. '', '^[^%z]*')
end

-- 64 bits in two's complement, then zeros.
local function integer_text(number, size, big)
  number = number < 0 and -floor(-number) or floor(number)
  local above, below = floor(number / 2 ^ 32) % 2 ^ 32, number % 2 ^ 32
  local bytes = {}
  for place = 1, size do
    local part = place <= 4 and floor(below / 256 ^ (place - 1)) or place <= 8 and floor(above / 256 ^ (place - 5)) or 0
    bytes[place] = char(part % 256)
  end
  local text = concat(bytes)
  return big and reverse(text) or text
end

local function integer_of(text, signed, big)
  text = big and reverse(text) or text
  local above, below = 0, 0
  for place = 1, #text < 8 and #text or 8 do
    if place <= 4 then
      below = below + byte(text, place) * 256 ^ (place - 1)
    else
      above = above + byte(text, place) * 256 ^ (place - 5)
    end
  end
  local bits = #text < 8 and 8 * #text or 64
  if signed and bits > 0 then
    if bits <= 32 then
      below = below >= 2 ^ (bits - 1) and below - 2 ^ bits or below
    else
      above = above >= 2 ^ (bits - 33) and above - 2 ^ (bits - 32) or above
    end
  end
  return above * 2 ^ 32 + below
end

local struct = {}

function struct.pack(layout, ...)
  layout = layout_of('pack', layout)
  local given, next_one, total, pieces = {...}, 0, 0, {}
  local function add(text)
    pieces[#pieces + 1] = text
    total = total + #text
  end
  local function number()
    next_one = next_one + 1
    return tonumber(given[next_one]) or expected('pack', next_one + 1, 'number', given[next_one])
  end
  each('pack', layout, function() return total end, function(option, size, padding, big)
    add(rep('\0', padding))
    if option == 'x' then
      add('\0')
    elseif option == 'f' or option == 'd' then
      local value = number()
      -- lupa would pass -0 to Python as 0.
      local text = value == 0 and 1 / value < 0 and '\128' .. rep('\0', size - 1) or host.float_text('>' .. option, value)
      add(big and text or reverse(text))
    elseif option == 'c' or option == 's' then
      next_one = next_one + 1
      local text = given[next_one]
      if type(text) ~= 'string' and type(text) ~= 'number' then
        expected('pack', next_one + 1, 'string', text)
      end
      text = text .. ''
      if #text < size then
        argument('pack', next_one + 2, 'string too short')
      end
      add((size == 0 and text or sub(text, 1, size)) .. (option == 's' and '\0' or ''))
    else
      add(integer_text(number(), size, big))
    end
  end)
  return concat(pieces)
end

function struct.unpack(layout, data, position)
  layout = layout_of('unpack', layout)
  if type(data) ~= 'string' and type(data) ~= 'number' then
    expected('unpack', 2, 'string', data)
  end
  data = data .. ''
  local at, values, count = position == nil and 0 or whole('unpack', 3, position) - 1, {}, 0
  if at == -1 then
    argument('unpack', 3, 'offset must be 1 or greater')
  elseif layout ~= '' and (at < 0 or at > #data) then
    argument('unpack', 2, 'data string too short')
  end
  local function take(size)
    if not (size >= 0 and at <= #data - size) then
      argument('unpack', 2, 'data string too short')
    end
    at = at + size
    return sub(data, at - size + 1, at)
  end
  local function add(value)
    count = count + 1
    values[count] = value
  end
  each('unpack', layout, function() return at end, function(option, size, padding, big)
    at = at + padding
    local text = take(size)
    if option == 'f' or option == 'd' then
      add(host.float_of((big and '>' or '<') .. option, text))
    elseif option == 'c' then
      if size == 0 then
        local length = tonumber(values[count])
        if not length then
          fail("format 'c0' needs a previous size")
        end
        count = count - 1
        text = take(whole('unpack', 2, length))
      end
      add(text)
    elseif option == 's' then
      local ending = find(data, '%z', at + 1)
      if not ending then
        fail('unfinished string in data')
      end
      add(sub(data, at + 1, ending - 1))
      at = ending
    elseif option ~= 'x' then
      add(integer_of(text, option == option:lower(), big))
    end
  end)
  add(at + 1)
  return unpack(values, 1, count)
end

function struct.size(layout)
  local total = 0
  each('size', layout_of('size', layout), function() return total end, function(option, size, padding)
    if option == 's' or (option == 'c' and size == 0) then
      argument('size', 1, "option '" .. (option == 's' and 's' or 'c0') .. "' has no fixed size")
    end
    total = total + padding + size
  end)
  return total
end

return struct
