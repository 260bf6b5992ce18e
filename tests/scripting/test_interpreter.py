"""No script crashes the interpreter, and the same script gives the same result every time."""

from random import Random

import pytest

from hypercache.resp.replies import OK, integer
from tests.resp.exchange import EngineClient
from tests.scripting import random_calls


@pytest.mark.parametrize(
    ("script", "cause"),
    [
        ("return {unpack({1, 2, 3}, 0, 2147483647)}", b"too many results to unpack"),
        ("return {unpack({1, 2, 3}, -2147483648, 2147483647)}", b"too many results to unpack"),
        ("return ('a'):rep(300000):match(('a?'):rep(300000))", b"pattern too complex"),
        ("local function f() return 1 + f() end f()", b"stack overflow"),
        ("local function f() string.gsub('a', 'a', f) end f()", b"C stack overflow"),
        ("local t = {} setmetatable(t, {__index = function() ('a'):gsub('a', t) end}) return t.a", b"C stack overflow"),
        ("return tostring(setmetatable({}, {__tostring = tostring}))", b"C stack overflow"),
        ("local function f() table.sort({1, 2}, f) end f()", b"C stack overflow"),
        ("local function f() coroutine.wrap(f)() end f()", b"C stack overflow"),
        ("local t = {} setmetatable(t, {__tostring = function() ('%s'):format(t) end}) tostring(t)", b"string expected"),
        ("return " + "(" * 1000 + "1" + ")" * 1000, b"too many syntax levels"),
        ("\x1bLJ\x02", b"unexpected symbol"),
    ],
    ids=lambda value: value[:60],
)
def test_a_script_that_exceeds_a_limit_of_the_interpreter_gets_an_error(script: str, cause: bytes) -> None:
    client = EngineClient()
    reply = client.run("EVAL", script, 0)
    assert reply.startswith(b"-ERR ")
    assert cause in reply
    assert client.run("EVAL", "return (('a'):gsub('a', function() return 7 end)) + 0", 0) == integer(7)
    assert not client.failures


@pytest.mark.parametrize(
    "script",
    [
        # Many parameters and no arguments at every stack depth (CVE-2014-5461).
        (
            f"local function f({', '.join(f'p{n}' for n in range(150))}, ...) return ... end "
            "local function g(n) f() if n > 0 then g(n - 1) end end g(500)"
        ),
        # Collections while a chunk is parsed (CVE-2025-49844).
        "for i = 1, 20 do local n = 0 load(function() collectgarbage() n = n + 1 return n < 3 and 'do end ' or nil end) end",
        "local function f() xpcall(error, f) end f()",
        "for i = 1, 1000 do pcall(string.gsub, 'a', 'a', error) xpcall(error, tostring) end table.sort({2, 1})",
        "local function f() pcall(f) pcall(redis.call, 'ping') pcall(redis.sha1hex, 'a') end f()",
    ],
    ids=lambda value: value[-60:],
)
def test_a_script_at_a_limit_of_the_interpreter_finishes(script: str) -> None:
    client = EngineClient()
    assert client.run("EVAL", f"{script} return 7", 0) == integer(7)
    assert not client.failures


_LOCALS = ", ".join(f"v{n}" for n in range(190))


@pytest.mark.parametrize(
    "definition",
    [
        "local function f(n, a, b) local c, d, e, g = n, a, b, 1 if n == 0 then return 0 end return g + f(n - 1, d, e) end",
        f"local function f(n) local {_LOCALS} if n == 0 then return 0 end return 1 + f(n - 1) end",
        "local t = {k = 1} function t:f(n) return n > 0 and self.k + self:f(n - 1) or 0 end local function f(n) return t:f(n) end",
        "local function f(n, ...) if n == 0 then return select('#', ...) - 3 end return 1 + f(n - 1, nil, n, nil) end",
        "local function f(n, ...) if n == 0 then return arg.n - 2 end return 1 + f(n - 1, nil, n) end",
        "local f local function g(t) return 1 + f(t[1] - 1) end function f(n) return n > 0 and 1 + g{n - 1} or 0 end",
        "local function g(n) return (n .. ''):rep(1) - 1 end local function f(n) return n > 0 and 1 + f(g(n)) or 0 end",
        "local function load(n) local a, b, c return n > 0 and 1 + load(n - 1) or 0 end local f = load",
        "local t = {} function t.next(n) local a, b, c return n > 0 and 1 + t.next(n - 1) or 0 end local f = t.next",
        "local f = loadstring('local function f(n) local a, b, c return n > 0 and 1 + f(n - 1) or 0 end return f')()",
        f"local {_LOCALS}, a, b, c, d, e, g, h, i, j local function f(n) local a, b, c return n > 0 and 1 + f(n - 1) or 0 end",
    ],
    ids=[
        "locals",
        "largest frame",
        "method",
        "varargs",
        "arg",
        "mutual",
        "helper",
        "global name",
        "field",
        "loaded",
        "200 locals in the chunk",
    ],
)
def test_recursion_is_as_deep_as_in_redis(definition: str) -> None:
    assert EngineClient().run("EVAL", f"{definition} return f(19990)", 0) == integer(19990)


@pytest.mark.parametrize(
    "script",
    [
        "return {deep(function() return 1, nil, 3 end)}",
        "return select('#', deep(function() return nil, nil end))",
        "return deep(function() return redis.call('echo', 'x') end)",
        "deep(function()\n error('x') end)",
        "deep(function()\n redis.call('nothing') end)",
        "deep(function()\n\n return {} .. 1 end)",
        "pcall(deep, function()\n error('x', 0) end)\n error('x', 0)",
        "return {pcall(deep, function() error({err = 'X y'}) end)}",
        "return {xpcall(function() deep(function() error(7, 0) end) end, function(fault) return fault + 1 end)}",
        "local go = coroutine.wrap(deep) return {go(function() return coroutine.yield(1) + coroutine.yield(2) end), go(3), go(4)}",
        "return type(deep(coroutine.running))",
        "return coroutine.wrap(deep)(function() return coroutine.status(coroutine.running()) end)",
        "local co = coroutine.create(deep) return select(2, coroutine.resume(co, coroutine.running)) == co",
    ],
)
def test_a_deep_call_behaves_as_a_shallow_one(script: str) -> None:
    definitions = """
        local function all(...) return ... end
        local function down(n, work) if n == 0 then return all(work()) end return all(down(n - 1, work)) end
        local function deep(work) return all(down(tonumber(ARGV[1]), work)) end
    """
    client = EngineClient()
    shallow, deep = (client.run("EVAL", definitions + script, 0, depth) for depth in (1, 15_000))
    assert deep == shallow
    assert b"compiling" not in deep


def test_table_iteration_order_depends_only_on_the_keys() -> None:
    script = """
        local t, keys = {}, {}
        for i = 1, #ARGV do t[ARGV[i]] = 1 end
        for key in pairs(t) do keys[#keys + 1] = key end
        return {keys, cjson.encode(t), cmsgpack.pack(t), {map = t}, {set = t}}
    """
    names = [f"field{n}" for n in range(20)]
    replies = {EngineClient().run("EVAL", script, 0, *names[n:], *names[:n]) for n in range(5)}
    assert len(replies) == 1
    assert replies.pop().startswith(b"*5\r\n*20\r\n")


@pytest.mark.medium
def test_the_compiled_cjson_gives_the_same_results(monkeypatch: pytest.MonkeyPatch) -> None:
    rng, compiled, interpreted = Random(1), EngineClient(), EngineClient()
    calls = [f"cjson.encode, {random_calls.literal(random_calls.document(rng, 40))}" for _ in range(60)]
    calls += [random_calls.FAMILIES["cjson"](rng) for _ in range(60)]
    calls += ["cjson.encode, cjson.decode(('['):rep(200) .. '\"' .. ('\\\\n.'):rep(9000) .. '\"' .. (']'):rep(200))"]
    calls += ["cjson.encode, cjson.decode('[\"' .. ('\\\\n.'):rep(9000) .. '\", {\"a\": 1, \"a\": 2}]')"]
    calls += [f"cjson.encode, {random_calls.literal({key: str(key) for n in range(300) for key in (n, f'k{n}')})}"]
    escaped = {key: {-n: n, n + 0.5: {f"/{n}": n}} for n in range(100) for key in (f'"{n}', f"/{n}", f"A{n}", f"\t{n}")}
    calls += [f"cjson.encode, {random_calls.literal(escaped)}"]
    script = random_calls.script(calls)
    expected = compiled.run("EVAL", script, 0)
    assert expected.startswith(b"*124\r\n")
    monkeypatch.setattr("hypercache.core._compiled.runtime_for", lambda *_: None)
    assert interpreted.run("EVAL", script, 0) == expected


@pytest.mark.trial
def test_long_strings_that_differ_in_few_bytes_do_not_collide() -> None:
    # Lua 5.1.5 samples 32 bytes of these, none of them in the id, and takes 100 times as long.
    script = """
        local function seconds(key) local began = os.clock() redis.call('lrange', key, 0, -1) return os.clock() - began end
        return seconds('alike') < 10 * seconds('different') + 0.1
    """
    client = EngineClient()
    client.run("RPUSH", "alike", *(f'{{"id":{n:06},"payload":"{"x" * 477}"}}' for n in range(20_000)))
    client.run("RPUSH", "different", *(f"{n:07}" * 71 for n in range(20_000)))
    assert client.run("EVAL", script, 0) == integer(1)


def test_a_lupa_that_the_core_cannot_use_is_reported_once(monkeypatch: pytest.MonkeyPatch) -> None:
    client, warnings = EngineClient(), []
    client.server.scripting.environment.warn = warnings.append
    assert client.run("EVAL", "return 1", 0) == integer(1)
    assert warnings == []
    monkeypatch.setattr("hypercache.core._compiled.runtime_for", lambda *_: None)
    for _ in range(2):
        assert client.run("SCRIPT", "FLUSH") == OK
        assert client.run("EVAL", "return 1", 0) == integer(1)
    (warning,) = warnings
    assert "slower" in warning
    assert "lupa" in warning
