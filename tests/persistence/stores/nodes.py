"""Helpers for local persistence tests: a node's stores on a simulated disk, with manually stepped I/O."""

import random
from collections import deque
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from twisted.internet.task import Clock

from hypercache._tasks import NEXT_ITERATION_SECONDS
from hypercache.changes.dispatcher import Changes
from hypercache.config import load_settings
from hypercache.persistence.stores.records import StoreReader
from hypercache.releases import FEATURE_LEVEL
from hypercache.roles.wiring.persistence import LocalPersistence
from hypercache.store import Keyspace
from hypercache.testing.sim.disk import SimulatedDisk
from hypercache.wire.messages import ReplicateData
from tests.resp.exchange import EngineClient

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.persistence.disk import Disk
    from hypercache.resp.table import CommandTable
    from hypercache.store import Store

NODE = 7
EPOCH_MS = 1_700_000_000_000

Held = dict[bytes, tuple[bytes, int, int]]
"""Value, deadline and stamp by key."""


class Jobs:
    """Fake journal thread that runs jobs only when the test steps it."""

    def __init__(self) -> None:
        self.waiting: deque[tuple[Callable[[], Any], Callable[[Any, BaseException | None], None]]] = deque()
        self.stopped = False

    def run(self, work: Callable[[], Any], done: Callable[[Any, BaseException | None], None]) -> None:
        self.waiting.append((work, done))

    def write(self, storage: Any, batch: Any, done: Callable[[Any, BaseException | None], None]) -> None:
        self.run(partial(storage.write, batch), done)

    def stop(self) -> None:
        self.stopped = True
        self.waiting.clear()

    def work(self) -> bool:
        """Run one job. Return False if none is queued."""
        if not self.waiting:
            return False
        work, done = self.waiting.popleft()
        result, fault = None, None
        try:
            result = work()
        except Exception as error:
            fault = error
        done(result, fault)
        return True


class Identity:
    manifests_count = True
    clustered = False
    feature_level = FEATURE_LEVEL

    def __init__(self, boot: int, node_id: int = NODE) -> None:
        self.boot = boot
        self.node_id = node_id


class StoreNode:
    """The stores of one boot of a node.

    Args:
        disk: the node's disk.
        settings: ``persistence.…`` settings without the section name.
        boot: boot number.
        clock: fake clock.
        node_id: the node's ID.
        tick: seconds by which the timer advances on each read.
    """

    def __init__(
        self,
        disk: Disk,
        *settings: str,
        boot: int = 1,
        clock: Clock | None = None,
        node_id: int = NODE,
        tick: float = 0.0,
        start: bool = True,
        machine_boot: str = "first",
    ) -> None:
        self.disk = disk
        self.clock = clock or Clock()
        self.failures: list[BaseException] = []
        self.stops = 0
        self.journal, self.own_journal = Jobs(), Jobs()
        self.keyspace = Keyspace(origin=node_id, rng=random.Random(1))
        self.keyspace.advance(self.now_ms)
        self.changes = Changes(self.keyspace, self.clock)
        self._tick = tick
        self._ticks = 0
        self.kept = LocalPersistence(
            load_settings("", [f"persistence.{each}" for each in settings]).persistence,
            Identity(boot, node_id),  # type: ignore[arg-type]
            self.keyspace,
            self.changes,
            data_dir=Path("unused"),
            reactor=self.clock,
            failed=self.failures.append,
            stop=self._stop,
            machine_boot=machine_boot,
            wall=lambda: self.now_ms / 1000,
            timer=self._timer,
            make_disk=lambda _: disk,
            make_journals=lambda _: (self.journal, self.own_journal),  # type: ignore[arg-type, return-value]
        )
        self.loaded: list[Any] = []
        if start:
            self.start()

    def _timer(self) -> float:
        self._ticks += 1
        return self.clock.seconds() + self._ticks * self._tick

    def _stop(self) -> None:
        self.stops += 1

    @property
    def now_ms(self) -> int:
        return EPOCH_MS + int(self.clock.seconds() * 1000)

    @property
    def store(self) -> Store:
        store = self.keyspace.by_name("default")
        assert store is not None
        return store

    def start(self) -> None:
        """Load the stored data to completion, and raise if that fails."""
        self.begin()
        while not self.loaded:
            self.clock.advance(0)
        if self.loaded[0] is not None:
            self.loaded[0].raiseException()

    def begin(self) -> None:
        self.kept.start().addBoth(self.loaded.append)

    def turn(self) -> None:
        """End a reactor iteration without running disk jobs."""
        self.keyspace.advance(self.now_ms)
        self.changes.schedule_dispatch()
        self.clock.advance(0)
        self.clock.advance(0)

    def work(self) -> None:
        """Run all queued disk jobs, and the slices that follow them without a rest."""
        self._run_due_calls()
        while self.journal.work() or self.own_journal.work():
            self._run_due_calls()

    def _run_due_calls(self) -> None:
        """Let time pass only for a slice, because tests compare the deadlines of two nodes."""
        self.clock.advance(0)
        if any(call.getTime() <= self.clock.seconds() + NEXT_ITERATION_SECONDS for call in self.clock.getDelayedCalls()):
            self.clock.advance(NEXT_ITERATION_SECONDS)

    def settle(self) -> None:
        self.turn()
        self.work()

    def pass_time(self, seconds: float) -> None:
        """Advance time in small steps, running disk jobs after each."""
        for _ in range(int(seconds * 10)):
            self.clock.advance(0.1)
            self.keyspace.advance(self.now_ms)
            self.work()

    def save(self) -> str | None:
        told: list[str | None] = []
        self.kept.save(told.append, hurried=True)
        while not told:
            self.clock.advance(0.01)
            self.work()
        return told[0]

    def stop(self) -> None:
        stopped: list[Any] = []
        self.kept.stop().addBoth(stopped.append)
        while not stopped:
            self.clock.advance(0.01)
            self.work()

    def again(self, *settings: str, boot: int = 2, disk: Disk | None = None, machine_boot: str = "first") -> StoreNode:
        """Return the next boot of this node on the same disk, or on ``disk``."""
        return StoreNode(disk or self.disk, *settings, boot=boot, clock=self.clock, machine_boot=machine_boot)

    def held(self, name: str = "default") -> Held:
        store = self.keyspace.by_name(name)
        assert store is not None
        return held_by(store)


def client_of(node: StoreNode, table: CommandTable | None = None) -> EngineClient:
    """Return a client of a node's stores. Its writes do not end the reactor iteration."""
    client = EngineClient(table=table)
    client.keyspace = client.server.keyspace = node.keyspace
    client.server.local.saving = node.kept
    client.now_ms = node.now_ms
    client.connect()
    return client


def held_by(store: Store) -> Held:
    found = {}
    for key in list(store.keys()):
        record = store.record(key)
        if record is not None:
            found[key] = record.value, record.deadline, record.stamp
    return found


def copied(disk: Disk) -> SimulatedDisk:
    """Return a fully durable copy of a disk."""
    other = SimulatedDisk()
    for name in disk.names():
        file = other.create(name)
        file.append(disk.read(name, 0, disk.size(name)))
        file.sync()
    other.sync()
    return other


def records_in(disk: Disk, name: str) -> list[ReplicateData]:
    """Return the records of a file that is valid up to its preallocated zeros."""
    size = len(disk.read(name, 0, disk.size(name)).rstrip(b"\0"))
    found: list[ReplicateData] = []
    for offset, run in StoreReader(disk, name):
        if isinstance(run, list):
            found += [event.message for event in run]  # type: ignore[misc]
        if offset + 64 >= size:
            break
    return found


def log_files(disk: Disk) -> list[str]:
    return sorted(name for name in disk.names() if name.startswith("log-"))


def snapshot_files(disk: Disk) -> list[str]:
    return sorted(name for name in disk.names() if name.startswith("snapshot-"))
