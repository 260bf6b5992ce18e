"""Fill leases: the right of one client or loader to compute a key's value and store it.

A key has at most one lease, which prevents a cache stampede. Any write to the key ends the lease, so a value that was computed
before an invalidation is never stored (R. Nishtala et al., "Scaling Memcache at Facebook", NSDI 2013). Expiry and eviction do not
end it. Leases exist only in the memory of the key's primary. They are unrelated to the lease of `hypercache.replication`.

Only a missing key or a string with a TTL can be leased. The table updates neither in place, so its in-place updates do not check
for leases.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

import msgspec

from hypercache.slots import slot_of
from hypercache.store._limits import FILL_LEASE_TAGS_MAX_COUNT
from hypercache.store.invalidated_tags import InvalidatedTags
from hypercache.store.marked_slots import MarkedSlots

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    class LeasedTable(Protocol):
        """The part of `hypercache.store.table.Table` that this module uses."""

        def track_leases(self, leases: FillLeases | None) -> None:
            """Call ``leases.discard`` with each key that is written in one of ``leases.slots``."""


class FillLease(msgspec.Struct, eq=False):
    """The lease on one key."""

    token: bytes | None  # identifies the client that holds it; None for a loader
    number: int  # increases with each lease of the store
    on_end: Callable[[], None] | None


class FillLeases:
    """The fill leases of one store. Its table reports writes only while there are any."""

    __slots__ = ("_granted", "_leases", "_marked", "_table", "_tags")

    def __init__(self, table: LeasedTable) -> None:
        self._table = table
        self._leases: OrderedDict[bytes, FillLease] = OrderedDict()  # oldest first
        self._marked = MarkedSlots()
        self._granted = 0
        self._tags = InvalidatedTags()  # the time of an invalidation is the number of the last lease granted before it

    def __len__(self) -> int:
        return len(self._leases)

    @property
    def slots(self) -> bytearray:
        """1 for each slot with a lease."""
        return self._marked.flags

    def get(self, key: bytes) -> FillLease | None:
        """Return the lease on a key, or None."""
        return self._leases.get(key)

    def grant(self, key: bytes, token: bytes | None = None, on_end: Callable[[], None] | None = None) -> FillLease:
        """Lease a key that has no lease. ``on_end`` may be called in the middle of a write, so it must not use the store."""
        assert key not in self._leases, "a key has one lease at a time"
        self._granted += 1
        lease = self._leases[key] = FillLease(token, self._granted, on_end)
        self._marked.add(key)
        self._table.track_leases(self)
        return lease

    def is_held(self, key: bytes, token: bytes) -> bool:
        """Return whether a token is that of the key's lease."""
        lease = self._leases.get(key)
        return lease is not None and lease.token == token

    def discard(self, key: bytes) -> None:
        """End the lease on a key, if it has one."""
        lease = self._leases.pop(key, None) if self._leases else None
        if lease is None:
            return
        self._marked.remove(key)
        if not self._leases:
            self._table.track_leases(None)
            self._tags.clear()
        if lease.on_end is not None:
            lease.on_end()

    def clear(self) -> None:
        """End all leases."""
        for key in list(self._leases):
            self.discard(key)

    def retain(self, owned: Sequence[int] | None) -> None:
        """End the leases outside the slots that are marked 1. None stands for all slots."""
        if owned is not None and not all(owned[slot] for slot in self._marked):
            for key in [key for key in self._leases if not owned[slot_of(key)]]:
                self.discard(key)

    def invalidate_tags(self, tags: Iterable[bytes]) -> None:
        """Prevent the current leases from filling a value with one of these tags."""
        if self._leases:
            oldest = next(iter(self._leases.values()))
            self._tags.add(tags, self._granted, FILL_LEASE_TAGS_MAX_COUNT, keep_from=oldest.number)

    def predates(self, key: bytes, tags: Iterable[bytes]) -> bool:
        """Return whether the lease on a key may be older than the last invalidation of one of these tags."""
        return self._leases[key].number <= self._tags.latest(tags)
