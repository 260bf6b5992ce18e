"""Disk of a simulated node. Data becomes durable after a delay; a crash keeps that, and perhaps some later data."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.raft_stores.stores import RefusingLog
from hypercache.slots import slot_of
from hypercache.store.replica import Record
from hypercache.testing.quorum.control import STORE

if TYPE_CHECKING:
    from hypercache.replication.quorum.model.views import SlotViews
    from hypercache.store import Keyspace
    from hypercache.testing.quorum.node import DataNode
    from hypercache.testing.quorum.world import World

KEYS: Final = {slot_of(b"{%c}" % tag): tuple(b"{%c}%d" % (tag, number) for number in range(3)) for tag in b"abc"}
"""All keys of the simulation, by slot."""


class Image(msgspec.Struct, frozen=True):
    """A node's state at one moment: records or tombstone stamps, synced epochs, and the store's creation index."""

    records: Mapping[bytes, Record | int]
    levels: Mapping[int, int]
    made: int

    @classmethod
    def of(cls, node: DataNode) -> Image:
        """Capture a node's current state."""
        store, levels = node.store, node.levels
        records = {key: store.record(key) or store.tombstone(key) for keys in KEYS.values() for key in keys}
        return cls({key: held for key, held in records.items() if held}, {slot: levels.epoch_of(slot) for slot in KEYS}, node.made)


_EMPTY: Final = Image({}, {}, 0)


class DataDisk:
    """A disk (`hypercache.replication.quorum.contracts.QuorumPersistence`). Each sync makes the state at its start durable.

    `World.disk` is the maximum duration of a sync; 0 makes everything durable immediately.
    """

    def __init__(self, node: DataNode, world: World) -> None:
        self._node = node
        self._world = world
        self._found = self._durable = self._next = _EMPTY
        self._syncing = False
        self._waiting: list[Callable[[bool], None]] = []

    # Node interface

    @property
    def waits(self) -> bool:
        """Whether acknowledgements wait for the disk."""
        return bool(self._world.disk)

    def wait(self, done: Callable[[bool], None]) -> bool:
        """Call ``done`` once the current state is durable. Return False, without calling it, if there is no wait."""
        if not self._world.disk:
            return False
        self._waiting.append(done)
        if not self._syncing:
            self._sync()
        return True

    def epochs_of(self, store: str, created: int) -> Mapping[int, int]:
        """Return the synced epochs of a store."""
        return self._found.levels if self._found.made == created else {}

    def keep(self, store: str, levels: SlotViews) -> None:
        """Do nothing: an `Image` always includes the synced epochs."""

    # Crash and recovery

    def begin(self, keyspace: Keyspace) -> None:
        """Load the recovered state at the start of a run."""
        found = self._next = self._durable = self._found
        self._syncing = False
        self._waiting.clear()
        if found.made:
            keyspace.begin_loading(RefusingLog(""))
            store = keyspace.fill(STORE)
            assert store is not None
            store.created = found.made
            for key, held in found.records.items():
                if isinstance(held, int):
                    store.apply_delete(key, held)
                else:
                    store.apply_put(key, held.value, held.deadline, held.stamp)
            keyspace.end_loading()

    def settle(self) -> None:
        """Make the current state durable immediately."""
        self._durable = self._next = Image.of(self._node)

    def crash(self, *, durable: bool, stale: bool) -> None:
        """Choose what a crash leaves: all durable data and a random part of the rest, a stale subset, or nothing."""
        rng = self._world.random
        now = Image.of(self._node)
        if durable and not self._world.disk:
            self._found = now
        elif durable:
            # Synced epochs are written after their records, but the loss of an epoch is written before them.
            torn = {slot: level if level <= now.levels.get(slot, 0) else 0 for slot, level in self._durable.levels.items()}
            written = Image(now.records, torn, now.made) if self._durable.made == now.made else now
            self._found = rng.choice((self._durable, self._durable, self._next, written, now))
        elif stale:
            self._found = Image({key: held for key, held in now.records.items() if rng.random() < 0.5}, {}, now.made)
        else:
            self._found = _EMPTY

    def _sync(self) -> None:
        self._syncing = True
        self._next = Image.of(self._node)
        waiting, self._waiting = self._waiting, []
        self._node.clock.callLater(self._world.random.random() * self._world.disk, self._synced, waiting)

    def _synced(self, waiting: list[Callable[[bool], None]]) -> None:
        self._durable = self._next
        self._syncing = False
        for done in waiting:
            done(True)
        if self._waiting and not self._syncing:
            self._sync()
