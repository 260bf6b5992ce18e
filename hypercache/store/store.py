"""A named key-value store with expiry, memory accounting and eviction.

`Store` holds all state and implements reads and writes; its records are in `hypercache.store.table`. The remaining operations are
functions that take a store, one module per subject: `replica` (changes from other nodes), `versioned` (version vectors),
`maintenance` (expiry and eviction), `slot_ops`, `clock_correction`, `field_expiry`, `tagging`, `_relocation` and `_rollback`.
Only this package uses a store's private attributes.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable
from itertools import compress
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, Protocol

from xxhash import xxh3_128_intdigest

from hypercache.core._compiled import Table
from hypercache.errors import CommandError
from hypercache.levels import ASYNC, level_of
from hypercache.limits import DELTA_VALUE_MIN_BYTES, EVICTION_SAMPLES_COUNT, TOMBSTONE_TTL_SECONDS, TOMBSTONES_MAX_COUNT
from hypercache.slots import SLOTS, slot_of
from hypercache.store import (
    _frozen_record,
    _relocation,
    _rollback,
    clock_correction,
    field_expiry,
    maintenance,
    rdb_snapshot,
    replica,
    slot_ops,
    tagging,
    versioned,
)
from hypercache.store._limits import WATCH_HANDOVER_SECONDS
from hypercache.store._open_snapshots import OpenSnapshots
from hypercache.store.eviction import NO_EVICTION, EvictionPolicy, code_of
from hypercache.store.fill_leases import FillLeases
from hypercache.store.histories import Histories
from hypercache.store.missing_keys import MissingKeys, parse_token
from hypercache.store.operation_log import OperationLog
from hypercache.store.replica import MS_SHIFT, Record
from hypercache.store.table import NEVER, STAMP_STEP, TICK_MS
from hypercache.store.tombstones import Tombstones
from hypercache.values import measured
from hypercache.values._versions import LargeValue, frozen_value
from hypercache.values.blobs import Blob
from hypercache.values.encoding_limits import Packing
from hypercache.values.overlays import StringOverlay
from hypercache.values.registry import Opaque, encoded_for_digest, is_built_in, stored_form
from hypercache.values.tags import Tagged, without_tags

if TYPE_CHECKING:
    import random
    from collections.abc import Collection, Iterator, Sequence

    from hypercache.core._compiled import Table
    from hypercache.store.invalidated_tags import InvalidatedTags
    from hypercache.store.replica import Backing
    from hypercache.store.table import Frozen

_IDLE_MAX_TICKS: Final = (1 << 30) - 1
_GAP_BYTES: Final = 1 << 20
_RANDOM_KEY_TRIES: Final = 100
_PATTERN_MAX_BYTES: Final = 256
"""The longest pattern that the compiled table accepts."""


class Awaited(Protocol):
    """Registry of the clients that are blocked on keys."""

    @property
    def has_claims(self) -> bool:
        """Whether waiters may be about to get the data of some key."""
        ...

    def changed(self, store: Any, key: bytes) -> None:
        """Signal that a key has changed."""
        ...

    def recheck(self, *stores: Any) -> None:
        """Signal that any key of some stores may have changed."""
        ...

    def command_applied(self) -> None:
        """Signal that a command from a Raft log has ended."""
        ...

    @property
    def awaited_keys(self) -> Collection[tuple[Any, bytes]]:
        """The keys that clients are blocked on, each with its store."""
        ...

    def awaits(self, store: Any, key: bytes) -> bool:
        """Return True if a client is blocked on the key."""
        ...


class Events(Protocol):
    """Listener for keyspace events. The core publishes the events itself if the listener has ``class_bits`` and ``may_publish``."""

    def happened(self, store: Any, family: str, event: str, key: bytes) -> None:
        """Handle one event.

        ``family`` is the event class as in ``notify-keyspace-events``: ``g`` for generic, ``$`` for strings, ``h`` for hashes.
        """
        ...


class Pattern(Protocol):
    """A key pattern (`hypercache.resp.glob.Glob`)."""

    text: bytes
    matches_all: bool
    matches: Callable[[bytes], object]


def table_property(name: str, doc: str) -> Any:
    """Return a store property that is stored on the table, because compiled commands need it."""

    def write(store: Any, value: Any) -> None:
        setattr(store.table, name, value)

    return property(attrgetter(f"table.{name}"), write, doc=doc)


class Condition(property):
    """A store property that affects whether commands may access the table directly (`Table.direct`)."""

    def __set_name__(self, owner: type, name: str) -> None:
        def change(store: Any, value: Any) -> None:
            setattr(store, f"_{name}", value)
            store.update_fast_path()

        # attrgetter makes reads run without a Python frame.
        super().__init__(attrgetter(f"_{name}"), change)


_DEFAULT_PACKING: Final = Packing()


class Store:
    """One named store.

    Args:
        origin: the node id, which is the lower half of each local stamp.
        rng: used for sampling. Seeding it makes eviction repeatable.
        samples: number of keys sampled per eviction.
        maxmemory: the store's own memory limit in bytes; 0 for only the node's.
        ttl_ms: default TTL for keys written without a deadline; 0 for none.
        tombstones_max: maximum number of tombstones kept while replicating.
        tombstone_ttl_ms: how long version vectors and their tombstones are kept.
        memory: the memory counter shared by the node's tables; None for a standalone store.

    Attributes:
        name: the store's name.
        table: the records, and the store state that compiled commands need.
        now_ms: the time of the current batch in Unix milliseconds, set by `advance`.
        dirty: the journal of keys to replicate; None if journaling is off. A key maps to 0 if the full record or its deletion must
            be sent, or to the record's previous stamp if only the deadline changed. After a revision (`replica.REVISIONS_COUNT`)
            by expiry it maps to the negated new stamp, which is sent like 0.
        leases: the fill leases on its keys.
        operation_log: recent commands that changed large values.
        packing: the limits of stream nodes with which it applies the commands of other nodes.
        floor: the stamp of the last flush. Records at or below it do not exist. 0 for none.
        creation_floor: the floor with which a named store was created.
        before_flush: optional callback, called with the store before a local flush.
        relocations: if set, it is notified of moves and swaps.
        log: if set, commands are submitted to it instead of running immediately.
        owned: 1 for each slot whose primary is this node; None for all slots. Only keys of these slots are evicted.
        alone: no other node holds this data, so no tombstones are kept.
        forgets_until: the stamp up to which `maintain` drops tombstones.
        expiry_grace_ms: if it `replicates_expiry`, for how long a replica keeps an expired key that the primary has not deleted.
        keeps_expired: set while clients are paused. Expired keys are then reported as missing, but not removed.
        shows_expired: set while a command of an importer runs. Expired keys and fields then count as live.
        received: the journal of keys changed by other nodes, like `dirty`; None if it has no consumer.
        invalidated: the journal of keys that expired or were changed by a Raft log, for client-side caching. None if it has no
            consumer, or if the whole content has changed.
        expired_copies: the part of `expired` for which this node was not the primary.
        expired_fields: the number of hash fields that this node removed because they expired.
        level: the consistency level: `async`, `quorum` or `raft`.
        conflict_resolver: resolves concurrent writes (`hypercache.changes.merge`), which requires version vectors. None if the
            later stamp wins.
        replicas: number of nodes that hold each key; 0 for the node's setting.
        created: index of the control plane entry that created the store, which distinguishes stores of the same name. 0 for a
            built-in store.
        local_flushes: number of flushes that did not raise `floor`, because journaling was off.
        exchanges: number of times the whole content was swapped or replaced.
        instance: distinguishes the marks of this copy of a Raft store from those of other members and processes.
        guard: if set, replies wait for it.
        awaited: if set, it is notified of new non-string values, to wake blocked clients.
        source: if set, missing keys are loaded from it.
        pressure: if set, it delays writes while their changes cannot be persisted fast enough. It requires a guard: without a guard
            or a source, commands run immediately.
        backing: the storage tier, or None. With a storage tier, an eviction is not a deletion.
        write_refusal: the error for the writes of clients if the store is read-only, otherwise empty. Such a store evicts nothing
            and only hides expired fields, so that it issues no stamps. `refuse_writes` sets it.
        events: the keyspace event listener, or None.
        soonest: lower bound of all key and field deadlines, in Unix milliseconds.
        volatile: number of keys with a deadline.
        hits, misses, expired, evicted: counters.
    """

    __slots__ = (
        "_backing",
        "_configured_policy",
        "_conflict_resolver",
        "_digests",
        "_due",
        "_events",
        "_frozen_records",
        "_guard",
        "_histories",
        "_invalidated_tags",
        "_joint_digests",
        "_local_flush_ms",
        "_log",
        "_missing",
        "_pinned",
        "_plugin_bytes",
        "_policy",
        "_pressure",
        "_rdb_snapshots",
        "_rng",
        "_runners_up",
        "_snapshots",
        "_source",
        "_tombstones",
        "_ttl_ms",
        "awaited",
        "before_flush",
        "created",
        "creation_floor",
        "exchanges",
        "expired_copies",
        "expired_fields",
        "expiry_grace_ms",
        "floor",
        "forgets_until",
        "instance",
        "keeps_expired",
        "leases",
        "level",
        "local_flushes",
        "name",
        "operation_log",
        "packing",
        "relocations",
        "replicas",
        "shows_expired",
        "table",
        "tombstone_ttl_ms",
        "write_refusal",
    )

    events = Condition()
    log = Condition()
    guard = Condition()
    source = Condition()
    pressure = Condition()
    ttl_ms = Condition()
    now_ms = table_property("now_ms", "The time of the current batch, Unix milliseconds; `advance` sets it.")
    dirty = table_property("dirty", "The journal of keys to replicate.")
    received = table_property("received", "The keys that changes from other nodes changed.")
    invalidated = table_property("invalidated", "The keys that have expired, or that a log has changed.")
    owned = table_property("owned", "1 for each slot whose primary this node is; None for all.")
    alone = table_property("alone", "Whether the store has no replicas, and so keeps no tombstones.")
    expired = table_property("expired", "How many keys have expired.")
    evicted = table_property("evicted", "How many keys were evicted.")
    samples = table_property("samples", "How many keys an eviction samples.")
    maxmemory = table_property("limit", "The store's memory limit in bytes; 0 if only the node's limit applies.")
    hits = table_property("hits", "How many keys were found.")
    misses = table_property("misses", "How many were not.")

    def __init__(
        self,
        name: str,
        *,
        origin: int,
        rng: random.Random,
        policy: EvictionPolicy = NO_EVICTION,
        samples: int = EVICTION_SAMPLES_COUNT,
        maxmemory: int = 0,
        ttl_ms: int = 0,
        tombstones_max: int = TOMBSTONES_MAX_COUNT,
        tombstone_ttl_ms: int = int(TOMBSTONE_TTL_SECONDS * 1000),
        memory: Any = None,
    ) -> None:
        self.table: Table = Table(origin, rng, memory)
        self.table.tombstones = self._tombstones = Tombstones(tombstones_max)
        self.tombstone_ttl_ms = tombstone_ttl_ms
        self._rng = rng
        self._backing: Backing | None = None
        self._events: Any = None
        self._histories: Histories | None = None  # version vectors; None in a last-writer-wins store
        self.leases = FillLeases(self.table)
        self.expiry_grace_ms = 0
        self._missing: MissingKeys | None = None  # None until a missing key is watched
        self._invalidated_tags: InvalidatedTags | None = None
        self._due: Table | None = None  # field expiry index: each key with its earliest field deadline; created on first use
        self._rdb_snapshots: tuple[Callable[[], rdb_snapshot.RdbSnapshot | None], ...] = ()  # weak references
        self._snapshots = OpenSnapshots(self.table)
        self._frozen_records: weakref.WeakValueDictionary[bytes, _frozen_record.FrozenRecord] = weakref.WeakValueDictionary()
        self._digests: dict[int, slot_ops.CachedDigest] = {}  # by slot
        self._joint_digests: dict[bytes, slot_ops.CachedDigest] = {}  # by slot set
        self._pinned: dict[bytes, int] = {}  # pin count per key
        self.table.pinned = self._pinned
        self._plugin_bytes = 0, 0  # the memory that plug-ins have reported, and the number of records at that time
        self.samples = samples
        self.write_refusal = ""
        self.policy = policy
        self.floor = self.creation_floor = 0
        self.forgets_until = 0
        self.keeps_expired = self.shows_expired = False
        self._conflict_resolver: Any = None
        self._ttl_ms = 0
        self._log = self._guard = self._source = self._pressure = None
        self.operation_log = OperationLog()
        self.name = name
        self.packing = _DEFAULT_PACKING
        self.maxmemory = maxmemory
        self.ttl_ms = ttl_ms
        self.before_flush: Callable[[Store], None] | None = None
        self.relocations: _relocation.Listener | None = None
        self.instance = b""
        self.level = ASYNC
        self.expired_copies = self.expired_fields = 0
        self.replicas = 0
        self.created = self.exchanges = self.local_flushes = self._local_flush_ms = 0
        self.awaited: Awaited | None = None

    def update_fast_path(self) -> None:
        """Recompute the table's fast-path flags: whether commands run directly, need only a guard, or go through a log."""
        table, source = self.table, self._source
        table.logged, table.backed = self._log is not None, self._backing is not None
        table.source_needs, table.origin = getattr(source, "needs", 0), getattr(source, "origin", None)
        table.ttl_ms, table.event_classes = (
            self._ttl_ms,
            self._events.class_bits if hasattr(type(self._events), "class_bits") else 0,
        )
        # A listener or a source that does not declare what it acts on must see every command.
        is_observed = self._events is not None and not table.event_classes
        simple_reads = not is_observed and not table.logged and (source is None or table.source_needs > 0)
        simple_writes = self._conflict_resolver is None and not self.write_refusal
        is_immediate = self._guard is None and self._pressure is None and not table.backed
        table.direct = simple_reads and simple_writes and is_immediate
        table.readable = simple_reads and not simple_writes and is_immediate
        # Python runs the commands for such a listener, but the core still forwards those for other nodes.
        table.notifies = is_observed and not table.logged and source is None and is_immediate
        table.guarded = simple_reads and simple_writes and self._guard is not None and (source is not None or not table.backed)

    def refuse_writes(self, refusal: str) -> None:
        """Make the store read-only, which ends its fill leases, or writable if ``refusal`` is empty."""
        if refusal != self.write_refusal:
            self.write_refusal = refusal
            self.policy = self._configured_policy
            self.leases.clear()
            self.update_fast_path()

    @property
    def is_bare(self) -> bool:
        """Whether setting a string only writes the table and the `dirty` journal."""
        return self.is_silent("$n") and self._conflict_resolver is None and self.table.invalidated is None

    def is_silent(self, families: str) -> bool:
        """Return True if no keyspace event of these classes can reach anybody."""
        return self._events is None or (self.table.event_classes != 0 and not self._events.may_publish(families))

    @property
    def importing(self) -> bool:
        """Whether import mode is on. Expired keys and fields are then hidden, but kept, replicated and persisted."""
        return self.table.importing

    @importing.setter
    def importing(self, importing: bool) -> None:
        self.table.importing = importing
        self._digests.clear()
        self._joint_digests.clear()

    @property
    def backing(self) -> Backing | None:
        """The storage tier, or None. With one, a key may exist even if it is not in memory."""
        return self._backing

    @backing.setter
    def backing(self, backing: Backing | None) -> None:
        self._backing = backing
        self.update_fast_path()

    @property
    def conflict_resolver(self) -> Any:
        """The conflict resolver for concurrent writes; None if the later stamp wins."""
        return self._conflict_resolver

    @conflict_resolver.setter
    def conflict_resolver(self, conflict_resolver: Any) -> None:
        self._conflict_resolver = conflict_resolver
        if conflict_resolver is None:
            self._histories = None
        elif self._histories is None:
            self._histories = Histories(self.tombstone_ttl_ms)
        self.update_fast_path()

    @property
    def policy(self) -> EvictionPolicy:
        """The eviction policy. Setting an LFU policy starts frequency counting. A read-only store does not apply it."""
        return self._configured_policy

    @policy.setter
    def policy(self, policy: EvictionPolicy) -> None:
        self._configured_policy = policy
        self._policy = NO_EVICTION if self.write_refusal else policy
        self._runners_up: list[bytes] = []
        self.table.counts_uses = policy.counts_uses
        self.table.policy = code_of(self._policy)
        self.set_full(is_full=self.is_full_cache)

    # Counters and memory

    @property
    def count(self) -> int:
        """Number of records, including expired ones that have not been removed yet."""
        return self.table.count

    @property
    def volatile(self) -> int:
        """Number of records with a deadline."""
        return self.table.volatile

    @property
    def tombstones(self) -> int:
        """Number of tombstones."""
        return self._tombstones.count

    @property
    def tombstones_lost(self) -> int:
        """Number of tombstones dropped early, at their limit or for lack of memory."""
        return self._tombstones.lost

    @property
    def needs_tombstones(self) -> bool:
        """Whether older records can arrive at any time: from the storage tier, with a version vector, or in a merge."""
        return self._backing is not None or self._conflict_resolver is not None or self._tombstones.is_pinned

    @property
    def last_deletion(self) -> int:
        """No tombstone has had a later stamp, here or in the copies that this one was taken from."""
        return max(self._tombstones.latest, self._tombstones.latest_lost)

    def miss_deletions(self, stamp: int) -> None:
        """Record that this copy may lack the tombstones up to a stamp."""
        self._tombstones.latest_lost = max(self._tombstones.latest_lost, stamp)

    @property
    def latest_dropped_tombstone(self) -> int:
        """The latest stamp of a deletion that the log may have, although `tombstone` no longer returns it; 0 for none."""
        return self._tombstones.latest_dropped

    @property
    def has_recent_removals(self) -> bool:
        """Whether `tombstone` may return deletions that no comparison lists."""
        return bool(self._tombstones.removals)

    @property
    def is_full_cache(self) -> bool:
        """Whether the keys that the policy can evict leave no tombstones, however they are removed."""
        return self.table.forgets_volatile

    def set_full(self, *, is_full: bool) -> None:
        """Set `is_full_cache`, if the policy evicts."""
        table, policy = self.table, self._policy
        table.forgets_volatile = is_full and policy.evicts
        table.forgets_any = table.forgets_volatile and not policy.volatile_only
        if table.forgets_volatile:
            self._tombstones.begin_removals(self.stamp)

    def may_evict(self, deadline: int) -> bool:
        """Return whether the policy can evict a key with a deadline, or without one for 0."""
        return self._policy.evicts and (bool(deadline) or not self._policy.volatile_only)

    @property
    def has_victims(self) -> bool:
        """Whether the policy can evict any key."""
        policy = self._policy
        return policy.evicts and bool(self.table.volatile if policy.volatile_only else self.table.count)

    @property
    def settles(self) -> bool:
        """Whether a lazy flush has surviving records still to restore. `release_one` restores them."""
        return self.table.settles

    @property
    def has_vectors(self) -> bool:
        """Whether the store keeps version vectors."""
        return self._histories is not None

    def used_bytes(self) -> int:
        """Return the store's approximate memory use, in bytes."""
        table = self.table
        table.overhead = self.overhead_bytes() + (self.plugin_bytes() if self._plugin_bytes[0] else 0)
        return table.used_bytes + table.overhead

    def plugin_bytes(self) -> int:
        """Return the approximate memory use of the store's plug-ins, in bytes.

        An index shrinks only after its keys were evicted. Until then this assumes that it has, or eviction would not stop in time.
        """
        size, count = self._plugin_bytes
        return size if self.table.count >= count else size * self.table.count // count

    def report_plugin_bytes(self, size: int, *, is_current: bool, backlog_count: int | None = None) -> None:
        """Set the memory use of the store's plug-ins.

        ``is_current`` means that they have processed all changes. Otherwise ``size`` may include removed records: at most
        ``backlog_count``, if that is known.
        """
        count, earlier = self.table.count, 0 if is_current else self._plugin_bytes[1]
        self._plugin_bytes = size, max(count, earlier if backlog_count is None else min(earlier, count + backlog_count))

    def overhead_bytes(self) -> int:
        """Return the approximate memory used in addition to the records, in bytes."""
        histories = 0 if self._histories is None else self._histories.used_bytes
        return self._tombstones.used_bytes + histories + (0 if self._due is None else self._due.used_bytes)

    # Time and stamps

    def advance(self, now_ms: int) -> None:
        """Set the current time in Unix milliseconds. Stamps follow the wall clock but never decrease."""
        self.table.advance(now_ms)

    @property
    def expiry_ms(self) -> int:
        """The latest deadline that has passed for the current command, in Unix milliseconds; 0 for an importer."""
        return 0 if self.shows_expired else self.table.now_ms

    @property
    def replicates_expiry(self) -> bool:
        """Whether the primary deletes the expired keys on all replicas. The nodes of a read-only store use their own clocks."""
        return self.table.commits is not None and self._keeps_tombstones and not self.write_refusal

    @property
    def removal_ms(self) -> int:
        """The latest deadline of the records that replicas drop on their own, in Unix milliseconds; 0 if they wait for a write."""
        if self.table.importing:
            return 0
        return self.table.now_ms - (self.expiry_grace_ms if self.replicates_expiry else 0)

    @property
    def soonest(self) -> int:
        """Lower bound of all key and field deadlines, in Unix milliseconds."""
        return self.table.soonest if self._due is None else min(self.table.soonest, self._due.soonest)

    @property
    def stamp(self) -> int:
        """The latest stamp that this node has issued or seen."""
        return self.table.stamp

    def observe(self, stamp: int) -> None:
        """Make all future stamps exceed ``stamp``."""
        self.table.observe(stamp)

    def next_stamp(self) -> int:
        """Return a new local stamp, later than all stamps seen so far."""
        return self.table.next_stamp()

    # Reading

    def get(self, key: bytes) -> Any:
        """Return the value of a live key, or None, and count the access."""
        table = self.table
        # The comparison saves a call while no key is due.
        value = None if table.soonest <= table.now_ms and self._expires_now(key) else table.get(key)
        if value is None:
            table.misses += 1
            if self._events is not None:
                self._events.happened(self, "m", "keymiss", key)
        else:
            table.hits += 1
            table.use(key)
        return value.opened() if type(value) is Opaque else value

    def peek(self, key: bytes) -> Any:
        """Return the value of a live key, or None, without counting an access."""
        value = None if self._expires_now(key) else self.table.get(key)
        return value.opened() if type(value) is Opaque else value

    def stored(self, key: bytes) -> Any:
        """Like `peek`, but a plug-in's value is returned as an `Opaque`, which can be copied and serialized without the plug-in."""
        return None if self._expires_now(key) else self.table.get(key)

    def record(self, key: bytes, *, packed: bool = False) -> Record | None:
        """Return the live record of a key, or None.

        On a replica, and while the store is `importing`, an expired record is returned until it is removed.
        With ``packed``, `Record.held` may be serialized already, which saves time if only `Record.value` is needed.
        """
        if self._expires_now(key) and not (self.importing or self.replicates_expiry):
            return None
        found = self.table.packed_record(key) if packed else self.table.record(key)
        if found is None:
            return None
        value, deadline, stamp = found
        return Record(value, deadline, stamp)

    def last_stamp(self, key: bytes) -> int:
        """Return the stamp of a key's record, or else its `tombstone`. An expired record counts until it is removed."""
        return self.table.stamp_of(key) or self.tombstone(key)

    def tombstone(self, key: bytes) -> int:
        """Return the stamp of a key's deletion; 0 if none is known."""
        tombstones = self._tombstones
        if not (tombstones.count or tombstones.removals):
            return 0
        stamp = tombstones.get(slot_of(key), key)
        return stamp if stamp > self.floor else 0

    def pin_tombstones(self, *, is_pinned: bool) -> None:
        """Keep all tombstones that a replica may lack, also old ones, beyond their limit and in a full memory; or end that."""
        self._tombstones.is_pinned = is_pinned

    def follow_queue(self, is_queued: Callable[[bytes], bool]) -> None:
        """Define `is_queued`. No limit drops such a key's tombstone, without which a new primary could not discard the deletion."""
        self._tombstones.is_needed = is_queued

    def follow_tier(self, stored_until: Callable[[int], int] | None) -> None:
        """Define the stamp up to which the storage tier has a slot's deletions. No limit drops the tombstone of a later one."""
        self._tombstones.stored_until = stored_until

    def is_queued(self, key: bytes) -> bool:
        """Return whether this node has yet to send the storage tier a change of a key."""
        return self._tombstones.is_needed is not None and self._tombstones.is_needed(key)

    def is_evicted(self, key: bytes) -> bool:
        """Return True if the key's tombstone marks an eviction: the storage tier still has the record."""
        return key in self._tombstones.evicted

    def buried(self, *, with_flushed: bool = False) -> Iterator[tuple[bytes, int]]:
        """Yield each tombstone as (key, stamp). If the store changes during iteration, some changes are missed.

        With ``with_flushed``, those at or below the floor are included, so that each item takes constant time.
        """
        return (each for each in self._tombstones.items() if with_flushed or each[1] > self.floor)

    def contains(self, key: bytes) -> bool:
        """Return True if the key is live."""
        return not self._expires_now(key) and self.table.deadline(key) is not None

    def touch(self, key: bytes) -> bool:
        """Count an access to the key. Returns False if it is not live."""
        if self.peek(key) is None:
            return False
        self.table.use(key)
        return True

    def deadline(self, key: bytes) -> int | None:
        """Return the deadline of a live key (0 for none), or None if the key does not exist."""
        return None if self._expires_now(key) else self.table.deadline(key)

    def mark(self, key: bytes) -> bytes:
        """Return a string that changes with every write of the key, for WATCH. `is_unchanged` checks it."""
        if self._is_kept_for_importer(key):
            return b"expired %d %d" % (self.exchanges, self.table.stamp_of(key))
        if self._expires_now(key) or self.table.deadline(key) is None:
            if self._missing is None:
                self._missing = MissingKeys()
                self.table.report_writes(self._missing)
            return self._missing.token(key, self.stamp, self.now_ms if self._keeps_tombstones else 0)
        mark = b"%d %d" % (self.exchanges, self.table.stamp_of(key))
        if self._log is None:
            return mark
        # In a store of level raft, different records on two members can have the same stamp.
        return b"%b %b" % (mark, self.instance if self.is_large(key) else self.content_mark(key))

    def is_large(self, key: bytes) -> bool:
        """Return True if a key's value is too large to copy or digest for a small change."""
        return self.table.size_of(key) >= DELTA_VALUE_MIN_BYTES

    def unchanged_until(self, key: bytes) -> int:
        """Return when a key or the first of its fields expires, in Unix milliseconds."""
        return min(self.table.deadline(key) or NEVER, field_expiry.next_expiry(self, key))

    def is_unchanged(self, key: bytes, mark: bytes) -> bool:
        """Return whether a key was certainly not written since this node, or an earlier primary, returned ``mark``."""
        current = self.mark(key)
        if current == mark:
            return True
        then = parse_token(mark)
        if then is None or parse_token(current) is None or not self._keeps_tombstones:
            return False
        # The key was missing and is missing. If it existed in between, it has left a tombstone, which is kept for long enough.
        stamp, issued_ms = then
        removed = max(self.tombstone(key), self.floor, self._tombstones.latest_lost)
        return self.now_ms - issued_ms < WATCH_HANDOVER_SECONDS * 1000 and removed <= stamp

    @property
    def _keeps_tombstones(self) -> bool:
        return self._log is None and self.dirty is not None and not self.alone

    def content_mark(self, key: bytes) -> bytes:
        """Return a digest of the key's value and deadline, empty if it is not live. It is the same on every member."""
        prefix = b"expired " if self._is_kept_for_importer(key) else b""
        found = self.table.record(key) if prefix or not self._expires_now(key) else None
        return b"" if found is None else b"%b%d %d" % (prefix, found[1], xxh3_128_intdigest(encoded_for_digest(found[0])))

    def idle_seconds(self, key: bytes) -> int | None:
        """Return the seconds since the key was last accessed, or None if it is not live."""
        if self.peek(key) is None:
            return None
        return self.table.idle_ticks(key) * TICK_MS // 1000

    def frequency(self, key: bytes) -> int | None:
        """Return the LFU counter (0 to 255), or None if the key is not live or the policy is not LFU."""
        return self.table.frequency(key) if self.table.counts_uses and self.contains(key) else None

    def held(self, key: bytes) -> tuple[Any, int, int] | None:
        """Return the value, memory address and idle seconds of a stored key, even if it has expired."""
        table = self.table
        value = table.get(key)
        return None if value is None else (value, table.address_of(key), table.idle_ticks(key) * TICK_MS // 1000)

    def set_use(self, key: bytes, *, idle_seconds: int | None, frequency: int | None) -> None:
        """Set the key's idle time or LFU counter, whichever the eviction policy uses."""
        given = frequency if self.table.counts_uses else idle_seconds
        if given is not None:
            self.table.set_use(key, min((idle_seconds or 0) * 1000 // TICK_MS, _IDLE_MAX_TICKS), frequency or 0)

    def memory_of(self, key: bytes) -> int | None:
        """Return the record's approximate memory use in bytes, or None if the key is not live."""
        return self.table.size_of(key) if self.contains(key) else None

    def frozen_bytes(self) -> int:
        """Return the size of the large values that are being encoded or sent (`hypercache.store._frozen_record`)."""
        return sum([each.size for each in self._frozen_records.values()])

    def __len__(self) -> int:
        return self.count

    def average_ttl_ms(self) -> int:
        """Return the mean remaining TTL of a sample of the keys with a deadline, in milliseconds."""
        sample = [d for key in maintenance.sample_keys(self, 20, volatile_only=True) if (d := self.deadline(key))]
        return sum(d - self.now_ms for d in sample) // len(sample) if sample else 0

    def keys(self) -> Iterator[bytes]:
        """Yield the live keys; the store must not change meanwhile."""
        for slot in self.slots_in_use():
            yield from slot_ops.live_keys(self, slot)

    def scan(self, cursor: int, count: int, pattern: Pattern | None = None) -> tuple[int, list[bytes]]:
        """Return the next cursor (0 at the end) and the live keys of the next slots that match the pattern, if one is given.

        At least ``count`` keys are examined, except at the end. The cursor is a slot number, and slots are scanned completely. A
        key never changes its slot, so a key that exists throughout the scan is returned exactly once.
        """
        found: list[bytes] = []
        if not 0 <= cursor < SLOTS:
            return 0, found
        table = self.table
        if not table.settles and (pattern is None or len(pattern.text) <= _PATTERN_MAX_BYTES):
            cursor, found = table.scan(cursor, count, self.expiry_ms, b"*" if pattern is None else pattern.text)
            return cursor, found
        seen = 0
        for slot in compress(range(cursor, SLOTS), self.table.slots(False)[cursor:]):
            keys = slot_ops.live_keys(self, slot)
            found += keys if pattern is None or pattern.matches_all else filter(pattern.matches, keys)
            seen += len(keys)
            if seen >= count:
                return (slot + 1) % SLOTS, found
        return 0, found

    def is_primary_of(self, key: bytes) -> bool:
        """Return whether this node is a key's primary, and has taken its slot over."""
        return self.owned is None or bool(self.owned[slot_of(key)])

    def random_key(self, owned: Sequence[int] | None = None) -> bytes | None:
        """Return an approximately uniform random live key, or None if there is none.

        ``owned`` has a 1 for each slot to choose from.
        """
        for _ in range(_RANDOM_KEY_TRIES):
            sample = self.table.sample(1, False, owned)
            if not sample:
                return None
            if self.contains(sample[0]):
                return sample[0]
        # Nearly all keys have expired, or have not been restored yet after a lazy flush.
        slots = self.slots_in_use()
        return next((key for slot in slots if owned is None or owned[slot] for key in slot_ops.live_keys(self, slot)), None)

    # Writing

    def put(self, key: bytes, value: Any, deadline: int = 0, *, modifies: bool = False) -> None:
        """Set a record with a new stamp. ``deadline`` is in Unix milliseconds; 0 applies the store's default `ttl_ms`.

        A `hypercache.values.tags.Tagged` value sets the key's tags. Any other removes them, unless it ``modifies`` the old value.
        Raises CommandError, and leaves the key as it was, if a plug-in's value cannot be serialized.
        """
        table = self.table
        if type(value) is not bytes and type(value) is not Blob:
            value = self._stored_form(key, value)
        if self._ttl_ms and not deadline:
            deadline = table.now_ms + self._ttl_ms
        if self._conflict_resolver is not None:
            self._advance_vector(key)
        if self._events is not None:
            self._publish_expiry(key)
        new = table.put(key, value, deadline, table.next_stamp(), modifies)
        if new and (self._tombstones.count or self._tombstones.removals):
            self._tombstones.discard(slot_of(key), key)
        if table.dirty is not None:
            table.dirty[key] = 0
        if new and self._events is not None:
            self._events.happened(self, "n", "new", key)
        if type(value) is not bytes and (type(value) is Blob or type(value := without_tags(value)) is not bytes):
            # Skipping the calls that do nothing for a blob saves about 10 % of a JSON.SET.
            if type(value) is not Blob or self._due is not None:
                field_expiry.watch_fields(self, key, value)
            if self.awaited is not None:
                self.awaited.changed(self, key)

    def would_overwrite(self, key: bytes) -> bool:
        """Return whether `put` would replace a record, and therefore publish no `new` event."""
        self._publish_expiry(key)
        return self.table.deadline(key) is not None

    def _publish_expiry(self, key: bytes) -> None:
        """Remove an expired record before it is overwritten. Not in a Raft store, whose stamps must not depend on a setting."""
        if self.log is None:
            self._expires_now(key)

    def own(self, key: bytes) -> Any:
        """Like `get`, but for modification.

        A non-string value may be modified in place and must then be passed to `replace`. It may be a copy, if a snapshot shares
        it.
        """
        if self._events is not None and not self.contains(key):
            # As in Redis, a write publishes no `keymiss`.
            self.table.misses += 1
            return None
        return self._snapshots.writable(key, self.get(key))

    def unshared(self, key: bytes, value: Any) -> Any:
        """Return a key's value, or a copy if a snapshot shares it. Any store may modify the result."""
        return self._snapshots.writable(key, value, moves=True)

    def replace(self, key: bytes, value: Any, by: Sequence[bytes] | None = None) -> None:
        """Set a value and keep the key's deadline and tags.

        Args:
            key: the key.
            value: the value.
            by: a deterministic command that turns the previous value into this one on any node. For a large value, only this
                command is replicated. None if there is no such command, or it is not shorter than the value.
        """
        table = self.table
        deadline = (table.deadline(key) if table.soonest > table.now_ms else self.deadline(key)) or 0
        # A raft store has no journal, and needs its deltas only for an outbound feed.
        logs_deltas = (table.dirty is not None or table.feed_keys is not None) and self._conflict_resolver is None
        if by is None or not logs_deltas or (len(value) if type(value) is bytes else measured(value)) < DELTA_VALUE_MIN_BYTES:
            self.put(key, value, deadline, modifies=True)
            return
        follows = self.table.stamp_of(key)
        self.put(key, value, deadline, modifies=True)
        if follows and type(self.table.get(key)) is not Opaque:
            self.operation_log.note(key, follows, self.stamp, by)

    def revert(self, key: bytes) -> None:
        """Discard the changes that were made in place to a plug-in's value since it was written."""
        if type(value := self.table.get(key)) is Opaque:
            value.revert()

    def patch(self, key: bytes, at: int, piece: bytes, by: Sequence[bytes]) -> int:
        """Overwrite part of a string, padding it with zeros as needed.

        Args:
            key: a key that holds a string or does not exist.
            at: the offset to write at.
            piece: the bytes to write.
            by: the equivalent command, as for `replace`.

        Returns:
            The new length of the string.
        """
        # A large value is patched in place, which requires that there is no other reference to it.
        value = None if self._expires_now(key) or self.table.patch(key, at, piece) < 0 else self.table.get(key)
        if value is None:
            old = self.peek(key) or b""
            if at - len(old) > _GAP_BYTES and not self.table.copies:
                # Avoid writing to pages that are already zero.
                self.replace(key, bytes(at + len(piece)), by)
                self.table.patch(key, 0, old)
                return self.table.patch(key, at, piece)
            view = memoryview(old)
            value = b"".join((view[:at], bytes(max(0, at - len(old))), piece, view[at + len(piece) :]))
        self.replace(key, value, by)
        return len(value)

    def delete(self, key: bytes) -> bool:
        """Delete a live key. Returns False if there is none. Its fill lease ends in either case."""
        self.leases.discard(key)
        if self._expires_now(key) or self.table.deadline(key) is None:
            if self._is_kept_for_importer(key):
                self._delete(key)
            return False
        self._delete(key)
        if self.awaited is not None:
            self.awaited.changed(self, key)
        return True

    def set_deadline(self, key: bytes, deadline: int) -> bool:
        """Set a live key's deadline in Unix milliseconds, 0 for none. A deadline at or before now deletes the key.

        Returns:
            False if the key does not exist.
        """
        if self.peek(key) is None:
            return False
        if deadline and deadline <= self.expiry_ms:
            return self.delete(key)
        if self._conflict_resolver is not None:
            self._advance_vector(key)
        # A version vector is sent only with the full record.
        followed = self.table.stamp_of(key) if self._conflict_resolver is None else 0
        stamp = self.table.next_stamp()
        self.table.retime(key, deadline, stamp)
        if self.operation_log and self.operation_log.leads_to(key, followed):
            self.operation_log.note(key, followed, stamp, ())
        if self.dirty is not None:
            if followed:
                self.dirty.setdefault(key, followed)
            else:
                self.dirty[key] = 0
        return True

    def supersede(self, key: bytes, stamp: int) -> None:
        """Write a key's current state, a record or its absence, again with a stamp later than ``stamp``."""
        self.observe(stamp)
        deadline = self.table.deadline(key) if self.importing else self.deadline(key)
        if deadline is None:
            replica.bury(self, key, self.next_stamp())
        else:
            self.table.retime(key, deadline, self.next_stamp())
        if self.dirty is not None:
            self.dirty[key] = 0

    def flush(self) -> None:
        """Empty the store at once. The memory is freed lazily, by `maintain` or when memory is full."""
        if self.before_flush is not None:
            self.before_flush(self)
        self._empty()
        if self.dirty is not None:
            self.floor = self.next_stamp()
        else:
            self.local_flushes += 1
            self._local_flush_ms = self.now_ms

    @property
    def flushed_ms(self) -> int:
        """The Unix time of the last flush; 0 for none. A restart forgets the `local_flushes`."""
        return max(self.floor >> MS_SHIFT, self._local_flush_ms)

    def discard_all(self) -> None:
        """Reset the store to empty without journaling. The floor ends too, so that all records from peers are accepted again."""
        self._empty()
        self.floor = 0
        self.invalidated = None
        self._tombstones.clear()
        self._invalidate_marks()
        if self.awaited is not None:
            self.awaited.recheck(self)

    # Snapshots

    def blank(self, now_ms: int) -> Store:
        """Return an empty scratch store for drafting changes to this one.

        Its time is ``now_ms``, since the time of the last log entry may be long ago. It is capped just before this store's next
        deadline, because only the log expires keys.
        """
        store = _ScratchStore(self.name, origin=0, rng=self._rng, ttl_ms=self._ttl_ms)
        store.level = level_of(self)
        store.importing, store.shows_expired = self.importing, self.shows_expired
        store.table.keeps_field_order = self.table.keeps_field_order
        store.advance(max(self.now_ms, min(now_ms, self.soonest - 1)))
        return store

    def freeze(self, *, reads_versions: bool = False) -> Frozen:
        """Return a point-in-time snapshot of the records.

        With ``reads_versions``, writers do not copy large values. The caller must pass the value of each row to
        `hypercache.values._versions.large_value` when it encodes the row, and keep the snapshot until it has finished.
        """
        for snapshot in self.open_snapshots():
            snapshot.detach()
        self.operation_log.note_snapshot(self.stamp)
        frozen = self.table.freeze()
        if self.table.copies:
            self._snapshots.add(frozen, reads_versions=reads_versions)
        return frozen

    def snapshot_bytes(self) -> int:
        """Return the memory of the old records that only snapshots still need."""
        return self._snapshots.saved_bytes

    def freeze_value(self, stored: Any) -> LargeValue:
        """Return a snapshot of one large value of this store. It ends with its last reference."""
        large = frozen_value(stored)
        self._snapshots.add_frozen(large)
        return large

    freeze_record = _frozen_record.freeze_record

    def share_snapshots_of(self, other: Store) -> None:
        """Protect the values in another store's snapshots from this store's writers, before some of them move here."""
        self._snapshots.include(other._snapshots)

    open_snapshot = rdb_snapshot.open_snapshot
    open_snapshots = rdb_snapshot.open_snapshots
    prepare_freeze = rdb_snapshot.prepare_freeze
    is_being_saved = rdb_snapshot.is_being_saved

    def become(self, other: Store) -> None:
        """Take over the records of another store, which must not be used afterwards."""
        self.table.adopt(other.table)
        self.leases.clear()
        self._due = other._due
        self._invalidate_marks()

    def load(self, key: bytes, value: Any, deadline: int) -> None:
        """Insert a record from a snapshot, without a stamp, into a store that is being loaded. An existing key keeps its tags."""
        self.table.put(key, value, deadline, 0, True)
        if type(value := without_tags(value)) not in (bytes, Opaque):
            field_expiry.watch_fields(self, key, value)

    # Operations that other modules implement

    is_later = replica.is_later
    apply_put = replica.apply_put
    apply_reload = replica.apply_reload
    apply_delete = replica.apply_delete
    add_tombstone = replica.add_tombstone
    keep_removals = replica.keep_removals
    apply_deadline = replica.apply_deadline
    apply_commands = replica.apply_commands
    apply_flush = replica.apply_flush
    relaying = replica.relaying

    version = versioned.version
    vector_of = versioned.vector_of
    vectors = versioned.vectors
    apply_version = versioned.apply_version
    restore_vector = versioned.restore_vector

    evict_one = maintenance.evict_one
    shed_tombstones = maintenance.shed_tombstones
    notify_expired = maintenance.notify_expired
    evicts_in_core = maintenance.evicts_in_core
    evict_among = maintenance.evict_among
    pin = maintenance.pin
    unpin = maintenance.unpin
    victims = maintenance.victims
    typical_victim = maintenance.typical_victim
    expire_due = maintenance.expire_due
    release_one = maintenance.release_one
    release_all = maintenance.release_all
    maintain = maintenance.maintain
    restart_ages = maintenance.restart_ages

    slots_in_use = slot_ops.slots_in_use
    nonempty_slots = slot_ops.nonempty_slots
    count_in_slot = slot_ops.count_in_slot
    volatile_in_slot = slot_ops.volatile_in_slot
    count_among = slot_ops.count_among
    keys_in_slot = slot_ops.keys_in_slot
    dump_slot = slot_ops.dump_slot
    slot_summary = slot_ops.slot_summary
    slot_digest = slot_ops.slot_digest
    digest_cost = slot_ops.digest_cost
    joint_digest = slot_ops.joint_digest
    drop_slot = slot_ops.drop_slot
    tombstones_in = slot_ops.tombstones_in
    tombstones_after = slot_ops.tombstones_after
    tombstone_slots = slot_ops.tombstone_slots
    slot_keys = slot_ops.slot_keys

    rewind_stamps = clock_correction.rewind_stamps

    forget_keys = _rollback.forget_keys
    reset = _rollback.reset

    note_move = _relocation.note_move
    exchange = _relocation.exchange
    received_move = _relocation.received_move
    received_swap = _relocation.received_swap
    rewrite_above = _relocation.rewrite_above

    tags = tagging.tags
    set_tags = tagging.set_tags
    hand_over_tags = tagging.hand_over_tags
    tag_cursor = tagging.tag_cursor
    scan_tags = tagging.scan_tags
    invalidate_unloaded = tagging.invalidate_unloaded
    tag_stats = tagging.tag_stats

    current = field_expiry.current
    expire_fields = field_expiry.expire_fields
    watch_deadline = field_expiry.watch_deadline
    watch_fields = field_expiry.watch_fields
    unwatch_fields = field_expiry.unwatch_fields

    # Internals

    def _stored_form(self, key: bytes, value: Any) -> Any:
        """Return a new value of a key as the table holds it (`hypercache.values.registry.stored_form`)."""
        if type(value) is Tagged:
            return Tagged(self._stored_form(key, value.value), value.tags)
        if is_built_in(value):
            return value
        try:
            return stored_form(value)
        except CommandError:
            self.revert(key)
            raise

    def _advance_vector(self, key: bytes) -> None:
        """Record the version vector of the local write that is about to replace the key with the next stamp."""
        histories = self._histories
        assert histories is not None, "only stores that keep vectors ask for it"
        slot = slot_of(key)
        histories.succeed(slot, key, self._stamp_of(slot, key), self.table.stamp + STAMP_STEP, self.now_ms)

    def _expires_now(self, key: bytes) -> bool:
        """Return True if the key has expired. If this node may remove it, that is a side effect."""
        table = self.table
        if table.soonest > table.now_ms:
            return False
        deadline = table.deadline(key)
        return deadline is not None and deadline != 0 and deadline <= table.now_ms and maintenance.drop_expired(self, key)

    def _is_kept_for_importer(self, key: bytes) -> bool:
        """Return True if only importers see the key. Its marks do not depend on who asks, because the log checks them too."""
        return self.table.importing and 0 < (self.table.deadline(key) or 0) <= self.now_ms

    def _delete(self, key: bytes) -> None:
        """Delete an existing key with a new stamp, and journal the deletion."""
        if self._histories is not None and self.dirty is not None:
            self._advance_vector(key)
        had_deadline = self.table.forgets_volatile and bool(self.table.deadline(key))
        self.table.delete(key)
        if self.dirty is not None:
            stamp = self.table.next_stamp()
            if not self.alone:
                replica.note_removal(self, key, stamp, had_deadline=had_deadline)
            self.dirty[key] = 0

    def _stamp_of(self, slot: int, key: bytes) -> int:
        """Return the stamp of the key's record or tombstone, or 0."""
        return self.table.stamp_of(key) or self._tombstones.get(slot, key)

    def _invalidate_marks(self) -> None:
        """Change the mark of every key: writes may have happened that this store has not seen."""
        self.exchanges += 1
        if self._missing is not None:
            self._missing.discard_if(lambda key: True)

    def _empty(self) -> None:
        self.table.empty()
        self.leases.clear()
        if self._due is not None:
            self._due.empty()
        self.operation_log.clear()
        if self._histories is not None:
            self._histories.clear()
        if self.dirty is not None:
            self.dirty.clear()


class _ScratchStore(Store):
    """A store whose large values may be overlays of another store's (`hypercache.values.overlays`)."""

    __slots__ = ()

    def patch(self, key: bytes, at: int, piece: bytes, by: Sequence[bytes]) -> int:
        if type(value := self.peek(key)) is not StringOverlay:
            del value  # a string is patched in place only if it has no other references
            return super().patch(key, at, piece, by)
        value.patch(at, piece)
        self.replace(key, value)
        return len(value)
