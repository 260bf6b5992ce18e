-- JSON, compatible with lua-cjson including its limits and error messages.
--
-- The compiled core handles common, valid input (`lua_json.pxi`). This file handles the rest, and all input if the core cannot attach.

local tools, core = ...

local next, rawget, select, tonumber, tostring, type = next, rawget, select, tonumber, tostring, type
local byte, char, find, format, gsub, sub = string.byte, string.char, string.find, string.format, string.gsub, string.sub
local concat, floor, huge = table.concat, math.floor, math.huge
local fail, expected, ordered, format_float, to_number = tools.fail, tools.expected, tools.ordered, tools.format_float, tools.to_number
local encode_json, decode_json = core.encode_json, core.decode_json

local INT_MAX = 2 ^ 31 - 1
local null = newproxy()

local function beyond(name, place, why)
  fail(format("bad argument #%d to '%s' (%s)", place, name, why))
end

-- The interrupt counts instructions, and a call of the core is only one. So it also runs after this many bytes.
local INTERRUPT_BYTES = 2 ^ 18
local handled_bytes = 0

local function handled(size)
  handled_bytes = handled_bytes + size
  if handled_bytes > INTERRUPT_BYTES then
    handled_bytes = 0
    tools.tick()
  end
end

-- Encoding

local escapes = {['"'] = '\\"', ['\\'] = '\\\\', ['/'] = '\\/', ['\b'] = '\\b', ['\t'] = '\\t', ['\n'] = '\\n', ['\f'] = '\\f', ['\r'] = '\\r'}
for code = 0, 127 do
  if (code < 32 or code == 127) and not escapes[char(code)] then
    escapes[char(code)] = format('\\u%04x', code)
  end
end

local function quoted(text)
  return '"' .. gsub(text, '[%c%z"\\/]', escapes) .. '"'
end

local function unfit(value, why)
  fail('Cannot serialise ' .. type(value) .. ': ' .. why)
end

local function number_text(number, settings)
  if number ~= number or number == huge or number == -huge then
    if settings.encode_invalid_numbers == false then
      unfit(number, 'must not be NaN or Inf')
    elseif settings.encode_invalid_numbers == 'null' then
      return 'null'
    elseif number ~= number then
      return 'nan'
    end
  elseif settings.precision < 14 and number ~= 0 then
    -- LuaJIT rounds some ties wrongly at a lower precision.
    return format_float(settings.number_format, number)
  end
  return format(settings.number_format, number)
end

-- Return the length of an array, or nil if the table is not an array.
local function length_of(value, settings)
  local longest, count = 0, 0
  for key in next, value do
    if type(key) ~= 'number' or key < 1 or floor(key) ~= key then
      return nil
    end
    longest = key > longest and key or longest
    count = count + 1
  end
  if settings.sparse_ratio > 0 and longest > count * settings.sparse_ratio and longest > settings.sparse_safe then
    if not settings.sparse_convert then
      unfit(value, 'excessively sparse array')
    end
    return nil
  end
  return longest > 0 and longest or nil
end

local write

local function write_table(value, settings, depth)
  if depth > settings.encode_max_depth then
    fail(format('Cannot serialise, excessive nesting (%d)', depth))
  end
  local pieces, length = {}, length_of(value, settings)
  if length then
    for place = 1, length do
      pieces[place] = write(rawget(value, place), settings, depth)
    end
    return '[' .. concat(pieces, ',') .. ']'
  end
  for key, content in ordered(value) do
    local name
    if type(key) == 'number' then
      name = '"' .. number_text(key, settings) .. '"'
    elseif type(key) == 'string' then
      name = quoted(key)
    else
      unfit(key, 'table key must be a number or string')
    end
    pieces[#pieces + 1] = name .. ':' .. write(content, settings, depth)
  end
  return '{' .. concat(pieces, ',') .. '}'
end

function write(value, settings, depth)
  local kind = type(value)
  if kind == 'string' then
    return quoted(value)
  elseif kind == 'number' then
    return number_text(value, settings)
  elseif kind == 'table' then
    return write_table(value, settings, depth + 1)
  elseif kind == 'boolean' then
    return value and 'true' or 'false'
  elseif value == nil or value == null then
    return 'null'
  end
  unfit(value, 'type not supported')
end

-- Decoding: `text` is consumed up to `at`, and the current token starts at `from`.

local text, at, from, options, depth = '', 1, 1, nil, 0

local marks = {
  [byte('{')] = 'T_OBJ_BEGIN', [byte('}')] = 'T_OBJ_END', [byte('[')] = 'T_ARR_BEGIN', [byte(']')] = 'T_ARR_END',
  [byte(',')] = 'T_COMMA', [byte(':')] = 'T_COLON',
}
local letters = {b = '\b', t = '\t', n = '\n', f = '\f', r = '\r', ['"'] = '"', ['\\'] = '\\', ['/'] = '/'}

local function broken(why)
  from = at
  return 'T_ERROR', why
end

local function utf8(code)
  if code < 0x80 then
    return char(code)
  elseif code < 0x800 then
    return char(0xC0 + floor(code / 64), 0x80 + code % 64)
  elseif code < 0x10000 then
    return char(0xE0 + floor(code / 4096), 0x80 + floor(code / 64) % 64, 0x80 + code % 64)
  end
  return char(0xF0 + floor(code / 262144), 0x80 + floor(code / 4096) % 64, 0x80 + floor(code / 64) % 64, 0x80 + code % 64)
end

-- Return the code unit of the ``\uXXXX`` escape at `at`.
local function unit()
  return find(text, '^\\u%x%x%x%x', at) and tonumber(sub(text, at + 2, at + 5), 16)
end

-- Consume the ``\uXXXX`` escape at `at`, including its low surrogate if any, and return the character.
local function unicode()
  local code = unit()
  if not code or (code >= 0xDC00 and code < 0xE000) then
    return nil
  end
  at = at + 6
  if code >= 0xD800 and code < 0xDC00 then
    local second = unit()
    if not second or second < 0xDC00 or second >= 0xE000 then
      at = at - 6
      return nil
    end
    at = at + 6
    code = (code - 0xD800) * 1024 + second - 0xDC00 + 0x10000
  end
  return utf8(code)
end

local function read_string()
  at = at + 1
  local finish = find(text, '["\\]', at)
  if finish and byte(text, finish) == 34 then
    local value = sub(text, at, finish - 1)
    at = finish + 1
    return 'T_STRING', value
  end
  local pieces = {}
  while finish do
    pieces[#pieces + 1] = sub(text, at, finish - 1)
    at = finish
    if byte(text, at) == 34 then
      at = at + 1
      return 'T_STRING', concat(pieces)
    end
    local letter = sub(text, at + 1, at + 1)
    if letter == 'u' then
      local piece = unicode()
      if not piece then
        return broken('invalid unicode escape code')
      end
      pieces[#pieces + 1] = piece
    elseif letters[letter] then
      pieces[#pieces + 1] = letters[letter]
      at = at + 2
    else
      return broken('invalid escape code')
    end
    finish = find(text, '["\\]', at)
  end
  at = #text + 1
  return broken('unexpected end of string')
end

-- Return whether the text at `at` begins as a number that strtod(3) accepts but JSON does not.
local function is_odd_number()
  return find(text, '^%+', at) or find(text, '^-?0[%dxX]', at) or find(text, '^-?[iI][nN][fF]', at) or find(text, '^-?[nN][aA][nN]', at)
end

-- The numbers of strtod(3) without their sign: the pattern of the beginning, and that of what may follow it.
local NUMBERS = {
  {'^0[xX]%x+%.?%x*', '^[pP][+-]?%d+'}, {'^0[xX]%.%x+', '^[pP][+-]?%d+'},
  {'^%d+%.?%d*', '^[eE][+-]?%d+'}, {'^%.%d+', '^[eE][+-]?%d+'},
  {'^[iI][nN][fF]', '^[iI][nN][iI][tT][yY]'}, {'^[nN][aA][nN]', '^%([%w_]*%)'},
}

local function read_number()
  if not options.decode_invalid_numbers and is_odd_number() then
    return broken('invalid number')
  end
  local start = find(text, '^[+-]', at) and at + 1 or at
  for index = 1, #NUMBERS do
    local _, finish = find(text, NUMBERS[index][1], start)
    if finish then
      local _, longer = find(text, NUMBERS[index][2], finish + 1)
      at = (longer or finish) + 1
      return 'T_NUMBER', to_number(sub(text, from, at - 1)) or tonumber(sub(text, from, finish))
    end
  end
  return broken('invalid number')
end

local function token()
  at = find(text, '[^ \t\r\n]', at) or #text + 1
  from = at
  local code = byte(text, at)
  local mark = marks[code]
  if mark then
    at = at + 1
    return mark
  elseif code == 34 then
    return read_string()
  elseif not code then
    return 'T_END'
  elseif code == 45 or (code >= 48 and code <= 57) then
    return read_number()
  elseif sub(text, at, at + 3) == 'true' then
    at = at + 4
    return 'T_BOOLEAN', true
  elseif sub(text, at, at + 4) == 'false' then
    at = at + 5
    return 'T_BOOLEAN', false
  elseif sub(text, at, at + 3) == 'null' then
    at = at + 4
    return 'T_NULL', null
  elseif options.decode_invalid_numbers and is_odd_number() then
    return read_number()
  end
  return broken('invalid token')
end

local function unexpected(wanted, kind, value)
  fail(format('Expected %s but found %s at character %d', wanted, kind == 'T_ERROR' and value or kind, from))
end

local function descend()
  depth = depth + 1
  if depth > options.decode_max_depth then
    fail(format('Found too many nested data structures (%d) at character %d', depth, at - 1))
  end
end

local read

local function read_object()
  descend()
  local object = {}
  local kind, key = token()
  while kind ~= 'T_OBJ_END' do
    if kind ~= 'T_STRING' then
      unexpected('object key string', kind, key)
    end
    local colon, value = token()
    if colon ~= 'T_COLON' then
      unexpected('colon', colon, value)
    end
    object[key] = read(token())
    kind, value = token()
    if kind == 'T_COMMA' then
      kind, key = token()
      if kind == 'T_OBJ_END' then
        unexpected('object key string', kind)
      end
    elseif kind ~= 'T_OBJ_END' then
      unexpected('comma or object end', kind, value)
    end
  end
  depth = depth - 1
  return object
end

local function read_array()
  descend()
  local array, count = {}, 0
  local kind, value = token()
  if kind ~= 'T_ARR_END' then
    repeat
      count = count + 1
      array[count] = read(kind, value)
      kind, value = token()
      if kind == 'T_COMMA' then
        kind, value = token()
      elseif kind ~= 'T_ARR_END' then
        unexpected('comma or array end', kind, value)
      else
        break
      end
    until false
  end
  depth = depth - 1
  return array
end

function read(kind, value)
  if value ~= nil and kind ~= 'T_ERROR' then
    return value
  elseif kind == 'T_OBJ_BEGIN' then
    return read_object()
  elseif kind == 'T_ARR_BEGIN' then
    return read_array()
  end
  unexpected('value', kind, value)
end

-- The module

local function settable(settings, name, field, least, most)
  return function(...)
    local value = ...
    if select('#', ...) > 1 then
      beyond(name, 2, 'found too many arguments')
    elseif value ~= nil then
      local number = tonumber(value)
      if not number then
        expected(name, 1, 'number', value)
      elseif number < least or number > most then
        beyond(name, 1, format('expected integer between %d and %d', least, most))
      end
      settings[field] = floor(number)
    end
    return settings[field]
  end
end

local function switch(settings, name, field, others)
  return function(...)
    local value = ...
    if select('#', ...) > 1 then
      beyond(name, 2, 'found too many arguments')
    elseif value == 'on' or value == 'off' then
      settings[field] = value == 'on'
    elseif type(value) == 'boolean' or (value ~= nil and value == others) then
      settings[field] = value
    elseif value ~= nil then
      beyond(name, 1, "invalid option '" .. tostring(value) .. "'")
    end
    return settings[field]
  end
end

local function module()
  local settings = {
    sparse_convert = false, sparse_ratio = 2, sparse_safe = 10, encode_max_depth = 1000, decode_max_depth = 1000,
    encode_invalid_numbers = false, decode_invalid_numbers = true, keep_buffer = true, precision = 14, number_format = '%.14g',
  }
  local cjson = {
    null = null, _NAME = 'cjson', _VERSION = '2.1.0', new = module,
    encode_max_depth = settable(settings, 'encode_max_depth', 'encode_max_depth', 1, INT_MAX),
    decode_max_depth = settable(settings, 'decode_max_depth', 'decode_max_depth', 1, INT_MAX),
    encode_keep_buffer = switch(settings, 'encode_keep_buffer', 'keep_buffer'),
    encode_invalid_numbers = switch(settings, 'encode_invalid_numbers', 'encode_invalid_numbers', 'null'),
    decode_invalid_numbers = switch(settings, 'decode_invalid_numbers', 'decode_invalid_numbers'),
  }

  local precision = settable(settings, 'encode_number_precision', 'precision', 1, 14)
  function cjson.encode_number_precision(...)
    settings.number_format = '%.' .. precision(...) .. 'g'
    return settings.precision
  end

  local convert = switch(settings, 'encode_sparse_array', 'sparse_convert')
  local ratio = settable(settings, 'encode_sparse_array', 'sparse_ratio', 0, INT_MAX)
  local safe = settable(settings, 'encode_sparse_array', 'sparse_safe', 0, INT_MAX)
  function cjson.encode_sparse_array(first, second, third)
    return convert(first), ratio(second), safe(third)
  end

  function cjson.encode(...)
    if select('#', ...) ~= 1 then
      beyond('encode', 1, 'expected 1 argument')
    end
    local encoded = encode_json
      and encode_json(..., null, settings.encode_max_depth, settings.precision, settings.sparse_ratio, settings.sparse_safe)
    if encoded then
      handled(#encoded)
      return encoded
    end
    return write((...), settings, 0)
  end

  function cjson.decode(...)
    local given = ...
    if select('#', ...) ~= 1 then
      beyond('decode', 1, 'expected 1 argument')
    elseif type(given) ~= 'string' and type(given) ~= 'number' then
      expected('decode', 1, 'string', given)
    end
    given = given .. ''
    if decode_json then
      local decoded = decode_json(given, null, settings.decode_max_depth)
      handled(#given)
      if decoded ~= nil then
        return decoded
      end
    end
    text, at, options, depth = given, 1, settings, 0
    local ending = find(text, '%z')
    if ending and ending < 3 and #text > 1 then
      fail('JSON parser does not support UTF-16 or UTF-32')
    elseif ending then
      text = sub(text, 1, ending - 1)
    end
    local value = read(token())
    local kind, rest = token()
    if kind ~= 'T_END' then
      unexpected('the end', kind, rest)
    end
    text = ''
    return value
  end

  return cjson
end

return module()
