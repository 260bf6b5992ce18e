"""The levels of resident memory at which a process acts."""

from typing import NamedTuple

from hypercache.roles._memory._limits import MARGIN_MAX_SHARE, MARGIN_MIN_BYTES, MARGIN_SHARE


class Levels(NamedTuple):
    """In bytes, ascending."""

    near: int  # the keys get a limit
    target: int  # a full node settles here
    high: int  # free memory is returned at once, and the limit on keys falls
    paused: int  # clients that do not read their replies are paused
    ceiling: int  # the largest consumers are ended
    top: int  # a request or a reply that would exceed this is refused
    limit: int

    @property
    def margin(self) -> int:
        """What the process may grow above the ceiling until it acts."""
        return self.limit - self.ceiling


def levels_for(limit: int, empty: int) -> Levels:
    """Return the levels for a limit, given the resident memory of the empty process."""
    space = max(0, limit - empty)
    margin = max(space // MARGIN_SHARE, min(MARGIN_MIN_BYTES, space // MARGIN_MAX_SHARE))
    return Levels(*(limit - steps * margin // 2 for steps in (6, 5, 4, 3, 2, 1, 0)))
