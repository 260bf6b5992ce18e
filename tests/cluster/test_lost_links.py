"""Forwarded writes whose link breaks while both nodes stay up: each runs exactly once, and its client gets the reply."""

import random
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import pytest

from hypercache.limits import MIB
from hypercache.net.peers._limits import KEPT_REPLIES_RELEASE_BYTES, KEPT_REPLIES_RELEASE_SECONDS
from hypercache.slots import slot_of
from hypercache.wire.messages import Hello, HelloReply
from tests.harness.simulated import SimulatedCluster

if TYPE_CHECKING:
    from hypercache.net.peers.protocol import PeerLink

pytestmark = [pytest.mark.few_slots, pytest.mark.medium]

ROUND_TRIP_SECONDS = 0.02
INCREMENT = "return redis.call('incr', KEYS[1])"


class Route:
    """A client at a node or a proxy, and the node that gets its commands on one key."""

    def __init__(self, entry: str = "node", level: str = "async") -> None:
        self.cluster = cluster = SimulatedCluster(3)
        assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "s", "LEVEL", level) == b"OK"
        self.entry = cluster.add_proxy() if entry == "proxy" else 3
        cluster.run(0.5)
        node = cluster.node(1)
        primaries = () if level == "raft" else node.server.router.primaries(node.keyspace.stores["s"])
        self.key = next(key for number in range(100) if self._is_remote(primaries, key := b"{%d}" % number))
        self.client = cluster.client(self.entry, "s")
        # Only the later requests of a link take the compiled path.
        assert [self.client.ask("SET", self.key, 0) for _ in range(2)] == [b"OK"] * 2

    def _is_remote(self, primaries: tuple[int, ...], key: bytes) -> bool:
        self.primary = primaries[slot_of(key)] if primaries else 1
        return self.primary != self.entry

    @property
    def link(self) -> PeerLink:
        """The primary's end of the link."""
        link = self.cluster.node(self.primary).cluster_port.link_to(self.entry)
        assert link is not None
        return link

    def reset(self) -> None:
        self.cluster.world.wires.reset(self.entry, self.primary)

    def replies(self, count: int) -> list[Any]:
        self.cluster.wait(lambda: len(self.client.replies) >= count)
        replies, self.client.replies[:] = self.client.replies[:], []
        assert not self.client.is_closed
        return replies


ROUTES = [("node", "async"), ("proxy", "async"), ("node", "quorum"), ("proxy", "quorum"), ("proxy", "raft")]


@pytest.mark.parametrize(("entry", "level"), ROUTES)
def test_write_runs_once_whenever_its_link_is_reset(entry: str, level: str) -> None:
    route = Route(entry, level)
    cluster, key, value = route.cluster, route.key, 0
    cluster.slow_down(ROUND_TRIP_SECONDS)
    for delay in (0.25, 0.75, 1.25, 1.75):
        for kind in ("compiled", "python", "script", "transaction"):
            commands: Any = {
                "compiled": [("INCR", key)],
                "python": [("MSETNX", key, 0, key + b"other", 0), ("INCR", key)],
                "script": [("EVAL", INCREMENT, 1, key)],
                "transaction": [("MULTI",), ("INCR", key), ("EXEC",)],
            }[kind]
            route.client.send_all(*commands, ("GET", key))
            cluster.run(delay * ROUND_TRIP_SECONDS)
            route.reset()
            value += 1
            assert route.replies(len(commands) + 1)[-2:] == [[value] if kind == "transaction" else value, b"%d" % value]
            cluster.run(0.5)
            assert route.client.ask("DEL", key + b"other") == 0


@pytest.mark.parametrize("seed", [1, 2])
def test_each_increment_and_each_job_counts_once_under_random_resets(seed: int) -> None:
    rng, route = random.Random(seed), Route("proxy")
    cluster, counter, queue = route.cluster, route.key, route.key + b"jobs"
    jobs = [b"%d" % number for number in range(3000)]
    assert route.client.ask("RPUSH", queue, *jobs) == len(jobs)
    cluster.slow_down(ROUND_TRIP_SECONDS)
    entries = [number for number in cluster.world.machines if number != route.primary]
    clients, sent = [cluster.client(number, "s") for number in entries * 2], {}
    for _ in range(400):
        for client in clients:
            if len(client.replies) == sent.get(client, 0):
                client.send_all(("INCR", counter), ("LPOP", queue))
                sent[client] = len(client.replies) + 2
        cluster.run(rng.uniform(0, ROUND_TRIP_SECONDS))
        if rng.random() < 0.1:
            cluster.world.wires.reset(rng.choice(entries), route.primary)
    cluster.wait(lambda: all(len(client.replies) == sent[client] for client in clients))
    counts = [reply for client in clients for reply in client.replies[::2]]
    taken = [reply for client in clients for reply in client.replies[1::2]]
    assert not any(client.is_closed for client in clients)
    assert set(counts) == set(range(1, len(counts) + 1))
    assert set(taken) == set(jobs[: len(taken)])
    assert (route.client.ask("GET", counter), route.client.ask("LLEN", queue)) == (b"%d" % len(counts), len(jobs) - len(taken))


def test_large_reply_survives_and_is_released() -> None:
    route, job = Route(), bytes(20 * MIB)
    assert route.cluster.client(route.primary, "s").ask("RPUSH", route.key + b"jobs", job, job, "last") == 3
    route.cluster.slow_down(ROUND_TRIP_SECONDS)
    route.client.send("LPOP", route.key + b"jobs")
    route.cluster.run(0.75 * ROUND_TRIP_SECONDS)
    route.reset()
    assert route.replies(1) == [job]
    assert route.client.ask("LPOP", route.key + b"jobs") == job
    route.cluster.wait(lambda: not route.link.reply_keeper.table.size, 2.0)


def test_small_replies_are_released_and_those_of_reads_are_not_kept() -> None:
    route = Route()
    table = route.link.reply_keeper.table
    size = table.size
    assert (route.client.ask("GET", route.key), table.size) == (b"0", size)
    value = bytes(KEPT_REPLIES_RELEASE_BYTES // 20)
    for _ in range(50):
        route.client.ask("GETSET", route.key, value)
        assert table.size < 2 * KEPT_REPLIES_RELEASE_BYTES
    route.link.reply_keeper.check_time(route.cluster.world.clock.seconds() - KEPT_REPLIES_RELEASE_SECONDS)
    route.cluster.wait(lambda: not table.size, 2.0)


def test_request_that_is_still_in_the_lost_link_does_not_run_after_it_was_sent_again() -> None:
    route = Route()
    cluster, old = route.cluster, route.link
    delayed: list[bytes] = []
    # The primary neither reads the request nor notices the loss, and keeps the link open beside its replacement.
    with patch.object(old, "dataReceived", delayed.append), patch.object(old, "connectionLost"), patch.object(old, "retire"):
        route.client.send("INCR", route.key)
        cluster.run(0.005)
        route.reset()
        assert route.replies(1) == [1]
    old.dataReceived(b"".join(delayed))
    assert b"INCR" in b"".join(delayed)
    assert route.client.ask("GET", route.key) == b"1"


def test_reply_comes_over_a_relayed_link() -> None:
    route = Route()
    cluster = route.cluster
    cluster.partition([route.primary], [route.entry], one_way=True)
    route.client.send("INCR", route.key)
    cluster.run(0.005)
    cluster.partition([route.primary], [route.entry])
    assert route.replies(1) == [1]
    assert (route.client.ask("GET", route.key), bool(route.link.relay)) == (b"1", True)


def test_write_that_waits_at_the_primary_runs_once() -> None:
    route = Route()
    cluster = route.cluster
    assert cluster.client(route.primary, clustered=True).ask("CLIENT", "PAUSE", 500, "WRITE") == b"OK"
    route.client.send_all(("INCR", route.key), ("APPEND", route.key, 0))
    cluster.run(0.05)
    route.reset()
    assert (route.replies(2), route.client.ask("GET", route.key)) == ([1, 2], b"10")


def test_outcome_is_unknown_if_the_primary_is_of_an_older_release() -> None:
    with patch.object(Hello, "keeps_replies", False), patch.object(HelloReply, "keeps_replies", False):
        route = Route()
        assert not route.link.reply_keeper.table.size
        route.cluster.slow_down(ROUND_TRIP_SECONDS)
        route.client.send("INCR", route.key)
        route.cluster.run(0.75 * ROUND_TRIP_SECONDS)
        route.reset()
        assert str(route.replies(1)[0]).startswith("UNKNOWN ")
        assert route.client.ask("GET", route.key) == b"1"
