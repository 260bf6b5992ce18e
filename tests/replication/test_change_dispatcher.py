"""Change dispatcher: notifies sinks of store changes at the end of each event loop iteration."""

import random
from typing import TYPE_CHECKING, Any

from twisted.internet.task import Clock

from hypercache.changes.dispatcher import Changes, Sink
from hypercache.store import Keyspace

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from hypercache.changes.outbox import Change
    from hypercache.store import Store

NOW_MS = 1_800_000_000_000


class Recorder(Sink):
    def __init__(self) -> None:
        self.seen: list[tuple[Any, ...]] = []

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        self.seen.append(("changed", store.name, sorted(whole), sorted(deadlines)))

    def received(self, store: Store, keys: Collection[bytes]) -> None:
        self.seen.append(("received", store.name, sorted(keys)))

    def flushing(self, store: Store) -> None:
        self.seen.append(("flushing", store.name, sorted(store.keys())))

    def flushed(self, store: Store, floor: int) -> None:
        self.seen.append(("flushed", store.name, floor))

    def on_iteration_end(self) -> None:
        self.seen.append(("turned",))


class Noted:
    def __init__(self) -> None:
        self.clock = Clock()
        self.keyspace = Keyspace(origin=5, rng=random.Random(5))
        self.keyspace.advance(NOW_MS)
        self.changes = Changes(self.keyspace, self.clock)
        self.sink = Recorder()

    def store(self, name: str = "default") -> Store:
        store = self.keyspace.by_name(name, create=True)
        assert store is not None
        return store

    def turn(self) -> list[tuple[Any, ...]]:
        self.changes.schedule_dispatch()
        self.clock.advance(0)
        seen, self.sink.seen = self.sink.seen, []
        return seen


def test_nothing_is_journaled_before_a_sink_is_added() -> None:
    noted = Noted()
    noted.store().put(b"before", b"v")
    assert noted.store().dirty is None
    assert noted.turn() == []
    noted.changes.add(noted.sink)
    noted.store().put(b"k", b"v")
    assert noted.turn() == [("changed", "default", [b"k"], []), ("turned",)]


def test_changes_are_dispatched_once_per_iteration_grouped_by_store() -> None:
    noted = Noted()
    noted.changes.add(noted.sink)
    noted.store().put(b"a", b"v")
    noted.turn()
    noted.store().put(b"b", b"v")
    noted.store().set_deadline(b"a", NOW_MS + 1000)
    noted.store().delete(b"never there")
    noted.store("db3").put(b"c", b"v")
    for _ in range(3):
        noted.changes.schedule_dispatch()
    assert noted.turn() == [("changed", "default", [b"b"], [b"a"]), ("changed", "db3", [b"c"], []), ("turned",)]
    assert noted.turn() == [("turned",)]


def test_poll_without_changes_dispatches_nothing() -> None:
    noted = Noted()
    noted.changes.add(noted.sink)

    def looked() -> list[tuple[Any, ...]]:
        noted.changes.dispatch_if_changed()
        noted.clock.advance(0)
        seen, noted.sink.seen = noted.sink.seen, []
        return seen

    assert looked() == []
    noted.store().put(b"a", b"v")
    assert looked() == [("changed", "default", [b"a"], []), ("turned",)]
    noted.store().apply_put(b"b", b"v", 0, noted.store().next_stamp())
    assert looked() == [("received", "default", [b"b"]), ("turned",)]
    noted.store().apply_flush(noted.store().next_stamp())
    assert looked() == [("flushed", "default", noted.store().floor), ("turned",)]
    # Changes drained early still trigger the end-of-iteration callback.
    noted.store().put(b"c", b"v")
    noted.changes.drain()
    assert looked() == [("changed", "default", [b"c"], []), ("turned",)]
    assert looked() == []
    noted.changes._awaited = lambda: True
    assert looked() == [("turned",)]


def test_remote_changes_go_only_to_sinks_that_request_them() -> None:
    noted = Noted()
    noted.changes.add(noted.sink, received=False)
    noted.store().apply_put(b"k", b"v", 0, noted.store().next_stamp())
    assert noted.store().received is None
    assert noted.turn() == [("turned",)]
    other = Recorder()
    noted.changes.add(other)
    noted.store().apply_put(b"k", b"w", 0, noted.store().next_stamp())
    noted.store("db3").apply_delete(b"gone", noted.store().next_stamp())
    assert noted.turn() == [("turned",)]
    assert other.seen == [("received", "default", [b"k"]), ("received", "db3", [b"gone"]), ("turned",)]


def test_flush_is_dispatched_in_order_with_other_changes() -> None:
    noted = Noted()
    noted.changes.add(noted.sink)
    store = noted.store()
    store.put(b"before", b"v")
    store.flush()
    store.put(b"after", b"v")
    assert noted.turn() == [
        ("changed", "default", [b"before"], []),
        ("flushing", "default", [b"before"]),
        ("flushed", "default", store.floor),
        ("changed", "default", [b"after"], []),
        ("turned",),
    ]


def test_remote_flush_is_dispatched() -> None:
    noted = Noted()
    noted.changes.add(noted.sink)
    floor = noted.store().next_stamp()
    noted.store().apply_flush(floor)
    assert noted.turn() == [("flushed", "default", floor), ("turned",)]


def test_drain_dispatches_immediately() -> None:
    noted = Noted()
    noted.changes.add(noted.sink)
    noted.store().put(b"k", b"v")
    noted.changes.drain()
    assert noted.sink.seen == [("changed", "default", [b"k"], [])]


def test_new_sink_gets_no_earlier_changes() -> None:
    noted = Noted()
    noted.changes.add(Recorder())
    noted.store().put(b"before", b"v")
    noted.changes.add(noted.sink)
    noted.store().put(b"after", b"v")
    assert noted.turn() == [("changed", "default", [b"after"], []), ("turned",)]
