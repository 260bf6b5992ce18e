"""Cuckoo filters of this node's keys: one per store, updated from `Changes` and rebuilt when too stale.

Keys are added when set, but never removed: a deleted, expired, evicted or migrated key leaves its fingerprint, which can only cause
false positives. Removal would be unsafe because a fingerprint may stand for several keys, and a change does not say whether its key
is new. Instead a filter is rebuilt incrementally from the store's keys when 25% of it is stale, when it has grown by more than one
level, or when it is far too large. During a rebuild both filters receive new keys, so neither has false negatives.
"""

from typing import TYPE_CHECKING, Any, Final

from hypercache.changes.dispatcher import Sink
from hypercache.listeners import Listeners
from hypercache.proxy.filtering._limits import FILTER_BEAT_SECONDS, FILTER_BUILD_SECONDS, FILTER_BUILD_SLICE_COUNT
from hypercache.slots import SLOTS
from hypercache.store.cuckoo import CuckooFilter, hash_of

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.outbox import Change
    from hypercache.store import Keyspace, Store

_CAPACITY_FACTOR: Final = 1.5
"""Capacity of a new filter, relative to the current key count."""
_STALE_SHARE: Final = 4
"""A filter is rebuilt when more than 1 in this many fingerprints is stale."""
_STALE_MIN_COUNT: Final = 1024
_LEVELS_COUNT: Final = 2
_OVERSIZE_FACTOR: Final = 16
"""A filter with more than this many entries per key is rebuilt to release memory."""
_OVERSIZE_MIN_BYTES: Final = 64 * 1024


class Filters:
    """Filters by store name. A filter stays usable while its replacement is being built."""

    def __init__(self) -> None:
        self._filters: dict[str, CuckooFilter] = {}
        self._in_progress: dict[str, CuckooFilter] = {}
        self.on_change: Listeners[[]] = Listeners()  # called when a filter is created, changed or dropped

    @property
    def all(self) -> Mapping[str, CuckooFilter]:
        """The completed filters, by store."""
        return self._filters

    def begin(self, store: str, capacity: int) -> None:
        """Start building a filter for ``capacity`` keys. The store's current filter stays in use until `finish`."""
        self._in_progress[store] = building = CuckooFilter(capacity)
        building.watch()

    def fill(self, store: str, keys: Iterable[bytes]) -> None:
        """Add keys to the filter being built. It must get every key that the store has held since `begin`."""
        building = self._in_progress.get(store)
        if building is not None and not all(building.note(hash_of(key)) for key in keys):
            self.drop(store)

    def finish(self, store: str) -> None:
        """Replace the store's filter with the completed new one."""
        building = self._in_progress.pop(store, None)
        if building is not None:
            self._filters[store] = building
            self.on_change()

    def note(self, store: str, keys: Iterable[bytes]) -> None:
        """Add keys that were set in a store. Duplicates and keys deleted since are harmless."""
        filters = [each for each in (self._filters.get(store), self._in_progress.get(store)) if each is not None]
        if not filters:
            return
        for key in keys:
            key_hash = hash_of(key)
            for each in filters:
                if not each.note(key_hash):
                    # The largest possible filter is full. No filter is better than false negatives.
                    self.drop(store)
                    return
        self.on_change()

    def drop(self, store: str) -> None:
        """Remove a store's filters."""
        self._in_progress.pop(store, None)
        if self._filters.pop(store, None) is not None:
            self.on_change()

    def activate(self) -> None:
        """Called when the first peer wants the filters."""

    def deactivate(self) -> None:
        """Called when no peer wants the filters any more."""

    def used_bytes(self) -> int:
        """Return the filters' memory use in bytes."""
        return sum(each.used_bytes for filters in (self._filters, self._in_progress) for each in filters.values())


class StoreFilters(Filters, Sink):
    """Maintains the filters of a node's stores, as a sink of `Changes`. Has no filters and no cost until `activate`."""

    def __init__(self, keyspace: Keyspace, *, clock: IReactorTime, wanted: Callable[[Store], bool]) -> None:
        super().__init__()
        self._keyspace = keyspace
        self._clock = clock
        # Selects the stores that get a filter: those where a miss is final. With a loader or a storage tier, a key may exist
        # although it is not in memory.
        self._wanted = wanted
        self._active = False
        self._timer: Any = None
        self._building: Iterator[None] | None = None
        # By store, the key count at which no filter was large enough.
        self._given_up: dict[str, int] = {}
        self.rebuilt = 0  # number of completed builds

    def activate(self) -> None:
        """Build and maintain the filters of all selected stores."""
        if not self._active:
            self._active = True
            self._timer = self._clock.callLater(0, self._work)

    def deactivate(self) -> None:
        """Drop all filters."""
        self._active = False
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._building = None
        self._given_up.clear()
        for name in {*self._filters, *self._in_progress}:
            self.drop(name)

    # Sink

    @property
    def needs_swapped_keys(self) -> bool:
        """Whether keys are being added."""
        return self._active

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Add locally changed keys."""
        if self._active:
            self.note(store.name, whole)

    def received(self, store: Store, keys: Collection[bytes]) -> None:
        """Add keys replicated from other nodes."""
        if self._active:
            self.note(store.name, keys)

    # Maintenance

    def _work(self) -> None:
        """Do one step of the current build, or check whether a build is due."""
        try:
            if self._building is None:
                name = self._next_to_build()
                if name is not None:
                    self._building = self._build(name)
            if self._building is not None:
                next(self._building)
        except StopIteration:
            self._building = None
        finally:
            seconds = FILTER_BEAT_SECONDS if self._building is None else FILTER_BUILD_SECONDS
            self._timer = self._clock.callLater(seconds, self._work)

    def _next_to_build(self) -> str | None:
        stores = self._keyspace.stores
        for name in [name for name in self._filters if not self._is_wanted(name)]:
            self.drop(name)
        due = (name for name, store in stores.items() if self._is_wanted(name) and self._is_due(store))
        return next(due, None)

    def _is_wanted(self, name: str) -> bool:
        store = self._keyspace.stores.get(name)
        return store is not None and store.log is None and self._wanted(store)

    def _is_due(self, store: Store) -> bool:
        current, keys = self._filters.get(store.name), len(store)
        if current is None:
            return 2 * keys <= self._given_up.get(store.name, 2 * keys)
        count = current.count
        return (
            len(current.levels) > _LEVELS_COUNT
            or count - keys > max(_STALE_MIN_COUNT, count // _STALE_SHARE)
            or current.used_bytes > max(_OVERSIZE_MIN_BYTES, 2 * _OVERSIZE_FACTOR * keys)
        )

    def _build(self, name: str) -> Iterator[None]:
        """Rebuild a store's filter, yielding after each slice of keys."""
        store = self._keyspace.stores[name]
        self.begin(name, int(len(store) * _CAPACITY_FACTOR))
        done = 0
        for slot in range(SLOTS):
            # In import mode this includes the expired keys, because a new deadline can make them visible again.
            keys = store.table.keys(slot, store.removal_ms) if store.count_in_slot(slot) else ()
            done += 1
            for start in range(0, len(keys), FILTER_BUILD_SLICE_COUNT):
                key_slice = keys[start : start + FILTER_BUILD_SLICE_COUNT]
                self.fill(name, key_slice)
                done += len(key_slice)
                if done >= FILTER_BUILD_SLICE_COUNT:
                    done = 0
                    yield
        if name not in self._in_progress:
            self._given_up[name] = len(store)
        elif self._keyspace.stores.get(name) is not store:
            self.drop(name)
        else:
            self._given_up.pop(name, None)
            self.rebuilt += 1
            self.finish(name)
