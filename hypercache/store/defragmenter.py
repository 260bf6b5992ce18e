"""Active defragmentation of the compiled core's allocator, and the return of its free memory (docs/internals/memory.md).

The allocator belongs to the process, and each node moves the blocks of its own stores.
"""

import ctypes
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.core import _compiled
from hypercache.limits import DEFRAG_CPU_MAX_PERCENT
from hypercache.store._limits import DEFRAG_RETRY_SECONDS, DEFRAG_THRESHOLD_PERCENT, FREE_MEMORY_KEPT_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from hypercache.core._compiled import Table

_STEP_COUNT: Final = 256
"""Blocks visited per step."""

_MALLOC_TRIM: Final = getattr(ctypes.CDLL(None), "malloc_trim", None)
"""Only glibc has it."""

_COUNTERS: Final = ("hits", "misses", "key_hits", "key_misses")


class SlabUsage(NamedTuple):
    """The allocator's memory, in bytes."""

    allocated: int = 0  # blocks in use
    active: int = 0  # the slabs that hold them
    resident: int = 0  # those slabs, and free memory that was not returned to the system yet
    reclaimable: int = 0  # slabs that defragmentation could empty
    drained: int = 0  # slabs that it has emptied so far

    @property
    def is_fragmented(self) -> bool:
        """Whether a pass is worth its cost."""
        return self.reclaimable > max(FREE_MEMORY_KEPT_BYTES, self.allocated * DEFRAG_THRESHOLD_PERCENT // 100)


def slab_usage() -> SlabUsage:
    """Return the allocator's current memory use."""
    return SlabUsage(*_compiled.slab_usage())


class Defragmenter:
    """Decides when to defragment and to return memory, and does it in steps."""

    def __init__(self) -> None:
        self.is_enabled = True  # ``activedefrag``; free memory is returned either way
        self.cpu_percent = 0  # the share of the time that the running pass may use; 0 if there is none
        self._counters = dict.fromkeys(_COUNTERS, 0)
        self._total_seconds = self._current_seconds = 0.0
        self._was_fragmented = False
        # After a pass that gained little, because the blocks belong to others: the usage then, and when to try again if it changes.
        self._stuck_at: SlabUsage | None = None
        self._retry_at = 0.0

    def steps(self, tables: Callable[[], list[Table]], seconds: Callable[[], float]) -> Iterator[None]:
        """Do the work that is due, and yield after each step. Call this periodically.

        It acts only on memory that was already unused at the previous call, so a workload that soon needs it again costs nothing.
        """
        idle_bytes = _compiled.take_idle_bytes()
        while idle_bytes > FREE_MEMORY_KEPT_BYTES and (purged := _compiled.purge_units()):
            idle_bytes -= purged
            yield
        before = slab_usage()
        was_fragmented, self._was_fragmented = self._was_fragmented, before.is_fragmented
        if self.is_enabled and was_fragmented and before.is_fragmented and before != self._stuck_at and seconds() >= self._retry_at:
            yield from self.defragment(tables(), seconds, lambda usage: usage.is_fragmented)

    def reclaimable_bytes(self) -> int:
        """Return how much memory a pass would free, unless the last one gained little."""
        return slab_usage().reclaimable if self.is_enabled and self._stuck_at is None else 0

    def may_hurry(self, min_bytes: int, now: float) -> bool:
        """Return whether a pass could free ``min_bytes``."""
        return self.is_enabled and now >= self._retry_at and slab_usage().reclaimable >= min_bytes

    def defragment(
        self, tables: list[Table], seconds: Callable[[], float], is_fragmented: Callable[[SlabUsage], bool]
    ) -> Generator[None]:
        """Run one pass, and yield after each step. If it gains little and the result ``is_fragmented``, the next one waits."""
        before = slab_usage()
        self.cpu_percent = max(1, min(DEFRAG_CPU_MAX_PERCENT, 100 * before.reclaimable // max(1, before.allocated)))
        yield from self._run_pass(tables, seconds)
        _compiled.take_idle_bytes()
        after = slab_usage()
        self._stuck_at = None
        if after.drained - before.drained < before.reclaimable // 4 and is_fragmented(after) and self.is_enabled:
            self._stuck_at, self._retry_at = after, seconds() + DEFRAG_RETRY_SECONDS

    def _run_pass(self, tables: list[Table], seconds: Callable[[], float]) -> Iterator[None]:
        began = seconds()
        try:
            while tables and self.is_enabled:
                work = _compiled.Defragmentation(tables.pop())
                while self.is_enabled and work.step(_STEP_COUNT):
                    self._current_seconds = seconds() - began
                    yield
                for name in _COUNTERS:
                    self._counters[name] += getattr(work, name)
                yield
            while _compiled.stop_draining(_STEP_COUNT):
                yield
        finally:
            # The caller has stopped early if any are left.
            while _compiled.stop_draining(_STEP_COUNT):
                pass
            self._total_seconds += seconds() - began
            self._current_seconds = self.cpu_percent = 0

    def purge_slabs(self) -> None:
        """Return all free slabs to the system at once."""
        _compiled.take_idle_bytes()
        while _compiled.purge_units():
            pass

    def purge(self) -> None:
        """Return all free slabs to the system at once, and the free memory of the C heap if its allocator supports that."""
        self.purge_slabs()
        if _MALLOC_TRIM is not None:
            _MALLOC_TRIM(ctypes.c_size_t(0))

    def memory_fields(self) -> dict[str, str | int | float]:
        """Return the fields for INFO's memory section."""
        usage = slab_usage()
        return {
            "active_defrag_running": self.cpu_percent,
            "mem_allocator": "slab",
            "allocator_allocated": usage.allocated,
            "allocator_active": usage.active,
            "allocator_resident": usage.resident,
            "allocator_frag_ratio": f"{1 + usage.reclaimable / max(1, usage.allocated):.2f}",
            "allocator_frag_bytes": usage.reclaimable,
            "allocator_rss_ratio": f"{1 + (usage.resident - usage.active) / max(1, usage.active):.2f}",
            "allocator_rss_bytes": usage.resident - usage.active,
        }

    def stats_fields(self) -> dict[str, int]:
        """Return the fields for INFO's stats section."""
        return {
            **{f"active_defrag_{name}": count for name, count in self._counters.items()},
            "total_active_defrag_time": int(1000 * (self._total_seconds + self._current_seconds)),
            "current_active_defrag_time": int(1000 * self._current_seconds),
        }

    def reset_counters(self) -> None:
        """Reset the statistics, for CONFIG RESETSTAT."""
        self._counters = dict.fromkeys(_COUNTERS, 0)
        self._total_seconds = 0.0
