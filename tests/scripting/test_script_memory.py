"""A script that wants too much memory fails by itself: neither the node nor the next script does."""

from __future__ import annotations

import pytest

from hypercache.limits import MIB
from hypercache.resp.replies import OK, integer
from tests.resp.exchange import EngineClient

MEMORY = 4 * MIB
LONG = b"x" * (12 * MIB)
"""More than scripts may have, less than there is until Lua itself gets none."""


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
        "local t = cjson.decode('[' .. string.rep('[1],', 2e5) .. '1]')",
        "local t = {} for i = 1, 100 do t[i] = string.rep('x', 1e6) end return t",
        "local t = {} for i = 1, 1000 do t[i] = i .. string.rep('x', 1e5) redis.call('ping') end",
        "return coroutine.wrap(function() local t = {} while true do t[#t + 1] = {} end end)()",
    ],
)
def test_a_script_that_takes_too_much_fails_alone(client: EngineClient, script: str) -> None:
    # What is known already may be run by the compiled core.
    for _ in range(2):
        refusal = client.run("EVAL", script, 0)
        assert refusal.startswith(b"-ERR ")
        assert b" memory" in refusal
    assert client.run("EVAL", "for i = 1, 1e5 do end return #string.rep('x', 1e6)", 0) == integer(1_000_000)


def test_what_is_too_long_is_not_handed_over(client: EngineClient) -> None:
    assert client.run("SET", "long", LONG) == OK
    assert b" memory" in client.run("EVAL", "return 1", 1, LONG)
    assert b" memory" in client.run("EVAL", "return 1", 0, *[b"x"] * 300, LONG)
    assert b" memory" in client.run("EVAL", b"return 1 --" + LONG, 0)
    assert b" memory" in client.run("EVAL", "return redis.call('get', 'long')", 0)
    assert b" memory" in client.run("EVAL", "return redis.call('mget', 'long', 'long')", 0)
    assert client.run("EVAL", "return redis.call('strlen', 'long')", 0) == integer(len(LONG))


def test_what_scripts_leave_behind_is_collected(client: EngineClient) -> None:
    for _ in range(20):
        assert client.run("EVAL", "return #string.rep('x', 2e6)", 0) == integer(2_000_000)
