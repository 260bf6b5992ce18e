"""Random joins, writes, timeouts and disconnects that overlap on slow links: no client keeps waiting for data that is there."""

import random
from typing import TYPE_CHECKING, Any, NamedTuple

import pytest
from twisted.internet.task import Clock

from hypercache.resp.execution import blocking
from hypercache.resp.execution.remote_blocking import RemoteSubscriptions
from hypercache.resp.table import ANY_CHANGE
from tests.blocking.routes import SETTLE_SECONDS, Route, served
from tests.resp.exchange import EngineClient

if TYPE_CHECKING:
    from collections.abc import Callable


class Queue(NamedTuple):
    """Commands on ``@a`` and ``@b``, in which ``KEY`` is one of the two and ``KEYS`` both."""

    waits: str
    adds: str
    timeouts: tuple[str, str]  # none, and a short one
    is_empty: Callable[[Route, str], Any]


QUEUES = {
    "list": Queue("BLPOP KEYS TIMEOUT", "RPUSH KEY v", ("0", "0.05"), lambda route, key: not route.ask(f"LLEN {key}")),
    "stream": Queue(
        "XREADGROUP GROUP g c COUNT 1 BLOCK TIMEOUT STREAMS KEYS > >",
        "XADD KEY * f v",
        ("0", "50"),
        lambda route, key: not route.ask(f"XREADGROUP GROUP g c STREAMS {key} >"),
    ),
    "plug-in": Queue(
        "PLUG.TAKE KEY 1 TIMEOUT", "INCR KEY", ("0", "0.05"), lambda route, key: route.ask(f"GET {key}") in (None, b"0")
    ),
}


def test_a_renewal_makes_up_for_a_lost_notification(monkeypatch: pytest.MonkeyPatch) -> None:
    route = Route("unsharded node")
    route.ask("XADD @s 1-0 f v")
    clients = route.block("XREAD BLOCK 0 STREAMS @s $")
    monkeypatch.setattr(type(route.cluster.node(route.primary).server.channels.remote), "notify_node", lambda *_: None)
    route.ask("XADD @s 2-0 f v")
    assert not served(clients)
    route.cluster.run(blocking.BLOCKED_SLICE_SECONDS)
    assert served(clients) == [0]


@pytest.mark.medium
@pytest.mark.usefixtures("no_sweeps")
@pytest.mark.parametrize("title", QUEUES)
@pytest.mark.parametrize(
    "kind", ["unsharded", *(pytest.param(each, marks=pytest.mark.slow) for each in ("sharded", "quorum", "raft"))]
)
def test_no_wake_up_is_lost(monkeypatch: pytest.MonkeyPatch, kind: str, title: str) -> None:
    route, queue, rng = Route(f"{kind} proxy"), QUEUES[title], random.Random(kind + title)
    cluster, nodes = route.cluster, (1, 2, 3, route.via)
    if title != "list":
        # Their renewals retry no waiter, but they cross notifications.
        monkeypatch.setattr(blocking, "BLOCKED_SLICE_SECONDS", 0.03)
    for key in ("@a", "@b") if title == "stream" else ():
        route.ask(f"XGROUP CREATE {key} g $ MKSTREAM")
    cluster.slow_down(0.006)
    for _ in range(12):
        waiting: list[tuple[Any, str]] = []
        for client in [route.connect(rng.choice(nodes)) for _ in range(12)]:
            keys = rng.sample(("@a", "@b"), 2)
            line = rng.choice((queue.waits, queue.adds)).replace("TIMEOUT", rng.choice((*queue.timeouts, "0")))
            client.send(*route.words(line.replace("KEYS", " ".join(keys)).replace("KEY", keys[0])))
            waiting += [(client, key) for key in keys[: 2 if "KEYS" in line else 1]]
            cluster.run(rng.random() * 0.008)
            if rng.random() < 0.1:
                gone = rng.choice(waiting)[0]
                gone.close()
                waiting = [each for each in waiting if each[0] is not gone]
        cluster.run(0.7)
        assert all(queue.is_empty(route, key) for key in sorted({key for client, key in waiting if not client.replies}))
        for client, _ in waiting:
            client.close()
    cluster.run(0.1)
    for node in nodes:
        waiting_queues = cluster.world.machines[node].node.server.waiting
        assert (waiting_queues.blocked, waiting_queues.timed, waiting_queues.has_claims) == (0, 0, False)


@pytest.mark.usefixtures("no_sweeps")
@pytest.mark.parametrize("name", ["unsharded node", "sharded node"])
def test_a_reader_of_a_lagging_replica_is_served_when_the_write_arrives(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    route = Route(name)
    assert route.writer.ask("HYPERCACHE.STORE", "SET", "default", "LEVEL", "async") == b"OK"
    clients = [route.connect() for _ in range(3)]
    for client, line in zip(clients, ("XREAD BLOCK 0 STREAMS @s $", "PLUG.EXISTS 0 @k", "XREAD BLOCK 0 STREAMS @s $"), strict=True):
        assert client is clients[2] or client.ask("READONLY") == b"OK"
        client.send(*route.words(line))
    route.cluster.run(SETTLE_SECONDS)
    replicator = route.cluster.node(route.primary).sharding.replication.replicator
    route.cluster.renew_leases()
    with monkeypatch.context() as lag:
        for peer in replicator.peers.values():
            lag.setattr(peer.feed.window, "max_count", 0)
        route.writer.send_all(route.words("XADD @s * f v"), route.words("SET @k v"))
        route.cluster.run(0.2)
    assert served(clients) == [2]
    replicator.poke()
    route.cluster.run(0.5)
    assert served(clients) == [0, 1, 2]
    assert route.cluster.node(route.via).keyspace.by_index(0).table.changed_keys is None


@pytest.mark.medium
def test_dropping_a_store_ends_every_wait(any_route: str) -> None:
    route = Route(any_route)
    if route.store is None:
        route.store = "jobs"
        assert route.ask(f"HYPERCACHE.STORE CREATE jobs SHARDING {'on' if route.kind == 'sharded' else 'off'}") == b"OK"
        route.cluster.run(0.5)
        route.writer = route.connect()
    route.ask("XGROUP CREATE @s g $ MKSTREAM")
    clients = route.block(
        "BLPOP @l 0", "XREAD BLOCK 0 STREAMS @x $", "XREADGROUP GROUP g c BLOCK 0 STREAMS @s >", "PLUG.TAKE @k 1 0"
    )
    assert route.cluster.ask(1, "HYPERCACHE.STORE", "DROP", route.store) == b"OK"
    route.cluster.run(0.5)
    refusal = f"ERR no such store '{route.store}': it was dropped"
    assert [list(map(str, client.replies)) for client in clients] == [[refusal]] * 4


@pytest.mark.parametrize("line", ["GET @k", "BLPOP @k 0"])
def test_a_forwarded_command_that_crosses_the_drop_of_its_store_is_not_retried(line: str) -> None:
    route = Route("sharded node")
    assert route.ask("HYPERCACHE.STORE CREATE jobs SHARDING on") == b"OK"
    route.cluster.run(0.5)
    client = route.cluster.client(route.via, "jobs")
    route.cluster.slow_down(0.1, [route.primary], [route.via])
    client.send(*route.words(line))
    route.writer.send("HYPERCACHE.STORE", "DROP", "jobs")
    route.cluster.run(0.5)
    assert list(map(str, client.replies)) == ["ERR no such store 'jobs': it was dropped"]


def test_a_second_notification_of_a_change_counts_during_the_turn_of_the_first() -> None:
    client, reported = EngineClient(), list[bytes]()
    store = client.session.store
    subscriptions = RemoteSubscriptions(client.server, Clock(), lambda _store, key, _kind: reported.append(key), lambda *_: 0.0)
    subscriptions.subscribe(store, b"k", ANY_CHANGE)
    for _ in range(2):
        client.server.channels.key_ready(store.name, b"k", ANY_CHANGE, ANY_CHANGE)
    assert reported == [b"k", b"k"]
