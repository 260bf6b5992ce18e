"""How long keys take no writes when a node fails, with real Raft and default settings, in virtual time."""

import random
from functools import partial
from itertools import count, pairwise
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.cluster.control.reconciler import Reconciler
from hypercache.slots import slot_of
from hypercache.testing.cluster.connection import Connection
from tests.cluster.test_consensus import cluster, settle

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node

STORES = {
    "async": "LEVEL async SHARDING on",
    "unsharded": "LEVEL async SHARDING off",
    "quorum": "LEVEL quorum",
    "raft": "LEVEL raft",
}
# The longest pause of any store, in seconds. To the other nodes, a frozen one looks like a partition.
TIMES = {"kill": 0.5, "partition": 1.5, "stop": 0.25}


def connect(node: Node, done: Any, store: str = "default") -> Connection:
    process: Any = SimpleNamespace(clients=node.parts.server.clients, env=node.env, has_ended=False)
    return Connection(process, node.clock, done, clustered=False, store=node.keyspace.named(store))


class Writer:
    """Writes one key again and again, and reconnects after an error."""

    def __init__(self, node: Node, store: str, key: bytes) -> None:
        self.store = store
        self._node, self._key = node, key
        self._times = [node.clock.seconds()]
        self._connection = connect(node, self._replied, store)
        self._write()

    def longest_pause(self) -> float:
        return max(later - earlier for earlier, later in pairwise([*self._times, self._node.clock.seconds()]))

    def _write(self) -> None:
        if self._connection.is_closed:
            self._connection = connect(self._node, self._replied, self.store)
        self._connection.ask(b"SET", self._key, b"1")

    def _replied(self, reply: object) -> None:
        if reply == b"OK":
            self._times.append(self._node.clock.seconds())
        self._node.clock.callLater(0.03, self._write)


def start(net: Network, *settings: str) -> list[Node]:
    nodes = cluster(net, 3, overrides=settings)
    for name, options in STORES.items():
        replies: list[Any] = []
        connect(nodes[0], replies.append).ask(*f"HYPERCACHE.STORE CREATE {name} {options}".encode().split())
        net.until(partial(len, replies))
        assert replies == [b"OK"]
    net.until(lambda: len(nodes[0].cluster_state.ring) == 3 and all(each.cluster_state.plan is None for each in nodes))
    net.run(2.5)
    return nodes


def pauses(net: Network, nodes: list[Node], victim: Node, fault: str, seconds: float = 2.0) -> dict[str, float]:
    primaries = victim.parts.data.sharding.ring.view.primaries
    keys = [next(key for each in count() if primaries[slot_of(key := b"%d" % each)] == node.identity.node_id) for node in nodes]
    others = [node for node in nodes if node is not victim]
    writers = [Writer(node, store, key) for node in others for store in STORES for key in keys]
    net.run(0.2)
    if fault == "kill":
        victim.kill()
    elif fault == "stop":
        victim.parts.services.stopService().addCallback(lambda _: victim.kill())
    else:
        for other in others:
            net.cut(victim, other)
    net.run(seconds)
    return {store: round(max(each.longest_pause() for each in writers if each.store == store), 2) for store in STORES}


@pytest.mark.medium
@pytest.mark.parametrize("victim", range(3))
@pytest.mark.parametrize("fault", TIMES)
def test_writes_resume_in_time(net: Network, fault: str, victim: int) -> None:
    nodes = start(net)
    found = pauses(net, nodes, nodes[victim], fault)
    assert max(found.values()) <= TIMES[fault], found


@pytest.mark.medium
@pytest.mark.parametrize("seconds", [0.6, 3.0])
def test_one_setting_decides_when_a_silent_leader_is_replaced(net: Network, seconds: float) -> None:
    nodes = start(net, f"cluster.failover_after={seconds}")
    found = pauses(net, nodes, nodes[0], "partition", seconds + 0.6)
    assert seconds - 0.1 <= found["async"] <= max(found.values()) <= seconds + 0.35, found


@pytest.mark.medium
def test_a_node_without_a_recorded_timeout_is_not_replaced_early(net: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    create = Reconciler.__init__
    monkeypatch.setattr(Reconciler, "__init__", lambda *given, **named: create(*given, **named | {"failover_after": 0.0}))
    nodes = start(net, "cluster.failover_after=0.5")
    assert 1.9 < pauses(net, nodes, nodes[2], "kill", 3.0)["async"] < 2.6


@pytest.mark.medium
def test_a_port_that_is_closed_at_a_seed_address_counts(net: Network) -> None:
    first = net.node(1)
    net.listeners["10.0.1.1:7379"] = net.listeners[first.address]
    others = [net.node(number, join=("10.0.1.1:7379",)) for number in (2, 3)]
    settle(net, [first, *others])
    net.run(1.0)
    del net.listeners["10.0.1.1:7379"]
    for other in others:
        net.reset(other, SimpleNamespace(address="10.0.1.1:7379"))
    first.kill()
    net.until(lambda: not others[0].cluster_state.members[first.identity.node_id].is_alive, 0.5)


def serve_again(net: Network, nodes: list[Node], seconds: float) -> None:
    """Check that after a time some nodes are all in sync, and that each takes writes to each store."""
    net.run(seconds)
    assert all(node.cluster_state.members[node.identity.node_id].may_be_primary for node in nodes)
    writers = [Writer(node, store, b"key") for node in nodes for store in STORES]
    net.run(1.0)
    assert [each.store for each in writers if each.longest_pause() > 0.5] == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_two_nodes_serve_after_a_partition_while_the_third_stays_dead(net: Network, seed: int) -> None:
    rng = random.Random(seed)
    dead, *nodes = rng.sample(start(net), 3)
    dead.kill()
    for _ in range(2):
        net.run(rng.uniform(0.0, 3.0))
        net.cut(*nodes)
        net.run(rng.uniform(0.5, 4.0))
        net.heal()
    # A link that has lost data is replaced after 5 s.
    serve_again(net, nodes, 10.0)
