"""The memory limits of a node and of its stores, and the eviction that enforces them."""

from operator import attrgetter
from typing import TYPE_CHECKING, Final

from hypercache.core._compiled import Memory
from hypercache.limits import MEMORY_HEADROOM_SHARE
from hypercache.listeners import Listeners
from hypercache.store._limits import EVICTION_STEPS_PER_MS_COUNT
from hypercache.store.eviction_order import RUN_MAX_COUNT, eviction_order, run_length
from hypercache.store.store import Store

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Mapping

    from hypercache.store.eviction import EvictionPolicy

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


def headroom_excess(owner: MemoryLimits | Store) -> int:
    """Return how many bytes a store or the node uses of the headroom below its limit. If that is positive, it is nearly full."""
    limit = owner.maxmemory
    return owner.used_bytes() + limit // MEMORY_HEADROOM_SHARE - limit if limit else 0


class MemoryLimits:
    """The part of `Keyspace` that keeps its stores within their limits."""

    def __init__(self, rng: random.Random, maxmemory: int, policy: EvictionPolicy, samples: int) -> None:
        self.stores: dict[str, Store] = {}  # local stores (not driven by a Raft log), by name
        # Stores driven by a Raft log (`Store.log`), by name. They have their own time, and never expire or evict keys on their own.
        self.logged: Mapping[str, Store] = {}
        self.undefined: dict[str, Store] = {}  # stores loaded from disk that have not been defined since, by name
        self.memory = Memory()
        self.nearly_full: Listeners[[]] = Listeners()  # called if copies arrive in a nearly full memory
        self.limit_changed: Listeners[[]] = Listeners()  # called after the limit of the node or of a store is set
        # By store name, or `_NODE`: the most that a member with no higher limit holds. This node takes as much.
        self.members_bytes: Mapping[str, int] = {}
        self.spares_own_keys = False  # whether other primaries evict for the node's limit, because their keys are much older
        self._caps: Mapping[str, int] = {}
        self._budget_bytes = 0  # what the memory limit of the process leaves for the stores; 0 for no limit
        self.maxmemory = maxmemory  # limit for all stores together, in bytes; 0 for none
        self.peak_bytes = 0  # highest memory use that `used_bytes` has measured
        self._rng = rng
        self._policy = policy
        self._samples = samples
        # Stores with their own eviction policy, which changes of the default do not affect.
        self._own_policy: set[str] = set()
        self._steps_left = EVICTION_STEPS_PER_MS_COUNT
        self._evicting: Store | None = None  # the store that was last chosen to evict for the node's limit
        # While a limit is exceeded: the lowest usage since then, which writes may not exceed. Keyed by store name, or `_NODE`.
        self._ceilings: dict[str, int] = {}

    # Stores

    def all_stores(self) -> list[Store]:
        """Return the stores that clients can select, including Raft stores."""
        return [*self.stores.values(), *self.logged.values()]

    def kept(self) -> list[Store]:
        """Return all local stores, including those in `undefined`. Node-wide settings apply to all of them."""
        return [*self.stores.values(), *self.undefined.values()]

    def stores_of(self, owner: MemoryLimits | Store | None) -> list[Store]:
        """Return the local stores to which the limit of a store, or else that of the node, applies."""
        return [owner] if isinstance(owner, Store) else list(self.stores.values())

    # Settings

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
        bound = min(filter(None, (self._maxmemory, *caps.values())), default=0)
        self.memory.bound, self.memory.is_capped = -1 if self._fits_nothing else bound, bound != self._maxmemory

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

    # Usage

    def used_bytes(self) -> int:
        """Return the approximate memory use of all stores, in bytes."""
        used = 0
        for store in self.kept():
            used += store.used_bytes()
        if self.logged:
            used += sum(map(Store.used_bytes, self.logged.values()))
        self.memory.overhead = used - self.memory.used
        if used > self.peak_bytes:
            self.peak_bytes = used
        return used

    def _fits(self, store: Store, size: int, total: int) -> bool:
        """Return whether the limits are met with ``size`` more bytes in the store and ``total`` more in all stores."""
        uses = (store, size), (self, total)
        return all(not owner.maxmemory or owner.used_bytes() + more <= owner.maxmemory for owner, more in uses)

    @property
    def _fits_nothing(self) -> bool:
        """Whether the limit is too small for any record. Writes are then refused even if the stores are empty."""
        return 0 < self._maxmemory < _MIN_RECORD_BYTES

    def is_eviction_behind(self, store: Store) -> bool:
        """Return whether a limit is exceeded by more than 1/16, although `maintain` can evict keys of the store."""
        if store.log is not None or not store.has_victims:
            return False
        if self._fits(store, -(store.maxmemory // _SLACK_SHARE), -(self.maxmemory // _SLACK_SHARE)):
            return False
        return bool(store.table.sample(1, store.policy.volatile_only, store.owned))

    # Clients' writes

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

    # Copies

    def evict_for_replica(self, store: Store) -> bool:
        """Return whether a store takes a member's changes of any size, as it does within the reserve (consistency.md, rule 10).

        Beyond the reserve, this first frees what it can without losing a key.
        """
        if store.write_refusal:
            # Only a standby's primaries refuse. If its replicas did, it could commit nothing, and would serve no reads.
            self._reserve_read_only(0)
            return True
        for name, owner in ((store.name, store), (_NODE, self)):
            limit = owner.maxmemory
            if limit and headroom_excess(owner) > 0:
                self.nearly_full()
                allowance = limit // _SLACK_SHARE + max(0, self.members_bytes.get(name, 0) - limit)
                while self.room_for_copies(owner) + allowance < 0:
                    if not self.free_garbage(owner):
                        return False
        return True

    def room_for_copies(self, owner: MemoryLimits | Store) -> int:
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

    # Loading

    def limit_loaded_tombstones(self) -> None:
        """Drop the oldest tombstones that exceed the node's limit. The log has one for each eviction, and memory has not."""
        # A cache leaves room for the tombstones that other replicas have kept, because they would displace keys.
        limit = self.maxmemory - self.maxmemory // _SLACK_SHARE if self._policy.evicts else self.maxmemory
        while limit and self.used_bytes() > limit:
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

    # Eviction

    def free_garbage(self, owner: MemoryLimits | Store | None = None) -> bool:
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

    def least_valuable(self, slots_of: Callable[[Store], bytes | bytearray]) -> list[Store]:
        """Return the stores in the order in which to evict from them, judging by the slots that ``slots_of`` marks with 1."""
        return eviction_order({store: slots_of(store) for store in self.stores.values() if store.count}, self._rng)

    def _enforce_limit(self, name: str, owner: MemoryLimits | Store, evict: Callable[[], bool]) -> bool:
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
                self.memory.evicting = store.table
                return True
        # The others may still have tombstones to drop.
        return any(self._evict(store) for store in stores if store not in order)
