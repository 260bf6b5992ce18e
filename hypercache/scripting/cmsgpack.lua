-- MessagePack, compatible with lua-cmsgpack: strings as raw bytes, integers in their shortest form, 16 nesting levels.

local tools, host = ...

local next, rawget, select, type, unpack = next, rawget, select, type, unpack
local byte, char, format, sub = string.byte, string.char, string.format, string.sub
local concat, floor = table.concat, math.floor
local fail, expected, whole = tools.fail, tools.expected, tools.whole

local NESTING_MAX = 16
local INT_MAX = 2 ^ 31 - 1

local function short(number)
  return char(floor(number / 256) % 256, number % 256)
end

local function long(number)
  return char(floor(number / 2 ^ 24) % 256, floor(number / 65536) % 256, floor(number / 256) % 256, number % 256)
end

-- Return the header of a string, array or map: one byte, or a type byte and a length of 2 or 4 bytes.
local function head(count, small, small_max, mark16, mark32)
  if count <= small_max then
    return char(small + count)
  elseif count <= 0xFFFF then
    return char(mark16) .. short(count)
  end
  return char(mark32) .. long(count)
end

-- Packing

local function pack_text(text)
  local size = #text
  if size > 31 and size < 256 then
    return char(0xD9, size) .. text
  end
  return head(size, 0xA0, 31, 0xDA, 0xDB) .. text
end

local function pack_number(number)
  if number < -2 ^ 63 or number >= 2 ^ 63 or floor(number) ~= number then
    return host.packed_float(number)
  elseif number >= 0 then
    if number < 128 then
      return char(number)
    elseif number < 256 then
      return char(0xCC, number)
    elseif number < 65536 then
      return char(0xCD) .. short(number)
    elseif number < 2 ^ 32 then
      return char(0xCE) .. long(number)
    end
    return char(0xCF) .. long(floor(number / 2 ^ 32)) .. long(number % 2 ^ 32)
  elseif number >= -32 then
    return char(256 + number)
  elseif number >= -128 then
    return char(0xD0, 256 + number)
  elseif number >= -32768 then
    return char(0xD1) .. short(number)
  elseif number >= -2 ^ 31 then
    return char(0xD2) .. long(number)
  end
  return char(0xD3) .. long(floor(number / 2 ^ 32)) .. long(number % 2 ^ 32)
end

local function is_array(value)
  local longest, count = 0, 0
  for key in next, value do
    if type(key) ~= 'number' or key <= 0 or key > INT_MAX or floor(key) ~= key then
      return false
    end
    longest = key > longest and key or longest
    count = count + 1
  end
  return longest == count, count
end

local function pack(value, level)
  local kind = type(value)
  if kind == 'string' then
    return pack_text(value)
  elseif kind == 'number' then
    return pack_number(value)
  elseif kind == 'boolean' then
    return value and '\195' or '\194'
  elseif kind ~= 'table' or level == NESTING_MAX then
    return '\192'
  end
  local pieces = {''}
  local array, count = is_array(value)
  if array then
    for place = 1, count do
      pieces[place + 1] = pack(value[place], level + 1)
    end
    pieces[1] = head(count, 0x90, 15, 0xDC, 0xDD)
  else
    for key, content in tools.ordered(value) do
      pieces[#pieces + 1] = pack(key, level + 1)
      pieces[#pieces + 1] = pack(content, level + 1)
    end
    pieces[1] = head((#pieces - 1) / 2, 0x80, 15, 0xDE, 0xDF)
  end
  return concat(pieces)
end

-- Unpacking: `data` is consumed up to `at`.

local data, at = '', 1

-- Read the next bytes as an unsigned integer.
local function number_of(size)
  local first, second, third, fourth = byte(data, at, at + size - 1)
  if (size == 1 and not first) or (size == 2 and not second) or (size == 4 and not fourth) then
    fail('Missing bytes in input.')
  end
  at = at + size
  if size == 1 then
    return first
  elseif size == 2 then
    return first * 256 + second
  end
  return first * 2 ^ 24 + second * 65536 + third * 256 + fourth
end

local function signed(size)
  local number, range = number_of(size), 2 ^ (8 * size)
  return number >= range / 2 and number - range or number
end

-- An unsigned integer is interpreted as signed here, as in lua-cmsgpack.
local function wide()
  local above = signed(4)
  return above * 2 ^ 32 + number_of(4)
end

local function text_of(size)
  if at + size - 1 > #data then
    fail('Missing bytes in input.')
  end
  at = at + size
  return sub(data, at - size, at - 1)
end

local unpack_one

local function array_of(count)
  local array = {}
  for place = 1, count do
    array[place] = unpack_one()
  end
  return array
end

local function map_of(count)
  local map = {}
  for _ = 1, count do
    local key = unpack_one()
    map[key] = unpack_one()
  end
  return map
end

local forms = {
  [0xC0] = function() return nil end,
  [0xC2] = function() return false end,
  [0xC3] = function() return true end,
  [0xCA] = function() return host.float_of('>f', text_of(4)) end,
  [0xCB] = function() return host.float_of('>d', text_of(8)) end,
  [0xCC] = function() return number_of(1) end,
  [0xCD] = function() return number_of(2) end,
  [0xCE] = function() return number_of(4) end,
  [0xCF] = wide,
  [0xD0] = function() return signed(1) end,
  [0xD1] = function() return signed(2) end,
  [0xD2] = function() return signed(4) end,
  [0xD3] = wide,
  [0xD9] = function() return text_of(number_of(1)) end,
  [0xDA] = function() return text_of(number_of(2)) end,
  [0xDB] = function() return text_of(number_of(4)) end,
  [0xDC] = function() return array_of(number_of(2)) end,
  [0xDD] = function() return array_of(number_of(4)) end,
  [0xDE] = function() return map_of(number_of(2)) end,
  [0xDF] = function() return map_of(number_of(4)) end,
}

function unpack_one()
  local mark = number_of(1)
  if mark < 0x80 then
    return mark
  elseif mark < 0x90 then
    return map_of(mark - 0x80)
  elseif mark < 0xA0 then
    return array_of(mark - 0x90)
  elseif mark < 0xC0 then
    return text_of(mark - 0xA0)
  elseif mark >= 0xE0 then
    return mark - 256
  elseif not forms[mark] then
    fail('Bad data format in input.')
  end
  return forms[mark]()
end

local function unpack_some(text, limit, offset)
  if offset < 0 or limit < 0 then
    fail(format('Invalid request to unpack with offset of %d and limit of %d.', offset, #text))
  elseif offset > #text then
    fail(format('Start offset %d greater than input length %d.', offset, #text))
  end
  data, at = text, offset + 1
  local values, count = {}, 0
  while at <= #text and count < limit do
    count = count + 1
    values[count] = unpack_one()
  end
  data = ''
  return at > #text and -1 or at - 1, values, count
end

local function text_argument(name, text)
  if type(text) ~= 'string' and type(text) ~= 'number' then
    expected(name, 1, 'string', text)
  end
  return text .. ''
end

local cmsgpack = {_NAME = 'cmsgpack', _VERSION = 'lua-cmsgpack 0.4.0'}

function cmsgpack.pack(...)
  local count = select('#', ...)
  if count == 0 then
    fail("bad argument #0 to 'pack' (MessagePack pack needs input.)")
  end
  local pieces = {}
  for place = 1, count do
    pieces[place] = pack((select(place, ...)), 0)
  end
  return concat(pieces)
end

function cmsgpack.unpack(text)
  local _, values, count = unpack_some(text_argument('unpack', text), INT_MAX, 0)
  return unpack(values, 1, count)
end

function cmsgpack.unpack_one(text, offset)
  text = text_argument('unpack_one', text)
  local after, values, count = unpack_some(text, 1, offset == nil and 0 or whole('unpack_one', 2, offset))
  return after, unpack(values, 1, count)
end

function cmsgpack.unpack_limit(text, limit, offset)
  text = text_argument('unpack_limit', text)
  limit, offset = whole('unpack_limit', 2, limit), offset == nil and 0 or whole('unpack_limit', 3, offset)
  if limit == 0 and offset == 0 then
    return cmsgpack.unpack(text)
  end
  local after, values, count = unpack_some(text, limit, offset)
  return after, unpack(values, 1, count)
end

return cmsgpack
