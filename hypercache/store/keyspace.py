"""The named stores of a node, and the memory that they share."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.levels import ASYNC, QUORUM
from hypercache.limits import (
    DATABASES_COUNT,
    EVICTION_SAMPLES_COUNT,
    EVICTION_STEPS_PER_MS_COUNT,
    STORES_MAX_COUNT,
    TOMBSTONES_MAX_COUNT,
)
from hypercache.store.eviction import NO_EVICTION, EvictionPolicy
from hypercache.store.guards import guarded_by
from hypercache.store.replica import new_memory
from hypercache.store.store import Events, Store

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable, Mapping

DEFAULT_STORE: Final = "default"

_NODE: Final = ""
_LEAST_RECORD_BYTES: Final = 32
_RELEASE_STEPS: Final = 16
"""Freeing a flushed shard of a large store takes as long as so many evictions."""

_OWN_SHARE: Final = 16


def store_name(index: int) -> str:
    """Return the name of the store that ``SELECT index`` means."""
    return f"db{index}" if index else DEFAULT_STORE


class Keyspace:
    """All stores of a node. Each store remembers ``tombstones_max`` deleted keys, for ``tombstone_ttl_ms``."""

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
    ) -> None:
        self.stores: dict[str, Store] = {}  # by name; those that this node keeps by itself
        # By name, the stores that a log changes (`Store.log`): they have their own time, and nothing of them goes unasked.
        self.logged: Mapping[str, Store] = {}
        self.aside: dict[str, Store] = {}  # by name, those that were found on the disk, and that nobody has defined since
        self.databases = databases  # how many numbers SELECT knows
        self.memory = new_memory()
        self.maxmemory = maxmemory  # the bound of all stores together, in bytes; 0 for none
        self.expires_unasked = True  # whether keys expire before somebody looks at them
        self.now_ms = 0  # the time of the current batch
        # Called by `advance`, so before either engine runs or stamps a command at a later time.
        self.before_advance: Callable[[], None] = lambda: None
        self.peak_bytes = 0  # the highest use of memory seen when asked
        self._origin = origin
        self._rng = rng
        self._policy = policy
        self._samples = samples
        self._tombstones_max = tombstones_max
        self._tombstone_ttl_ms = tombstone_ttl_ms
        self._before_flush: Callable[[Store], None] | None = None
        self._notes_received = self._notes_lapsed = False
        self._owned_of: Callable[[Store], bytes | bytearray | None] | None = None
        self._alone = False
        # Stores that keep their policy whatever that of the others is.
        self._own_policy: set[str] = set()
        # The latest stamp under which all stores were emptied while some were aside.
        self._emptied = 0
        self._first = 0
        self._steps_left = EVICTION_STEPS_PER_MS_COUNT
        # While a bound is over: the least that was used since, above which writes do not bring it. By store; `_NODE` for all.
        self._ceilings: dict[str, int] = {}
        # What answers while the stores are filled from the disk; None when they are not.
        self._filling: Any = None
        self._events: Events | None = None
        self._guards_of: list[Callable[[Store], Any]] = []
        self.by_name(DEFAULT_STORE, create=True)

    def by_name(self, name: str, *, create: bool = False) -> Store | None:
        """Return a store that no log changes. ``create`` makes it if there are not too many and no logged one has the name."""
        store = self.stores.get(name)
        if store is None and create and len(self.stores) < STORES_MAX_COUNT and name not in self.logged:
            store = self.stores[name] = self._make(name)
        return store

    def _make(self, name: str) -> Store:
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
        store.alone = self._alone
        if self._owned_of is not None:
            store.owned = self._owned_of(store)
        store.log = self._filling
        store.events = self._events
        if self._filling is None:
            store.advance(self.now_ms)
        self._start_journal(store)
        self._guard(store)
        return store

    def named(self, name: str) -> Store | None:
        """Return a store of any kind by its name, None where there is none."""
        store = self.stores.get(name)
        if store is None:
            return self.logged.get(name)
        return store if store.log is None else None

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
        arbiter: Any = None,
        created: int = 0,
    ) -> bool:
        """Define a store, or update the definition of one that exists.

        Data that was found on the disk is its content, unless it is of another store with this name. 0 means for ``maxmemory`` no
        bound but the node's, for ``ttl_ms`` for ever, and for ``replicas`` the node's setting. Records at or under the stamp
        ``floor`` belong to an earlier store of the name (consistency.md, rule 11). With level `quorum` only the primary expires
        keys, by a write (rule 9). ``arbiter`` resolves concurrent writes; None lets the later stamp win. ``created`` is the entry
        of the control plane that made the store. Returns False if there are too many stores.
        """
        found = self.aside.get(name)
        if found is not None and found.created <= created:
            del self.aside[name]
            if found.created not in (0, created):
                found.discard_all()
            if level != QUORUM:
                floor = max(floor, self._emptied)
            self.stores[name] = found
        store = self.by_name(name, create=True)
        if store is None:
            return False
        store.log = self._filling
        store.created = created
        store.apply_flush(floor)
        self._own_policy.add(name)
        store.maxmemory, store.ttl_ms = maxmemory, ttl_ms
        store.level, store.replicas, store.expires_alone = level, replicas, level != QUORUM
        store.arbiter = arbiter
        if self._owned_of is not None:
            store.owned = self._owned_of(store)
        if store.policy is not policy:
            store.policy = policy
        return True

    def drop(self, name: str, log: Any, *, created: int = 0) -> None:
        """Empty a store and hide it. Clients that still have it selected are answered by ``log``.

        An empty shell stays, since some members may still send data for it. Disk data of a later store with this name stays as it
        is: after each start the control plane's log replays all of them. ``created`` is the entry of the control plane that had
        made the store.
        """
        found = self.aside.get(name)
        if found is not None and (found.created <= created or not created):
            del self.aside[name]
        store = self.stores.get(name)
        if store is not None:
            store.log = log
            store.discard_all()
            self._ceilings.pop(name, None)

    def begin_filling(self, log: Any) -> None:
        """Stop the stores' time while they are filled from the disk, so that nothing expires. ``log`` answers clients meanwhile."""
        self._filling = log
        for store in self.stores.values():
            store.log = log
            store.now_ms = 0

    def fill(self, name: str) -> Store | None:
        """Return the store for saved records of a name, None if there are too many. Without a SELECT number it is kept aside."""
        store = self.stores.get(name, self.aside.get(name))
        if store is None and len(self.stores) + len(self.aside) < STORES_MAX_COUNT:
            store = self._make(name)
            (self.stores if self.index_of(store) >= 0 else self.aside)[name] = store
        return store

    def end_filling(self) -> None:
        """Let time go on; what has expired by now is gone."""
        log, self._filling = self._filling, None
        for store in self.kept():
            if store.log is log:
                store.log = None
            store.advance(self.now_ms)

    def by_index(self, index: int) -> Store | None:
        """Return the store that ``SELECT index`` means, None where the number is out of range."""
        if not 0 <= index < self.databases:
            return None
        return self.by_name(store_name(index), create=True)

    def index_of(self, store: Store) -> int:
        """Return the number under which SELECT knows a store, -1 where it has none."""
        if store.name == DEFAULT_STORE:
            return 0
        digits = store.name.removeprefix("db")
        return int(digits) if digits.isdecimal() and store_name(int(digits)) == store.name else -1

    @property
    def events(self) -> Events | None:
        """Who hears what happens to keys, in stores to come, too; None for nobody."""
        return self._events

    @events.setter
    def events(self, events: Events | None) -> None:
        self._events = events
        for store in self.stores.values():
            store.events = events

    def all_stores(self) -> list[Store]:
        """Return the stores that clients can have, those of a log too."""
        return [*self.stores.values(), *self.logged.values()]

    def kept(self) -> list[Store]:
        """Return the stores that this node keeps by itself, those aside too: what holds for one store holds for all of these."""
        return [*self.stores.values(), *self.aside.values()]

    def empty_aside(self, stamp: int = 0) -> None:
        """Empty the stores aside up to ``stamp`` (0 for everything), unless they turn out to be of level `quorum`."""
        for store in self.aside.values():
            self._emptied = max(self._emptied, stamp or store.next_stamp())

    def start_journals(self, before_flush: Callable[[Store], None], *, received: bool = False, lapsed: bool = False) -> None:
        """Have all stores, future ones too, journal changes, also ``received`` or ``lapsed`` keys, and announce their flushes."""
        self._before_flush = before_flush
        self._notes_received = received
        self._notes_lapsed = lapsed
        for store in self.kept():
            self._start_journal(store)
        for store in self.logged.values():
            if not lapsed or store.lapsed is None:
                store.lapsed = {} if lapsed else None

    def stop_journals(self) -> None:
        """Have no store note anything any more: nobody reads it."""
        self._before_flush = None
        self._notes_received = self._notes_lapsed = False
        for store in [*self.kept(), *self.logged.values()]:
            store.dirty = store.received = store.lapsed = None
            store.before_flush = None

    def _start_journal(self, store: Store) -> None:
        if self._before_flush is not None and store.dirty is None:
            store.dirty = {}
            store.before_flush = self._before_flush
        if self._notes_received and store.received is None:
            store.received = {}
        if not self._notes_lapsed or store.lapsed is None:
            store.lapsed = {} if self._notes_lapsed else None

    def guard_stores(self, guard_of: Callable[[Store], Any]) -> None:
        """Have replies of all stores, future ones too, wait for the guard that ``guard_of`` returns, if any (`Store.guard`)."""
        self._guards_of.append(guard_of)
        self.guard_again()

    def guard_again(self) -> None:
        """Ask anew which guards the stores need: something that decides about that has changed."""
        for store in self.kept():
            self._guard(store)

    def _guard(self, store: Store) -> None:
        guards = [guard_of(store) for guard_of in self._guards_of]
        store.guard = guarded_by([guard for guard in guards if guard is not None])

    def own_slots(self, owned_of: Callable[[Store], bytes | bytearray | None]) -> None:
        """Tell all stores, future ones too, which slots are this node's (`Store.owned`). Call it again when the ring changes."""
        self._owned_of = owned_of
        for store in self.kept():
            store.owned = owned_of(store)

    @property
    def alone(self) -> bool:
        """Whether no other node holds, or ever held, any of this: then nothing needs to be remembered of deleted keys."""
        return self._alone

    @alone.setter
    def alone(self, alone: bool) -> None:
        self._alone = alone
        for store in self.kept():
            store.alone = alone

    def advance(self, now_ms: int) -> None:
        """Set the time of what follows, Unix milliseconds."""
        self.before_advance()
        self.now_ms = now_ms
        self._steps_left = EVICTION_STEPS_PER_MS_COUNT
        if self._filling is None:
            for store in self.kept() if self.aside else self.stores.values():
                store.table.advance(now_ms)

    @property
    def policy(self) -> EvictionPolicy:
        """The eviction policy of every store that was not made with one."""
        return self._policy

    @policy.setter
    def policy(self, policy: EvictionPolicy) -> None:
        self._policy = policy
        for store in self.kept():
            if store.name not in self._own_policy:
                store.policy = policy

    @property
    def samples(self) -> int:
        """How many keys an eviction looks at."""
        return self._samples

    @samples.setter
    def samples(self, samples: int) -> None:
        self._samples = samples
        for store in self.kept():
            store.samples = samples

    @property
    def maxmemory(self) -> int:
        """The bound of all stores together, in bytes; 0 for none."""
        return self._maxmemory

    @maxmemory.setter
    def maxmemory(self, maxmemory: int) -> None:
        self._maxmemory = maxmemory
        if self.memory is not None:
            self.memory.bound = -1 if self._fits_nothing else maxmemory

    @property
    def _fits_nothing(self) -> bool:
        """Whether no record at all is within the bound: then there is no room while there is none, either."""
        return 0 < self._maxmemory < _LEAST_RECORD_BYTES

    def used_bytes(self) -> int:
        """Return about what all stores take of memory, in bytes."""
        used = 0
        for store in self.kept():
            used += store.used_bytes()
        if self.logged:
            used += sum(map(Store.used_bytes, self.logged.values()))
        if self.memory is not None:
            self.memory.beside = used - self.memory.used
        if used > self.peak_bytes:
            self.peak_bytes = used
        return used

    def keep_expired(self, *, kept: bool) -> None:
        """Say whether keys that expire by this node's clock stay for now, though nobody finds them."""
        for store in self.stores.values():
            store.keeps_expired = kept and store.expires_alone

    def make_room(self, store: Store) -> bool:
        """Evict until the store's own bound and the node's hold.

        After a bound was lowered, a limited number of keys goes in each millisecond, so that the node goes on. Then each write
        evicts no more than it adds, as in Redis, and `tend` does the rest. Returns False if a bound is exceeded and nothing may be
        evicted.
        """
        if store.maxmemory:
            if store.log is not None:
                # What may go goes by the log, with the writes that need the room.
                if store.used_bytes() > store.maxmemory and not store.has_victims:
                    return False
            elif not self._hold(store.name, store, lambda: self._evict(store)):
                return False
        return not self.maxmemory or (self._hold(_NODE, self, self._evict_from_any) and not self._fits_nothing)

    def has_room_for_copy(self, store: Store) -> bool:
        """Make room for a copy of what another node is the primary of; False where that node is to evict (consistency.md, rule 10).

        This node's own records go for it only while they have their share (`Store.has_own_share`). Where they have not, copies
        leave a little memory free for them.
        """
        for whose in (store, self):
            bound = whose.maxmemory
            if bound and whose.used_bytes() > bound - bound // _OWN_SHARE and not store.has_own_share():
                return store.shed_tombstones()
        return self.make_room(store)

    def has_much_room(self, store: Store, size: int) -> bool:
        """Say whether copies of so many bytes have room, without a look at each (`has_room_for_copy`)."""
        return not (store.maxmemory or self.maxmemory) or all(
            not whose.maxmemory or whose.used_bytes() + size <= whose.maxmemory - whose.maxmemory // _OWN_SHARE
            for whose in (store, self)
        )

    def has_room(self, store: Store) -> bool:
        """Make room for a write of a client; False where there is none.

        Copies of other nodes' records may fill all of memory, and only those nodes evict them. So where the storage tier has what
        is evicted, a node's own slots have a small share of memory that copies never get.
        """
        if self.make_room(store):
            return True
        if store.backing is None or not store.policy.evicts:
            return False
        return all(
            not whose.maxmemory or whose.used_bytes() <= whose.maxmemory + whose.maxmemory // _OWN_SHARE for whose in (store, self)
        )

    def tend(self, out_of_time: Callable[[], bool]) -> None:
        """Do a bounded share of the background work of every store, another one first each time, and evict what is over a bound."""
        if self._filling is not None:
            return
        for store in (*self.logged.values(), *self.aside.values()):
            while store.release_one():
                if out_of_time():
                    return
        stores = list(self.stores.values())
        self._first = first = (self._first + 1) % len(stores)
        for store in stores[first:] + stores[:first]:
            if store.log is not None and store.count:
                store.discard_all()
            store.tend(out_of_time, expires=self.expires_unasked)
            while store.maxmemory and store.used_bytes() > store.maxmemory and self._evict(store) and not out_of_time():
                pass
            if out_of_time():
                return
        while self.maxmemory and self.used_bytes() > self.maxmemory and self._evict_from_any() and not out_of_time():
            pass

    def _hold(self, name: str, whose: Keyspace | Store, evict: Callable[[], bool]) -> bool:
        bound = whose.maxmemory
        used = whose.used_bytes()
        if used <= bound:
            self._ceilings.pop(name, None)
            return True
        while used > bound:
            if self._steps_left <= 0 and used <= self._ceilings.setdefault(name, used):
                self._ceilings[name] = used
                return True
            if not evict():
                return False
            used = whose.used_bytes()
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
        # The fullest store gives; where nothing of it may go (no key expires, say), any other.
        stores: Iterable[Store] = self.stores.values()
        if len(self.stores) > 1:
            stores = sorted(stores, key=Store.used_bytes, reverse=True)
        return any(self._evict(store) for store in stores)
