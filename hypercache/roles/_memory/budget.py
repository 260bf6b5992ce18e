"""Compares the resident memory of a process with its limit, and acts on the result."""

from collections import Counter
from typing import TYPE_CHECKING, Protocol, override

from hypercache.limits import UNLIMITED_BYTES
from hypercache.listeners import Listeners
from hypercache.memory_share import MemoryShare
from hypercache.roles._memory._limits import (
    BUFFER_MARGIN_SHARE,
    BUFFER_MIN_BYTES,
    BUFFER_ROOM_SHARE,
    CHECK_MAX_SECONDS,
    CHECK_MIN_SECONDS,
    DEFRAG_CRITICAL_SECONDS,
    DEFRAG_URGENT_SECONDS,
    GROWTH_BYTES_PER_SECOND,
    KEY_LIMIT_MIN_BYTES,
    MEASURING_GROWTH_MIN_BYTES,
    MEASURING_TIME_SHARE,
    MESSAGE_COPIES_COUNT,
    MESSAGES_UNCHECKED_BYTES,
    URGENT_TIME_SHARE,
)
from hypercache.roles._memory.consumers import of_clients
from hypercache.roles._memory.key_limit import KeyLimit
from hypercache.roles._memory.levels import levels_for

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.net.resp_server._client_memory import ClientMemory
    from hypercache.roles._memory.consumers import Consumer
    from hypercache.store import Keyspace


class Allocators(Protocol):
    """The memory of the process."""

    def resident_bytes(self) -> int:
        """Return the resident memory."""

    def fragmented_bytes(self) -> int:
        """Return how much of it `defragment` can free."""

    def defragment(self, seconds: float, min_bytes: int) -> None:
        """Move data together for some time, if that can free ``min_bytes``."""

    def purge(self) -> None:
        """Return all free memory to the system."""


class MemoryBudget(MemoryShare):
    """The budget of one process (`hypercache.net.resp_server._client_memory.ProcessMemory`).

    Args:
        limit: in bytes. With 0, only ``maxmemory-clients`` is enforced.
        clients: None for a role without a client port.
        sources: each yields consumers other than the clients.
        timer: returns seconds.
        reserved_bytes: returns the memory that the keys must leave to a consumer that has to succeed.

    Attributes:
        held: by `Consumer.kind`, the bytes at the last measurement.
        checked_near: called after each check above `Levels.near`.
        interval: the seconds after which the next check is due.
    """

    def __init__(
        self,
        limit: int,
        keyspace: Keyspace,
        clients: ClientMemory | None,
        sources: Sequence[Callable[[], Iterable[Consumer]]],
        *,
        allocators: Allocators,
        timer: Callable[[], float],
        reserved_bytes: Callable[[], int] = int,
    ) -> None:
        super().__init__()
        self.empty_bytes = allocators.resident_bytes()
        self.held: Counter[str] = Counter()
        self.interval = CHECK_MAX_SECONDS
        self.checked_near: Listeners[[]] = Listeners()
        self._keyspace = keyspace
        self._clients = clients
        self._sources = sources
        self._allocators = allocators
        self._timer = timer
        self._reserved_bytes = reserved_bytes
        self._unchecked_bytes = 0  # of `allows_another`
        self._clients_room = 0  # how much more ``maxmemory-clients`` allowed at the last measurement
        self._measured = 0  # the resident memory besides the keys at that time
        self._measured_at = self._measuring_seconds = 0.0
        self._next_purge_at = 0.0
        self._purged = 0  # the resident memory after the last purge
        self._has_ended = False  # whether the last check has ended a consumer
        self._set_limit(limit)

    def resize(self, limit: int) -> None:
        """Change the limit. If the process is above the new one, the keys get their proportional part of it at once."""
        self._set_limit(limit)
        if self._allocators.resident_bytes() > self.levels.target:
            self._purge(is_forced=True)
            self.measure()
            self._key_limit.shrink(self._lasting(self._allocators.resident_bytes()), self._keyspace.used_bytes(), self.empty_bytes)
        if not limit:
            self._keyspace.limit_by_budget(0)
            if self._clients is not None:
                self._clients.share(UNLIMITED_BYTES, UNLIMITED_BYTES)
        self.check()

    def _set_limit(self, limit: int) -> None:
        self.limit = limit
        self.levels = levels = levels_for(limit or UNLIMITED_BYTES, self.empty_bytes)
        self._key_limit = KeyLimit(levels)
        self.space_bytes = levels.paused - self.empty_bytes

    def check(self) -> None:
        """Measure the process, and bring it back within its limits."""
        levels, has_client_limit = self.levels, self._clients is not None and self._clients.limit > 0
        if not (self.limit or has_client_limit):
            self.interval = CHECK_MAX_SECONDS
            self._share(0)
            return
        resident, used = self._allocators.resident_bytes(), self._keyspace.used_bytes()
        fragmented, reserved = self._allocators.fragmented_bytes() if resident > levels.near else 0, self._reserved_bytes()
        self._key_limit.relax(self._timer(), resident - fragmented + reserved, used + reserved)
        if self._has_ended or resident > levels.high:
            resident = self._reclaim(resident)
        if self._is_measuring_due(resident, used, is_wanted=has_client_limit or resident > levels.near):
            self._end_largest(self.measure(), resident)
            self._measured = resident - used
        # An ended consumer may free its memory only in the next iteration.
        if resident > levels.near and not self._has_ended:
            self._lower_key_limit(resident, used)
            self.checked_near()
        key_limit = self._key_limit.bytes
        self._keyspace.limit_by_budget(key_limit and max(KEY_LIMIT_MIN_BYTES, key_limit - reserved))
        self._share(resident)
        room = min(levels.top - resident, self._clients_room if has_client_limit else UNLIMITED_BYTES)
        self.interval = min(max(room / 2 / GROWTH_BYTES_PER_SECOND, CHECK_MIN_SECONDS), CHECK_MAX_SECONDS)

    @override
    def room(self) -> int:
        return self.levels.paused - self._allocators.resident_bytes() if self.limit else UNLIMITED_BYTES

    @override
    def allows_another(self, size: int) -> bool:
        self._unchecked_bytes += size
        if self._unchecked_bytes >= MESSAGES_UNCHECKED_BYTES:
            if not self.fits(MESSAGE_COPIES_COUNT * size + self.levels.margin // 2):
                return False
            self._unchecked_bytes = 0
        return True

    @override
    def promised_bytes(self) -> int:
        return 0 if self._clients is None else self._clients.requests.promised_bytes()

    def fits(self, size: int) -> bool:
        """Return whether the process may allocate ``size`` more bytes."""
        if not self.limit or self._allocators.resident_bytes() + size <= self.levels.top:
            return True
        return self._purge() and self._allocators.resident_bytes() + size <= self.levels.top

    def may_fit(self, size: int) -> bool:
        """Return whether it could, if only its keys took memory."""
        # The keys can count for more than is resident, as with the empty pages of a filter.
        return self.empty_bytes + self._keyspace.used_bytes() + size <= self.levels.top or self.fits(size)

    def measure(self) -> list[Consumer]:
        """Enforce ``maxmemory-clients``, update `held`, and return the consumers."""
        began = self._timer()
        consumers = [each for source in self._sources for each in source()]
        if self._clients is not None:
            sizes = self._clients.sizes()
            self._clients_room = self._clients.enforce(sizes)
            consumers += of_clients(self._clients, sizes)
        self.held.clear()
        for each in consumers:
            self.held[each.kind] += each.size
        self._measured_at = self._timer()
        self._measuring_seconds = self._measured_at - began
        return consumers

    def _is_measuring_due(self, resident: int, used: int, *, is_wanted: bool) -> bool:
        """Return whether to measure the consumers, which takes time in proportion to the clients."""
        self._measured = min(self._measured, resident - used)
        if resident - used - self._measured > min(self.levels.margin // 4, max(self._clients_room, MEASURING_GROWTH_MIN_BYTES)):
            return True
        share = URGENT_TIME_SHARE if resident > self.levels.ceiling else MEASURING_TIME_SHARE
        return is_wanted and self._timer() >= self._measured_at + share * self._measuring_seconds

    def _reclaim(self, resident: int) -> int:
        """Return free memory to the system, and the new resident memory. The time that this takes also slows down the writers."""
        levels = self.levels
        if resident > levels.ceiling:
            self._allocators.defragment(DEFRAG_CRITICAL_SECONDS, levels.margin // 8)
        elif resident > levels.high:
            self._allocators.defragment(DEFRAG_URGENT_SECONDS * (resident - levels.high) / levels.margin, levels.margin // 4)
        # The copies of large values leave free blocks behind within milliseconds.
        self._purge(is_forced=self._has_ended or resident > self._purged + levels.margin // 4)
        self._has_ended = False
        return self._allocators.resident_bytes()

    def _purge(self, *, is_forced: bool = False) -> bool:
        """Return all free memory to the system. Return False if that would take too much of the time."""
        began = self._timer()
        if began < self._next_purge_at and not is_forced:
            return False
        self.purging()
        self._allocators.purge()
        self._purged = self._allocators.resident_bytes()
        self._next_purge_at = began + URGENT_TIME_SHARE * (self._timer() - began)
        return True

    def _end_largest(self, consumers: list[Consumer], resident: int) -> None:
        """Above the ceiling, end consumers until that should free enough. A small total is normal, and keys give way to it."""
        levels, expected = self.levels, sum([each.expected for each in consumers])
        if resident + expected <= levels.ceiling:
            return
        excess = resident + expected - levels.paused
        left = sum([each.size + each.expected for each in consumers if each.end is not None])
        for each in sorted(consumers, key=lambda each: (each.is_spared, -each.size - each.expected)):
            if each.end is not None and excess > 0 and left > levels.margin // 4:
                each.end()
                self._has_ended = True
                excess -= each.size + each.expected
                left -= each.size + each.expected

    def _lower_key_limit(self, resident: int, used: int) -> None:
        now = self._timer()
        if self._key_limit.would_fall(now, self._lasting(resident)) and (self._purge() or resident > self.levels.ceiling):
            self._key_limit.lower(now, self._lasting(self._allocators.resident_bytes()), used)

    def _lasting(self, resident: int) -> int:
        return resident - self._allocators.fragmented_bytes() - self.held.total()

    def _share(self, resident: int) -> None:
        room = self.levels.paused - resident
        self.buffer_bytes = max(room // BUFFER_ROOM_SHARE, self.levels.margin // BUFFER_MARGIN_SHARE, BUFFER_MIN_BYTES)
        self.is_exhausted = room <= 0
        if self._clients is None:
            return
        if self.limit:
            self._clients.share(max(0, room), max(0, self.levels.top - resident))
        else:
            self._clients.divide()
