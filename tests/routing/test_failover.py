"""A failover as clients of a single Redis server see it: a delay or a closed connection, but no unknown error."""

from typing import Any

import pytest

from hypercache.limits import FORWARD_TIMEOUT_SECONDS
from hypercache.resp.execution.failover import NO_LEASE
from hypercache.resp.replies import OK, bulk
from hypercache.ring import View
from tests.resp.exchange import request
from tests.routing.routes import LATENCY_SECONDS, RouterNet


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
def test_unknown_outcome_closes_the_connection_after_the_earlier_replies(write: list[tuple[str, ...]], replies: bytes) -> None:
    net = RouterNet(2)
    own, remote = net.key_of(1), net.key_of(2).decode()
    net.nodes[1].wires[2].fault = "unanswered"
    client = net.nodes[1].client()
    writes = b"".join(request(*(each.format(remote) for each in command)) for command in write)
    assert client.raw(request("SET", own, 1) + request("GET", own) + writes + request("GET", own)) == OK + bulk(b"1") + replies
    assert client.is_cut_off()
    assert len(net.nodes[1].wires[2].frames) == 1


def test_unknown_outcome_is_an_error_reply_in_a_store_with_version_vectors() -> None:
    net = RouterNet(2)
    net.nodes[1].store.conflict_resolver = object()
    net.nodes[1].wires[2].fault = "unanswered"
    client = net.nodes[1].client()
    assert client.run("SET", net.key_of(2), 1).startswith(b"-UNKNOWN ")
    assert client.run("PING") == b"+PONG\r\n"


def test_error_of_a_script_does_not_close_the_connection() -> None:
    net = RouterNet(2)
    client = net.nodes[1].client()
    assert client.run("EVAL", "return redis.error_reply('UNKNOWN job')", 1, net.key_of(2)) == b"-UNKNOWN job\r\n"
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


@pytest.mark.parametrize("entry", [1, 2])
def test_read_that_ran_without_a_lease_is_repeated(entry: int) -> None:
    net = RouterNet(2)
    key, failures = net.key_of(2), [NO_LEASE]

    class Guard:
        def hold(self, entries: Any, requests: Any, done: Any) -> bool:
            if not failures:
                return False
            net.clock.callLater(LATENCY_SECONDS, done, failures.pop())
            return True

    net.nodes[2].store.put(key, b"v")
    net.nodes[2].store.guard = Guard()
    assert net.nodes[entry].client().run("GET", key) == bulk(b"v")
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
