"""What the buffers of a process may take of its memory limit (docs/internals/memory.md#buffers)."""

from hypercache.limits import UNLIMITED_BYTES
from hypercache.listeners import Listeners


class MemoryShare:
    """The answers of a process without a limit. `hypercache.roles._memory.budget.MemoryBudget` gives those of one with a limit.

    Attributes:
        space_bytes: the `room` of the empty process.
        buffer_bytes: what one buffer may hold. It follows the free memory, so the buffers together cannot exceed that.
        is_exhausted: whether the last check has found no `room`.
        purging: called when caches must return their memory.
    """

    def __init__(self) -> None:
        self.space_bytes = self.buffer_bytes = UNLIMITED_BYTES
        self.is_exhausted = False
        self.purging: Listeners[[]] = Listeners()

    def room(self) -> int:
        """Measure how much the process may grow before it pauses clients or ends a consumer."""
        return UNLIMITED_BYTES

    def fits(self, size: int) -> bool:
        """Return whether the process may allocate ``size`` more bytes."""
        return True

    def may_fit(self, size: int) -> bool:
        """Return whether it could, if only its keys took memory."""
        return True

    def allows_another(self, size: int) -> bool:
        """Count a message that has been encoded, and return whether a further one fits. It measures only once per MiB."""
        return True

    def promised_bytes(self) -> int:
        """Return the memory that the large requests of clients will need once they have arrived."""
        return 0
