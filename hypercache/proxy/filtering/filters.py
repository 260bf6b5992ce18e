"""The cuckoo filters of what this node holds: one a store, kept by what `Changes` tells, replaced when too much in it is stale.

A filter is told of every key that is set, and of none that goes: a deletion, an expiry, an eviction or a slot that moved away
leaves its fingerprint behind, which can only make a no into a maybe. Nothing is taken out singly: a fingerprint may stand for
several keys, and whether a key that is set was there before nobody says. Instead a filter is filled anew from the keys of the
store, a slice at a time, when a quarter of it is stale, when it has grown by more than a level, or when it is far too large;
meanwhile both filters hear of what is set. So at no moment does one lack a key that the store has and that was told.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.changes.dispatcher import Sink
from hypercache.limits import FILTER_BEAT_SECONDS, FILTER_BUILD_SECONDS, FILTER_BUILD_SLICE_COUNT
from hypercache.slots import SLOTS
from hypercache.store.cuckoo import CuckooFilter, hash_of

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

    from hypercache.changes.outbox import Change
    from hypercache.store import Keyspace, Store

_ROOM_SHARE: Final = 1.5
"""A new filter has room for so many times the keys there are."""
_STALE_SHARE: Final = 4
"""One fingerprint in so many may be stale."""
_STALE_MIN_COUNT: Final = 1024
_LEVELS_COUNT: Final = 2
_SPACIOUS: Final = 16
"""A filter with so many places a key gives memory back."""
_SPACIOUS_MIN_BYTES: Final = 64 * 1024
_ALL: Final = 1 << 62


class Filters:
    """Filters by the names of their stores, each filled by whoever knows the keys, and replaced while it is in use."""

    def __init__(self) -> None:
        self._filters: dict[str, CuckooFilter] = {}
        self._made: dict[str, CuckooFilter] = {}
        self.on_change: Callable[[], None] = lambda: None  # called when a filter was made, changed or dropped

    @property
    def all(self) -> Mapping[str, CuckooFilter]:
        """The filters that are whole, by store."""
        return self._filters

    def begin(self, store: str, capacity: int) -> None:
        """Make a new filter for a store; the one there is stays in use until `finish`. It is to hold ``capacity`` keys."""
        self._made[store] = made = CuckooFilter(capacity)
        made.watch()

    def fill(self, store: str, keys: Iterable[bytes]) -> None:
        """Put keys into the filter that is being made, all those that the store had at any moment since `begin`."""
        made = self._made.get(store)
        if made is not None and not all(made.note(hash_of(key)) for key in keys):
            self.drop(store)

    def finish(self, store: str) -> None:
        """Use the new filter from now on: all keys are in it."""
        made = self._made.pop(store, None)
        if made is not None:
            self._filters[store] = made
            self.on_change()

    def note(self, store: str, keys: Iterable[bytes]) -> None:
        """Take note of keys that are in a store now, new or not; one that has gone since does no harm."""
        filters = [each for each in (self._filters.get(store), self._made.get(store)) if each is not None]
        if not filters:
            return
        for key in keys:
            key_hash = hash_of(key)
            for each in filters:
                if not each.note(key_hash):
                    # There are more keys than the largest filter holds: none is better than one that lies.
                    self.drop(store)
                    return
        self.on_change()

    def drop(self, store: str) -> None:
        """Have no filter for a store."""
        self._made.pop(store, None)
        if self._filters.pop(store, None) is not None:
            self.on_change()

    def activate(self) -> None:
        """Somebody wants the filters."""

    def deactivate(self) -> None:
        """Nobody wants the filters any more."""

    def used_bytes(self) -> int:
        """Return what the filters take of memory, in bytes."""
        return sum(each.used_bytes for filters in (self._filters, self._made) for each in filters.values())


class StoreFilters(Filters, Sink):
    """The filters of a node's stores; a sink of `Changes`. Until `activate` there are none, and they cost nothing."""

    def __init__(self, keyspace: Keyspace, *, clock: Any, wanted: Callable[[Store], bool]) -> None:
        super().__init__()
        self._keyspace = keyspace
        self._clock = clock
        # Says of which stores there is to be a filter: of those in which what this node does not hold is nowhere. A key of a store
        # with a loader or a storage tier may be had although it is not here.
        self._wanted = wanted
        self._active = False
        self._timer: Any = None
        self._building: Iterator[None] | None = None
        # How many keys a store had that no filter would take.
        self._given_up: dict[str, int] = {}
        self.rebuilt = 0  # how many filters were filled from the keys of a store

    def activate(self) -> None:
        """Make filters of all stores that are wanted, and keep them."""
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
        for name in {*self._filters, *self._made}:
            self.drop(name)

    # As a sink

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Take note of keys that were changed here."""
        if self._active:
            self.note(store.name, whole)

    def received(self, store: Store, keys: Collection[bytes]) -> None:
        """Take note of keys that other nodes changed."""
        if self._active:
            self.note(store.name, keys)

    # Upkeep

    def _work(self) -> None:
        """Fill a slice of the filter that is being made, or look whether one has to be made."""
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
        kept, keys = self._filters.get(store.name), len(store)
        if kept is None:
            return 2 * keys <= self._given_up.get(store.name, 2 * keys)
        count = kept.count
        return (
            len(kept.levels) > _LEVELS_COUNT
            or count - keys > max(_STALE_MIN_COUNT, count // _STALE_SHARE)
            or kept.used_bytes > max(_SPACIOUS_MIN_BYTES, 2 * _SPACIOUS * keys)
        )

    def _build(self, name: str) -> Iterator[None]:
        """Make a store's filter anew; pauses after each slice."""
        store = self._keyspace.stores[name]
        self.begin(name, int(len(store) * _ROOM_SHARE))
        done = 0
        for slot in range(SLOTS):
            keys = store.keys_in_slot(slot, _ALL) if store.count_in_slot(slot) else ()
            done += 1
            for start in range(0, len(keys), FILTER_BUILD_SLICE_COUNT):
                some = keys[start : start + FILTER_BUILD_SLICE_COUNT]
                self.fill(name, some)
                done += len(some)
                if done >= FILTER_BUILD_SLICE_COUNT:
                    done = 0
                    yield
        if name not in self._made:
            self._given_up[name] = len(store)
        elif self._keyspace.stores.get(name) is not store:
            self.drop(name)
        else:
            self._given_up.pop(name, None)
            self.rebuilt += 1
            self.finish(name)
