"""SLOWLOG and MONITOR."""

import itertools
import re
import tracemalloc

import hiredis
import pytest

from hypercache.limits import MIB
from hypercache.resp.stats.latency import Latencies
from tests.resp.exchange import EngineClient, request


@pytest.fixture
def client():
    client = EngineClient()
    client.seen = []
    client.session.push = client.seen.append
    return client


def slow(client):
    client.run("slowlog", "reset")
    client.server.monitor.slow.threshold = 0


def shown(client, count=1):
    client.server.monitor.slow.threshold = -1
    return client.run("slowlog", "get", count)


@pytest.mark.parametrize("name", ["get", "lpush"])
def test_every_command_at_the_threshold_is_logged(client, name):
    slow(client)
    client.run("client", "setname", "job")
    client.run(name, "key", *["value"] * (name == "lpush"))
    assert b"\r\n$%d\r\n%b\r\n$3\r\nkey\r\n" % (len(name), name.encode()) in shown(client)
    client.run("get", "key")
    assert client.run("slowlog", "len") == b":2\r\n"


def test_slowlog_truncates_long_arguments_and_redacts_secrets(client):
    slow(client)
    client.run("sadd", "set", "x" * 129)
    assert b"x" * 128 + b"... (1 more bytes)" in shown(client)
    slow(client)
    client.run("sadd", "set", *range(40))
    assert b"... (11 more arguments)" in shown(client)
    slow(client)
    client.run("config", "set", "requirepass", "hidden")
    assert b"hidden" not in shown(client)


@pytest.mark.parametrize("kind", ["slow", "large-request"])
def test_logging_a_large_argument_does_not_copy_it(client, kind):
    size = 16 * MIB
    sent = request(b"SET", b"key", b"x" * size)
    client.server.monitor.timer, peaks = itertools.count(step=1_000_000).__next__, []
    for is_logged in (False, True):
        client.server.monitor.slow.threshold = 10 if is_logged and kind == "slow" else -1
        client.server.monitor.large_requests.threshold = MIB if is_logged and kind != "slow" else -1
        tracemalloc.start()
        client.engine.feed(sent, client.now_ms)
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
    assert peaks[1] < peaks[0] + MIB
    entry = client.run("commandlog", "get", 1, kind)
    assert b"\r\n%b... (%d more bytes)\r\n" % (b"x" * 128, size - 128) in entry
    assert kind == "slow" or b":%d\r\n" % len(sent) in entry


def test_slowlog_length_is_limited(client):
    slow(client)
    client.server.monitor.slow.capacity = 3
    for _ in range(5):
        client.run("ping")
    assert client.run("slowlog", "len") == b":3\r\n"
    assert client.run("slowlog", "get", -2) == b"-ERR count should be greater than or equal to -1\r\n"


def test_a_monitor_sees_the_commands_of_others_and_no_password(client):
    assert client.run("monitor") == b"+OK\r\n"
    client.run("set", "key", 'a "b"\n\x00')
    client.run("auth", "hidden")
    client.run("hello", 2, "auth", "default", "hidden")
    lines = b"".join(client.seen)
    assert re.match(rb'\+\d+\.\d{6} \[0 \?:0\] "set" "key" "a \\"b\\"\\n\\x00"\r\n', lines)
    assert b"hidden" not in lines
    client.run("reset")
    client.seen.clear()
    client.run("get", "key")
    assert not client.seen
    assert not client.server.core or not client.server.core.paused


def test_latency_reset_forgets_the_maximum() -> None:
    latencies = Latencies()
    latencies.note("command", 1, 500, 400)
    assert latencies.forget(["command", "command", "other"]) == 1
    latencies.note("command", 2, 20)
    assert (latencies.latest(), latencies.cpu_ms) == ([("command", 2, 20, 20)], {})


def test_pause_is_an_event_unless_a_slow_command_has_reported_it() -> None:
    latencies = Latencies()
    latencies.note_pause("snapshot", 1000, 0.5, 0.5)
    latencies.threshold_ms = 25
    latencies.note_pause("snapshot", 1000, 0.024, 0.02)
    latencies.note("fast-command", 1, 60)
    for event, now_ms in (("command", 1070), ("repair", 1200), ("event-loop", 9000)):
        latencies.note_pause(event, now_ms, 0.0625, 0.03125)
    assert latencies.latest() == [("fast-command", 1, 60, 60), ("repair", 1, 62, 62), ("event-loop", 9, 62, 62)]
    assert latencies.cpu_ms == {"fast-command": 31, "repair": 31, "event-loop": 31}


def test_latency_records_one_sample_per_second_above_the_threshold() -> None:
    client = EngineClient()
    observed = client.server.monitor
    observed.slow.threshold = 40_000
    observed.latency_threshold = 10
    assert observed.slow_ns == 10_000_000
    seconds = client.session.last_ms // 1000
    for name, microseconds, passed_ms in ((b"KEYS", 50_000, 0), (b"KEYS", 30_000, 1000), (b"SORT", 20_000, 0), (b"GET", 15_000, 0)):
        observed.note_slow(client.session, [name, b"k"], microseconds)
        client.session.last_ms += passed_ms
    # On a busy machine, the following commands could add samples of their own.
    observed.latency_threshold, observed.slow.threshold = 0, -1
    assert client.run("LATENCY", "HISTORY", "command") == b"*2\r\n*2\r\n:%d\r\n:50\r\n*2\r\n:%d\r\n:20\r\n" % (
        seconds,
        seconds + 1,
    )
    assert client.run("LATENCY", "LATEST").startswith(b"*2\r\n*4\r\n$7\r\ncommand\r\n:%d\r\n:20\r\n:50\r\n" % (seconds + 1))
    assert b"command - high 50 ms, low 20 ms (all time high 50 ms)\n" in client.run("LATENCY", "GRAPH", "command")
    assert client.run("SLOWLOG", "LEN") == b":1\r\n"
    assert client.run("LATENCY", "RESET", "none") == b":0\r\n"
    assert client.run("LATENCY", "RESET") == b":2\r\n"


def test_reset_ends_monitor_mode(client):
    client.run("monitor")
    client.run("echo", "x")
    client.run("reset")
    assert [b"reset" in line for line in client.seen] == [False]


def logged(client, kind):
    """Return the size and command name of each entry of a command log, oldest first."""
    reader = hiredis.Reader()
    reader.feed(client.run("commandlog", "get", -1, kind))
    return [(entry[2], entry[3][0]) for entry in reversed(reader.gets())]


@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("threshold", [500, 1 << 20])
def test_large_requests_and_replies_are_logged_without_leaving_the_compiled_engine(client, threshold, in_transaction):
    monitor, value = client.server.monitor, "x" * threshold
    monitor.large_requests.threshold = monitor.large_replies.threshold = threshold
    assert not monitor.observes_all
    commands = [("set", "k", value), ("get", "k"), ("strlen", "k"), ("lcs", "k", "none"), ("echo", value), ("set", "small", "v")]
    for each in [("multi",), *commands, ("exec",)] if in_transaction else commands:
        client.run(*each)
    reply_size = len(f"${threshold}\r\n{value}\r\n")
    assert logged(client, "large-reply") == [(reply_size, b"get"), (reply_size, b"echo")]
    assert logged(client, "large-request") == [(len(request(*commands[i])), commands[i][0].encode()) for i in (0, 4)]
    assert client.run("commandlog", "reset", "large-reply") == b"+OK\r\n"
    assert client.raw(b"commandlog len large-reply\r\ncommandlog len large-request\r\n") == b":0\r\n:2\r\n"


def test_command_of_a_script_is_logged_with_the_name_of_the_caller(client):
    client.run("client", "setname", "job")
    client.run("set", "k", "x" * 500)
    client.server.monitor.large_replies.threshold = 500
    client.run("eval", "return redis.call('get', 'k')", 0)
    assert logged(client, "large-reply") == [(508, b"get"), (508, b"eval")]
    assert client.run("commandlog", "get", -1, "large-reply").count(b"job") == 2


def test_commandlog_slow_is_the_slow_log(client):
    slow(client)
    client.run("ping")
    assert shown(client) == client.run("commandlog", "get", 1, "slow") != b"*0\r\n"
