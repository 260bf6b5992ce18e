# ruff: noqa: E501
"""Lua snippets that exercise libraries and globals, for comparison with redis-server."""

from typing import Final

JSON: Final = r"""
return cjson.encode({})
return cjson.encode({[1]=1,[2]=2,[4]=4})
return cjson.encode({[1]=1,[100]=4})
return cjson.encode({[0]=1})
return cjson.encode({[1.5]=1})
return cjson.encode({a=function() end})
return cjson.encode(0/0)
return cjson.encode(1/0)
return cjson.encode({123456789012345678, 1e300, 0.1, -0.0, 2^53})
return cjson.encode('\0\1\b\t\n\127\200/\\"')
return cjson.encode(nil)
return cjson.encode()
return cjson.encode(1,2)
return cjson.encode({[true]=1})
return cjson.encode({a={b={1,2,{c=cjson.null}}}})
local t={} t.t=t return cjson.encode(t)
return {tostring(cjson.decode('123.5e2')), tostring(cjson.decode('0x10')), tostring(cjson.decode('-0x10')),
tostring(cjson.decode('010'))} return {tostring(cjson.decode('nan')), tostring(cjson.decode('Infinity')),
tostring(cjson.decode('-inf')), tostring(cjson.decode('+5'))} return {tostring(cjson.decode('1.')), tostring(cjson.decode('-0')),
tostring(cjson.decode('1E+2'))} return cjson.decode('.5')
return cjson.decode('1e')
return cjson.decode('-')
return cjson.decode('tru')
return cjson.decode('true x')
return cjson.decode('')
return cjson.decode('"abc')
return cjson.decode('"a\\qbc"')
return cjson.decode('"a\\u12"')
return cjson.decode('"a\\ud800"')
return cjson.decode('"a\\udc00"')
return cjson.decode('"\\u0041\\u00e9\\u20ac\\ud83d\\ude00\\n\\/"')
return cjson.decode('[1,2')
return cjson.decode('[1,]')
return cjson.decode('[,]')
return cjson.decode('{a}')
return cjson.decode('{"a" 1}')
return cjson.decode('{"a":1,}')
return cjson.decode('{"a":1 "b"')
return cjson.decode('[1 2]')
return cjson.decode(('['):rep(1001)..(']'):rep(1001))
return type(cjson.decode(('['):rep(1000)..(']'):rep(1000)))
return cjson.decode('\0a')
return cjson.decode('[1]\0x')
return cjson.decode('  [ 1 , "x" , null , true , { } ] ')
return cjson.encode(cjson.decode('{"a":[],"b":{}}').a)
return {cjson.encode_max_depth(), cjson.encode_max_depth(5), tostring(cjson.encode_invalid_numbers('null')), cjson.encode(0/0)}
return {cjson.encode_max_depth(1000), tostring(cjson.encode_invalid_numbers(false)), tostring(cjson.decode_invalid_numbers('off'))}
return cjson.decode('nan')
return cjson.decode('010')
return tostring(cjson.decode_invalid_numbers(true))
return cjson.encode_max_depth(0)
return cjson.encode_max_depth('x')
return cjson.encode_max_depth(1, 2)
return cjson.encode_invalid_numbers('bogus')
return {cjson.encode_sparse_array(true, 1, 2)}
return cjson.encode({[1]=1,[100]=4})
return {cjson.encode_sparse_array(false, 2, 10)}
return cjson.encode_number_precision(3)
return cjson.encode(1/3)
return cjson.encode_number_precision(14)
return {cjson._NAME, cjson._VERSION, type(cjson.null), cjson.new().encode({1})}
"""

MSGPACK: Final = r"""
return
cmsgpack.pack(1,-1,127,128,255,256,65535,65536,4294967295,4294967296,2^53,2^62,2^63,-32,-33,-128,-129,-32768,-32769,-2^31,-2^31-1,-2^63) return cmsgpack.pack(0.5,0.1,1/0,-1/0,1e300,-0.0)
return cmsgpack.pack('',('x'):rep(31),('x'):rep(32),('x'):rep(255),('x'):rep(256),('x'):rep(65536))
return cmsgpack.pack({},{1},{1,2,nil,4},{a=1},{[1.5]=2},true,false,nil,function() end)
local t={} for i=1,16 do t[i]=i end return cmsgpack.pack(t)
local t={} for i=1,16 do t['k'..i]=i end return #cmsgpack.pack(t)
local t={} t.t=t return cmsgpack.pack(t)
return cmsgpack.pack()
return
{cmsgpack.unpack(cmsgpack.pack(1,-1,127,128,255,256,65535,65536,4294967295,4294967296,2^53,-32,-33,-128,-129,-32768,-32769,-2^31,'a',{1,2},true))} return {tostring(cmsgpack.unpack(cmsgpack.pack(0.5))), tostring(cmsgpack.unpack(cmsgpack.pack(0.1))), tostring(cmsgpack.unpack(cmsgpack.pack(nil)))}
return
tostring(cmsgpack.unpack('\207\255\255\255\255\255\255\255\255'))..tostring(cmsgpack.unpack('\211\255\255\255\255\255\255\255\254'))
return #cmsgpack.unpack(cmsgpack.pack(('x'):rep(70000))) return cmsgpack.unpack('\196\1a')
return cmsgpack.unpack('\146\1')
return cmsgpack.unpack('\162a')
return cmsgpack.unpack('')
return cmsgpack.unpack(nil)
return {cmsgpack.unpack_one('\1\2\3', 1)}
return {cmsgpack.unpack_one('\1\2\3', 2)}
return {cmsgpack.unpack_one('\1\2\3', -1)}
return {cmsgpack.unpack_limit('\1\2\3', 2)}
return {cmsgpack.unpack_limit('\1\2\3', 2, 5)}
return {cmsgpack.unpack_limit('\1\2\3', -2, 5)}
return {cmsgpack._NAME, cmsgpack._VERSION}
"""

STRUCT: Final = r"""
return struct.pack('>bBhHlLiI', 1,2,3,4,5,6,7,8)
return struct.pack('<bBhHlLiIT', -1,-2,-3,-4,-5,-6,-7,-8,9)
return struct.pack('>i3I5i8i16', -1,2,-3,-4)
return struct.pack('!4 b i h !8 d', 1,2,3,4.5)
return struct.pack('>fd', 1.5, 2.5)
return struct.pack('<fdx', 1e300, 2.5)
return struct.pack('sc3c0', 'hello', 'abcdef', 'xyz')
return struct.pack('c3', 'ab')
return struct.pack('z', 'ab')
return struct.pack('i')
return struct.pack('i33', 1)
return struct.pack('!3', 1)
return {struct.unpack('>bBhHlLiI', struct.pack('>bBhHlLiI', -1,2,-3,4,-5,6,-7,8))}
return {struct.unpack('<i3I5i8', struct.pack('<i3I5i8', -1,2,-3))}
return {struct.unpack('>sBc0', struct.pack('>sBc0', 'abc', 2, 'xy'))}
return {struct.unpack('>I4', 'abc')}
return {struct.unpack('>I4', 'abcdefgh', 3)}
return {struct.unpack('>I4', 'abcdefgh', 0)}
return {struct.unpack('c0', 'abcdefgh')}
return {struct.unpack('s', 'abcdefgh')}
return {struct.size('!8 b d i3 h'), struct.size('>bhi5')}
return struct.size('s')
return struct.size('c0')
return {tostring(select(1, struct.unpack('>f', struct.pack('>f', 0.1)))), tostring(select(1, struct.unpack('<d', struct.pack('<d',
0.1))))}
"""

BITS: Final = r"""
return {bit.tohex(65535), bit.tohex(65535, 20), bit.tohex(65535, '-20'), bit.tohex(65535, -3)}
return {bit.tobit(2^32+5), bit.tobit(-1), bit.tobit(2^31), bit.tobit(1.5), bit.tobit(2.5), bit.tobit(-0.6)}
return {bit.bnot(0), bit.band(5,3,1), bit.bor(1,2,4), bit.bxor(7,2), bit.lshift(1,31), bit.lshift(1,33), bit.rshift(-1,28),
bit.arshift(-8,1)} return {bit.rol(0x12345678,12), bit.ror(0x12345678,12), bit.bswap(0x12345678), bit.tohex(255), bit.tohex(-1,4),
bit.tohex(0xABCD,-4), bit.tohex(5,0)} return bit.band()
return bit.band(1,{})
return bit.band('3', 1)
return bit.band('x')
return bit.lshift(1)
"""

REDIS: Final = r"""
return redis.error_reply('FOO bar')
return redis.error_reply('-FOO bar')
return redis.error_reply('FOO')
return redis.error_reply('')
return redis.error_reply()
return redis.error_reply(5)
return redis.status_reply('X y')
return redis.status_reply()
return
{redis.LOG_DEBUG,redis.LOG_VERBOSE,redis.LOG_NOTICE,redis.LOG_WARNING,redis.REPL_ALL,redis.REPL_NONE,redis.REPL_AOF,redis.REPL_SLAVE,redis.REPL_REPLICA} return redis.REDIS_VERSION_NUM > 0x70000 and type(redis.REDIS_VERSION)
return redis.log()
return redis.log(1)
return redis.log('x','y')
return redis.log(redis.LOG_DEBUG,'y',1,{})
return redis.sha1hex()
return redis.sha1hex('a','b')
return {redis.sha1hex(12), redis.sha1hex('')}
return redis.setresp()
return redis.setresp(4)
return redis.set_repl(7)
return redis.set_repl(redis.REPL_NONE)
return {redis.replicate_commands(), redis.breakpoint(), redis.debug('x')}
return redis.call()
return redis.call({})
return redis.call('get', nil)
return redis.pcall('nothing')
return redis.call('nothing')
return redis.call('get')
return redis.call('auth', 'x')
return redis.acl_check_cmd('nothing')
return redis.acl_check_cmd('get', 'x')
return redis.nothing
"""

GLOBALS: Final = r"""
return a
a = 10
redis = 1
_G = {}
redis.call = 1
cjson.encode = 1
setmetatable(_G, {})
getmetatable(_G).__index = {}
return type(getmetatable(_G).__index)
return {type(getmetatable(redis)), type(getmetatable('')), getmetatable('').__index.rep('x', 3)}
getmetatable('').__index = {}
return {rawget(redis,'call') ~= nil, next(redis) ~= nil}
return getfenv
return setfenv
rawset(redis, 'call', 1)
table.insert(redis, 1)
table.sort(_G)
local n=0 for k in pairs(bit) do n=n+1 end return n
return _G
return io
return dofile
return loadfile
return require
return package
return module
return print
return debug
return newproxy
return loadstring(string.dump(function() return 1 end))()
return loadstring('return 1+1')()
return loadstring('return (')
return {loadstring('return (')}
return load(function() return nil end) ~= nil
return _VERSION
"""

ERRORS: Final = r"""
error('x')
error('x', 0)
error()
error(nil)
error({err='x'})
error({err='CODE x'})
error({err='x', source='a', line='b'})
error(5)
local x = nil return x.y
local function f() error('deep') end f()
return nothing()
local ok, e = pcall(error, 'x') return e
local ok, e = pcall(function() error({err='x'}) end) return e
local ok, e = pcall(function() error({1}) end) return type(e)
local ok, e = pcall(function() return foo end) return e
return pcall()
local ok, e = pcall(5) return e
local ok, e = xpcall(function() error('x') end, function(m) return 'H'..m end) return e
return 1 2
return 'unfinished
x
"""

LANGUAGE: Final = r"""
return {1.9, -1.9, 2^53, -2^53, 1e300}
return {1,nil,3}
return {a=1}
return {err='X y', ok='z'}
return {ok='a\r\nb'}
return {err='a\r\nb'}
return {double=3.141}
return {double=1/0}
return {map={a=1}}
return {set={a=true}}
return {big_number='12\r\n3'}
return {verbatim_string={format='txt',string='abc'}}
return {verbatim_string={format='txt'}}
return {true, false, {}}
return setmetatable({}, {__index=function() error('x') end})
return tostring(nil)..type(next({}))
table.insert(nil, 1)
table.insert({}, 1, 2, 3)
return {select('#', table.insert({}, 1)), table.concat({1,2},','), table.remove({'ab'})}
local t={3,1,2} table.sort(t) return t
math.randomseed(10) return {tostring(math.random()), tostring(math.random()), math.random(10), math.random(5,9)}
math.randomseed(-7) return tostring(math.random())
return math.random(0)
return math.random(2,1)
return math.random(1,2,3)
return math.random('x')
return {math.floor(1.5), math.pi > 3, math.huge > 1}
return string.format('%q', 'a\nb')
pairs(nil)
return pairs(5)
coroutine.yield(1)
local co = coroutine.create(function(a) coroutine.yield(a+1) error('z') end) return {select(2, coroutine.resume(co, 1)), select(2,
coroutine.resume(co, 1)), coroutine.status(co)} coroutine.wrap(function() error('zz') end)()
return {collectgarbage('count') > 0, gcinfo() > 0}
local a = setmetatable({}, {__index=function(t,k) return k end}) return a.foo
return getmetatable(setmetatable({}, {__metatable='x'}))
return setmetatable(setmetatable({}, {__metatable='x'}), {})
return setmetatable({}, 5)
return unpack({1,2,3})
return {tonumber('0x10'), tonumber('z',36)}
"""

CALLS: Final = r"""
return redis.call('flushall')
return {redis.call('set', 'a', 1), redis.call('get', 'a'), redis.call('get', 'none'), redis.call('incr', 'a')}
return redis.call('set', 'n', 1.5), redis.call('get', 'n')
redis.call('mset', 'a', 3, 'b', 3.0, 'c', 1e16, 'd', 0, 'e', 2^53, 'f', 0.125, 'g', -1e16, 'h', 123456789012345) return
redis.call('mget', 'a', 'b', 'c', 'd', 'e', 'f', 'g', 'h') redis.call('mset', 'a', 1/0, 'b', -1/0, 'c', 1e22, 'd', -0.25) return
redis.call('mget', 'a', 'b', 'c', 'd') redis.call('SeT', 'a', '\0\r\n\255') return {#redis.call('get', 'a'), redis.call('GET', 'a')}
redis.call('del', 'l') redis.call('rpush', 'l', 1, 'two', 3.5) return redis.call('lrange', 'l', 0, -1)
return #redis.call('lrange', 'none', 0, -1)
return type(redis.call('get', 'none')) .. type(redis.call('lpop', 'none')) .. type(redis.call('lpop', 'none', 1)) ..
type(redis.call('type', 'a')) return redis.call('type', 'l')
return redis.call('type', 'l').ok
redis.call('del', 'h') redis.call('hset', 'h', 'x', 1, 'y', 2) return redis.call('hgetall', 'h')
redis.call('del', 'z') return {redis.call('zadd', 'z', 1, 'a', 2.5, 'b'), redis.call('zrange', 'z', 0, -1, 'withscores'),
redis.call('zscore', 'z', 'b')} return redis.call('get', 'l')
return redis.pcall('get', 'l')
return redis.pcall('get', 'l').err
return {redis.pcall('get', 'l').err, redis.call('get', 'none')}
local ok, fault = pcall(redis.call, 'get', 'l') return {tostring(ok), fault}
redis.call('incr', 'l')
redis.call('set', 'a', 'x') return redis.pcall('incr', 'a')
return redis.call('incrby', 'a', '1x')
return redis.call('set', 'a')
return redis.call('ping')
return redis.call('ping', 'x')
return redis.call('echo', 'x')
return redis.call('expire', 'a', 100) + redis.call('ttl', 'a')
return redis.call('setex', 'a', 0, 'x')
return redis.call('multi')
return redis.call('eval', 'return 1', 0)
return redis.call('subscribe', 'a')
return coroutine.wrap(function() redis.call('set', 'a', 5) return redis.call('get', 'a') end)()
local t = {'del', 'many'} for i = 3, 70 do t[i] = 'k' .. i end redis.call(unpack(t)) t[1] = 'rpush' redis.call(unpack(t)) return
redis.call('lrange', 'many', -2, -1) local t = {'del', 'many'} for i = 3, 300 do t[i] = 'k' .. i end redis.call(unpack(t)) t[1] =
'rpush' redis.call(unpack(t)) return redis.call('llen', 'many') redis.call('set', 'a', string.rep('x', 100000)) return
#redis.call('get', 'a') + redis.call('strlen', 'a') local sum = 0 for i = 1, 200 do redis.call('set', 'a', i) sum = sum +
redis.call('get', 'a') end return sum local t = redis.call('time') return {#t, #t[1], t[1] + 0 > 1e9 and 1, t[2] + 0 < 1e6 and 1}
return redis.call('time', 1)
return {redis.call('select', 1), redis.call('set', 'a', 'one'), redis.call('get', 'a')}
return {redis.call('get', 'a'), redis.call('dbsize') > 0}
redis.setresp(3) return {redis.call('hgetall', 'h').map.x, type(redis.call('get', 'none')), redis.call('zscore', 'z', 'b').double}
redis.setresp(3) return redis.call('hgetall', 'h')
redis.setresp(3) return {true, false}
return {true, false}
redis.setresp(3) return redis.call('get', 'none')
return redis.call('get', 'none')
return {{{1, {2}}, 'a'}, {}, {err = 'X y'}, {ok = 'fine'}, 3.99, -3.99}
return {1, 2, nil, 4}
return {1, x = 2}
return {double = 3.5}
return {map = {a = 1}}
return {set = {a = true}}
return redis.call('get', 'a') and redis.call('object', 'encoding', 'h')
return {redis.call('zadd', 'z', 'nx', 1, 'a'), redis.call('zadd', 'z', 'incr', 1, 'a')}
return redis.call('sort', 'none')
"""

LUA51: Final = r"""
return {'\d\.\-\x41\z \u{41}\65\\x\'\"', "\[", [[\x]], [==[]]\q]==]} -- it's \x
--[[ ' ]] return '\x' --[=[ " ]=]
return 1LL
return 0x1ULL
return 1i
return 0b1
return {loadstring('#[[\nreturn 1LL --]]', '=x')}
local goto = {goto = 1} return goto.goto
local function f(...) return {arg.n, arg[2]} end return f(1, 2, 3)
local function f(a, ...) local function g() return #arg end return g() end return f(1, 2, 3)
local t = {f = function(...) return arg.n end; g = function(...) return select('#', ...) end} return {t.f(1, 2), t.g(1)}
local t = {} function t.f(n) if n == 0 then return 'done' end return t.f(n - 1) end return t.f(100000)
local t = {} function t:find(n) if n == 0 then return 'done' end return self:find(n - 1) end return t:find(100000)
local function next(n) if n == 0 then return 'done' end return next(n - 1) end return next(100000)
local function f(n) if n == 0 then return 0 end return 1 + f(n - 1) end return f(10000)
local call = redis.call local function f() return call('nothing') end f()
local function f() return string.find('a', '(a)') end return {f()}
return redis.call{1; 2}
return cjson.decode'{'
return error('x')
return math.floor({})
return ('a'):find('[')
return {('abc'):sub(1, 1e10), ('abc'):sub(2, 2^31), ('abc'):sub(2^31), ('abc'):find('b', 1e10) or 'none', ('abc'):byte(1, 1e10)}
return {('ab'):rep(2, ','), tostring(math.log(8, 2)), math.mod(-7, 3), ('a b'):gfind('%a')()}
return ('%q %5q %s %%q'):format('a\r\n\0\1\t"\\\200', 1, 2, {})
return string.format('%s', nil)
return ('%.2f %.0e %5.1f %s'):format(1e-153, 25e9, -1e-300, 'a\0b')
return string.format('%d %y', 1, 2)
return string.format('%d %d', 1)
local t = {1, 2, 3, 4, 5} return {table.remove(t, #t / 2), t}
return {tostring(math.max(0, 0/0)), tostring(math.min(1, 0/0, 2)), (pcall(math.floor))}
return ('%.0f %.0f %.2f %d %d %x'):format(0.5, 2.5, 0.125, 2^53, -2^63, -1)
return {tonumber('0b11') or 'none', tonumber('0b11', 16), tostring(123456789012345)}
return {xpcall(function(...) return select('#', ...) end, error, 1)}
return select('#', pcall(function() end))
return {#{1,nil,3}, #{nil,nil,3}, #{1,nil}, #{1,nil,3,nil}, #{1,2,nil,4,nil,nil}, #{nil,2,nil}, #{1,2,nil,4,5,nil}, #{1,2,}}
local function f(...) return #{...} end return {f(), f(1,nil,3), f(nil,nil,3), f(1,nil), f(1,nil,3,nil), f(nil,2,nil)}
local function f(...) return {...} end return {#f(1,nil,3), #f(nil,2), #f(1,nil,nil,4), #f(nil,nil,3), #f(1,2,nil,4,5)}
local function f(...) local a, b = nil or {...}, {{...}} return {#a, #b[1], select('#', unpack{...})} end return f(1,nil,nil,4)
local a local t, u = {'x',a,'y'}, {'set','k',a,a,{b=1},a,'z',} return {#t, #u, #{1,nil,3,}, #{true,a,[[x]]}, #{'x',a}}
local r = {pcall(function() return nil, 'why' end)} return {select('#', unpack(r)), r[3]}
local t = {{1}, (function(...) return arg.n end)(nil, 2)} return unpack({t, nil})
return {type(table.new), type(table.move), type(coroutine.isyieldable)}
return jit
return {cjson.encode({a = 1, b = 2}), cjson.encode({x = 1, y = 2}), cjson.encode({a = 1, b = 2, c = 3}), cjson.encode({1, 2, x = 3})}
local a = {x = nil, y = 5} a.x = {x = a} return cmsgpack.pack(a)
local t, seen = {a = 1, b = 2, c = 3}, '' for k in pairs(t) do seen = seen .. k t.c = nil end return seen
redis.call('set', 'm', '-9223372036854775807') local n = redis.call('decr', 'm') return {tostring(n), n}
"""

SNIPPETS: Final = {
    name.lower(): [line for line in text.splitlines() if line]
    for name, text in {
        "json": JSON,
        "msgpack": MSGPACK,
        "struct": STRUCT,
        "bits": BITS,
        "redis": REDIS,
        "globals": GLOBALS,
        "errors": ERRORS,
        "language": LANGUAGE,
        "calls": CALLS,
        "lua51": LUA51,
    }.items()
}
