"""Keeps a node within its memory limits while it loads its stores."""

from typing import TYPE_CHECKING

from hypercache.errors import ConfigurationError
from hypercache.limits import MIB
from hypercache.roles._memory._limits import LOAD_EVICTIONS_COUNT, LOAD_EXPIRED_AFTER_MS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hypercache.roles._memory.service import MemoryService
    from hypercache.store import EvictionPolicy, Keyspace, Store


class LoadLimiter:
    """Evicts keys as they are loaded: expired ones, then random ones. Access times are not saved, so no policy could do better."""

    def __init__(self, keyspace: Keyspace, policy_of: Callable[[Store], EvictionPolicy], memory: MemoryService) -> None:
        self._keyspace = keyspace
        self._policy_of = policy_of
        self._memory = memory

    def make_room(self, logged_ms: int) -> int:
        """Return the number of keys that were evicted, given the time of the latest record so far.

        Raises ConfigurationError if the data cannot fit.
        """
        self._memory.poll()
        if not self._keyspace.maxmemory:
            return 0
        budget, evicted = self._memory.budget, 0
        while (excess := self._keyspace.loaded_excess(budget.levels.margin // 4)) > 0:
            if any(store.release_one() for store in self._keyspace.kept()):
                continue
            store, keys = next(self._victims(logged_ms), (None, ()))
            if store is None:
                self._require_fit()
                break
            floor = store.table.used_bytes - excess
            for key in set(keys):
                if store.table.used_bytes > floor:
                    store.table.delete(key)
                    evicted += 1
        return evicted

    def _require_fit(self) -> None:
        budget = self._memory.budget
        if not budget.fits(-budget.levels.margin // 4):
            raise ConfigurationError(
                f"the saved keys do not fit into the memory limit of {budget.limit // MIB:,} MiB, and cannot be evicted; "
                "raise the limit of the container or memory.limit"
            )

    def _victims(self, logged_ms: int) -> Iterator[tuple[Store, list[bytes]]]:
        """Yield some keys of a store at a time, beginning with those that are worth least.

        The log has no record of an expiry, and a later record may extend a deadline. So without a policy, a key goes only if the
        budget requires it, and if the log is far past its deadline.
        """
        keyspace = self._keyspace
        stores = [(each, self._policy_of(each)) for each in sorted(keyspace.kept(), key=lambda each: -each.table.used_bytes)]
        is_by_budget = keyspace.maxmemory != keyspace.configured_maxmemory and not keyspace.importing
        for store, policy in stores:
            until_ms = keyspace.now_ms if policy.evicts else (logged_ms - LOAD_EXPIRED_AFTER_MS) * is_by_budget
            sample = store.table.sample(LOAD_EVICTIONS_COUNT, True, None) if store.count else ()
            if keys := [key for key in sample if 0 < (store.table.deadline(key) or 0) < until_ms]:
                yield store, keys
        for store, policy in stores:
            if policy.evicts and (keys := store.table.sample(LOAD_EVICTIONS_COUNT, policy.volatile_only, None)):
                yield store, keys
