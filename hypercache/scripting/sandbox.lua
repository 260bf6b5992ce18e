-- The script sandbox: the read-only globals that Redis provides.
--
-- Lua 5.1 has no read-only tables, so each one is wrapped in an empty proxy (`guarded`): reads pass through, and writes raise
-- Redis' error. Functions that bypass metatables are replaced with versions that know the proxies.
--
-- Scripts never get a reference to a Python object: Lua functions wrap them all. These use no globals, because the real globals
-- are removed at the end of the setup.

local host, parts = ...

-- JIT-compiled code would never call the interrupt hook.
jit.off()
jit.flush()

local sethook, getinfo = debug.sethook, debug.getinfo
local error, getmetatable, loadstring, next, pcall = error, getmetatable, loadstring, next, pcall
local rawget, rawset, select, setfenv, setmetatable, tostring = rawget, rawset, select, setfenv, setmetatable, tostring
local type, unpack, xpcall = type, unpack, xpcall
local concat, floor = table.concat, math.floor
local find, format, gsub, sub = string.find, string.format, string.gsub, string.sub
local collect, insert, tonumber = collectgarbage, table.insert, tonumber
local nowhere = _G

local OWN = '=hypercache/'
local READ_ONLY = 'Attempt to modify a readonly table'
local PERIOD = 10000
-- `pairs` visits tables of up to this many keys in a fixed order. It sorts the keys first, even if the loop ends early.
local ORDERED_KEYS_MAX = 128

-- Errors

-- Return whether a stack frame is outside the script.
local function is_own(at)
  return at.currentline <= 0 or sub(at.source, 1, #OWN) == OWN
end

-- Return the innermost stack frame of the script.
local function script_frame()
  local level = 2
  local at = getinfo(level, 'Sl')
  while at and is_own(at) do
    level = level + 1
    at = getinfo(level, 'Sl')
  end
  return at
end

local recursion = parts.recursion(script_frame)

-- Raise an error as C functions do, prefixed with the caller's position in the script.
local function fail(message)
  local at = script_frame()
  if at then
    message = at.short_src .. ':' .. at.currentline .. ': ' .. message
  end
  error(message, 0)
end

-- Raise an error as the functions of `redis` do.
local function refuse(message)
  error({err = 'ERR ' .. message}, 0)
end

-- Remove a leading position inside the sandbox from a message.
local function plain(message)
  return type(message) == 'string' and gsub(message, '^hypercache/%w+%.lua:%d+: ', '') or message
end

-- Build an error that includes its position in the script.
local function explained(fault)
  local at = recursion.origin(fault) or script_frame()
  if type(fault) ~= 'table' then
    local message = plain(fault)
    if message ~= fault and at then
      message = at.short_src .. ':' .. at.currentline .. ': ' .. message
    end
    message = gsub(tostring(message), '^%S+ (attempt to yield across )(C%-call boundary)$', '%1metamethod/%2')
    fault = {err = 'ERR ' .. message}
  end
  if at then
    fault.source, fault.line = at.source, at.currentline
  end
  return fault
end

local function expected(name, place, wanted, value)
  fail(format("bad argument #%d to '%s' (%s expected, got %s)", place, name, wanted, type(value)))
end

-- Read-only tables

local hidden = setmetatable({}, {__mode = 'k'})
local shown = setmetatable({}, {__mode = 'k'})

local function read_only()
  fail(READ_ONLY)
end

local function guarded(real)
  local front = setmetatable({}, {__index = real, __newindex = read_only})
  hidden[front] = real
  return front
end

local function nonexistent(_, name)
  fail("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'")
end

local function changeable(name, value)
  if type(value) ~= 'table' then
    expected(name, 1, 'table', value)
  elseif hidden[value] then
    error(READ_ONLY, 0)
  end
end

-- If Lua runs out of memory while Python passes it a string, the process aborts. The host is therefore not called once the
-- memory limit is exceeded. Lua's own allocator fails only at twice the limit.

local FULL = 'ERR the script takes too much memory'

-- Collect all garbage. A collection only halves LuaJIT's buffer for building strings, so repeat while that frees much.
local function collect_all()
  repeat
    local before = collect('count')
    collect()
  until collect('count') > before * 0.9
end

local function is_full()
  if collect('count') <= host.memory then
    return false
  end
  collect_all()
  return collect('count') > host.memory * 0.9
end

local function safely(ask)
  return function(...)
    if is_full() then
      error({err = FULL}, 0)
    end
    return ask(...)
  end
end

-- The functions of the compiled core, if it is present.
local core = host.compiled or {}

for name, value in next, host do
  if type(value) ~= 'string' and type(value) ~= 'number' and name ~= 'interrupt' and name ~= 'enter' then
    host[name] = safely(value)
  end
end

-- The interrupt hook: the host checks the time periodically and may abort the script.

local was_ended, was_full = false, false

-- The interrupt raises no error in the sandbox's own code, except in these libraries, whose calls can take any amount of time.
local INTERRUPTIBLE = {[OWN .. 'cjson.lua'] = true, [OWN .. 'cmsgpack.lua'] = true}

local function tick()
  -- `is_full` may collect all garbage, which is too slow to repeat for each line.
  was_full = was_full or is_full()
  local fault = was_full and FULL or host.interrupt()
  if fault then
    -- From now on raise on every line, so that a script which catches errors cannot run forever.
    was_ended = true
    sethook(tick, 'l')
    local at = getinfo(2, 'Sl')
    if INTERRUPTIBLE[at.source] or not is_own(at) then
      error({err = fault}, 0)
    end
  end
end

-- Replaced Lua functions

local cache = parts.cache()
local ordered = parts.order(cache)
local tools = {fail = fail, expected = expected, ordered = ordered, tick = tick, format_float = core.format_float or host.format_float}
local standard, nesting = parts.lua51(tools)
tools.to_number, tools.whole = standard.tonumber, standard.whole
standard.string.format = parts.format(tools, cache)
standard.coroutine.running, standard.coroutine.status = recursion.running, recursion.status

local globals = {
  assert = assert, error = error, gcinfo = gcinfo, ipairs = ipairs, rawequal = rawequal, select = select,
  tonumber = standard.tonumber, tostring = standard.tostring, type = type, unpack = unpack, _VERSION = _VERSION,
}
local front = setmetatable({}, {__index = globals, __newindex = read_only})
hidden[front] = globals

local function settled(depth, done, ...)
  nesting.restore(depth)
  if done then
    return true, ...
  end
  recursion.caught()
  local fault = ...
  if type(fault) == 'table' then
    local message = fault.err
    if type(message) == 'string' or type(message) == 'number' then
      return false, message
    end
  end
  return false, plain(fault)
end

-- Redis errors are tables, but a script that catches one gets its text.
function globals.pcall(...)
  if select('#', ...) == 0 then
    return
  end
  return settled(nesting.depth(), pcall(...))
end

function globals.xpcall(...)
  local body, handler = ...
  if select('#', ...) < 2 then
    fail("bad argument #2 to 'xpcall' (value expected)")
  end
  return nesting.restore(nesting.depth(), xpcall(body, function(fault)
    -- For an error of the interrupt, the handler would run with interrupts off, and nothing could end it.
    if was_ended then
      return fault
    end
    nesting.enter()
    return (handler(fault))
  end))
end

function globals.next(value, key)
  if type(value) ~= 'table' then
    expected('next', 1, 'table', value)
  end
  return next(hidden[value] or value, key)
end

function globals.pairs(value)
  if type(value) ~= 'table' then
    expected('pairs', 1, 'table', value)
  elseif hidden[value] then
    return globals.next, value, nil
  end
  return ordered(value, ORDERED_KEYS_MAX)
end

function globals.rawget(value, key)
  if type(value) ~= 'table' then
    expected('rawget', 1, 'table', value)
  end
  return rawget(hidden[value] or value, key)
end

function globals.rawset(value, key, content)
  changeable('rawset', value)
  return rawset(value, key, content)
end

function globals.getmetatable(value)
  if type(value) == 'string' then
    return shown.string
  end
  if hidden[value] then
    return shown[value]
  end
  return getmetatable(value)
end

function globals.setmetatable(value, meta)
  changeable('setmetatable', value)
  if meta ~= nil and type(meta) ~= 'table' then
    fail("bad argument #2 to 'setmetatable' (nil or table expected)")
  end
  local before = getmetatable(value)
  if type(before) == 'table' and rawget(before, '__metatable') ~= nil then
    fail('cannot change a protected metatable')
  end
  return setmetatable(value, meta)
end

local LOCAL_IS_DEEP = 'local __redis__is_deep = __redis__is_deep;'

-- Bytecode is refused, because it could escape the sandbox.
local function compiled(text, name)
  -- A chunk that passed for the sandbox's own code could not be interrupted.
  if sub(name, 1, #OWN) == OWN then
    name = '@' .. sub(name, 2)
  end
  local checked, translated = host.translate(text)
  local chunk, fault = loadstring(checked, name, 't')
  if chunk and translated ~= checked then
    -- The local is faster than the global, but the chunk may have reached the limit of locals or upvalues.
    chunk = find(translated, '__redis__is_deep', 1, true) and loadstring(LOCAL_IS_DEEP .. translated, name, 't')
    if not chunk then
      chunk, fault = loadstring(translated, name, 't')
    end
  end
  if not chunk then
    return nil, (gsub(fault, "(malformed number near '.*[iIlLuU%d])z'$", "%1'"))
  end
  return setfenv(chunk, front)
end

function globals.loadstring(text, name)
  if type(text) ~= 'string' and type(text) ~= 'number' then
    expected('loadstring', 1, 'string', text)
  end
  return compiled(tostring(text), tostring(name or text))
end

function globals.load(reader, name)
  if type(reader) ~= 'function' then
    expected('load', 1, 'function', reader)
  end
  local pieces = {}
  local piece = reader()
  while piece ~= nil and piece ~= '' do
    if type(piece) ~= 'string' then
      return nil, 'reader function must return a string'
    end
    pieces[#pieces + 1] = piece
    piece = reader()
  end
  return compiled(concat(pieces), tostring(name or '=(load)'))
end

-- A script must not change the garbage collector settings for later scripts.
function globals.collectgarbage(option, argument)
  if option == nil or option == 'collect' or option == 'count' or option == 'step' then
    return collect(option or 'collect', argument)
  end
  return 0
end

-- Standard libraries

local tables = standard.table

function tables.insert(value, ...)
  if hidden[value] or type(value) ~= 'table' then
    changeable('insert', value)
  end
  return insert(value, ...)
end

-- The drand48(3) generator, so that a seed gives the same sequence as in Redis. The state is kept in two 24-bit halves.
local high, low = floor(host.seed / 2 ^ 24) % 2 ^ 24, host.seed % 2 ^ 24

local function drawn()
  local below = low * 0xECE66D + 0xB
  local above = high * 0xECE66D + low * 0x5DE + floor(below / 2 ^ 24)
  high, low = above % 2 ^ 24, below % 2 ^ 24
  return (high * 2 ^ 7 + floor(low / 2 ^ 17)) % 0x7FFFFFFF / 0x7FFFFFFF
end

local maths, whole = standard.math, standard.whole

function maths.random(...)
  local count, first, last = select('#', ...), ...
  if count > 2 then
    fail('wrong number of arguments')
  end
  local chance = drawn()
  if count == 0 then
    return chance
  end
  first = whole('random', 1, first)
  if count == 1 then
    first, last = 1, first
  else
    last = whole('random', 2, last)
  end
  if first > last then
    fail(format("bad argument #%d to 'random' (interval is empty)", count))
  end
  return floor(chance * (last - first + 1)) + first
end

function maths.randomseed(seed)
  seed = whole('randomseed', 1, seed) % 2 ^ 32
  high, low = floor(seed / 2 ^ 8), seed % 2 ^ 8 * 2 ^ 16 + 0x330E
end

-- The `redis` library

local replies, register = parts.replies(tools, host), parts.registering(tools, host)
local reply_to, value_of = replies.reply_to, replies.value_of
local invoke, invoke_all = host.invoke, host.invoke_all

-- Arguments that do not fit on Lua's stack for a call to Python are passed in a table.
local ARGUMENTS_MAX = 200

local function called(value, kind)
  local result = value_of(value, kind)
  if type(result) == 'table' and result.err then
    error(result, 0)
  end
  return result
end

local function ask(...)
  local count = select('#', ...)
  if count > ARGUMENTS_MAX then
    return invoke_all({...}, count)
  end
  return invoke(...)
end

local function call(...)
  local value, kind = ask(...)
  if kind == nil then
    return value
  end
  return called(value, kind)
end

local function protected_call(...)
  local value, kind = ask(...)
  if kind == nil then
    return value
  end
  return value_of(value, kind)
end

local function log(level, ...)
  local count = select('#', ...)
  if level == nil or count == 0 then
    refuse('redis.log() requires two arguments or more.')
  end
  level = tonumber(level)
  if not level then
    refuse('First argument must be a number (log level).')
  elseif level < 0 or level > 3 then
    refuse('Invalid log level.')
  end
  local words = {}
  for place = 1, count do
    local word = select(place, ...)
    if type(word) == 'string' or type(word) == 'number' then
      words[#words + 1] = word
    end
  end
  host.log(level, concat(words, ' '))
end

local function single(field)
  return function(...)
    local text = ...
    if select('#', ...) ~= 1 or type(text) ~= 'string' then
      return {err = 'ERR wrong number or type of arguments'}
    end
    return field(text)
  end
end

local levels = {LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3}
local redis = {
  call = call,
  pcall = protected_call,
  log = log,
  error_reply = single(function(text) return replies.error_of(sub(text, 1, 1) == '-' and text or '-' .. text) end),
  status_reply = single(function(text) return {ok = text} end),
  REDIS_VERSION = host.version, REDIS_VERSION_NUM = host.version_number,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
}
for name, level in next, levels do
  redis[name] = level
end

function redis.sha1hex(...)
  local text = ...
  if select('#', ...) ~= 1 then
    refuse('wrong number of arguments')
  end
  return host.sha1hex((type(text) == 'string' or type(text) == 'number') and tostring(text) or '')
end

function redis.setresp(...)
  if select('#', ...) ~= 1 then
    refuse('redis.setresp() requires one argument.')
  end
  local version = tonumber((...))
  if version ~= 2 and version ~= 3 then
    refuse('RESP version must be 2 or 3.')
  end
  host.setresp(version)
  replies.speak(version)
end

-- Scripts are always replicated by their effects, to all replicas, so there is nothing to configure.
function redis.set_repl(...)
  if select('#', ...) ~= 1 then
    refuse('redis.set_repl() requires one argument.')
  end
  local flags = tonumber((...)) or 0
  if flags ~= floor(flags) or flags < 0 or flags > 3 then
    refuse('Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.')
  end
end

function redis.replicate_commands()
  return true
end

function redis.breakpoint()
  return false
end

function redis.debug()
end

function redis.acl_check_cmd(...)
  local allowed, fault = host.allows(...)
  if fault then
    refuse(fault)
  end
  return allowed
end

-- The globals

local libraries = {
  redis = redis, string = standard.string, table = tables, math = maths, coroutine = standard.coroutine, os = {clock = os.clock},
  cjson = parts.cjson(tools, core), cmsgpack = parts.cmsgpack(tools, host), struct = parts.struct(tools, host), bit = standard.bit,
}
for name, library in next, libraries do
  globals[name] = guarded(library)
end
-- Valkey's name for the same library.
globals.server = globals.redis
globals._G = front
globals.__redis__err__handler = explained
-- The source that `translation.py` inserts calls these; `pairs(_G)` does not list them.
local inserted = setmetatable({
  __redis__list = standard.list_of,
  __redis__is_deep = recursion.is_deep,
  __redis__continue = recursion.continue,
  __redis__return = function(...) return ... end,
  __redis__arg = function(...) return {n = select('#', ...), ...} end,
}, {__index = nonexistent})
setmetatable(globals, {__index = inserted})
shown[front] = guarded({__index = nonexistent})
shown.string = guarded({__index = globals.string})
getmetatable('').__index = libraries.string

sethook(tick, '', PERIOD)

-- From here on the original globals are unreachable.
for name in next, nowhere do
  nowhere[name] = nil
end

-- Entry points for the host

local world = {collect = collect_all}

-- Compile a script. On failure return nil and the error.
function world.compile(text, name)
  return compiled(text, name)
end

-- Restore the periodic interrupt hook after it has aborted a script.
local function rest()
  nesting.reset()
  recursion.reset()
  if was_ended then
    was_ended, was_full = false, false
    sethook(tick, '', PERIOD)
  end
end

local function prepare(protocol)
  replies.begin(protocol)
  rest()
end

-- Return the reply for a failed script, and whether the error has been counted.
local function failed(fault)
  rest()
  return replies.failure(fault, host.name())
end

local callback, first, second

local function begin()
  return callback(first, second)
end

-- Run a script or a function; return its reply, and whether that is an error that has been counted already.
--
-- `protocol` is the client's RESP version. `named` says whether keys and arguments are passed as the globals KEYS and ARGV.
local function run(body, protocol, named, keys, arguments)
  prepare(protocol)
  callback, first, second = body, keys, arguments
  if named then
    globals.KEYS, globals.ARGV = keys, arguments
  end
  local done, result = xpcall(begin, explained)
  callback, first, second = nil, nil, nil
  if done then
    return reply_to(result)
  end
  return failed(result)
end

world.run_many = run

function world.run(body, protocol, named, count, ...)
  if count == 1 then
    return run(body, protocol, named, {(...)}, {select(2, ...)})
  elseif count == 0 then
    return run(body, protocol, named, {}, {...})
  end
  local all = {...}
  return run(body, protocol, named, {unpack(all, 1, count)}, {unpack(all, count + 1)})
end

-- The compiled core needs these to run scripts directly.
if host.enter then
  redis.call, redis.pcall, world.keep, world.let_go = host.enter(
    call, called, protected_call, value_of, prepare, explained, reply_to, failed, globals
  )
end

-- Run a library and return the functions that it registers, with their metadata. On failure return nil and the error.
function world.library(text)
  local found
  local api = {log = log, REDIS_VERSION = redis.REDIS_VERSION, REDIS_VERSION_NUM = redis.REDIS_VERSION_NUM}
  for name, level in next, levels do
    api[name] = level
  end
  function api.register_function(...)
    if not found then
      refuse('redis.register_function can only be called on FUNCTION LOAD command')
    end
    register(refuse, found, ...)
  end
  setmetatable(api, {__index = nonexistent})
  local chunk, fault = compiled(text, '@user_function')
  if not chunk then
    return nil, 'Error compiling function: ' .. fault
  end
  found = {}
  local library = guarded(api)
  getmetatable(front).__index = setmetatable({redis = library, server = library}, {__index = inserted})
  local done, result = pcall(chunk)
  rest()
  getmetatable(front).__index = globals
  local functions = found
  found = nil
  if not done then
    return nil, 'Error registering functions: ' .. (type(result) == 'table' and tostring(result.err) or 'ERR ' .. tostring(result))
  end
  return functions
end

return world
