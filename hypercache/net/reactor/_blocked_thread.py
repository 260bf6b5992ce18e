"""Finds out, from another thread, whether a thread waits for a disk that does not respond. It needs Linux."""

from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

_CHECK_SECONDS: Final = 0.1
_BLOCKED_CHECKS: Final = 8
"""With the default of ``cluster.failover_after``, a node is replaced after 2 s, as it is after an fsync of that length."""

_UNINTERRUPTIBLE: Final = "D"


class BlockedThread:
    """Watches the thread with a kernel id. It is *blocked* if it stays in one uninterruptible sleep."""

    def __init__(self, native_id: int) -> None:
        self._directory = Path(f"/proc/self/task/{native_id}")
        self._checked_at = -inf
        self._sleep = ""  # identifies the sleep at the last check; empty for none
        self._checks = 0  # that have found it. Time would also pass while the whole process is frozen.

    def has_become_blocked(self, late_since: float, now: float) -> bool:
        """Return True once for each such sleep. Call it frequently while the thread is late."""
        if now - max(late_since, self._checked_at) < _CHECK_SECONDS:
            return False
        before, self._sleep, self._checked_at = self._sleep, self._current_sleep(), now
        self._checks = self._checks + 1 if self._sleep == before else 1
        return bool(self._sleep) and self._checks == _BLOCKED_CHECKS

    def file(self) -> str:
        """Return the file that the thread's system call accesses; empty if that is unknown."""
        with suppress(OSError, ValueError, IndexError):
            # The first argument of a write, a sync or a truncation is the descriptor.
            descriptor = int((self._directory / "syscall").read_text().split()[1], 16)
            return str((self._directory / "fd" / str(descriptor)).readlink())
        return ""

    def _current_sleep(self) -> str:
        with suppress(OSError, KeyError):
            lines = (self._directory / "status").read_text(errors="replace").splitlines()
            fields = {name: value.strip() for name, _, value in (each.partition(":") for each in lines)}
            if fields["State"].startswith(_UNINTERRUPTIBLE):
                return fields["voluntary_ctxt_switches"]
        return ""
