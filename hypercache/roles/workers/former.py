"""Removes a proxy's former workers from the cluster, after ``proxy.workers`` was lowered.

If a whole proxy is removed, it stops its workers, and the leader removes them once they are down. A worker that is removed
deletes its data directory and exits, and its successor joins as a new member.
"""

from typing import TYPE_CHECKING

from twisted.logger import Logger

from hypercache.cluster_state.state import ControlState, MemberState, NodeKind
from hypercache.cluster_state.worker_ids import worker_number
from hypercache.roles.workers._limits import WORKER_REMOVAL_RETRY_SECONDS

if TYPE_CHECKING:
    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hypercache.cluster.control.observer import ClusterObserver
    from hypercache.resp.contracts import ClusterMembers

_log = Logger()


class FormerWorkers:
    """Requests the removal of each member that is a worker of this proxy with a number above `count`, until it is gone."""

    def __init__(self, proxy_id: int, observer: ClusterObserver, members: ClusterMembers, clock: IReactorTime) -> None:
        self.count = 0  # the number of current workers
        self._proxy_id = proxy_id
        self._observer = observer
        self._members = members
        self._clock = clock
        self._retry: IDelayedCall | None = None
        observer.applied.subscribe(self._state_changed)

    def stop(self) -> None:
        """Send no more requests."""
        if self._retry is not None and self._retry.active():
            self._retry.cancel()

    def _state_changed(self, before: ControlState, after: ControlState) -> None:
        if self._retry is None and before.members.keys() != after.members.keys():
            self._remove()

    def _remove(self) -> None:
        self._retry = None
        proxies = [each for each in self._observer.state.members.values() if each.node_type == NodeKind.PROXY]
        former = [each for each in proxies if worker_number(self._proxy_id, each.node_id) > self.count]
        for member in former:
            if member.state is not MemberState.LEAVING:
                _log.info("removing the former worker {name} from the cluster", name=member.name)
                self._members.remove(member.node_id, lambda reply: None)
        if former:
            self._retry = self._clock.callLater(WORKER_REMOVAL_RETRY_SECONDS, self._remove)
