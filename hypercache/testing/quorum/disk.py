"""The disk of a simulated node: what is held becomes durable a while later, and a crash leaves that, or a part of what followed."""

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
"""The keys that there are, by slot."""


class Image(msgspec.Struct, frozen=True):
    """What a node held at one moment: records, or the stamps of their deletions; how level slots were; and of which store."""

    records: Mapping[bytes, Record | int]
    levels: Mapping[int, int]
    made: int

    @classmethod
    def of(cls, node: DataNode) -> Image:
        """Return what is held now."""
        store, levels = node.store, node.levels
        records = {key: store.record(key) or store.tombstone(key) for keys in KEYS.values() for key in keys}
        return cls({key: held for key, held in records.items() if held}, {slot: levels.level(slot) for slot in KEYS}, node.made)


_EMPTY: Final = Image({}, {}, 0)


class DataDisk:
    """A disk (`hypercache.replication.quorum.contracts.Keeping`): each sync makes durable what was held when it began.

    `World.disk` says how long a sync may take, and 0 that all is durable at once.
    """

    def __init__(self, node: DataNode, world: World) -> None:
        self._node = node
        self._world = world
        self._found = self._durable = self._next = _EMPTY
        self._syncing = False
        self._waiting: list[Callable[[bool], None]] = []

    # As a node has it

    @property
    def waits(self) -> bool:
        """Whether anything is waited for."""
        return bool(self._world.disk)

    def wait(self, done: Callable[[bool], None]) -> bool:
        """Have ``done`` called when all that is held by now is durable; return whether it will be."""
        if not self._world.disk:
            return False
        self._waiting.append(done)
        if not self._syncing:
            self._sync()
        return True

    def levels_of(self, store: str, created: int) -> Mapping[int, int]:
        """Return the synced epochs of a store."""
        return self._found.levels if self._found.made == created else {}

    def keep(self, store: str, levels: SlotViews) -> None:
        """All that there is is kept."""

    # What a crash leaves

    def begin(self, keyspace: Keyspace) -> None:
        """Begin a life with what is there."""
        found = self._next = self._durable = self._found
        self._syncing = False
        self._waiting.clear()
        if found.made:
            keyspace.begin_filling(RefusingLog(""))
            store = keyspace.fill(STORE)
            assert store is not None
            store.created = found.made
            for key, held in found.records.items():
                if isinstance(held, int):
                    store.apply_delete(key, held)
                else:
                    store.apply_put(key, held.value, held.deadline, held.stamp)
            keyspace.end_filling()

    def settle(self) -> None:
        """Have all that is held by now."""
        self._durable = self._next = Image.of(self._node)

    def crash(self, *, durable: bool, stale: bool) -> None:
        """Leave all that was durable, and what chance has it of the rest; else a part that proves nothing, or nothing."""
        chance = self._world.random
        now = Image.of(self._node)
        if durable and not self._world.disk:
            self._found = now
        elif durable:
            # How level records are is written behind them, and that nothing is proved of a slot any more before.
            torn = {slot: level if level <= now.levels.get(slot, 0) else 0 for slot, level in self._durable.levels.items()}
            written = Image(now.records, torn, now.made) if self._durable.made == now.made else now
            self._found = chance.choice((self._durable, self._durable, self._next, written, now))
        elif stale:
            self._found = Image({key: held for key, held in now.records.items() if chance.random() < 0.5}, {}, now.made)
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
