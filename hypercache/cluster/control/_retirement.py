"""Before a node stops, it hands its primary roles, its Raft leadership and, as one of two voters, its vote to other nodes."""

from typing import TYPE_CHECKING

from twisted.internet import defer
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from hypercache.cluster._limits import GIVE_UP_VOTE_POLL_SECONDS, GIVE_UP_VOTE_SECONDS, RAFT_RESIGN_SECONDS
from hypercache.cluster_state.pairs import heirs_of_vote
from hypercache.errors import HyperCacheError
from hypercache.limits import STEP_DOWN_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.cluster_state.state import ControlState
    from hypercache.raft_driver.driver import Consensus

_log = Logger()


class Retirement:
    """Implements `ControlPlane.step_back`, `give_up_vote` and `resign`. ``is_reporting_in_sync`` is that of the `Reconciler`."""

    def __init__(
        self, own_id: int, state: Callable[[], ControlState], is_reporting_in_sync: Callable[[], bool], clock: IReactorTime
    ) -> None:
        self._own_id = own_id
        self._state = state
        self._is_reporting_in_sync = is_reporting_in_sync
        self._clock = clock
        self._stepping_back: Deferred[bool] | None = None
        self._resigning: Deferred[None] | None = None

    @property
    def is_stepping_back(self) -> bool:
        """Whether `step_back` was called. This node is not fit to be a primary from then on."""
        return self._stepping_back is not None

    def step_back(self, propose: Callable[[], None] | None) -> Deferred[bool]:
        """Give up the primary roles. ``propose`` proposes the step-down; it is None if there is no leader."""
        done: Deferred[bool] = Deferred()
        self._stepping_back = done
        known = self._state().members.get(self._own_id)
        has_slots = known is not None and (known.may_be_primary or self._is_reporting_in_sync())
        if propose is None or not has_slots or not self._has_successor():
            done.callback(False)
            return done
        done.addTimeout(STEP_DOWN_SECONDS, self._clock).addErrback(_false_on_timeout)
        propose()
        return done

    def members_changed(self) -> None:
        """End the wait of `step_back` if this node has stepped down, or no longer can."""
        done, known = self._stepping_back, self._state().members.get(self._own_id)
        has_stepped_back = known is None or not (known.is_in_sync or self._is_reporting_in_sync())
        # The other nodes may have stepped back first.
        if done is not None and not done.called and (has_stepped_back or not self._has_successor()):
            done.callback(has_stepped_back)

    def _has_successor(self) -> bool:
        return any(each.may_be_primary for each in self._state().members.values() if each.node_id != self._own_id)

    async def give_up_vote(self, reaches: Callable[[int], bool]) -> None:
        """Wait while the leader can take this node's vote away (`hypercache.cluster_state.pairs`), and has not done so."""
        deadline = self._clock.seconds() + GIVE_UP_VOTE_SECONDS
        while self.is_stepping_back and (heirs := heirs_of_vote(self._state(), self._own_id)) and all(map(reaches, heirs)):
            if self._clock.seconds() >= deadline:
                _log.warn("this node stops as one of two voters, so the cluster has no majority until it starts again")
                return
            await deferLater(self._clock, GIVE_UP_VOTE_POLL_SECONDS)

    def resign(self, consensus: Consensus, linked: set[int], sick: Collection[int]) -> Deferred[None]:
        """Transfer this node's leadership to the most up-to-date of the linked voters, and prefer one whose disks are healthy."""
        progress = consensus.raft.progress
        successor = max(linked & progress.keys(), key=lambda node: (node not in sick, progress[node].match, -node), default=0)
        if not successor:
            return defer.succeed(None)
        try:
            consensus.transfer(successor)
        except HyperCacheError as error:
            _log.info("leadership transfer failed: {reason}", reason=error)
            return defer.succeed(None)
        done: Deferred[None] = Deferred()
        self._resigning = done
        done.addTimeout(RAFT_RESIGN_SECONDS, self._clock).addErrback(_ignore_timeout)
        return done

    def leadership_ended(self) -> None:
        """End the wait of `resign`, if there is one."""
        if self._resigning is not None and not self._resigning.called:
            self._resigning.callback(None)


def _ignore_timeout(failure: Failure) -> None:
    """Ignore a timeout: the remaining voters elect a leader themselves."""
    failure.trap(defer.TimeoutError)


def _false_on_timeout(failure: Failure) -> bool:
    failure.trap(defer.TimeoutError)
    return False
