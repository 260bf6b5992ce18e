-- The standard library of Lua 5.1, made from LuaJIT's.
--
-- A wrapper ends in a tail call where it can: LuaJIT then reports a bad argument as if the script had called the function itself.

local tools = ...

local error, next, select, tonumber, tostring, type, unpack = error, next, select, tonumber, tostring, type, unpack
local byte, find, format, gsub, match = string.byte, string.find, string.format, string.gsub, string.match
local rep, sub, log, sort = string.rep, string.sub, math.log, table.sort
local create, resume, new_table = coroutine.create, coroutine.resume, require('table.new')
local fail, expected = tools.fail, tools.expected

local INT_MAX = 2 ^ 31 - 1

local function copied(library)
  local copy = {}
  for name, value in next, library do
    copy[name] = value
  end
  return copy
end

local strings, tables, maths, coroutines = copied(string), copied(table), copied(math), copied(coroutine)
strings.gfind, maths.mod = string.gmatch, math.fmod
tables.move, tables.new, coroutines.isyieldable = nil, nil, nil

-- Nested C calls
--
-- LuaJIT does not limit how deeply C functions and Lua functions call each other, so a script could overflow the C stack. Every
-- function through which that can happen is counted here, against the limit of Lua 5.1. Code that catches an error restores the
-- count. It is kept per coroutine, because one may yield inside `pcall` and be resumed at another depth.

local NESTING_MAX = 200

local depth, resumers_depth = 0, 0
local nesting = {}

function nesting.enter()
  if resumers_depth + depth >= NESTING_MAX then
    error('C stack overflow', 0)
  end
  depth = depth + 1
end

function nesting.depth()
  return depth
end

function nesting.restore(saved, ...)
  depth = saved
  return ...
end

-- Forget the calls of a script that has ended.
function nesting.reset()
  depth, resumers_depth = 0, 0
end

local enter, restore = nesting.enter, nesting.restore

function strings.gsub(text, pattern, replacement, count)
  if type(replacement) ~= 'function' and type(replacement) ~= 'table' then
    return gsub(text, pattern, replacement, count)
  end
  enter()
  return restore(depth - 1, gsub(text, pattern, replacement, count))
end

function tables.sort(...)
  enter()
  sort(...)
  depth = depth - 1
end

-- LuaJIT jumps to `__tostring` without a call, so `__tostring = tostring` would loop where no interrupt comes.
local function to_string(...)
  if type((...)) ~= 'table' then
    return tostring(...)
  end
  enter()
  return restore(depth - 1, (tostring(...)))
end

local function resumed(saved, resumers_saved, ...)
  depth, resumers_depth = saved, resumers_saved
  return ...
end

function coroutines.resume(routine, ...)
  if type(routine) ~= 'thread' then
    fail("bad argument #1 to 'resume' (coroutine expected)")
  end
  local saved, resumers_saved = depth, resumers_depth
  if resumers_saved + saved >= NESTING_MAX then
    return false, 'C stack overflow'
  end
  depth, resumers_depth = 0, resumers_saved + saved + 1
  return resumed(saved, resumers_saved, resume(routine, ...))
end

local function passed_on(done, ...)
  if not done then
    local fault = ...
    if type(fault) == 'string' then
      fail(fault)
    end
    error(fault, 0)
  end
  return ...
end

function coroutines.wrap(body)
  if type(body) ~= 'function' then
    expected('wrap', 1, 'function', body)
  end
  local routine = create(body)
  return function(...)
    return passed_on(coroutines.resume(routine, ...))
  end
end

-- Strings

-- Positions have 64 bits in Lua 5.1 and 32 in LuaJIT.
local function clamped(position)
  if type(position) ~= 'number' then
    return position
  end
  return position > INT_MAX and INT_MAX or position < -INT_MAX and -INT_MAX or position
end

function strings.sub(text, first, last)
  return sub(text, clamped(first), clamped(last))
end

function strings.byte(text, first, last)
  return byte(text, clamped(first), clamped(last))
end

function strings.find(text, pattern, first, is_plain)
  return find(text, pattern, clamped(first), is_plain)
end

function strings.match(text, pattern, first)
  return match(text, pattern, clamped(first))
end

-- Lua 5.1 ignores further arguments, such as the second result of `gsub` in `rep(s, gsub(...))`.
function strings.rep(text, count)
  return rep(text, clamped(count))
end

function maths.log(number)
  return log(number)
end

local QUOTED = {['"'] = '\\"', ['\\'] = '\\\\', ['\n'] = '\\\n', ['\r'] = '\\r', ['\0'] = '\\000'}

-- Return the arguments for LuaJIT's `format`, with `%q` already applied. Refuse tables: `%s` would call their `__tostring`.
local function format_arguments(layout, ...)
  local arguments, index = {...}, 0
  layout = gsub(layout, '%%[-+ #%d.]*(.)', function(conversion)
    if conversion == '%' then
      return nil
    end
    index = index + 1
    if conversion == 's' or conversion == 'q' then
      local value = arguments[index]
      if type(value) ~= 'string' and type(value) ~= 'number' then
        expected('format', index + 1, 'string', value)
      elseif conversion == 'q' then
        arguments[index] = '"' .. gsub(value, '["\\\n\r%z]', QUOTED) .. '"'
        return '%s'
      end
    end
  end)
  return layout, unpack(arguments, 1, select('#', ...))
end

function strings.format(layout, ...)
  if type(layout) == 'string' then
    local is_plain = not find(layout, '%q', 1, true)
    for index = 1, select('#', ...) do
      local kind = type((select(index, ...)))
      is_plain = is_plain and (kind == 'string' or kind == 'number')
    end
    if not is_plain then
      return format(format_arguments(layout, ...))
    end
  end
  return format(layout, ...)
end

-- Return `{...}` with no spare array slots. Then `#` and `unpack` treat its holes as Lua 5.1 does.
local function list_of(...)
  local items, count = {...}, select('#', ...)
  if #items == count then
    return items
  end
  local list = new_table(count, 0)
  for index = 1, count do
    list[index] = items[index]
  end
  return list
end

-- LuaJIT also reads binary numbers.
local function to_number(...)
  local text, base = ...
  if type(text) == 'string' and (base == nil or base == 10) and find(text, '^%s*[-+]?0[bB]') then
    return nil
  end
  return tonumber(...)
end

local bits, to_hex = copied(bit), bit.tohex

-- LuaJIT pads to more than 8 digits.
function bits.tohex(number, digits)
  digits = tonumber(digits) or digits or 8
  return to_hex(number, type(digits) == 'number' and (digits > 8 and 8 or digits < -8 and -8) or digits)
end

return {
  string = strings, table = tables, math = maths, coroutine = coroutines, bit = bits,
  tonumber = to_number, tostring = to_string, list_of = list_of,
}, nesting
