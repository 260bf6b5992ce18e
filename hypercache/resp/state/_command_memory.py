"""Admits a command only if the memory that it declares is free (docs/internals/memory.md#commands)."""

from array import array
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.limits import REPLY_UNCHECKED_BYTES, UNLIMITED_BYTES, UNMEASURED_MAX_BYTES
from hypercache.resp._limits import SCRIPT_ROOM_MIN_BYTES, SCRIPT_ROOM_SHARE
from hypercache.resp.metadata.allocations import ENCODED_COPIES_COUNT, is_encoded

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.contracts import KeyspaceLike
    from hypercache.resp.metadata.allocations import Allocates

COMMAND_DOES_NOT_FIT: Final = "OOM the command needs more than the free memory (memory.limit)"


class CommandMemory:
    """Counts what commands allocate between two checks of the budget. It admits everything until the first check.

    Attributes:
        is_limited: whether the process has a budget.
        script_room: one number, from which the Lua allocator subtracts: the bytes that scripts may allocate until the next check.
    """

    def __init__(self) -> None:
        self.is_limited = False
        self.script_room = array("q", [UNLIMITED_BYTES])
        self._fits: Callable[[int], bool] = lambda size: True
        self._keyspace: KeyspaceLike | None = None
        self._used = 0  # the memory of the stores at the last check
        self._unmeasured = 0  # what was admitted since the process was last measured
        self._proposed = 0  # what was admitted to a Raft log since the last check, and may not have run yet

    def checked(self, keyspace: KeyspaceLike, free: int, fits: Callable[[int], bool]) -> None:
        """Take the result of a check. ``fits`` measures the process, and returns whether it may allocate some bytes."""
        self.is_limited = free != UNLIMITED_BYTES
        self.script_room[0] = max(free // SCRIPT_ROOM_SHARE, SCRIPT_ROOM_MIN_BYTES)
        self._keyspace, self._fits = keyspace, fits
        self._used, self._proposed = keyspace.used_bytes(), 0

    def admits(self, allocates: Allocates, store: Any, request: list[bytes], unmeasured: int = 0) -> bool:
        """Return whether a request may run now. ``unmeasured`` is what the compiled engine has admitted by itself."""
        size = allocates.estimate(store, request)
        if allocates.is_stored:
            self._unmeasured += unmeasured
        elif size <= REPLY_UNCHECKED_BYTES:
            # A full node still serves reads and deletions.
            return True
        return self.admits_bytes(size, store)

    def admits_proposal(self, allocates: Allocates, store: Any, request: list[bytes]) -> bool:
        """Like `admits`, for a write that enters a Raft log. No member may refuse it later."""
        if not self.is_limited:
            return True
        size = allocates.estimate(store, request)
        if not allocates.is_stored:
            return size <= REPLY_UNCHECKED_BYTES or self.admits_bytes(size, store)
        is_admitted = self.admits_bytes(size, store)
        self._proposed += size * is_admitted
        return is_admitted

    def admits_bytes(self, size: int, store: Any) -> bool:
        """Return whether a command on a store may allocate ``size`` bytes."""
        self._unmeasured += size
        if not self.is_limited or self._unmeasured <= UNMEASURED_MAX_BYTES:
            return True
        if not self._fits(size + self._expected_bytes(size, store)):
            return False
        self._unmeasured = 0
        return True

    def require(self, size: int, store: Any) -> None:
        """Raise CommandError unless `admits_bytes`. It is for a command that learns the size only while it runs."""
        if size > REPLY_UNCHECKED_BYTES and not self.admits_bytes(size, store):
            raise CommandError(COMMAND_DOES_NOT_FIT)

    def _expected_bytes(self, size: int, store: Any) -> int:
        """Return what earlier writes have yet to allocate. A small command does not give way to the values that are being sent."""
        assert self._keyspace is not None
        if not is_encoded(store):
            return self._proposed
        unsent = max(0, self._keyspace.used_bytes() - self._used)
        if size > UNMEASURED_MAX_BYTES:
            unsent += sum([each.frozen_bytes() for each in self._keyspace.all_stores()])
        return self._proposed + ENCODED_COPIES_COUNT * unsent
