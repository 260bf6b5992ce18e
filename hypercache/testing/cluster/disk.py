"""Disk of a simulated machine: decides which records and synced epochs survive a crash."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.resp.execution.refusing_log import RefusingLog
from hypercache.store import DEFAULT_STORE
from hypercache.testing.cluster._device import Device

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from hypercache.replication.quorum.manager import QuorumStores
    from hypercache.replication.quorum.model.views import SlotViews
    from hypercache.store import Keyspace, Store
    from hypercache.testing.sim.clock import NodeClock

_POLL_SECONDS: Final = 0.05


class StoreImage(msgspec.Struct, frozen=True):
    """A store's contents at one moment."""

    records: Mapping[bytes, tuple[bytes, int, int]]  # value, deadline and stamp
    tombstones: Mapping[bytes, int]
    floor: int
    created: int  # the index of the entry that created a named store
    epochs: Mapping[int, int]  # a quorum store's synced epochs by slot
    copies: bytes = b""  # the histories of the node's copies, in the image of the default store


class HostDisk:
    """A machine's disk (`hypercache.replication.quorum.contracts.QuorumPersistence`). A sync persists the state at its start."""

    _keyspace: Keyspace
    _quorum: QuorumStores
    _clock: NodeClock

    def __init__(self, rng: random.Random) -> None:
        self.images: dict[str, StoreImage] = {}  # the durable state
        self.sync_seconds = 0.0  # maximum duration of a sync; 0 makes every change durable at once
        self.is_stalled = False  # whether syncs cannot complete
        self.device = Device("stores")
        self.boots: list[int] = []  # those whose records it has kept
        self._random = rng
        self._copies = b""
        self._syncing: dict[str, StoreImage] | None = None
        self._waiting: list[Callable[[bool], None]] = []

    # Interface for quorum stores

    @property
    def waits(self) -> bool:
        """Whether acknowledgements wait for the disk."""
        return bool(self.sync_seconds)

    def wait(self, done: Callable[[bool], None]) -> bool:
        """Call ``done`` once the current state is durable. Return False, without calling it, if there is no wait."""
        if self.waits:
            self._waiting.append(done)
            self._begin_sync()
        return self.waits

    def epochs_of(self, store: str, created: int) -> Mapping[int, int]:
        """Return the durable synced epochs of a store."""
        image = self.images.get(store)
        return image.epochs if image is not None and image.created == created else {}

    def keep(self, store: str, synced: SlotViews) -> None:
        """Do nothing: an image always includes the synced epochs."""

    def unsaved_since(self) -> int:
        """Return 0: an image has no deleted keys."""
        return 0

    def data_since(self) -> int:
        """Return the first boot whose records it has kept."""
        return self.boots[0]

    def saved_copies(self) -> bytes:
        """Return the histories of the copies that were loaded."""
        return self._copies

    def save_copies(self, encoded: bytes) -> None:
        """Put the histories of the copies into the next image."""
        self._copies = encoded

    def sync(self, done: Callable[[bool], None]) -> None:
        """Call ``done`` once the current state is durable."""
        if not self.wait(done):
            done(True)

    # Crash and recovery

    def load(self, keyspace: Keyspace, quorum: QuorumStores, clock: NodeClock) -> None:
        """Load the durable state into a node that is starting."""
        self._keyspace, self._quorum, self._clock = keyspace, quorum, clock
        self._syncing, self._waiting, self.is_stalled = None, [], False
        self._copies = self.images[DEFAULT_STORE].copies if DEFAULT_STORE in self.images else b""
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
        """Return the node's current state, durable or not."""
        return {name: self._image_of(store) for name, store in (self._keyspace.undefined | self._keyspace.stores).items()}

    def crash(self, *, durable: bool) -> None:
        """Lose a random part of the unsynced changes or, unless ``durable``, the synced epochs and some or all records."""
        rng, current = self._random, self.capture()
        if not durable:
            self.boots = []
            # Only a quorum store can tell that it has lost records.
            damaged = [name for name, image in current.items() if image.epochs and rng.random() < 0.5]
            self.images = {name: _damaged(current[name], rng) for name in damaged}
        elif not self.waits:
            self.images = current
        elif not (self.is_stalled or self.device.is_blocked):
            torn = {name: _torn(self.images.get(name), image) for name, image in current.items()}
            self.images = rng.choice((self.images, self.images, self._syncing or self.images, torn, current))

    def _image_of(self, store: Store) -> StoreImage:
        keys = [key for slot in store.slots_in_use() for key in store.keys_in_slot(slot, 1 << 30)]
        records = {key: (record.value, record.deadline, record.stamp) for key in keys if (record := store.record(key)) is not None}
        quorum_store = self._quorum.of(store)
        epochs = self.epochs_of(store.name, store.created) if quorum_store is None else dict(quorum_store.synced.levels())
        copies = self._copies if store.name == DEFAULT_STORE else b""
        return StoreImage(records, dict(store.buried()), store.floor, store.created, epochs, copies)

    def _begin_sync(self) -> None:
        if self._waiting and self._syncing is None:
            self._syncing = self.capture()
            waiting, self._waiting = self._waiting, []
            self._clock.callLater(
                self._random.random() * self.sync_seconds + self.device.delay, self._end_sync, self._syncing, waiting
            )

    def _end_sync(self, images: dict[str, StoreImage], waiting: list[Callable[[bool], None]]) -> None:
        if self.is_stalled or self.device.is_blocked:
            self._clock.callLater(_POLL_SECONDS, self._end_sync, images, waiting)
            return
        self.images, self._syncing = images, None
        for done in waiting:
            done(True)
        self._begin_sync()


def _damaged(image: StoreImage, rng: random.Random) -> StoreImage:
    records = {key: record for key, record in image.records.items() if rng.random() < 0.5}
    return msgspec.structs.replace(image, records=records, epochs={})


def _torn(durable: StoreImage | None, current: StoreImage) -> StoreImage:
    """Return the result of a torn write. Synced epochs are written after their records, and the loss of one before them."""
    if durable is None or durable.created != current.created:
        return current
    epochs = {slot: epoch for slot, epoch in durable.epochs.items() if epoch <= current.epochs.get(slot, 0)}
    return msgspec.structs.replace(current, epochs=epochs)
