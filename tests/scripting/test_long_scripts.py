"""Long-running scripts: the event loop keeps running, and other clients wait and eventually get BUSY."""

import re
import time

import pytest
from twisted.internet.defer import ensureDeferred

from hypercache.changes.dispatcher import Changes, Sink
from hypercache.resp.execution.internal_request import submit
from hypercache.resp.replies import NIL2, OK, bulk, integer
from hypercache.resp.reply_scanner import elements
from hypercache.roles.process.script_stop import finish_script
from tests.resp.exchange import request
from tests.routing.routes import RouterNet
from tests.scripting.long_scripts import ENDLESS, LONG, busy_node, finish, make_busy, turn

BUSY = b"-BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.\r\n"
KILLED = b"-ERR Script killed by user with SCRIPT KILL... "


def test_no_other_command_runs_during_a_script() -> None:
    node = busy_node()
    one, other = node.client(), node.client()
    script = f"redis.call('set', 'a', 1) {LONG} redis.call('append', 'a', 2) {LONG} return redis.call('get', 'a')"
    one.send(request("EVAL", script, 0) + request("GET", "a"))
    assert node.server.scheduler.suspended
    other.send(request("APPEND", "a", 3) + request("PING"))
    assert other.replies() == b""
    turn(node)
    assert node.server.scheduler.suspended
    assert finish(node, one, other) == [bulk(b"12") * 2, integer(3) + b"+PONG\r\n"]


def test_a_short_script_is_answered_at_once() -> None:
    node = busy_node()
    assert node.client().run("EVAL", "return 7", 0) == integer(7)
    assert node.net.clock.getDelayedCalls() == []


def test_time_is_frozen_during_a_script() -> None:
    node = busy_node()
    client = node.client()
    script = f"redis.call('set', 'a', 1, 'px', 50) {LONG} return {{redis.call('get', 'a'), redis.call('pttl', 'a')}}"
    client.send(request("EVAL", script, 0))
    node.net.clock.advance(1)
    node.client().send(request("PING"))
    assert finish(node, client) == [b"*2\r\n" + bulk(b"1") + integer(50)]
    assert client.run("GET", "a") == NIL2


def test_waiting_client_gets_busy_and_can_kill_the_script() -> None:
    node = busy_node()
    one, other = node.client(), node.client()
    node.server.scripting.busy_after = 5.0
    one.send(request("EVAL", ENDLESS, 0) + request("PING"))
    other.send(request("GET", "a"))
    turn(node, 10)
    assert other.replies() == b""
    node.net.clock.advance(5)
    other.send(b"")
    assert other.replies() == BUSY
    assert other.run("SCRIPT", "KILL") == OK
    killed, _ = finish(node, one, other)
    assert killed.startswith(KILLED)
    assert killed.endswith(b"+PONG\r\n")
    assert other.run("GET", "a") == NIL2
    assert other.run("SCRIPT", "KILL").startswith(b"-NOTBUSY ")


def test_a_client_can_connect_with_hello_during_a_busy_script() -> None:
    node = busy_node()
    one, other = node.client(), node.client()
    node.server.scripting.busy_after = 5.0
    one.send(request("EVAL", ENDLESS, 0))
    node.net.clock.advance(5)
    assert other.run("GET", "a") == BUSY
    assert other.run("HELLO", 3).startswith(b"%")
    assert other.run("SCRIPT", "KILL") == OK
    finish(node, one)


def test_a_script_can_call_wait() -> None:
    assert busy_node().client().run("EVAL", "return redis.call('wait', 0, 0)", 0) == integer(0)


def test_first_script_after_script_flush_can_run_long() -> None:
    node = busy_node()
    client = node.client()
    assert client.run("EVAL", "return 1", 0) == integer(1)
    client.run("SCRIPT", "FLUSH")
    node.net.clock.advance(60)
    client.send(request("EVAL", f"{LONG} return 7", 0))
    assert finish(node, client) == [integer(7)]


def test_pcall_cannot_catch_a_kill() -> None:
    node = busy_node()
    client = node.client()
    client.send(request("EVAL", f"while true do pcall(function() {ENDLESS} end) end", 0))
    assert node.client().run("SCRIPT", "KILL") == OK
    assert finish(node, client)[0].startswith(KILLED)


def test_error_handler_cannot_survive_a_kill() -> None:
    node = busy_node()
    client = node.client()
    client.send(request("EVAL", f"xpcall(function() {ENDLESS} end, function() {ENDLESS} end) {ENDLESS}", 0))
    assert node.client().run("SCRIPT", "KILL") == OK
    assert finish(node, client)[0].startswith(KILLED)


@pytest.mark.parametrize(
    "loop",
    [
        "local t = {} function t.f() return t.f() end t.f()",
        f"while true do coroutine.resume(coroutine.create(function() {ENDLESS} end)) end",
        f"string.gsub('a', 'a', function() {ENDLESS} end)",
        "::again:: goto again",
        f"loadstring('{ENDLESS}', '=hypercache/sandbox.lua')()",
        "local t = {} for i = 1, 60 do t = {t, t} end cjson.encode(t)",
        "local function f(n) if n > 0 then f(n - 1) end while true do pcall(f, 0) end end f(1000)",
        "local t = {} for i = 1, 15 do t = {t, t, t, t, t, t} end cmsgpack.pack(t)",
    ],
)
def test_every_kind_of_loop_can_be_killed(loop: str) -> None:
    node = busy_node()
    client = node.client()
    client.send(request("EVAL", loop, 0))
    assert node.client().run("SCRIPT", "KILL") == OK
    assert finish(node, client)[0].startswith(KILLED)
    assert client.run("EVAL", "return 7", 0) == integer(7)


def test_script_that_has_written_is_unkillable() -> None:
    node = busy_node()
    client = node.client()
    client.send(request("EVAL", f"redis.call('set', 'a', 1) {LONG} return redis.call('incr', 'a')", 0))
    assert node.client().run("SCRIPT", "KILL").startswith(b"-UNKILLABLE ")
    assert not node.server.scripting.stop()
    assert finish(node, client) == [integer(2)]


def test_shutdown_does_not_kill_a_script_in_a_transaction() -> None:
    node = busy_node()
    client = node.client()
    script = f"{LONG} return redis.call('incr', 'b')"
    client.send(request("MULTI") + request("DECR", "a") + request("EVAL", script, 0) + request("EXEC"))
    assert not node.server.scripting.stop()
    assert finish(node, client)[0].endswith(b"*2\r\n" + integer(-1) + integer(1))


@pytest.mark.parametrize("in_time", [True, False])
def test_shutdown_reports_all_writes_of_a_script_or_none(in_time: bool) -> None:
    node = busy_node()
    reported: list[bytes] = []

    class Log(Sink):
        def changed(self, store: object, whole: dict[bytes, object], deadlines: object) -> None:
            reported.extend(whole)

    changes = Changes(node.keyspace, node.net.clock)
    changes.add(Log())
    node.client().send(request("EVAL", f"redis.call('decr', 'a') {LONG if in_time else ENDLESS} redis.call('incr', 'b')", 0))
    waiting = ensureDeferred(finish_script(node.server, changes, node.net.clock, 0.2))
    turn(node, 250)
    assert waiting.called
    assert node.server.scheduler.abandoned is not in_time
    changes.drain()
    assert sorted(reported) == ([b"a", b"b"] if in_time else [])
    assert node.net.clock.getDelayedCalls() == []


def test_no_script_starts_at_the_end_of_shutdown() -> None:
    node = busy_node()
    client = node.client()
    script = "return redis.call('incr', 'a')"
    assert client.run("EVAL", script, 0) == integer(1)
    node.server.scheduler.close()
    assert client.run("EVAL", script, 0).startswith(b"-ERR this node is stopping")
    assert client.run("GET", "a") == bulk(b"1")


@pytest.mark.parametrize("way", ["alone", "many arguments", "transaction", "forwarded"])
def test_a_long_script_is_logged_and_counted_once_with_its_whole_duration(way: str) -> None:
    net = RouterNet(2 if way == "forwarded" else 1)
    node = make_busy(net.nodes[1])
    observed, client = node.server.monitor, net.nodes[len(net.nodes)].client()
    for each in net.nodes.values():
        each.server.monitor.timer = lambda: int(net.clock.seconds() * 1e9)
    observed.latency_threshold = 100
    asked = request("EVAL", LONG, 1, net.key_of(1), *["x"] * (300 if way == "many arguments" else 0))
    client.send(request("MULTI") + asked + request("EXEC") if way == "transaction" else asked)
    sent_ns = time.perf_counter_ns()
    turn(node, 2)
    assert node.server.scheduler.suspended
    # The core times the commands that it forwards by the real clock.
    waited_us = (time.perf_counter_ns() - sent_ns) // 1000 if way == "forwarded" else 500_000
    net.clock.advance(0.5)
    finish(node, client)
    reader = node.client()
    (logged,) = elements(reader.run("SLOWLOG", "GET"))
    assert int(elements(logged)[2][1:]) >= 500_000
    assert b"EVAL" in logged
    assert b"command" in reader.run("LATENCY", "LATEST")
    stats = re.search(rb"cmdstat_eval:calls=(\d+),usec=(\d+)", client.run("INFO", "commandstats"))
    assert stats is not None
    assert int(stats[1]) == 1
    assert int(stats[2]) >= waited_us


def test_transaction_with_a_long_script_stays_atomic() -> None:
    node = busy_node()
    one, other = node.client(), node.client()
    one.send(b"".join((request("MULTI"), request("SET", "a", 1), request("EVAL", LONG, 0), request("INCR", "a"), request("EXEC"))))
    other.send(request("SET", "a", 7))
    done, answered = finish(node, one, other)
    assert done.endswith(b"*3\r\n" + OK + NIL2 + integer(2))
    assert answered == OK
    assert one.run("GET", "a") == bulk(b"7")


def test_forwarded_commands_wait_for_the_script() -> None:
    net = RouterNet(2)
    node = make_busy(net.nodes[1])
    key = net.key_of(1)
    one, other = node.client(), net.nodes[2].client()
    one.send(request("EVAL", f"redis.call('set', KEYS[1], 1) {LONG} redis.call('incr', KEYS[1])", 1, key))
    assert node.server.scheduler.suspended
    assert other.run("INCRBY", key, 10) == integer(12)
    assert other.run("EVAL", f"{LONG} return redis.call('incr', KEYS[1])", 1, key) == integer(13)


@pytest.mark.parametrize("is_script", [False, True])
def test_commands_that_waited_for_a_script_are_routed_again(is_script: bool) -> None:
    net = RouterNet(2, replicas=2)
    node, other = make_busy(net.nodes[1]), net.nodes[2]
    key = net.key_of(1)
    one, two, three = node.client(), node.client(), other.client()
    one.send(request("EVAL", LONG, 1, key))
    asked = request("EVAL", "return redis.call('incrby', KEYS[1], 5)", 1, key) if is_script else request("INCRBY", key, 5)
    two.send(asked)
    three.send(asked)
    turn(node, 2)
    assert node.server.scheduler.suspended
    net.change(gone=[1], version=2)
    finish(node, one)
    assert sorted((two.raw(b""), three.raw(b""))) == [integer(10), integer(5)]
    assert (node.store.get(key), other.store.get(key)) == (None, b"10")


def test_submitted_command_waits_for_the_script() -> None:
    node = busy_node()
    client, replies = node.client(), []
    client.send(request("EVAL", f"redis.call('set', 'a', 1) {LONG} redis.call('incr', 'a')", 0))
    submit(node.client().session, [b"GET", b"a"], replies.append)
    assert replies == []
    finish(node, client)
    assert replies == [bulk(b"2")]


def test_script_changes_are_reported_together() -> None:
    node = busy_node()
    told: list[list[bytes]] = []

    class Copies(Sink):
        def changed(self, store: object, whole: dict[bytes, object], deadlines: object) -> None:
            told.append(sorted(whole))

    changes = Changes(node.keyspace, node.net.clock)
    changes.add(Copies())
    changes.script_suspended = lambda: node.server.scheduler.suspended
    node.server.scheduler.on_idle.subscribe(changes.schedule_dispatch)
    client = node.client()
    client.send(request("EVAL", f"redis.call('set', 'a', 1) {LONG} redis.call('set', 'b', 1)", 0))
    changes.schedule_dispatch()
    turn(node)
    assert told == []
    finish(node, client)
    assert told == [[b"a", b"b"]]


@pytest.mark.parametrize("asked", [1, 2])
def test_script_kill_works_from_any_node(asked: int) -> None:
    net = RouterNet(2)
    node = make_busy(net.nodes[1])
    client = net.nodes[2].client()
    client.send(request("EVAL", ENDLESS, 1, net.key_of(1)))
    turn(node, 2)
    assert node.server.scheduler.suspended
    killer = net.nodes[asked].client()
    assert killer.run("FUNCTION", "KILL").startswith(b"-BUSY ")
    assert killer.run("SCRIPT", "KILL") == OK
    finish(node)
    assert client.raw(b"").startswith(KILLED)
    assert killer.run("SCRIPT", "KILL").startswith(b"-NOTBUSY ")
