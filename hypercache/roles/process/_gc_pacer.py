"""Keeps the collections of Python's garbage collector short in a node whose data has millions of tracked objects."""

import gc
from typing import TYPE_CHECKING, Final

from hypercache.roles.process._limits import (
    GC_FULL_AFTER_COUNT,
    GC_FULL_EXCESS_MIN_BYTES,
    GC_FULL_EXCESS_PERCENT,
    GC_YOUNG_SECONDS,
)

if TYPE_CHECKING:
    from collections.abc import Callable

_NEVER: Final = 2**31 - 1


class GcPacer:
    """Corrects two rules of the collector.

    - It counts allocations less deallocations. So the young generations grow without limit while new values replace old ones.
    - It visits all objects once a quarter of them are new, although the data has no cycles.

    Args:
        timer: returns seconds.
        used_bytes: returns the size of the data.
        excess_bytes: returns the resident memory beyond the data and the size of the empty node.
    """

    def __init__(self, *, timer: Callable[[], float], used_bytes: Callable[[], int], excess_bytes: Callable[[], int]) -> None:
        self._timer = timer
        self._used_bytes = used_bytes
        self._excess_bytes = excess_bytes
        self._young_seconds = 0.0  # of the latest collection of generation 1, and of those of generation 0 since
        self._used = 0  # at the latest tick
        self._vacated = 0  # the part of the excess that removed data explains. It is free, or is being freed in steps

    def tick(self) -> None:
        """Collect the young objects, and all objects only if that could free much. Call this periodically."""
        if not gc.isenabled():
            return
        began, generation = self._timer(), int(self._young_seconds >= GC_YOUNG_SECONDS)
        gc.collect(generation)
        # After a slow collection of generation 1, the next tick has one too, so that no object is visited twice.
        self._young_seconds = self._timer() - began + (0 if generation else self._young_seconds)
        gc.set_threshold(*gc.get_threshold()[:2], _NEVER)
        before, self._used = self._used, self._used_bytes()
        self._vacated = max(0, self._vacated + before - self._used)
        if generation and gc.get_count()[2] >= GC_FULL_AFTER_COUNT:
            excess = self._excess_bytes()
            if excess - self._vacated > max(GC_FULL_EXCESS_MIN_BYTES, self._used * GC_FULL_EXCESS_PERCENT // 100):
                gc.collect()
            self._vacated = min(self._vacated, excess)
