"""A script that exceeds its memory limit fails without affecting the node or later scripts."""

import gc

import psutil
import pytest

from hypercache.limits import MIB
from hypercache.resp.replies import OK, integer
from hypercache.scripting.memory import limited_state
from tests.resp.exchange import EngineClient

MEMORY = 4 * MIB
LONG = b"x" * (12 * MIB)
"""Above the script memory limit, but below Lua's hard allocation limit."""


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch) -> EngineClient:
    monkeypatch.setattr("hypercache.resp.lua.runner.SCRIPT_MEMORY_BYTES", MEMORY)
    return EngineClient()


@pytest.mark.parametrize(
    "script",
    [
        "local t = {} for i = 1, 1e9 do t[i] = {i} end",
        "local t = {} while true do pcall(function() while true do t[#t + 1] = {} end end) end",
        "local s = 'x' while true do s = s .. s end",
        "local s = 'x' while true do s = s .. s redis.sha1hex(s) end",
        "return string.rep('x', 1e10)",
        "return #string.rep('x', 1e8)",
        "local t = cjson.decode('[' .. string.rep('[1],', 2e5) .. '1]')",
        "local t = {} for i = 1, 100 do t[i] = string.rep('x', 1e6) end return t",
        "local t = {} for i = 1, 1000 do t[i] = i .. string.rep('x', 1e5) redis.call('ping') end",
        "return coroutine.wrap(function() local t = {} while true do t[#t + 1] = {} end end)()",
    ],
)
def test_script_over_the_memory_limit_fails_without_affecting_later_ones(client: EngineClient, script: str) -> None:
    # Run twice: a cached script may run in the compiled core.
    for _ in range(2):
        refusal = client.run("EVAL", script, 0)
        assert refusal.startswith(b"-ERR ")
        assert b" memory" in refusal
    assert client.run("EVAL", "for i = 1, 1e5 do end return #string.rep('x', 1e6)", 0) == integer(1_000_000)


@pytest.mark.medium
def test_oversized_input_is_not_passed_to_lua(client: EngineClient) -> None:
    assert client.run("SET", "long", LONG) == OK
    assert b" memory" in client.run("EVAL", "return 1", 1, LONG)
    assert b" memory" in client.run("EVAL", "return 1", 0, *[b"x"] * 300, LONG)
    assert b" memory" in client.run("EVAL", b"return 1 --" + LONG, 0)
    assert b" memory" in client.run("EVAL", "return redis.call('get', 'long')", 0)
    assert b" memory" in client.run("EVAL", "return redis.call('mget', 'long', 'long')", 0)
    assert client.run("EVAL", "return redis.call('strlen', 'long')", 0) == integer(len(LONG))


def test_script_garbage_is_collected(client: EngineClient) -> None:
    for _ in range(20):
        assert client.run("EVAL", "return #string.rep('x', 2e6)", 0) == integer(2_000_000)


def test_memory_is_limited_where_malloc_does_not_suit_luajit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("platform.machine", lambda: "aarch64")
    lua, used = limited_state(MEMORY)
    # lupa's own limit would take the memory from malloc.
    assert lua.get_max_memory() is None
    lua.execute("kept = ('x'):rep(1e6)")
    assert 1e6 < used() < MEMORY
    assert lua.eval("select(2, pcall(string.rep, 'x', 5e6))") == "not enough memory"
    lua.execute("kept = nil for i = 1, 20 do collectgarbage() end")
    assert used() < 1e5


@pytest.mark.slow
def test_flushing_scripts_releases_the_memory_of_their_state() -> None:
    client, process = EngineClient(), psutil.Process()

    def resident_after_flush() -> int:
        assert client.run("EVAL", "local t = {} for i = 1, 5000 do t[i] = i .. ('x'):rep(4000) end return #t", 0) == integer(5000)
        assert client.run("SCRIPT", "FLUSH") == OK
        gc.collect()
        return int(process.memory_info().rss)

    sizes = [resident_after_flush() for _ in range(5)]
    assert sizes[-1] - sizes[1] < 20 * MIB
