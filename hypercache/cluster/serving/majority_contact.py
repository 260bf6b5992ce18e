"""Tells whether this node has contact with a majority of the voters, without which the others may replace it."""

from math import inf
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Collection


class MajorityContact:
    """The contact lasts for ``silence`` seconds after the last traffic with a majority.

    ``last_contact`` returns the clock time at which traffic with a member last flowed both ways; None if it is not linked.
    """

    def __init__(
        self, own_id: int, voters: Callable[[], Collection[int]], last_contact: Callable[[int], float | None], silence: float
    ) -> None:
        self._own_id = own_id
        self._voters = voters
        self._last_contact = last_contact
        self._silence = silence
        self._times: dict[int, float] = {}  # by other voter, its last contact; it outlasts the link

    def until(self, now: float) -> float:
        """Return the time at which the contact ends; infinity if this node needs none. A new voter counts from ``now``."""
        voters = self._voters()
        self._times = {node: self._last_contact(node) or self._times.get(node, now) for node in voters if node != self._own_id}
        needed = len(voters) // 2 + 1 - (self._own_id in voters)
        if not 0 < needed <= len(self._times):
            return inf
        return sorted(self._times.values())[-needed] + self._silence
