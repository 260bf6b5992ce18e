"""Raises a cluster that is below the lowest level at which this release serves it (docs/internals/formats.md).

Until then a node only takes part in Raft. Its reconciler does not run, so the cluster state records neither its restart nor a
failure. To the stores, the whole old log is a replay that precedes an ordinary restart of all nodes.
"""

from typing import TYPE_CHECKING, Final

from twisted.logger import Logger

from hypercache.cluster_state.commands import proposal
from hypercache.cluster_state.feature_level import lowest_level, raise_of_old_data
from hypercache.errors import HyperCacheError
from hypercache.net.reactor.periodic import PeriodicTask

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster_state.feature_level import Announcement
    from hypercache.cluster_state.state import ControlState
    from hypercache.persistence.identity import Identity
    from hypercache.raft_driver.driver import Consensus

_log = Logger()
_CHECK_SECONDS: Final = 0.02


class LevelRaise:
    """Proposes the raise while this node leads.

    Calls ``done`` once the data directory has the level, at once if it has. Calls ``interrupt`` if a raise becomes necessary later,
    because an older member has created a `quorum` store, or this node's log lacked one. ``done`` then follows again.
    """

    def __init__(
        self,
        identity: Identity,
        consensus: Consensus,
        *,
        state: Callable[[], ControlState],
        announced: Callable[[], Mapping[int, Announcement]],
        obstacle: Callable[[], str],
        done: Callable[[], None],
        interrupt: Callable[[], None],
        clock: IReactorTime,
    ) -> None:
        self._identity = identity
        self._consensus = consensus
        self._state = state
        self._announced = announced
        self._obstacle = obstacle  # returns what the raise waits for
        self._logged = ""
        self._done = done
        self._interrupt = interrupt
        self._is_done = False
        self._periodic = PeriodicTask(self._check, clock)

    def start(self) -> None:
        """Start the periodic check."""
        if self._identity.needs_raise:
            self._periodic.start(_CHECK_SECONDS)
        else:
            self._end()

    def follow(self, state: ControlState) -> None:
        """Follow a change of the cluster state. One that lacks this boot is replayed, and its stores may have been dropped."""
        own = state.members.get(self._identity.node_id)
        if own is not None and own.boot == self._identity.boot:
            self._identity.lowest_level = lowest_level(state)
            if self._identity.needs_raise:
                self._periodic.start(_CHECK_SECONDS, now=False)

    def stop(self) -> None:
        """Stop the periodic check."""
        self._periodic.stop()

    def _end(self) -> None:
        self.stop()
        if not self._is_done:
            self._is_done = True
            self._done()

    def _check(self) -> Deferred[object] | None:
        if not self._identity.needs_raise:
            self._end()
            return None
        if self._is_done:
            self._is_done = False
            self._interrupt()
        if (obstacle := self._obstacle()) != self._logged:
            self._logged = obstacle
            _log.info("the raise of the feature level waits for {obstacle}", obstacle=obstacle)
        raft = self._consensus.raft
        # Until an entry of this term is applied, the state may lack members.
        if not self._consensus.leads or raft.log.term_of(raft.log.applied) != raft.term:
            return None
        self._identity.lowest_level = lowest_level(self._state())
        command = raise_of_old_data(self._state(), self._announced())
        if command is None:
            return None
        # The next check repeats a proposal that has failed.
        return self._consensus.propose(proposal(command)).addErrback(lambda failure: failure.trap(HyperCacheError))
