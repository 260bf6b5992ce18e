"""After a crash at any disk operation, stores recover all durable writes and only a state that existed."""

import random
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from hypercache.testing.sim.crashes import SimulatedCrash
from hypercache.testing.sim.disk import SimulatedDisk
from tests.persistence.stores.nodes import Held, StoreNode, held_by

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hypercache.store import Store

State = tuple[Held, Held, int]
"""Contents of the default store and of a second store, and the second store's floor."""


class Life:
    """Workload that runs on a node until it crashes.

    Attributes:
        states: store contents at the end of each iteration, oldest first.
        promised: index of the oldest state that recovery may return.
    """

    def __init__(self, disk: SimulatedDisk, settings: tuple[str, ...]) -> None:
        self.disk = disk
        self.settings = settings
        self.states: list[State] = [({}, {}, 0)]
        self.promised = 0
        self.node: StoreNode | None = None

    def live(self) -> None:
        self.node = node = StoreNode(self.disk, *self.settings)
        for step in self.steps(node):
            step()
            self.states.append(state_of(node))
            place = len(self.states) - 1
            if "fsync=always" in self.settings:
                self.ask(node, place)
            node.turn()
            # Some iterations start while the previous one is still being written.
            if place % 3 != 2:
                node.work()
                if "fsync=everysec" in self.settings and place % 4 == 0:
                    node.pass_time(1.2)
                    self.promise(place, None)
        node.stop()
        self.promise(len(self.states) - 1, None)

    def ask(self, node: StoreNode, place: int) -> None:
        """Wait for this iteration's writes through the reply barrier, as a client connection does."""
        waiting: list[Store] = []

        def held(fault: str | None) -> None:
            waiting.pop()
            if not waiting:
                self.promise(place, fault)

        for store in node.keyspace.stores.values():
            if store.guard.hold([WRITE], [[]], held):
                waiting.append(store)
        if not waiting:
            self.promise(place, None)

    def promise(self, place: int, fault: str | None) -> None:
        assert fault is None
        self.promised = max(self.promised, place)

    def steps(self, node: StoreNode) -> Iterator[Callable[[], object]]:
        store = node.store
        other = node.keyspace.by_index(1)
        assert other is not None
        yield lambda: put_some(store, 0, 3)
        yield lambda: put_some(other, 0, 5)
        yield lambda: replace_some(store)
        yield lambda: store.put(b"long", b"x" * 1800, node.now_ms + 10_000_000)
        yield lambda: store.set_deadline(b"long", node.now_ms + 20_000_000)
        yield other.flush
        yield lambda: put_some(other, 7, 9)
        yield lambda: node.kept.save(hurried=True)
        yield lambda: put_some(store, 3, 8)
        yield lambda: store.set_deadline(b"long", 0)
        yield lambda: other.delete(b"8")
        yield lambda: put_some(store, 0, 12)
        yield lambda: node.kept.save(hurried=True)
        yield other.flush
        for number in range(12, 20):
            yield lambda number=number: put_some(store, number, number + 2)  # type: ignore[misc]


class Write:
    flags = frozenset(("write",))


WRITE = Write()


def put_some(store: Store, start: int, stop: int) -> None:
    for number in range(start, stop):
        store.put(b"%d" % number, b"%d" % number * 60)


def replace_some(store: Store) -> None:
    store.put(b"zeros", bytes(1500))
    store.delete(b"0")


KEYS = [*(b"%d" % number for number in range(22)), b"long", b"zeros"]


def held_of(store: Store) -> Held:
    """Like `held_by`, but avoid scanning every slot if the store has only the workload's keys."""
    found = {key: (record.value, record.deadline, record.stamp) for key in KEYS if (record := store.record(key)) is not None}
    return found if len(found) == len(store) else held_by(store)


def state_of(node: StoreNode) -> State:
    other = node.keyspace.by_index(1)
    assert other is not None
    return held_of(node.store), held_of(other), other.floor


def lived(settings: tuple[str, ...]) -> tuple[int, list[State]]:
    """Return the workload's number of disk operations and its states."""
    life = Life(SimulatedDisk(), settings)
    passed = life.disk.points.count()
    life.live()
    return sum(passed.values()), life.states


@pytest.mark.slow
@pytest.mark.parametrize("fsync", ["always", "everysec", "no"])
def test_crash_at_any_operation_recovers_a_real_state_with_all_durable_writes(fsync: str) -> None:
    settings = ("mode=log", f"fsync={fsync}", "segment=4096", "rewrite_after=0")
    operations, _ = lived(settings)
    assert operations > 120
    for operation in range(1, operations + 1, 1 if fsync == "always" else 2):
        life = Life(SimulatedDisk(), settings)
        life.disk.points.strike(operation)
        with pytest.raises(SimulatedCrash):
            life.live()
        life.disk.points.spare()
        disk = life.disk.crash(random.Random(operation), keep=0.8)
        again = StoreNode(disk, *settings, boot=2)
        found = state_of(again)
        allowed = life.states[life.promised :]
        if life.node is not None:
            # The interrupted step may have been persisted in full if its iteration had ended.
            allowed = [*allowed, state_of(life.node)]
        assert found in allowed, (operation, life.promised)
        assert again.failures == []


@pytest.mark.medium
@pytest.mark.parametrize("fsync", ["always", "everysec", "no"])
def test_restarted_node_survives_a_subsequent_power_loss(fsync: str) -> None:
    settings = ("mode=log", f"fsync={fsync}", "segment=4096", "rewrite_after=0")
    for operation in range(5, lived(settings)[0], 7):
        life = Life(SimulatedDisk(), settings)
        life.disk.points.strike(operation)
        with pytest.raises(SimulatedCrash):
            life.live()
        life.disk.points.spare()
        # The killed process's writes are visible but not yet durable.
        killed = StoreNode(life.disk, *settings, boot=2)
        found = state_of(killed)
        assert found in [*life.states[life.promised :], *([state_of(life.node)] if life.node else [])], operation
        again = StoreNode(life.disk.crash(random.Random(operation), keep=0.0), *settings, boot=3)
        assert state_of(again) == found, operation


@pytest.mark.medium
@pytest.mark.parametrize("fsync", ["always", "everysec"])
def test_crash_during_recovery_loses_nothing(fsync: str) -> None:
    settings = ("mode=log", f"fsync={fsync}", "segment=4096", "rewrite_after=0")
    operations, _ = lived(settings)
    for operation in range(5, operations, 17):
        life = Life(SimulatedDisk(), settings)
        life.disk.points.strike(operation)
        with pytest.raises(SimulatedCrash):
            life.live()
        life.disk.points.spare()
        allowed = [*life.states[life.promised :], *([state_of(life.node)] if life.node else [])]
        for second in range(1, 12):
            disk = life.disk.crash(random.Random(operation), keep=0.8)
            disk.points.strike(second)
            with suppress(SimulatedCrash):
                StoreNode(disk, *settings, boot=2)
            disk.points.spare()
            disk = disk.crash(random.Random(second), keep=0.5)
            found = state_of(StoreNode(disk, *settings, boot=3))
            assert found in allowed, (operation, second)


@pytest.mark.medium
def test_crash_during_a_snapshot_leaves_the_old_or_the_new_one() -> None:
    settings = ("mode=snapshot", "snapshot_after=")

    def live(disk: SimulatedDisk, states: list[State]) -> None:
        node = StoreNode(disk, *settings)
        other = node.keyspace.by_index(1)
        assert other is not None
        for number in range(3):
            put_some(node.store, number, number + 4)
            put_some(other, number, number + 2)
            node.store.delete(b"%d" % number)
            node.turn()
            states.append(state_of(node))
            assert node.save() is None
            del states[:-1]
        node.stop()

    disk = SimulatedDisk()
    passed = disk.points.count()
    live(disk, [])
    for operation in range(1, sum(passed.values()) + 1):
        disk = SimulatedDisk()
        disk.points.strike(operation)
        states: list[State] = [({}, {}, 0)]
        with pytest.raises(SimulatedCrash):
            live(disk, states)
        disk.points.spare()
        found = state_of(StoreNode(disk.crash(random.Random(operation), keep=0.8), *settings, boot=2))
        assert found in states, operation
