"""The Raft log for client commands that change the cluster state: a proposal ends when every live member has applied it."""

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from hypercache.cluster.clients.barrier import ClusterBarrier

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.control.control_plane import ControlPlane
    from hypercache.serving import Verdict
    from hypercache.wire.messages import Barrier


class ConfirmedLog:
    """Adds a cluster barrier to each proposal (`hypercache.raft_stores.gateway.Log`)."""

    def __init__(self, plane: ControlPlane, clock: IReactorTime, heartbeat: float) -> None:
        self._plane = plane
        self.barrier = ClusterBarrier(clock, heartbeat, self._catch_up)

    def propose(self, data: bytes, admit: Callable[[], Verdict] | None = None) -> Deferred[bytes]:
        """Propose an entry. The Deferred fires with its result once the live nodes and proxies have applied it."""
        return self._plane.propose(data, admit).addCallback(self._confirm)

    def read(self) -> Deferred[None]:
        """Fire when the applied state is safe for a linearizable read."""
        return self._plane.read()

    def turn(self) -> None:
        """Process the pending proposals and reads now."""
        self._plane.turn()

    def _confirm(self, result: bytes) -> bytes | Deferred[bytes]:
        if not self.barrier.has_peers:
            return result
        confirmed: Deferred[bytes] = Deferred()
        plane = self._plane
        self.barrier.wait(lambda: confirmed.callback(result), index=plane.control_index, version=plane.state.version)
        return confirmed

    def _catch_up(self, request: Barrier, done: Callable[[], None]) -> None:
        if self._plane.applied >= request.index and self._plane.state.version >= request.version:
            done()
        else:
            # The entry is committed, so a linearizable read includes it. If the read fails, the sender has stopped waiting.
            self._plane.read().addBoth(lambda _: done())
