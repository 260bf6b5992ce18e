"""Rewrites future stamps after a fast clock was corrected (docs/internals/replication.md, "Clock skew").

Other nodes refuse stamps that are too far ahead, and this one would go on to give such, for its stamps never go back. So those that
it has given go: nobody else has them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hypercache.slots import slots_in
from hypercache.store.replica import MS_SHIFT
from hypercache.store.slot_ops import Slotwise

if TYPE_CHECKING:
    from hypercache.store.operation_log import OperationLog

_AGO: Final = 40 * 366 * 24 * 3_600_000 << MS_SHIFT
"""Forty years: a stamp that is made earlier by this is before all that are given today, and keeps its place among its like."""


class Corrected(Slotwise):
    """Records whose stamps can be corrected; the base of `hypercache.store.Store`, which documents it."""

    __slots__ = ()

    operation_log: OperationLog

    def correct(self, limit: int, *, anew: bool) -> int:
        """Lower the store's stamps to a limit; new ones follow the clock again.

        No other node has taken a stamp above ``limit``. ``anew`` rewrites such records and deletions, and tells others of them, in
        slots whose primary this node is: a primary has the latest state. In other slots, and without ``anew`` in all, they give way
        to what the primary has. Returns how many had such stamps.
        """
        table, buried, owned = self.table, self._tombstones, self.owned
        # To ask for these has an earlier flush take what is left for it, by the floor that it had.
        self.slots_in_use()
        slots = list(slots_in(self.slots_shown()))
        table.turn_back(table.now_ms << MS_SHIFT)
        self.floor = _ago(self.floor, limit)
        buried.forget_marks_above(limit)
        self.operation_log.clear()
        if self._histories is not None:
            self._histories.clear()
        late: list[tuple[int, bytes]] = []
        for slot in slots:
            latest = max([stamp for _, stamp in self.slot_summary(slot)], default=0)
            if latest <= limit:
                table.observe(latest)
                continue
            for key in self.slot_keys(slot):
                stamp = table.stamp_of(key) or buried.get(slot, key)
                if stamp > limit:
                    late.append((slot, key))
                else:
                    table.observe(stamp)
        for slot, key in late:
            self._restamp(slot, key, limit, anew=anew and (owned is None or bool(owned[slot])))
        return len(late)

    def _restamp(self, slot: int, key: bytes, limit: int, *, anew: bool) -> None:
        table, buried = self.table, self._tombstones
        held = table.stamp_of(key)
        stamp = table.next_stamp() if anew else _ago(held or buried.get(slot, key), limit)
        if held:
            table.retime(key, table.deadline(key) or 0, stamp)
        else:
            buried.bury(slot, key, stamp, evicted=key in buried.evicted)
        if anew and self.dirty is not None:
            self.dirty[key] = 0


def _ago(stamp: int, limit: int) -> int:
    """Return a stamp that is above a limit as one of long ago."""
    while stamp > limit:
        stamp = max(1, stamp - _AGO)
    return stamp
