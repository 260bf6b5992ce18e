"""Elects a new leader as soon as the old one has hung up or is suspected, without the random part of the election timeout."""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hypercache.raft_driver.driver import Consensus

_TURN_SECONDS: Final = 0.04
"""The time between the campaigns of two voters in the first round. It doubles with each round."""

_ROUNDS_COUNT: Final = 4
"""After these rounds, only the election timeout starts campaigns."""


class Succession:
    """Lets the voters campaign in the order of their ids. Pre-vote protects a leader whose messages the others still receive.

    ``reaches`` returns whether a member is linked and not suspected.
    """

    def __init__(self, consensus: Consensus, reaches: Callable[[int], bool], clock: IReactorTime) -> None:
        self._consensus = consensus
        self._reaches = reaches
        self._clock = clock
        self._leader = self._term = 0  # the last leader that this node has known, and its term
        self._has_failed = False
        self._timer: IDelayedCall | None = None

    def check(self) -> None:
        """Follow a change of the leader, the links or the suspects."""
        raft = self._consensus.raft
        if raft.leader and (raft.leader, raft.term) != (self._leader, self._term):
            self._leader, self._term, self._has_failed = raft.leader, raft.term, False
            self.stop()
        had_failed, self._has_failed = self._has_failed, bool(self._leader) and not self._reaches(self._leader)
        if self._has_failed and not had_failed:
            self._schedule(0)

    def stop(self) -> None:
        """Cancel the next campaign."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def _schedule(self, number: int) -> None:
        self.stop()
        raft = self._consensus.raft
        rank = sum(voter < raft.node_id and self._reaches(voter) for voter in raft.configuration.voters)
        turns = rank + 1 if number else rank
        self._timer = self._clock.callLater(turns * _TURN_SECONDS * 2**number, self._campaign, number)

    def _campaign(self, number: int) -> None:
        if not self._reaches(self._leader):
            self._consensus.campaign_if_vacant(self._term)
            if number + 1 < _ROUNDS_COUNT:
                self._schedule(number + 1)
