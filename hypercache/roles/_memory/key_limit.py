"""The rule that derives a limit on the stores from the resident memory. It does no I/O.

The memory of other consumers, and what defragmentation can free, does not lower the limit. After a save was cancelled for lack of
memory, the keys leave as much room as that save held, until one succeeds.
"""

from math import inf
from typing import TYPE_CHECKING

from hypercache.roles._memory._limits import (
    KEY_LIMIT_DELAY_SECONDS,
    KEY_LIMIT_MIN_BYTES,
    KEY_LIMIT_STEP_BYTES,
    KEY_LIMIT_WINDOW_SECONDS,
)

if TYPE_CHECKING:
    from hypercache.roles._memory.levels import Levels


class KeyLimit:
    """Lets the keys take the memory that nothing else needs, up to `Levels.target`.

    An eviction may return no memory to the system. So the limit falls only when the process stays above its previous peak:
    byte for byte up to `Levels.ceiling`, and from there in proportion, to reach 0 at `Levels.limit`.

    *Lasting* memory is the resident memory less what defragmentation or the end of a consumer would free.

    Attributes:
        bytes: the limit; 0 while the process is far from its budget.
    """

    def __init__(self, levels: Levels) -> None:
        self.bytes = 0
        self._levels = levels
        self._peak = 0  # the lasting memory at the last cut; 0 if it has been below the target since
        # Since when the lasting memory has been above that peak and `Levels.high`, and its lowest value meanwhile.
        self._above_since, self._lowest = inf, 0
        self._peak_used = 0  # the most that the stores have used under this limit
        self._recent = (0, 0)  # the highest resident memory in the previous and the current window
        self._window_ends_at = -inf
        self._is_shrinking = False  # whether the stores have yet to reach the limit that `shrink` has set

    def shrink(self, lasting: int, used: int, empty: int) -> None:
        """Set the first limit of a process whose budget has been lowered below its memory. ``empty`` is its size without keys."""
        if lasting > max(self._levels.target, empty):
            self.bytes = max(KEY_LIMIT_MIN_BYTES, used * (self._levels.target - empty) // (lasting - empty))
            self._is_shrinking = True

    def would_fall(self, now: float, lasting: int) -> bool:
        """Return whether `lower` is due. The caller first returns free memory to the system, and measures again."""
        if not self.bytes:
            return lasting > self._levels.near
        if self._is_shrinking or lasting <= max(self._levels.high, self._peak + KEY_LIMIT_STEP_BYTES):
            self._above_since = inf
            return False
        if self._above_since == inf:
            self._above_since, self._lowest = now, lasting
        self._lowest = min(self._lowest, lasting)
        return now >= self._above_since + KEY_LIMIT_DELAY_SECONDS

    def lower(self, now: float, lasting: int, used: int) -> None:
        """Set the first limit, or cut it for the growth above the previous peak. ``used`` is the memory of the stores."""
        levels = self._levels
        self._peak_used = max(self._peak_used, used)
        if not self.bytes:
            self.bytes = max(KEY_LIMIT_MIN_BYTES, used + levels.target - min(lasting, levels.target))
        if not self.would_fall(now, lasting):
            return
        lasting, self._above_since = self._lowest, inf
        limit = min(self.bytes, self._peak_used) - (lasting - (self._peak or levels.target))
        if lasting > levels.ceiling:
            limit = limit * max(0, levels.limit - lasting) // max(1, levels.limit - max(self._peak, levels.ceiling))
        self.bytes, self._peak = max(KEY_LIMIT_MIN_BYTES, limit), lasting

    def relax(self, now: float, resident: int, used: int) -> None:
        """Raise or lift the limit as far as the recent resident memory allows. That includes the consumers."""
        if now >= self._window_ends_at:
            self._recent, self._window_ends_at = (self._recent[1], 0), now + KEY_LIMIT_WINDOW_SECONDS
        self._recent = self._recent[0], max(self._recent[1], resident)
        levels, recent = self._levels, max(self._recent)
        self._peak_used = max(self._peak_used, used)
        if resident <= levels.high or used <= self.bytes + KEY_LIMIT_STEP_BYTES:
            self._is_shrinking = False
        if resident <= levels.high:
            self._above_since = inf
        if resident < levels.near - levels.margin:
            self.bytes = self._peak = self._peak_used = 0
        elif self.bytes and recent < levels.target:
            self._peak = 0
            if (limit := used + levels.target - recent) >= self.bytes + KEY_LIMIT_STEP_BYTES:
                self.bytes = limit
