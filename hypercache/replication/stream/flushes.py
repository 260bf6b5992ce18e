"""Replicates flushes: as floors to an extended peer, and as deletions to a base peer."""

from itertools import islice
from typing import TYPE_CHECKING

from hypercache.changes.outbox import Outbox

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from hypercache.changes.message_builder import SourceStore
    from hypercache.changes.outbox import Change


class FloorQueue:
    """The stores whose floors an extended peer needs. A floor is read when it is sent.

    Attributes:
        queued: the names of the stores, as an ordered set.
        acknowledged: by store, the last floor that the peer has acknowledged since it was last linked.
    """

    __slots__ = ("acknowledged", "queued")

    def __init__(self) -> None:
        self.queued: dict[str, None] = {}
        self.acknowledged: dict[str, int] = {}

    def add(self, names: Iterable[str]) -> None:
        """Queue the floors of stores."""
        self.queued.update(dict.fromkeys(names))

    def add_unacknowledged(self, stores: Mapping[str, SourceStore]) -> None:
        """Queue the floors that the peer has not acknowledged."""
        self.add(name for name, store in stores.items() if store.floor and self.acknowledged.get(name) != store.floor)

    def pop(self) -> str:
        """Remove one store and return its name."""
        return self.queued.popitem()[0]

    def pop_all(self, stores: Mapping[str, SourceStore]) -> dict[str, int]:
        """Remove all stores. Return the floors of those that still exist and have one."""
        names, self.queued = self.queued, {}
        return {name: stores[name].floor for name in names if name in stores and stores[name].floor}


class FlushDeletions(Outbox[str]):
    """The flushed keys that a base peer must delete. They are not in the feed's outbox, because a full copy cannot replace them."""

    def add_flushed(self, store: str, keys: Iterator[bytes], change: Change) -> bool:
        """Add as many keys as the limit allows. Return whether that was all of them."""
        self.add(store, dict.fromkeys(islice(keys, self.limit - self.count), change))
        return next(keys, None) is None
