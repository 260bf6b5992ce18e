-- The standard library of Lua 5.1, made from LuaJIT's.
--
-- A wrapper ends in a tail call where it can: LuaJIT then reports a bad argument as if the script had called the function itself.

local tools = ...

local error, next, select, tonumber, tostring, type = error, next, select, tonumber, tostring, type
local byte, find, gsub, match = string.byte, string.find, string.gsub, string.match
local rep, sub, remove, sort = string.rep, string.sub, table.remove, table.sort
local ceil, floor, log = math.ceil, math.floor, math.log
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
  -- Lua 5.1 looks for special characters only up to a NUL.
  if not is_plain and type(pattern) == 'string' and find(pattern, '\0', 1, true) then
    is_plain = find(pattern, '^[^$*+?.([%%^-]*%z')
  end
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

-- Without an argument, LuaJIT rounds whatever is left on its stack.
function maths.floor(number)
  return floor(number)
end

function maths.ceil(number)
  return ceil(number)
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

-- Convert a string as strtod(3) and strtoul(3) do. They stop at a NUL, accept any exponent, and have no binary numbers.
local function to_number(...)
  local text, base = ...
  local number = tonumber(...)
  if type(text) == 'string' and not number then
    text = gsub(match(text, '^%Z*'), '([eEpP][-+]?)0*[1-9]%d%d%d%d%d+(%s*)$', '%199999%2')
    number = tonumber(text, base)
  end
  if not number then
    return nil
  elseif base == nil or tonumber(base) == 10 then
    return not (type(text) == 'string' and find(text, '^%s*[-+]?0[bB]')) and number or nil
  end
  return number >= 0 and number + 0 or number > -2 ^ 64 and number + 2 ^ 64 or 2 ^ 64
end

-- Return an argument as an integer, without its fraction.
local function whole(name, place, value)
  local number = tonumber(value)
  if not number then
    expected(name, place, 'number', value)
  end
  return number < 0 and 0 - floor(-number) or floor(number)
end

-- LuaJIT overwrites the wrong item if the position has a fraction, as `#list / 2` may.
function tables.remove(list, position)
  return remove(list, position ~= nil and whole('remove', 2, position) or nil)
end

function tables.setn()
  fail("'setn' is obsolete")
end

-- In LuaJIT the last of two equal or unordered numbers wins, so `math.max(0, 0/0)` is NaN.
local function extreme(name)
  local pick = math[name]
  return function(...)
    local best, other = ...
    if select('#', ...) == 2 and type(other) == 'number' and type(best) == 'number' then
      return pick(other, best)
    end
    local numbers = {...}
    best = tonumber(best) or expected(name, 1, 'number', best)
    for index = 2, select('#', ...) do
      best = pick(tonumber(numbers[index]) or expected(name, index, 'number', numbers[index]), best)
    end
    return best
  end
end

maths.max, maths.min = extreme('max'), extreme('min')

-- LuaJIT multiplies by the inverse, which changes the last digit.
local RADIANS_PER_DEGREE = math.pi / 180

function maths.deg(angle)
  return (tonumber(angle) or expected('deg', 1, 'number', angle)) / RADIANS_PER_DEGREE
end

local bits, to_bit, to_hex = copied(bit), bit.tobit, bit.tohex

-- LuaJIT pads to more than 8 digits.
function bits.tohex(number, ...)
  local digits = 8
  if select('#', ...) > 0 then
    digits = to_bit(tonumber((...)) or expected('tohex', 2, 'number', (...)))
  end
  return to_hex(number, digits > 8 and 8 or digits < -8 and -8 or digits)
end

return {
  string = strings, table = tables, math = maths, coroutine = coroutines, bit = bits,
  tonumber = to_number, tostring = to_string, list_of = list_of, whole = whole,
}, nesting
