"""The named stores of a node and their shared memory limit."""

from __future__ import annotations

from math import inf
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from hypercache.levels import ASYNC, QUORUM
from hypercache.limits import DATABASES_COUNT, EVICTION_SAMPLES_COUNT, MEMORY_HEADROOM_SHARE, STORES_MAX_COUNT, TOMBSTONES_MAX_COUNT
from hypercache.listeners import Listeners
from hypercache.store._limits import EVICTION_STEPS_PER_MS_COUNT, OPERATION_LOGS_MAX_BYTES
from hypercache.store.defragmenter import Defragmenter
from hypercache.store.eviction import NO_EVICTION, EvictionPolicy
from hypercache.store.eviction_order import RUN_MAX_COUNT, eviction_order, run_length
from hypercache.store.guards import guarded_by
from hypercache.store.store import Events, Store
from hypercache.store.table import new_memory
from hypercache.values.encoding_limits import Packing

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Mapping

    from hypercache.store._relocation import Listener
    from hypercache.store.table import Table

DEFAULT_STORE: Final = "default"

_NODE: Final = ""
_MIN_RECORD_BYTES: Final = 32
_RELEASE_STEPS: Final = 16
"""Freeing one flushed shard of a large store takes about as long as this many evictions."""

_SLACK_SHARE: Final = 16
"""The copies of other nodes' keys may exceed a limit by 1/N before their primaries stop, and by 2/N before they are refused."""

_LOADED_TOMBSTONES_MIN_COUNT: Final = 256
"""The latest deletions in a log stay in any case, because the logs of the other replicas may end before them."""

_OVERHEAD_SHARE: Final = 16
"""A store whose tombstones may use more than 1/N of the node's limit sheds them before any store loses keys."""

_ORIGIN_BYTES: Final = 16
"""Copies may also exceed it by this much per key. Each has its writer's node id, which can take the next size class."""


def store_name(index: int) -> str:
    """Return the name of the store that ``SELECT index`` selects."""
    return f"db{index}" if index else DEFAULT_STORE


def _number_of(name: str) -> int:
    """Invert `store_name`. Returns -1 for the name of a named store."""
    if name == DEFAULT_STORE:
        return 0
    digits = name.removeprefix("db")
    return int(digits) if digits.isdecimal() and store_name(int(digits)) == name else -1


class Keyspace:
    """All stores of a node. Each store keeps up to ``tombstones_max`` tombstones for ``tombstone_ttl_ms``."""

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
        self.packing = packing or Packing()  # the node's limits of the compact encodings, which CONFIG SET changes in place
        self.stores: dict[str, Store] = {}  # local stores (not driven by a Raft log), by name
        # Stores driven by a Raft log (`Store.log`), by name. They have their own time, and never expire or evict keys on their own.
        self.logged: Mapping[str, Store] = {}
        self.undefined: dict[str, Store] = {}  # stores loaded from disk that have not been defined since, by name
        self.created: Listeners[[Store]] = Listeners()  # called with each new local store
        self.databases = databases  # number of databases available to SELECT
        self.mapped: Mapping[int, str] = {}  # the named stores that take the place of databases, by number
        self._mapped_numbers: Mapping[str, int] = {}  # the lowest number of each
        self._stand_ins: dict[str, Store] = {}  # what these numbers select while their store does not exist
        self.memory = new_memory()
        self.defragmenter = Defragmenter()
        self.memory_changed: Listeners[[]] = Listeners()  # called if copies arrive in a nearly full memory
        self.limit_changed: Listeners[[]] = Listeners()  # called after the limit of the node or of a store is set
        # By store name, or `_NODE`: the most that a member with no higher limit holds. This node takes as much.
        self.members_bytes: Mapping[str, int] = {}
        self.spares_own_keys = False  # whether other primaries evict for the node's limit, because their keys are much older
        self.has_older_members = False  # whether some primary evicts for this node only after a refusal, as before 0.7.0
        self._caps: Mapping[str, int] = {}
        self._budget_bytes = 0  # what the memory limit of the process leaves for the stores; 0 for no limit
        self.maxmemory = maxmemory  # limit for all stores together, in bytes; 0 for none
        self.expires_actively = True  # whether keys expire in the background
        self.now_ms = 0  # the time of the current batch
        self.peak_ms = 0  # the latest time that the wall clock has shown; later than `now_ms` after it has stepped back
        # Called by `advance`, so before either engine runs or stamps a command at a later time.
        self.before_advance: Callable[[], None] = lambda: None
        self._shares_expiry_events = False
        self.peak_bytes = 0  # highest memory use that `used_bytes` has measured
        self._origin = origin
        self._rng = rng
        self._policy = policy
        self._samples = samples
        self._tombstones_max = tombstones_max
        self._tombstone_ttl_ms = tombstone_ttl_ms
        self._before_flush: Callable[[Store], None] | None = None
        self._relocations: Listener | None = None
        self._journals_received = self._journals_invalidated = False
        self._owned_of: Callable[[Store], bytes | bytearray | None] | None = None
        self._alone = self._importing = False
        # Stores with their own eviction policy, which changes of the default do not affect.
        self._own_policy: set[str] = set()
        # Stamp of the latest flush of all stores while some were still undefined.
        self._undefined_floor = 0
        self._first = 0
        self._steps_left = EVICTION_STEPS_PER_MS_COUNT
        self._evicting: Store | None = None  # the store that was last chosen to evict for the node's limit
        # While a limit is exceeded: the lowest usage since then, which writes may not exceed. Keyed by store name, or `_NODE`.
        self._ceilings: dict[str, int] = {}
        # The `Store.log` that replies to clients while the stores are loading from disk; None otherwise.
        self._loading: Any = None
        self._events: Events | None = None
        self._guards_of: list[Callable[[Store], Any]] = []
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
        store.alone, store.importing, store.packing = self._alone, self._importing, self.packing
        if self._owned_of is not None:
            store.owned = self._owned_of(store)
        store.log = self._loading
        store.events = self._events
        store.expiry_events.is_enabled = self._shares_expiry_events
        if self._loading is None:
            store.advance(self.now_ms)
        self._start_journal(store)
        self._guard(store)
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
        level: str = ASYNC,
        replicas: int = 0,
        conflict_resolver: Any = None,
        created: int = 0,
    ) -> bool:
        """Define a store or update its definition. Returns False if there are too many stores.

        Data loaded from disk becomes its content, unless it belongs to another store of the same name. 0 means only the node's
        limit for ``maxmemory``, no expiry for ``ttl_ms``, and the node's setting for ``replicas``. Records at or below the stamp
        ``floor`` belong to an earlier store of this name (consistency.md, rule 11). At level `quorum` only the primary expires
        keys, by a write (rule 9). ``conflict_resolver`` resolves concurrent writes; with None the later stamp wins. ``created`` is
        the index of the control plane entry that created the store.
        """
        found = self.undefined.get(name)
        if found is not None and found.created <= created:
            del self.undefined[name]
            if found.created not in (0, created):
                found.discard_all()
            elif level != QUORUM:
                floor = max(floor, self._undefined_floor)
            self.stores[name] = found
        store = self.by_name(name, create=True)
        if store is None:
            return False
        if level == QUORUM and store.created not in (0, created) and store is not found:
            # Members may have sent changes of the earlier store since its drop.
            store.discard_all()
        store.log = self._loading
        store.created, store.creation_floor = created, floor
        self._own_policy.add(name)
        store.maxmemory, store.ttl_ms = maxmemory, ttl_ms
        store.level, store.replicas, store.expires_alone = level, replicas, level != QUORUM
        store.protect_tombstones(0 if level == QUORUM else inf)
        store.apply_flush(floor)
        store.conflict_resolver = conflict_resolver
        self._set_refusal(store)
        if self._owned_of is not None:
            store.owned = self._owned_of(store)
        if store.policy is not policy:
            store.policy = policy
        return True

    def set_limits(self, store: Store, *, maxmemory: int, policy: EvictionPolicy | None, ttl_ms: int) -> None:
        """Change the limits of a local store. Without a ``policy``, it follows the default one. `maintain` evicts any excess."""
        if policy is None:
            self._own_policy.discard(store.name)
            policy = self._policy
        else:
            self._own_policy.add(store.name)
        if store.policy is not policy:
            store.policy = policy
        store.ttl_ms = ttl_ms
        if store.maxmemory != maxmemory:
            store.maxmemory = maxmemory
            self._ceilings.pop(store.name, None)
            self.limit_changed()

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

    def limit_loaded_tombstones(self) -> None:
        """Drop the oldest tombstones that exceed the node's limit. The log has one for each eviction, and memory has not."""
        # A cache leaves room for the tombstones that other replicas have kept, because they would displace keys.
        limit = self.maxmemory - self.maxmemory // _SLACK_SHARE if self._policy.evicts else self.maxmemory
        while limit and self.used_bytes() > limit:
            # The level of a named store is not known yet, and a quorum store needs all its tombstones.
            tombstones = max((store._tombstones for store in self.stores.values()), key=attrgetter("count"))
            lost = tombstones.lost
            if tombstones.count <= _LOADED_TOMBSTONES_MIN_COUNT or not tombstones.drop_some():
                return
            tombstones.lost = lost

    def loaded_excess(self, budget_slack: int) -> int:
        """Return by how much the loaded stores exceed what a replica may hold, or the budget and ``budget_slack`` bytes."""
        limits = [self._budget_bytes + budget_slack] if self._budget_bytes else []
        if limit := self.configured_maxmemory:
            limits.append(limit + 2 * (limit // _SLACK_SHARE) + _ORIGIN_BYTES * sum([store.count for store in self.kept()]))
        return self.used_bytes() - min(limits) if limits else 0

    def end_loading(self) -> None:
        """Finish loading and resume the stores' time, so that overdue keys expire."""
        log, self._loading = self._loading, None
        for store in self.kept():
            if store.log is log:
                store.log = None
            store.advance(self.now_ms)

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

    def all_stores(self) -> list[Store]:
        """Return the stores that clients can select, including Raft stores."""
        return [*self.stores.values(), *self.logged.values()]

    def kept(self) -> list[Store]:
        """Return all local stores, including those in `undefined`. Node-wide settings apply to all of them."""
        return [*self.stores.values(), *self.undefined.values()]

    def tables(self) -> list[Table]:
        """Return the record tables and the field expiry indexes of all stores."""
        stores = [*self.kept(), *self.logged.values()]
        return [table for store in stores for table in (store.table, store._due) if table is not None]

    def flush_undefined(self, stamp: int = 0) -> None:
        """Flush the undefined stores up to ``stamp`` (0 for everything) once they are defined, unless their level is `quorum`."""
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
        self._guards_of.append(guard_of)
        self.refresh_guards()

    def refresh_guards(self) -> None:
        """Recompute the guards of all stores after a change that affects them."""
        for store in self.kept():
            self._guard(store)

    def _guard(self, store: Store) -> None:
        guards = [guard_of(store) for guard_of in self._guards_of]
        store.guard = guarded_by([guard for guard in guards if guard is not None])

    def refuse_writes(self, refusal_of: Callable[[str], str] | None) -> list[Store]:
        """Set `Store.write_refusal` of all current and future `async` stores by name. Return those that have become read-only."""
        self._refusal_of, self.has_read_only = refusal_of, refusal_of is not None
        writable = [store for store in self.kept() if not store.write_refusal]
        for store in self.kept():
            self._set_refusal(store)
        return [store for store in writable if store.write_refusal]

    def _set_refusal(self, store: Store) -> None:
        store.refuse_writes(self._refusal_of(store.name) if self._refusal_of is not None and store.level == ASYNC else "")

    def flush_refusal(self) -> str:
        """Return the error for a flush of all stores if one of them is read-only, otherwise "". Dropped stores do not count."""
        return next((store.write_refusal for store in self.kept() if store.write_refusal and store.log is None), "")

    def own_slots(self, owned_of: Callable[[Store], bytes | bytearray | None]) -> None:
        """Set the primary slots (`Store.owned`) of all current and future stores. Call it again when the ring changes."""
        self._owned_of = owned_of
        for store in self.kept():
            store.owned = owned_of(store)
            store.leases.retain(store.owned)
            store.expiry_events.take_over(store)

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

    def share_expiry_events(self, *, shared: bool) -> None:
        """Set whether all members replicate their ``expired`` events (`ExpiryEvents.is_enabled`)."""
        self._shares_expiry_events = shared
        for store in self.kept():
            store.expiry_events.is_enabled = shared

    def advance(self, now_ms: int) -> None:
        """Set the current time, in Unix milliseconds."""
        self.before_advance()
        self.now_ms = now_ms
        self._steps_left = EVICTION_STEPS_PER_MS_COUNT
        if self._loading is None:
            for store in self.kept() if self.undefined else self.stores.values():
                store.table.advance(now_ms)

    @property
    def policy(self) -> EvictionPolicy:
        """The default eviction policy, for stores without their own."""
        return self._policy

    @policy.setter
    def policy(self, policy: EvictionPolicy) -> None:
        self._policy = policy
        for store in self.kept():
            if store.name not in self._own_policy:
                store.policy = policy

    @property
    def samples(self) -> int:
        """Number of keys sampled per eviction."""
        return self._samples

    @samples.setter
    def samples(self, samples: int) -> None:
        self._samples = samples
        for store in self.kept():
            store.samples = samples

    @property
    def maxmemory(self) -> int:
        """Memory limit for all stores together, in bytes; 0 for none. `limit_by_budget` can lower what was set."""
        return self._maxmemory

    @maxmemory.setter
    def maxmemory(self, maxmemory: int) -> None:
        self.configured_maxmemory = maxmemory
        self._maxmemory = min(filter(None, (maxmemory, self._budget_bytes)), default=0)
        self.cap_writes(self._caps)
        self.limit_changed()

    def limit_by_budget(self, size: int) -> None:
        """Set what the memory limit of the process leaves for the stores; 0 for no limit."""
        if size != self._budget_bytes:
            self._budget_bytes = size
            self.maxmemory = self.configured_maxmemory

    def cap_writes(self, caps: Mapping[str, int]) -> None:
        """Refuse the writes to each named store while the node uses more than some bytes, because a replica is full then."""
        self._caps = caps
        if self.memory is not None:
            bound = min(filter(None, (self._maxmemory, *caps.values())), default=0)
            self.memory.bound, self.memory.is_capped = -1 if self._fits_nothing else bound, bound != self._maxmemory

    @property
    def _fits_nothing(self) -> bool:
        """Whether the limit is too small for any record. Writes are then refused even if the stores are empty."""
        return 0 < self._maxmemory < _MIN_RECORD_BYTES

    def used_bytes(self) -> int:
        """Return the approximate memory use of all stores, in bytes."""
        used = 0
        for store in self.kept():
            used += store.used_bytes()
        if self.logged:
            used += sum(map(Store.used_bytes, self.logged.values()))
        if self.memory is not None:
            self.memory.overhead = used - self.memory.used
        if used > self.peak_bytes:
            self.peak_bytes = used
        return used

    def operation_log_bytes(self) -> int:
        """Return the approximate size of all operation logs. They count towards no memory limit."""
        return sum([store.operation_log.__sizeof__() for store in self.stores.values()])

    def keep_expired(self, *, kept: bool) -> None:
        """Pause or resume the removal of keys that expire by this node's clock. They remain invisible either way."""
        for store in self.stores.values():
            store.keeps_expired = kept and store.expires_alone

    def make_room(self, store: Store) -> bool:
        """Evict until both the store's and the node's memory limit are met.

        After a limit was lowered, only a limited number of keys is evicted per millisecond, so that the node stays responsive.
        Beyond that, each write evicts only as much as it adds, as in Redis, and `maintain` does the rest. Returns False if a
        limit is exceeded and nothing can be evicted, unless other nodes will evict for the excess (`_awaits_other_primaries`).
        """
        while store.name in self._caps and self.used_bytes() > self._caps[store.name]:
            if not self.free_garbage():
                return False
        return self._evict_to_limits(store) or self._awaits_other_primaries(store)

    def _evict_to_limits(self, store: Store) -> bool:
        if store.maxmemory:
            if store.log is not None:
                # A Raft store evicts through its log, together with the writes that need the memory.
                if store.used_bytes() > store.maxmemory and not store.has_victims:
                    return False
            elif not self._enforce_limit(store.name, store, lambda: self._evict(store)):
                return False
        return not self.maxmemory or (self._enforce_limit(_NODE, self, self._evict_from_any) and not self._fits_nothing)

    def evict_for_replica(self, store: Store) -> bool:
        """Return whether a store takes a member's changes of any size, as it does within the reserve (consistency.md, rule 10).

        Beyond the reserve, this first frees what it can without losing a key.
        """
        if store.write_refusal:
            return self._reserve_read_only(0)
        for name, owner in ((store.name, store), (_NODE, self)):
            limit = owner.maxmemory
            if limit and owner.used_bytes() > limit - limit // MEMORY_HEADROOM_SHARE:
                self.memory_changed()
                if self.has_older_members and store.has_victims and 1 in (store.owned or ()) and not store.has_own_share():
                    # This node would evict all its own keys first.
                    return False
                allowance = limit // _SLACK_SHARE + max(0, self.members_bytes.get(name, 0) - limit)
                while self.room_for_copies(owner) + allowance < 0:
                    if not self.free_garbage(owner):
                        return False
        return True

    def room_for_copies(self, owner: Keyspace | Store) -> int:
        """Return how many bytes the primaries may still add under the limit of a store or of the node. It can be negative.

        Plug-ins do not count: a primary acknowledges a write before any index has grown.
        """
        uncounted = sum([each.count * _ORIGIN_BYTES + each.plugin_bytes() for each in self.stores_of(owner)])
        return owner.maxmemory + owner.maxmemory // _SLACK_SHARE + uncounted - owner.used_bytes()

    def reserve_for_replica(self, store: Store, size: int, total: int) -> bool:
        """Like `evict_for_replica`, for changes that add ``size`` bytes to the store and ``total`` bytes to all stores."""
        if store.write_refusal:
            return self._reserve_read_only(total)
        return self.evict_for_replica(store) or (total <= 0 and not (store.maxmemory and size > 0))

    def _reserve_read_only(self, total: int) -> bool:
        """Make room for ``total`` bytes in stores that cannot evict, and must hold all that a source with the same limit holds.

        Tombstones and plug-ins never cause a refusal. If a key returns for lack of its tombstone, the source's repair deletes it.
        """
        while (excess := self._read_only_excess(total)) > 0:
            if self._evict_from_any():
                continue
            tombstones = [each._tombstones for each in self.stores.values() if each.write_refusal]
            excess -= sum(each.plugin_bytes() for each in self.all_stores())
            if excess > sum(each.used_bytes for each in tombstones):
                return False
            if excess <= 0 or not any(each.drop_some() for each in tombstones):
                break
        return True

    def _read_only_excess(self, total: int) -> int:
        """Return by how much the node would exceed its limit for read-only stores with ``total`` more bytes."""
        if not self.maxmemory:
            return 0
        keys = sum([each.count for each in self.stores.values() if each.write_refusal])
        return self.used_bytes() + total - self.maxmemory - self.maxmemory // _SLACK_SHARE - keys * _ORIGIN_BYTES

    def _awaits_other_primaries(self, store: Store) -> bool:
        """Return whether a write may exceed the limits, because the primaries of other slots can evict for it."""
        if store.backing is not None or self._fits_nothing:
            return False
        # The next write would evict this one, so the excess cannot grow.
        is_evictable = store.may_evict(0) and store.log is None
        for owner in (store, self):
            if 0 < owner.maxmemory < owner.used_bytes():
                has_victims = any(each.has_victims and 0 in (each.owned or ()) for each in self.stores_of(owner))
                if not has_victims or not (is_evictable or self.room_for_copies(owner) > 0):
                    return False
        return True

    def _fits(self, store: Store, size: int, total: int) -> bool:
        """Return whether the limits are met with ``size`` more bytes in the store and ``total`` more in all stores."""
        uses = (store, size), (self, total)
        return all(not owner.maxmemory or owner.used_bytes() + more <= owner.maxmemory for owner, more in uses)

    def is_eviction_behind(self, store: Store) -> bool:
        """Return whether a limit is exceeded by more than 1/16, although `maintain` can evict keys of the store."""
        if store.log is not None or not store.has_victims:
            return False
        if self._fits(store, -(store.maxmemory // _SLACK_SHARE), -(self.maxmemory // _SLACK_SHARE)):
            return False
        return bool(store.table.sample(1, store.policy.volatile_only, store.owned))

    def takes_copies(self, store: Store, size: int) -> bool:
        """Return True if a store takes ``size`` bytes of a member's records without a check of each."""
        return self.fits_without_eviction(store, size) if store.write_refusal else self.evict_for_replica(store)

    def fits_without_eviction(self, store: Store, size: int) -> bool:
        """Return True if ``size`` bytes of replica records fit, and no key has to be evicted for them."""
        if store.write_refusal:
            return self._read_only_excess(size) <= 0
        if not (store.maxmemory or self.maxmemory):
            return True
        return self._fits(store, size + store.maxmemory // MEMORY_HEADROOM_SHARE, size + self.maxmemory // MEMORY_HEADROOM_SHARE)

    def has_room(self, store: Store) -> bool:
        """Free memory for a client's write. Returns False if that is not possible.

        Replica records can fill the whole memory, and only their primaries evict them. With a storage tier, a node's primary slots
        may therefore exceed the limit a little.
        """
        if self.make_room(store):
            return True
        if store.backing is None or not store.policy.evicts:
            return False
        return all(
            not owner.maxmemory or owner.used_bytes() <= owner.maxmemory + owner.maxmemory // _SLACK_SHARE
            for owner in (store, self)
        )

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

    def _enforce_limit(self, name: str, owner: Keyspace | Store, evict: Callable[[], bool]) -> bool:
        limit = owner.maxmemory
        used = owner.used_bytes()
        if used <= limit:
            self._ceilings.pop(name, None)
            return True
        while used > limit:
            if self._steps_left <= 0 and used <= self._ceilings.setdefault(name, used):
                self._ceilings[name] = used
                return True
            if not evict():
                return False
            used = owner.used_bytes()
        return True

    def _evict(self, store: Store) -> bool:
        if store.release_one():
            self._steps_left -= _RELEASE_STEPS
            return True
        if store.evict_one():
            self._steps_left -= 1
            return True
        return False

    def _evict_from_any(self) -> bool:
        """Evict from the store whose keys are worth least. The compiled core continues such a run of evictions itself."""
        if self.spares_own_keys and self.room_for_copies(self) > 0:
            return self.free_garbage()
        store = self._evicting
        if store is not None:
            if store.table.evictions_left > 0 and self._evict(store):
                store.table.evictions_left -= 1
                return True
            store.table.evictions_left, self._evicting = 0, None
        if self.free_garbage():
            return True
        stores = self.stores.values()
        order = eviction_order({store: store.owned for store in stores}, self._rng)
        for store in order:
            if self._evict(store):
                store.table.evictions_left = (run_length(store) if len(order) > 1 else RUN_MAX_COUNT) - 1
                self._evicting = store
                if self.memory is not None:
                    self.memory.evicting = store.table
                return True
        # The others may still have tombstones to drop.
        return any(self._evict(store) for store in stores if store not in order)

    def free_garbage(self, owner: Keyspace | Store | None = None) -> bool:
        """Free some flushed records or excess tombstones, of one store or by default of any. Returns False if there are none."""
        limit = self.maxmemory if owner is None else owner.maxmemory
        for store in self.stores_of(owner):
            if store.release_one():
                self._steps_left -= _RELEASE_STEPS
                return True
            if store.overhead_bytes() * _OVERHEAD_SHARE > limit and store.shed_tombstones():
                self._steps_left -= 1
                return True
        return False

    def stores_of(self, owner: Keyspace | Store | None) -> list[Store]:
        """Return the local stores to which the limit of a store, or else that of the node, applies."""
        return [owner] if isinstance(owner, Store) else list(self.stores.values())

    def least_valuable(self, slots_of: Callable[[Store], bytes | bytearray]) -> list[Store]:
        """Return the stores in the order in which to evict from them, judging by the slots that ``slots_of`` marks with 1."""
        return eviction_order({store: slots_of(store) for store in self.stores.values() if store.count}, self._rng)
