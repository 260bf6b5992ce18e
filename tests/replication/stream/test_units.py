"""Atomic replication: a replica applies all changes of a transaction, or none (consistency.md, rule 20)."""

import random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import ensureDeferred

from hypercache.limits import DELTA_VALUE_MIN_BYTES, DRAIN_SECONDS
from hypercache.raft_stores.command_replay import Replayer
from hypercache.replication._limits import TAKEOVER_SILENCE_SECONDS
from hypercache.replication.stream.inbound import InboundStream, InboundStreams
from hypercache.roles.process.step_down import deliver_bulk
from tests.core.handing_over import receive_frames_in_python
from tests.replication.test_ring import KEYS, ReplicaRing

if TYPE_CHECKING:
    from hypercache.store import Store
    from tests.cluster.network import Network

LARGE = bytes(2 * DELTA_VALUE_MIN_BYTES)


class Pair(ReplicaRing):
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
        assert (self.halves, self.feed.overflowed) == (0, False)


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
    if not compiled:
        receive_frames_in_python(monkeypatch)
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


@pytest.mark.medium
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


def test_a_replica_beyond_its_reserve_applies_nothing_until_a_unit_frees_memory(net: Network) -> None:
    pair = Pair(net)
    pair.reader.keyspace.maxmemory = pair.reader.keyspace.used_bytes() + 150_000
    pair.store().put(b"first", bytes(2 * pair.reader.keyspace.maxmemory))
    pair.commit()
    pair.quiet()
    for number in range(20):
        pair.store().put(b"{k}%d" % number, bytes(4000))
    pair.commit()
    net.run(4)
    assert set(pair.reader.contents()) == {b"first"}
    pair.store().delete(b"first")
    pair.commit()
    pair.assert_atomic()


def test_a_unit_with_a_store_that_the_replica_refuses_is_retried_as_a_whole(net: Network) -> None:
    pair = Pair(net)
    pair.reader.keyspace.undefined["db1"] = pair.reader.store("db1")
    pair.store("db1").put(b"refused", b"v")
    pair.store().put(b"k", b"v")
    pair.commit()
    net.run(2)
    assert not pair.reader.contents()
    del pair.reader.keyspace.undefined["db1"]
    pair.assert_atomic()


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


@pytest.mark.medium
@pytest.mark.parametrize("reset", [False, True])
@pytest.mark.parametrize(("count", "value"), [(40, LARGE), (400, bytes(400))], ids=["large values", "many keys"])
def test_transactions_beyond_all_limits_are_atomic(net: Network, count: int, value: bytes, reset: bool) -> None:
    pair = Pair(net, outbox=32, replication={"window_bytes": len(LARGE)})
    for prefix in (b"a", b"b", b"c"):
        for number in range(count):
            pair.store().put(b"%b%d" % (prefix, number), value)
        pair.commit()
        pair.store().put(b"small", prefix)
        pair.commit()
    if reset:
        net.reset(pair.writer, pair.reader)
        net.until(pair.writer.linked)
    pair.assert_atomic()


@pytest.mark.parametrize("is_in_sync", [False, True])
def test_many_missed_keys_are_one_unit_only_for_a_replica_in_sync(
    net: Network, monkeypatch: pytest.MonkeyPatch, is_in_sync: bool
) -> None:
    monkeypatch.setattr("hypercache.replication.stream.unit_feed.PARTIAL_UNIT_KEYS_COUNT", 10)
    pair = Pair(net)
    pair.away(pair.reader)
    if not is_in_sync:
        pair.ring.become(pair.nodes, live=[pair.writer])
    for number in range(11):
        pair.store().put(b"%d" % number, b"v")
    pair.commit()
    pair.back()
    pair.quiet()
    assert (pair.state_of(pair.reader), bool(pair.halves)) == (pair.states[-1], not is_in_sync)


@pytest.mark.parametrize("is_awaited", [True, False])
def test_a_replica_forgets_no_key_whose_record_an_overflow_has_dropped(
    net: Network, monkeypatch: pytest.MonkeyPatch, is_awaited: bool
) -> None:
    pair = Pair(net)
    pair.store().put(b"key", b"value")
    pair.commit()
    pair.quiet()
    monkeypatch.setattr(pair.feed.recipient, "needs_whole_units", lambda: is_awaited)
    pair.feed.overwrite("default", [b"key"])
    pair.feed.outbox.clear()
    pair.feed.want_unit()
    pair.writer.replicator.poke()
    pair.assert_atomic()


def test_the_outbox_of_a_replica_that_is_in_sync_is_still_limited(net: Network) -> None:
    pair = Pair(net, outbox=32, replication={"window_bytes": 100})
    pair.writer.membership.links()[0].transport.stuck = True
    for prefix in range(20):
        for number in range(100):
            pair.store().put(b"%d:%d" % (prefix, number), b"v")
        pair.commit()
        # The first transaction is in transit, and each other one counts as 1/16 of the limit.
        assert pair.feed.overflowed == (prefix > 16)


def test_the_parts_of_an_abandoned_unit_are_dropped() -> None:
    streams = InboundStreams()
    stream = streams.by_node[1] = InboundStream(streams, 1)
    part: Any = SimpleNamespace(message=SimpleNamespace(value=b"four"))
    # The part 11 is fragmented, and arrives late.
    for number in (10, 12, 11):
        stream.stage(number, part)
    assert (len(stream._parts), stream.staged_bytes) == (3, 12)
    stream.stage(15, part)
    assert (list(stream._parts), stream.staged_bytes) == ([15], 4)
    streams.link_lost(SimpleNamespace(node_id=1))
    assert (stream._parts, stream.staged_bytes) == ({}, 0)


def trickle(pair: Pair, seconds: int) -> None:
    """Start a unit that takes this long, because the link carries only a part of it each second."""
    transport = pair.writer.membership.links()[0].transport
    for key in [key for key in KEYS if pair.primary(key) is pair.writer][:seconds]:
        pair.store().put(key, LARGE)
    transport.stuck = True
    pair.commit()

    def pass_some() -> None:
        transport.unstick()
        transport.stuck = len(pair.reader.contents()) < seconds
        if transport.stuck:
            pair.net.clock.callLater(1, pass_some)

    pair.net.clock.callLater(1, pass_some)


def test_a_stop_waits_for_large_changes_in_transit(net: Network) -> None:
    pair = Pair(net, replication={"window_bytes": len(LARGE)})
    count = int(DRAIN_SECONDS) + 2
    trickle(pair, count)
    delivered = ensureDeferred(deliver_bulk(pair.writer.replicator, net.clock.seconds() + 60, net.clock))
    net.until(lambda: delivered.called, 30)
    assert len(pair.reader.contents()) == count


def test_a_takeover_waits_for_large_changes_in_transit(net: Network) -> None:
    pair = Pair(net, replication={"window_bytes": len(LARGE)})
    count = 2 * int(TAKEOVER_SILENCE_SECONDS)
    trickle(pair, count)
    pair.ring.become(pair.nodes, syncing=[pair.writer])
    slots = pair.reader.replication.slots
    assert slots.pending
    net.until(lambda: not slots.pending, 30)
    assert (len(pair.reader.contents()), slots.given_up, pair.halves) == (count, 0, 0)
