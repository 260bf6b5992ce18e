"""Chooses the store to evict from when a memory limit applies to several stores.

Each store is represented by a sampled key that is typical of those that its policy evicts. Stores with one policy are compared by
that key's score, and stores with different policies by its idle time. Ties are broken at random, in proportion to the key counts.
"""

from typing import TYPE_CHECKING, Final

from hypercache.store.eviction import RandomChoice
from hypercache.store.maintenance import typical_victim

if TYPE_CHECKING:
    import random
    from collections.abc import Mapping, Sequence

    from hypercache.store.store import Store

RUN_MAX_COUNT: Final = 256
_RUN_SHARE: Final = 64


def run_length(store: Store) -> int:
    """Return how many keys a chosen store loses before the stores are compared again."""
    return min(1 + store.count // _RUN_SHARE, RUN_MAX_COUNT)


def eviction_order(slots_of: Mapping[Store, Sequence[int] | None], rng: random.Random) -> list[Store]:
    """Return the stores that may have a key to evict, starting with the one whose keys are worth least.

    ``slots_of`` has 1 for each slot of a store whose keys may be evicted, or None for all slots.
    """
    stores = [store for store, slots in slots_of.items() if store.has_victims and (slots is None or 1 in slots)]
    if len(stores) < 2:
        return stores
    policy = stores[0].policy
    has_one_policy = all(store.policy is policy for store in stores)
    ranks: dict[Store, tuple[float, float]] = {}
    for store in stores:
        found = typical_victim(store, slots_of[store])
        if found is None:
            continue
        score, candidate = found
        if not has_one_policy:
            score = candidate.idle_ticks
        elif isinstance(policy, RandomChoice):
            score = 0
        # The highest of these powers is a weighted random choice (Efraimidis and Spirakis, 2006).
        ranks[store] = score, rng.random() ** (run_length(store) / _eligible_count(store))
    return sorted(ranks, key=ranks.__getitem__, reverse=True)


def _eligible_count(store: Store) -> int:
    return store.volatile if store.policy.volatile_only else store.count
