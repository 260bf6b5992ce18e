"""Disk of a simulated machine: decides which records survive a crash."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

import msgspec

from hypercache.resp.execution.refusing_log import RefusingLog
from hypercache.store import DEFAULT_STORE
from hypercache.testing.cluster._device import Device

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.store import Keyspace, Store


class StoreImage(msgspec.Struct, frozen=True):
    """A store's contents at one moment."""

    records: Mapping[bytes, tuple[bytes, int, int]]  # value, deadline and stamp
    tombstones: Mapping[bytes, int]
    floor: int
    created: int  # the index of the entry that created a named store
    standings: bytes = b""  # the standings, in the image of the default store

    def stamps(self) -> list[int]:
        """Return the stamps of its floor, tombstones and records."""
        return [self.floor, *self.tombstones.values(), *(stamp for _, _, stamp in self.records.values())]


class HostDisk:
    """A machine's disk. Every change is durable at once."""

    _keyspace: Keyspace

    def __init__(self) -> None:
        self.images: dict[str, StoreImage] = {}  # the durable state
        self.device = Device("stores")
        self.boots: list[int] = []  # those whose records it has kept
        self._standings = b""

    def data_since(self) -> int:
        """Return the first boot whose records it has kept."""
        return self.boots[0]

    def saved_standings(self) -> bytes:
        """Return the standings that were loaded."""
        return self._standings

    def last_loaded_change(self) -> int:
        """Return the highest stamp in the durable state."""
        return max((stamp for each in self.images.values() for stamp in each.stamps()), default=0)

    def has_replayed_log(self) -> bool:
        """Return whether it has loaded any durable state."""
        return bool(self.images)

    def save_standings(self, encoded: bytes) -> None:
        """Put the standings into the next image."""
        self._standings = encoded

    def sync(self, done: Callable[[bool], None]) -> None:
        """Call ``done`` at once, because the current state is durable."""
        done(True)

    # Crash and recovery

    def load(self, keyspace: Keyspace) -> None:
        """Load the durable state into a node that is starting."""
        self._keyspace = keyspace
        self._standings = self.images[DEFAULT_STORE].standings if DEFAULT_STORE in self.images else b""
        if not self.images:
            return
        keyspace.begin_loading(RefusingLog(""))
        for name, image in self.images.items():
            store = keyspace.fill(name)
            assert store is not None
            store.created = image.created
            store.apply_flush(image.floor)
            for key, (value, deadline, stamp) in image.records.items():
                store.apply_put(key, value, deadline, stamp)
            for key, stamp in image.tombstones.items():
                store.apply_delete(key, stamp)
        keyspace.end_loading()

    def capture(self) -> dict[str, StoreImage]:
        """Return the node's current state."""
        return {name: self._image_of(store) for name, store in (self._keyspace.undefined | self._keyspace.stores).items()}

    def crash(self, *, durable: bool) -> None:
        """Keep all records, or lose them unless ``durable``."""
        self.images = self.capture() if durable else {}
        if not durable:
            self.boots = []

    def _image_of(self, store: Store) -> StoreImage:
        keys = [key for slot in store.slots_in_use() for key in store.keys_in_slot(slot, 1 << 30)]
        records = {key: (record.value, record.deadline, record.stamp) for key in keys if (record := store.record(key)) is not None}
        standings = self._standings if store.name == DEFAULT_STORE else b""
        return StoreImage(records, dict(store.buried()), store.floor, store.created, standings)
