"""A failover as clients of a single Redis server see it: a delay, an unknown outcome or a closed connection."""

from typing import Any

import pytest

from hypercache.limits import FORWARD_TIMEOUT_SECONDS, PIPELINE_SPLIT_MIN_BYTES
from hypercache.resp._limits import PIPELINE_SPLIT_MAX_MS
from hypercache.resp.execution.failover import NO_PRIMARY, SLOT_LOST
from hypercache.resp.replies import OK, bulk, error
from hypercache.ring import View
from tests.resp.exchange import request
from tests.routing.routes import LATENCY_SECONDS, Client, RouterNet


@pytest.mark.parametrize(
    ("write", "replies"),
    [
        ([("INCR", "{}")], b""),
        ([("DEL", "{}", "{{{}}}2")], b""),
        ([("EVAL", "return redis.call('INCR', KEYS[1])", "1", "{}")], b""),
        ([("MULTI",), ("INCR", "{}"), ("EXEC",)], OK + b"+QUEUED\r\n"),
    ],
    ids=["command", "several keys", "script", "transaction"],
)
def test_unknown_outcome_is_an_error_reply_and_the_pipeline_continues(write: list[tuple[str, ...]], replies: bytes) -> None:
    net = RouterNet(2)
    own, remote = net.key_of(1), net.key_of(2).decode()
    net.nodes[1].wires[2].fault = "unanswered"
    client = net.nodes[1].client()
    writes = b"".join(request(*(each.format(remote) for each in command)) for command in write)
    received = client.raw(request("SET", own, 1) + request("GET", own) + writes + request("GET", own))
    assert received.startswith(OK + bulk(b"1") + replies + b"-UNKNOWN ")
    assert received.endswith(b"happened\r\n" + bulk(b"1"))
    assert not client.session.closing
    assert len(net.nodes[1].wires[2].frames) == 1


def fail_after_first_batch(*commands: tuple[Any, ...]) -> tuple[bytes, Client]:
    """Send a pipeline to an unsharded store whose primary becomes unreachable after its first response."""
    net = RouterNet(2, primary=2)
    node = net.nodes[1]
    client = node.client()
    client.send(b"".join(request(*each) for each in commands))
    node.wires.clear()
    return client.raw(b""), client


@pytest.mark.parametrize(
    "write",
    [[("INCR", "n")], [("EVAL", "return redis.call('INCR', 'n')", 0)], [("MULTI",), ("INCR", "n"), ("EXEC",)], [("DEL", "a", "b")]],
    ids=["command", "script", "transaction", "several keys"],
)
def test_connection_without_a_primary_stays_open_if_a_write_of_its_pipeline_has_run(write: list[tuple[Any, ...]]) -> None:
    replies, client = fail_after_first_batch(*write, ("PING",), ("INCR", "n"))
    assert replies.endswith(b"+PONG\r\n" + error(NO_PRIMARY))
    assert not client.session.closing
    # The client has read those replies, so it would repeat only this command.
    assert (client.run("INCR", "n"), client.session.closing) == (b"", True)


@pytest.mark.parametrize("last", [[("INCR", "n"), ("INCR", "n")], [("MULTI",), ("INCR", "n"), ("EXEC",)], [("BLPOP", "jobs", 0)]])
def test_connection_without_a_primary_is_closed_if_only_reads_have_run(last: list[tuple[Any, ...]]) -> None:
    replies, client = fail_after_first_batch(("STRLEN", "n"), ("PING",), *last)
    assert replies.startswith(b":0\r\n+PONG\r\n")
    assert (b"-" in replies, client.session.closing) == (False, True)


@pytest.mark.parametrize("write", [("INCR", "n"), ("EVAL", "return redis.call('INCR', 'n')", 0)], ids=["command", "script"])
@pytest.mark.parametrize("primary", [1, 2], ids=["local", "forwarded"])
@pytest.mark.parametrize("large_part", ["first", "second"])
def test_large_pipeline_that_arrives_in_parts_stays_open(large_part: str, primary: int, write: tuple[Any, ...]) -> None:
    net = RouterNet(2, primary=primary)
    client, large = net.nodes[1].client(), request("SET", "k", "v" * PIPELINE_SPLIT_MIN_BYTES)
    assert client.raw(request(*write) + (large if large_part == "first" else b"")).startswith(b":1\r\n")
    net.nodes[1].ring.view = net.view(1, gone={1}, version=2)
    net.nodes[1].ring.suspects = frozenset({2})
    assert client.raw(large if large_part == "second" else request("INCR", "n")) == error(NO_PRIMARY)
    assert (client.raw(large), client.session.closing) == (error(NO_PRIMARY), False)
    # A client that keeps sending large commands is sent to another node too.
    net.clock.advance(PIPELINE_SPLIT_MAX_MS / 2000)
    assert client.raw(large) == error(NO_PRIMARY)
    net.clock.advance(PIPELINE_SPLIT_MAX_MS / 2000 + 0.01)
    assert (client.raw(large), client.session.closing) == (b"", True)


@pytest.mark.parametrize("read", [("GET", "n"), ("OBJECT", "ENCODING", "n")], ids=["compiled", "python"])
def test_read_before_a_write_that_may_have_run_is_not_retried(read: tuple[Any, ...]) -> None:
    net = RouterNet(2, primary=2)
    node = net.nodes[1]
    client = node.client()
    node.wires[2].fault = "unanswered"
    client.send(request(*read) + request("INCR", "n"))
    node.wires.clear()
    assert [line[:9] for line in client.raw(b"").splitlines()] == [b"-UNKNOWN "] * 2
    assert not client.session.closing


def test_read_that_times_out_is_retried_at_the_new_primary() -> None:
    net = RouterNet(3, replicas=3)
    key = net.key_of(2)
    for node in net.nodes.values():
        node.store.put(key, b"v")
    net.nodes[1].wires[2].fault = "lost"
    client = net.nodes[1].client()
    client.send(request("GET", key))
    net.clock.pump([0.1] * round(10 * FORWARD_TIMEOUT_SECONDS - 5))
    net.change(gone={2}, version=2)
    assert client.raw(b"") == bulk(b"v")


def test_forwarded_read_that_ran_without_a_lease_is_repeated() -> None:
    net = RouterNet(2)
    key, failures = net.key_of(2), [SLOT_LOST]

    class Guard:
        def hold(self, entries: Any, requests: Any, done: Any) -> bool:
            if not failures:
                return False
            net.clock.callLater(LATENCY_SECONDS, done, failures.pop())
            return True

    net.nodes[2].store.put(key, b"v")
    net.nodes[2].store.guard = Guard()
    assert net.nodes[1].client().run("GET", key) == bulk(b"v")
    assert not failures


def test_pop_of_a_client_that_leaves_before_the_first_ring_is_dropped() -> None:
    net = RouterNet(3, replicas=3)
    node = net.nodes[1]
    client = node.client()
    node.ring.view = View(node.ring.view.table, 1, ())
    client.send(request("BLPOP", "jobs", 0))
    client.session.closing = True
    net.clock.pump([0.1] * 5)
    assert not node.failures
    assert not net.clock.getDelayedCalls()
