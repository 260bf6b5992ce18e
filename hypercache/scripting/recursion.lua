-- Recursion as deep as in Lua 5.1, whatever the size of a function.
--
-- Lua 5.1 allows 20,000 calls. LuaJIT allows 65,500 values on the stack of a coroutine, which is 260 calls of the largest function.
-- So `translation.py` makes functions ask `is_deep` first, and `continue` moves a deep call to a new coroutine: a segment.
-- Results, errors and yields pass through a segment, so scripts do not see it.

local script_frame = ...

local error, getinfo, rawequal, xpcall = error, debug.getinfo, rawequal, xpcall
local create, resume, running, status, yield = coroutine.create, coroutine.resume, coroutine.running, coroutine.status, coroutine.yield

-- The stack is measured once in `PERIOD` calls, so it has at most `SEGMENT_CALLS + PERIOD` of them.
local SEGMENT_CALLS, PERIOD = 180, 64
local SEGMENTS_MAX = math.ceil(20000 / SEGMENT_CALLS)

local recursion = {}

local countdown, segments, callee = PERIOD, 0, nil
-- For each segment, the script's coroutine that it belongs to, or false.
local owners = setmetatable({}, {__mode = 'k'})
-- The error that is leaving its segments, and the stack frame that raised it.
local passing, origin

-- Return whether the calling function must pass its arguments to `continue`.
function recursion.is_deep()
  countdown = countdown - 1
  if countdown > 0 then
    return false
  end
  countdown = PERIOD
  if segments >= SEGMENTS_MAX or not getinfo(SEGMENT_CALLS + 2, '') then
    return false
  end
  callee = getinfo(2, 'f').func
  return true
end

function recursion.running()
  local routine = running()
  local owner = owners[routine]
  if owner == nil then
    return routine
  end
  return owner or nil
end

function recursion.status(routine)
  if routine ~= nil and routine == recursion.running() then
    return 'running'
  end
  return status(routine)
end

local function located(fault)
  if not recursion.origin(fault) then
    passing, origin = fault, script_frame()
  end
  return fault
end

local function returned(done, ...)
  if not done then
    error(..., 0)
  end
  return ...
end

local run

local function left(segment, before, resumed, ...)
  -- This stack is still deep, so the next call must be moved too.
  segments, countdown = before, 0
  if not resumed then
    error(..., 0)
  elseif status(segment) == 'suspended' then
    return run(segment, yield(...))
  end
  return returned(...)
end

function run(segment, ...)
  local before = segments
  -- Each segment takes C stack. There can be more than the limit if a deep call resumes a deep coroutine.
  if before >= 2 * SEGMENTS_MAX then
    error('stack overflow', 0)
  end
  segments, countdown = before + 1, PERIOD
  return left(segment, before, resume(segment, ...))
end

function recursion.continue(...)
  local segment, body = create(xpcall), callee
  owners[segment], callee = recursion.running() or false, nil
  return run(segment, body, located, ...)
end

-- Return the stack frame that raised an error, if that was in a segment.
function recursion.origin(fault)
  return rawequal(passing, fault) and origin or nil
end

-- Forget an error that has been caught.
function recursion.caught()
  passing, origin = nil, nil
end

-- Forget the calls of a script that has ended.
function recursion.reset()
  segments, passing, origin = 0, nil, nil
end

return recursion
