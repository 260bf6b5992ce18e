"""The named stores of a node."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.levels import QUORUM
from hypercache.limits import DATABASES_COUNT, EVICTION_SAMPLES_COUNT, STORES_MAX_COUNT, TOMBSTONES_MAX_COUNT
from hypercache.listeners import Listeners
from hypercache.store._limits import (
    EVICTION_STEPS_PER_MS_COUNT,
    EXPIRY_GRACE_SECONDS,
    OLD_EXPIRY_GRACE_SECONDS,
    OPERATION_LOGS_MAX_BYTES,
)
from hypercache.store._memory_limits import MemoryLimits
from hypercache.store.defragmenter import Defragmenter
from hypercache.store.eviction import NO_EVICTION, EvictionPolicy
from hypercache.store.store import Events, Store
from hypercache.values.encoding_limits import Packing

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Mapping

    from hypercache.core._compiled import Table
    from hypercache.store._relocation import Listener

DEFAULT_STORE: Final = "default"


def store_name(index: int) -> str:
    """Return the name of the store that ``SELECT index`` selects."""
    return f"db{index}" if index else DEFAULT_STORE


def _number_of(name: str) -> int:
    """Invert `store_name`. Returns -1 for the name of a named store."""
    if name == DEFAULT_STORE:
        return 0
    digits = name.removeprefix("db")
    return int(digits) if digits.isdecimal() and store_name(int(digits)) == name else -1


class Keyspace(MemoryLimits):
    """All stores of a node. Each store keeps up to ``tombstones_max`` tombstones, for at most ``tombstone_ttl_ms``."""

    def __init__(
        self,
        *,
        origin: int,
        rng: random.Random,
        maxmemory: int = 0,
        policy: EvictionPolicy = NO_EVICTION,
        samples: int = EVICTION_SAMPLES_COUNT,
        databases: int = DATABASES_COUNT,
        tombstones_max: int = TOMBSTONES_MAX_COUNT,
        tombstone_ttl_ms: int = 24 * 3600 * 1000,
        packing: Packing | None = None,
    ) -> None:
        super().__init__(rng, maxmemory, policy, samples)
        self.packing = packing or Packing()  # the node's limits of the compact encodings, which CONFIG SET changes in place
        self.created: Listeners[[Store]] = Listeners()  # called with each new local store
        self.defined: Listeners[[]] = Listeners()  # called when a store has got another level or number of replicas
        self.level_of: Callable[[str], str] = lambda name: QUORUM  # returns the level of a store by name (`set_levels`)
        self.databases = databases  # number of databases available to SELECT
        self.mapped: Mapping[int, str] = {}  # the named stores that take the place of databases, by number
        self._mapped_numbers: Mapping[str, int] = {}  # the lowest number of each
        self._stand_ins: dict[str, Store] = {}  # what these numbers select while their store does not exist
        self.defragmenter = Defragmenter()
        self.expires_actively = True  # whether keys expire in the background
        self.now_ms = 0  # the time of the current batch
        # Called by `advance`, so before either engine runs or stamps a command at a later time.
        self.before_advance: Listeners[[]] = Listeners()
        self.adjust_time: Callable[[int], int] = int  # lets `advance` replace the time of a wrong clock
        self._expiry_grace_ms = 0
        self._origin = origin
        self._tombstones_max = tombstones_max
        self._tombstone_ttl_ms = tombstone_ttl_ms
        self._before_flush: Callable[[Store], None] | None = None
        self._relocations: Listener | None = None
        self._journals_received = self._journals_invalidated = False
        self._owned_of: Callable[[Store], bytes | bytearray | None] | None = None
        self._alone = self._importing = False
        # Stamp of the latest flush of all stores while some were still undefined.
        self._undefined_floor = 0
        self._first = 0
        # The `Store.log` that replies to clients while the stores are loading from disk; None otherwise.
        self._loading: Any = None
        self._events: Events | None = None
        self._guard_of: Callable[[Store], Any] = lambda store: None
        self._refusal_of: Callable[[str], str] | None = None
        self.has_read_only = False  # whether any store may be read-only
        self.by_name(DEFAULT_STORE, create=True)

    def by_name(self, name: str, *, create: bool = False) -> Store | None:
        """Return a local store. ``create`` creates it, unless there are too many stores or a Raft store has the name."""
        store = self.stores.get(name)
        if store is None and create and len(self.stores) < STORES_MAX_COUNT and name not in self.logged:
            store = self.stores[name] = self._create(name)
        return store

    def _create(self, name: str) -> Store:
        store = Store(
            name,
            origin=self._origin,
            rng=self._rng,
            policy=self._policy,
            samples=self._samples,
            tombstones_max=self._tombstones_max,
            tombstone_ttl_ms=self._tombstone_ttl_ms,
            memory=self.memory,
        )
        store.level = self.level_of(name)
        store.alone, store.importing, store.packing = self._alone, self._importing, self.packing
        if self._owned_of is not None:
            store.owned = self._owned_of(store)
        store.log = self._loading
        store.events = self._events
        store.expiry_grace_ms = self._expiry_grace_ms
        if self._loading is None:
            store.advance(self.now_ms)
        self._start_journal(store)
        store.guard = self._guard_of(store)
        self._set_refusal(store)
        self.created(store)
        return store

    def free_later(self, value: object) -> None:
        """Free a large value that no store holds, in the background."""
        if (store := next(iter(self.stores.values()), None)) is not None:
            store.table.free_later(value)

    def named(self, name: str) -> Store | None:
        """Return a store of any level by name, or None."""
        store = self.stores.get(name)
        # A dropped store remains in `stores`, and a raft store may have taken its name.
        return store if store is not None and store.log is None else self.logged.get(name)

    def define(
        self,
        name: str,
        *,
        maxmemory: int,
        policy: EvictionPolicy,
        ttl_ms: int,
        floor: int = 0,
        level: str = QUORUM,
        replicas: int = 0,
        conflict_resolver: Any = None,
        created: int = 0,
    ) -> bool:
        """Define a store or update its definition. Returns False if there are too many stores.

        Data loaded from disk becomes its content, unless it belongs to another store of the same name. 0 means only the node's
        limit for ``maxmemory``, no expiry for ``ttl_ms``, and the node's setting for ``replicas``. Records at or below the stamp
        ``floor`` belong to an earlier store of this name (consistency.md, rule 11). ``conflict_resolver`` resolves concurrent
        writes; with None the later stamp wins. ``created`` is the index of the control plane entry that created the store.
        """
        found = self.undefined.get(name)
        if found is not None and found.created <= created:
            del self.undefined[name]
            if found.created not in (0, created):
                found.discard_all()
            else:
                floor = max(floor, self._undefined_floor)
            self.stores[name] = found
        store = self.by_name(name, create=True)
        if store is None:
            return False
        store.log = self._loading
        store.created, store.creation_floor = created, floor
        self._own_policy.add(name)
        store.maxmemory, store.ttl_ms = maxmemory, ttl_ms
        is_redefined = (store.level, store.replicas) != (level, replicas)
        store.level, store.replicas = level, replicas
        if is_redefined:
            self.defined()
        store.apply_flush(floor)
        store.conflict_resolver = conflict_resolver
        self._set_refusal(store)
        if self._owned_of is not None:
            store.owned = self._owned_of(store)
        if store.policy is not policy:
            store.policy = policy
        return True

    def set_levels(self, level_of: Callable[[str], str]) -> None:
        """Set the levels of all current and future stores by name."""
        self.level_of = level_of
        changed = [store for store in self.stores.values() if store.level != level_of(store.name)]
        for store in changed:
            store.level = level_of(store.name)
        if changed:
            self.defined()

    def drop(self, name: str, log: Any, *, created: int = 0) -> None:
        """Empty a store and hide it. ``log`` replies to clients that still have it selected.

        The empty store object remains, since some members may still send data for it. Disk data of a later store with this name is
        preserved, because the control plane's log replays every create and drop after each start. ``created`` is the index of the
        entry that created the store.
        """
        found = self.undefined.get(name)
        if found is not None and (found.created <= created or not created):
            del self.undefined[name]
        store = self.stores.get(name)
        if store is not None:
            store.log = log
            store.discard_all()
            self._ceilings.pop(name, None)

    def begin_loading(self, log: Any) -> None:
        """Stop the stores' time while they load from disk, so that nothing expires. ``log`` replies to clients meanwhile."""
        self._loading = log
        for store in self.stores.values():
            store.log = log
            store.now_ms = 0

    def fill(self, name: str) -> Store | None:
        """Return the store to load saved records into, or None if there are too many. Unless numbered, it goes into `undefined`."""
        store = self.stores.get(name, self.undefined.get(name))
        if store is None and len(self.stores) + len(self.undefined) < STORES_MAX_COUNT:
            store = self._create(name)
            (self.stores if _number_of(name) >= 0 else self.undefined)[name] = store
        return store

    def end_loading(self) -> None:
        """Finish loading and resume the stores' time, so that overdue keys expire."""
        log, self._loading = self._loading, None
        for store in self.kept():
            if store.log is log:
                store.log = None
            store.advance(self.now_ms)
            store.restart_ages()

    def map_databases(self, mapped: Mapping[int, str], missing_log: Callable[[str], Any]) -> None:
        """Make database numbers select named stores. ``missing_log(name)`` replies to clients while a store does not exist."""
        self.mapped = mapped
        self._mapped_numbers = {name: number for number, name in sorted(mapped.items(), reverse=True)}
        self._stand_ins = {name: Store(name, origin=0, rng=self._rng) for name in self._mapped_numbers}
        for name, store in self._stand_ins.items():
            store.log = missing_log(name)

    def by_index(self, index: int) -> Store | None:
        """Return the store that ``SELECT index`` selects, or None if the index is out of range."""
        if not 0 <= index < self.databases:
            return None
        name = self.mapped.get(index)
        if name is None:
            return self.by_name(store_name(index), create=True)
        store = self.stores.get(name)
        if store is not None and (store.log is None or store.log is self._loading):
            return store
        return self.logged.get(name, self._stand_ins[name])

    def index_of(self, store: Store) -> int:
        """Return the store's SELECT index, or -1 if it has none."""
        number = _number_of(store.name)
        return self._mapped_numbers.get(store.name, -1 if number in self.mapped else number)

    def is_replaced(self, store: Store) -> bool:
        """Return whether the store's own number is mapped to another store."""
        return self.mapped.get(_number_of(store.name), store.name) != store.name

    def numbers_of(self, name: str) -> list[int]:
        """Return all indexes that select the store of this name."""
        own = _number_of(name)
        mapped = [number for number, store in self.mapped.items() if store == name]
        return mapped if own < 0 or own in self.mapped else [own, *mapped]

    @property
    def events(self) -> Events | None:
        """The keyspace event listener of all current and future stores, or None."""
        return self._events

    @events.setter
    def events(self, events: Events | None) -> None:
        self._events = events
        for store in self.kept():
            store.events = events

    def tables(self) -> list[Table]:
        """Return the record tables and the field expiry indexes of all stores."""
        stores = [*self.kept(), *self.logged.values()]
        return [table for store in stores for table in (store.table, store._due) if table is not None]

    def flush_undefined(self, stamp: int = 0) -> None:
        """Flush the undefined stores up to ``stamp`` (0 for everything) once they are defined."""
        for store in self.undefined.values():
            self._undefined_floor = max(self._undefined_floor, stamp or store.next_stamp())

    def start_journals(
        self,
        before_flush: Callable[[Store], None],
        *,
        received: bool = False,
        invalidated: bool = False,
        relocations: Listener | None = None,
    ) -> None:
        """Make all current and future stores journal changes (optionally received and invalidated keys) and announce flushes."""
        self._before_flush, self._relocations = before_flush, relocations
        self._journals_received = received
        self._journals_invalidated = invalidated
        for store in self.kept():
            self._start_journal(store)
        for store in self.logged.values():
            if not invalidated or store.invalidated is None:
                store.invalidated = {} if invalidated else None

    def stop_journals(self) -> None:
        """Turn off journaling in all stores."""
        self._before_flush = None
        self._journals_received = self._journals_invalidated = False
        for store in [*self.kept(), *self.logged.values()]:
            store.dirty = store.received = store.invalidated = None
            store.before_flush = store.relocations = None

    def _start_journal(self, store: Store) -> None:
        if self._before_flush is not None and store.dirty is None:
            store.dirty = {}
            store.before_flush, store.relocations = self._before_flush, self._relocations
        if self._journals_received and store.received is None:
            store.received = {}
        if not self._journals_invalidated or store.invalidated is None:
            store.invalidated = {} if self._journals_invalidated else None

    def guard_stores(self, guard_of: Callable[[Store], Any]) -> None:
        """Make replies of all current and future stores wait for the guard that ``guard_of`` returns, if any (`Store.guard`)."""
        self._guard_of = guard_of
        self.refresh_guards()

    def refresh_guards(self) -> None:
        """Recompute the guards of all stores after a change that affects them."""
        for store in self.kept():
            store.guard = self._guard_of(store)

    def refuse_writes(self, refusal_of: Callable[[str], str] | None) -> list[Store]:
        """Set `Store.write_refusal` of all current and future local stores by name. Return those that have become read-only."""
        self._refusal_of, self.has_read_only = refusal_of, refusal_of is not None
        writable = [store for store in self.kept() if not store.write_refusal]
        for store in self.kept():
            self._set_refusal(store)
        return [store for store in writable if store.write_refusal]

    def _set_refusal(self, store: Store) -> None:
        store.refuse_writes("" if self._refusal_of is None else self._refusal_of(store.name))

    def flush_refusal(self) -> str:
        """Return the error for a flush of all stores if one of them is read-only, otherwise "". Dropped stores do not count."""
        return next((store.write_refusal for store in self.kept() if store.write_refusal and store.log is None), "")

    def own_slots(self, owned_of: Callable[[Store], bytes | bytearray | None]) -> None:
        """Set the primary slots (`Store.owned`) of all current and future stores. Call it again when the ring changes."""
        self._owned_of = owned_of
        for store in self.kept():
            store.owned = owned_of(store)
            store.leases.retain(store.owned)

    def may_evict_any_key(self, store: Store) -> bool:
        """Return whether a store is a cache, in which any key may be missing at any time."""
        has_limit = bool(store.maxmemory or self.maxmemory)
        return has_limit and store.policy.evicts and not (store.policy.volatile_only or store.write_refusal or store.backing)

    def end_fill_leases(self) -> None:
        """End the fill leases of all stores, because another node may have accepted writes to their keys."""
        for store in self.kept():
            store.leases.clear()

    @property
    def alone(self) -> bool:
        """Whether no other node holds or ever held this data. No tombstones are needed then."""
        return self._alone

    @alone.setter
    def alone(self, alone: bool) -> None:
        self._alone = alone
        for store in self.kept():
            store.alone = alone

    @property
    def importing(self) -> bool:
        """Whether import mode is on (`Store.importing`). Raft stores follow the leader's setting, through the log."""
        return self._importing

    @importing.setter
    def importing(self, importing: bool) -> None:
        self._importing = importing
        for store in self.kept():
            store.importing = importing

    def await_expiries(self, *, are_all_sent: bool) -> None:
        """Let the replicas of all stores keep expired keys for the primary's deletion (`Store.expiry_grace_ms`).

        Call it once the node has a cluster state. ``are_all_sent`` is false while a primary may run release 0.7.0.
        """
        self._expiry_grace_ms = int(1000 * (EXPIRY_GRACE_SECONDS if are_all_sent else OLD_EXPIRY_GRACE_SECONDS))
        for store in self.kept():
            store.expiry_grace_ms = self._expiry_grace_ms

    def advance(self, now_ms: int) -> None:
        """Set the current time, in Unix milliseconds."""
        self.before_advance()
        self.now_ms = now_ms = self.adjust_time(now_ms)
        self._steps_left = EVICTION_STEPS_PER_MS_COUNT
        if self._loading is None:
            for store in self.kept() if self.undefined else self.stores.values():
                store.table.advance(now_ms)

    def operation_log_bytes(self) -> int:
        """Return the approximate size of all operation logs. They count towards no memory limit."""
        return sum([store.operation_log.__sizeof__() for store in self.stores.values()])

    def keep_expired(self, *, kept: bool) -> None:
        """Pause or resume the removal of keys that expire by this node's clock. They remain invisible either way."""
        for store in self.stores.values():
            store.keeps_expired = kept

    def maintain(self, out_of_time: Callable[[], bool]) -> None:
        """Do a time-limited slice of background work, starting with a different store each time, and evict down to the limits."""
        if self._loading is not None:
            return
        for store in (*self.logged.values(), *self.undefined.values()):
            while store.release_one():
                if out_of_time():
                    return
        stores = list(self.stores.values())
        while self.operation_log_bytes() > OPERATION_LOGS_MAX_BYTES and not out_of_time():
            max(stores, key=lambda store: store.operation_log.__sizeof__()).operation_log.trim()
        self._first = first = (self._first + 1) % len(stores)
        for store in stores[first:] + stores[:first]:
            if store.log is not None and store.count:
                store.discard_all()
            store.maintain(out_of_time, expires=self.expires_actively)
            while store.maxmemory and store.used_bytes() > store.maxmemory and self._evict(store) and not out_of_time():
                pass
            if out_of_time():
                return
        while self.maxmemory and self.used_bytes() > self.maxmemory and self._evict_from_any() and not out_of_time():
            pass
