"""Atomic replication: a replica applies all changes of a transaction, or none (consistency.md, rule 20)."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.cluster.members import CAPABILITIES, NodeFacts
from hypercache.limits import DELTA_VALUE_MIN_BYTES
from hypercache.net.peers import fast_path
from hypercache.raft_stores.command_replay import Replayer
from hypercache.wire import Capability
from tests.replication.test_ring import Cluster

if TYPE_CHECKING:
    from hypercache.store import Store
    from tests.cluster.network import Network

LARGE = bytes(2 * DELTA_VALUE_MIN_BYTES)


class Pair(Cluster):
    """A writer and a replica, whose state is checked after every frame that it receives."""

    def __init__(self, net: Network, **options: Any) -> None:
        super().__init__(net, 2, 2, **options)
        self.writer, self.reader = self.nodes
        self.reader.applier.replay = Replayer(lambda command, error: pytest.fail(f"{command}: {error}")).replay
        self.quiet()
        self.feed: Any = self.writer.replicator.feeds[self.reader.identity.node_id]
        self.states = [self.state_of(self.writer)]
        self.halves = 0
        net.change = self._frame_by_frame

    def _frame_by_frame(self, transport: Any, data: bytes) -> Any:
        while data:
            size = 14 + int.from_bytes(data[6:10])
            yield data[:size]
            data = data[size:]
            self.halves += self.state_of(self.reader) not in self.states

    @staticmethod
    def state_of(node: Any) -> dict[tuple[str, bytes], int]:
        stores = node.keyspace.stores.items()
        return {(name, key): store.table.stamp_of(key) for name, store in stores for key in list(store.keys())}

    def store(self, name: str = "default") -> Store:
        return self.writer.store(name)

    def commit(self, seconds: float = 0.0) -> None:
        """End a transaction and its event loop iteration."""
        self.states.append(self.state_of(self.writer))
        self.net.clock.advance(seconds)

    def assert_atomic(self) -> None:
        self.quiet()
        assert self.state_of(self.reader) == self.states[-1]
        assert all(self.reader.contents(name) == self.writer.contents(name) for name in self.writer.keyspace.stores)
        assert (self.halves, self.feed.fallbacks) == (0, 0)

    @property
    def is_torn(self) -> bool:
        return not self.reader.replication.is_consistent_with(self.writer.identity.node_id)


def append(store: Store, key: bytes) -> None:
    store.replace(key, (store.peek(key) or LARGE) + b"x", (b"APPEND", key, b"x"))


def pair_with_a_delta_base(net: Network) -> Pair:
    """The core sends a new string without recording it as a base, so the first change to it is sent in full too."""
    pair = Pair(net)
    for _ in range(2):
        append(pair.store(), b"list")
        pair.commit()
        pair.quiet()
    return pair


@pytest.mark.parametrize("compiled", [True, False])
@pytest.mark.parametrize("options", [{}, {"max_frame": 2048}, {"replication": {"window_bytes": 20_000}}], ids=str)
def test_a_replica_shows_only_states_that_the_primary_had(
    net: Network, options: dict[str, Any], compiled: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fast_path, "COMPILED", compiled and fast_path.COMPILED)
    pair, rng = Pair(net, **options), random.Random(1)
    for number in range(60):
        for _ in range(3):
            store, key = pair.store(rng.choice(("default", "default", "db1"))), b"%d" % rng.randrange(6)
            match rng.randrange(40) // 8, rng.randrange(30):
                case _, 0:
                    store.flush()
                case 0, _:
                    store.delete(key)
                case 1, _:
                    store.set_deadline(key, pair.writer.now_ms() + 600_000)
                case 2, _:
                    append(store, b"large:" + key)
                case 3, _:
                    store.set_deadline(b"large:" + key, pair.writer.now_ms() + 600_000)
                case _:
                    store.put(key, b"%d" % number)
            # Other sinks drain the journal in the middle of a transaction.
            pair.writer.replication.changes.drain()
        pair.commit(rng.choice((0.0, 0.001, 0.01)))
        if number == 30:
            net.reset(pair.writer, pair.reader)
    net.until(pair.writer.linked)
    pair.assert_atomic()


def test_a_missing_base_fails_the_whole_unit_and_those_after_it(net: Network) -> None:
    pair = pair_with_a_delta_base(net)
    pair.reader.applier.replay = None
    append(pair.store(), b"list")
    pair.store().put(b"count", b"1")
    pair.commit()
    pair.store().put(b"copy of count", b"1")
    pair.commit()
    pair.assert_atomic()
    assert pair.feed.failures == 1


def test_a_small_change_to_a_large_value_stays_a_delta(net: Network) -> None:
    pair = pair_with_a_delta_base(net)
    transport = pair.writer.membership.links()[0].transport
    before = transport.written
    for number in range(5):
        append(pair.store(), b"list")
        pair.store().put(b"count", b"%d" % number)
        pair.commit()
    pair.assert_atomic()
    assert transport.written - before < len(LARGE) // 4


def test_a_full_replica_applies_nothing_until_all_of_it_fits(net: Network) -> None:
    pair = Pair(net)
    pair.store().put(b"first", b"v")
    pair.commit()
    pair.quiet()
    pair.reader.keyspace.maxmemory = pair.reader.keyspace.used_bytes() + 150_000
    for number in range(50):
        pair.store().put(b"{k}%d" % number, bytes(4000))
    pair.commit()
    net.run(4)
    assert set(pair.reader.contents()) == {b"first"}
    assert not pair.is_torn
    for number in range(40):
        pair.store().delete(b"{k}%d" % number)
    pair.commit()
    pair.assert_atomic()


def test_a_store_that_the_replica_refuses_does_not_block_the_others_for_long(net: Network) -> None:
    pair = Pair(net)
    pair.reader.keyspace.undefined["db1"] = pair.reader.store("db1")
    pair.store("db1").put(b"refused", b"v")
    pair.store().put(b"k", b"v")
    net.until(lambda: pair.reader.contents(), 5)
    assert pair.is_torn
    del pair.reader.keyspace.undefined["db1"]
    net.until(lambda: not pair.is_torn)
    assert pair.reader.contents("db1")


def test_nothing_of_a_suspended_script_is_sent_even_for_keys_queued_before_it(net: Network) -> None:
    pair = Pair(net)
    changes = pair.writer.replication.changes
    pair.store().put(b"a", b"before")
    changes.drain()
    pair.states.append(pair.state_of(pair.writer))
    pair.store().put(b"a", b"script")
    changes.script_suspended = lambda: True
    pair.writer.replicator.flush()
    net.run(0.1)
    pair.store().put(b"b", b"script")
    changes.script_suspended = lambda: False
    pair.commit()
    pair.assert_atomic()


@pytest.mark.parametrize("cause", ["size", "overflow"])
def test_a_replica_is_not_in_sync_while_changes_arrive_singly(net: Network, cause: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hypercache.replication.stream.unit_feed.UNIT_MAX_BYTES", 3 * len(LARGE))
    pair = Pair(net, outbox=1000 if cause == "size" else 4, replication={"window_bytes": len(LARGE)})
    for number in range(8):
        pair.store().put(b"%d" % number, LARGE)
    while len(pair.reader.contents()) < 8:
        assert pair.is_torn or not pair.reader.contents()
        assert pair.feed.is_behind or not pair.reader.contents()
        assert net.clock.seconds() < 10
        net.clock.advance(0.001)
    net.until(lambda: not pair.is_torn, 1)
    assert pair.feed.fallbacks == 1


def test_an_older_release_gets_single_changes(net: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    older = int(CAPABILITIES & ~Capability.UNITS)
    monkeypatch.setattr("tests.cluster.network.NodeFacts", lambda *facts, **more: NodeFacts(*facts, **more, capabilities=older))
    pair = Pair(net)
    pair.store().put(b"small", b"v")
    append(pair.store(), b"large")
    pair.quiet()
    assert pair.reader.contents() == pair.writer.contents()
    assert not pair.feed.window.last_sent
    assert not pair.is_torn
