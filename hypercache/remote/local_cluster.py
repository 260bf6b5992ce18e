"""This node's own cluster, as the parts of `hypercache.remote` use it."""

from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet.defer import Deferred, DeferredList, fail, maybeDeferred

from hypercache.cluster_state.commands import ChangeRemote, Code, decode_outcome, proposal
from hypercache.cluster_state.losses import are_losses_counted
from hypercache.cluster_state.remotes import covered_stores
from hypercache.errors import BusyError, NotLeaderError, OutcomeUnknownError, RemoteError
from hypercache.remote._limits import REMOTE_FORWARD_WINDOW_BYTES, REMOTE_POLL_SECONDS
from hypercache.remote.channel import Channel
from hypercache.remote.connection import ignore, within
from hypercache.remote.messages import NodeReport, Poll
from hypercache.resp.remotes import HELD, NO_SUCH_REMOTE

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster_state.commands import Command, Outcome
    from hypercache.cluster_state.state import ControlState, Remote
    from hypercache.external_replicas.outbound.placement import Placement
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.raft_stores.gateway import Log
    from hypercache.remote.messages import InternalRequest, Standing
    from hypercache.ring import View


class LocalCluster:
    """The cluster state, its log, and requests to the members. ``serve`` handles the requests to this node itself."""

    def __init__(
        self,
        placement: Placement,
        log: Log,
        *,
        state: Callable[[], ControlState],
        link_to: Callable[[int], PeerLink | None],
        serve: Callable[[InternalRequest], Any],
        clock: IReactorTime,
        wall: Callable[[], float],
    ) -> None:
        self.placement = placement
        self.keyspace = placement.keyspace
        self.ring = placement.ring
        self.state = state
        self.link_to = link_to
        self.clock = clock
        self._log = log
        self._serve = serve
        self._wall = wall
        self._channels: dict[int, Channel] = {}
        self._checked: tuple[ControlState, View, bool] | None = None  # the inputs and the result of `are_losses_counted`

    def now_ms(self) -> int:
        """Return the Unix time by which the stores expire keys. It is that of the other members if this node's clock is wrong."""
        return self.keyspace.adjust_time(int(self._wall() * 1000))

    @property
    def is_current(self) -> bool:
        """Whether this node is in sync and in touch with the majority, and the losses of the copied stores have been counted."""
        ring = self.ring
        return self.placement.is_in_sync and not (ring.is_provisional or ring.suspects) and self._are_losses_counted()

    def _are_losses_counted(self) -> bool:
        state, view = self.state(), self.ring.view
        if self._checked is None or self._checked[0] is not state or self._checked[1] is not view:
            stores = {name for each in state.remotes.values() for name in covered_stores(state, each, self.keyspace.databases)}
            self._checked = state, view, are_losses_counted(state, view, stores)
        return self._checked[2]

    # Members

    def ask(self, node_id: int, request: InternalRequest) -> Deferred[Any]:
        """Send a request to a member, or to this node. The Deferred fails with RemoteError."""
        if node_id == self.ring.own_id:
            return maybeDeferred(self._serve, request)
        link = self.link_to(node_id)
        if link is None:
            self._channels.pop(node_id, None)
            return fail(RemoteError(f"{self.state().name_of(node_id)} is out of reach"))
        channel = self._channels.get(node_id)
        if channel is None or channel.link is not link:
            channel = self._channels[node_id] = Channel(link, self.clock, REMOTE_FORWARD_WINDOW_BYTES)
        return channel.request(msgspec.msgpack.encode(request), may_overtake=isinstance(request, Poll))

    def cache_nodes(self) -> list[int]:
        """Return the cache nodes that are alive."""
        return sorted(each.node_id for each in self.state().members.values() if each.may_vote and each.is_alive)

    async def poll(self, poll: Poll) -> dict[int, NodeReport | None]:
        """Return the report of each of the `cache_nodes`; None for those that do not answer."""
        nodes = self.cache_nodes()
        requests = [within(REMOTE_POLL_SECONDS, self.clock, self.ask(node_id, poll), "timed out") for node_id in nodes]
        for each in requests:
            each.addErrback(ignore, RemoteError)
        reports: dict[int, NodeReport | None] = {}
        for node_id, (is_ok, result) in zip(nodes, await DeferredList(requests, consumeErrors=True), strict=True):
            reports[node_id] = result if is_ok else result.raiseException()
        return reports

    def spread(self, poll: Poll) -> None:
        """Send a poll to the `cache_nodes`, and ignore their reports."""
        for node_id in self.cache_nodes():
            self.ask(node_id, poll).addErrback(ignore, RemoteError)

    # The cluster state

    def remote(self, name: str) -> Remote:
        """Return a remote. Raises RemoteError if there is none."""
        remote = self.state().remotes.get(name)
        if remote is None:
            raise RemoteError(NO_SUCH_REMOTE)
        return remote

    def remote_of(self, peer: Standing) -> Remote:
        """Return this side's record of a pair. Raises RemoteError if there is none."""
        return require_pair(self.state().remotes.get(peer.name), peer.pair_id)

    async def require_pair(self, peer: Standing) -> None:
        """Raise RemoteError unless the cluster knows a pair. A node that replays its log or lags behind cannot tell."""
        remote = self.state().remotes.get(peer.name)
        if remote is None or remote.pair_id != peer.pair_id or not self.is_current:
            await self.read()
        self.remote_of(peer)

    async def read(self) -> None:
        """Catch up with the log. Raises RemoteError."""
        await self._from_log(self._log.read())

    async def propose(self, command: Command) -> Outcome:
        """Return a command's result once the live members have applied it. Raises RemoteError."""
        return decode_outcome(await self._from_log(self._log.propose(proposal(command))))

    async def commit(self, command: Command) -> None:
        """Like `propose`, but a refusal raises RemoteError too."""
        if not (outcome := await self.propose(command)).ok:
            raise RemoteError(outcome.text)

    async def update(self, name: str, change: Callable[[Remote | None], Remote | None]) -> None:
        """Replace a remote's record by a function of it, atomically. Raises RemoteError, as the function may."""
        while True:
            current = self.state().remotes.get(name)
            changed = change(current)
            if changed == current:
                return
            outcome = await self.propose(ChangeRemote(name, current, changed))
            if outcome.ok:
                return
            if outcome.code is not Code.STALE:
                raise RemoteError(outcome.text)

    async def _from_log(self, result: Deferred[Any]) -> Any:
        node = self.state().name_of(self.ring.own_id)
        try:
            return await result
        except NotLeaderError, BusyError:
            raise RemoteError(f"the cluster of {node} has no leader; try again once a majority of its nodes is up") from None
        except OutcomeUnknownError:
            raise RemoteError(f"the cluster of {node} has found no majority in time; STATUS shows the result") from None


def require_pair(remote: Remote | None, pair_id: int) -> Remote:
    """Return a record if it is that of a pair. Raises RemoteError."""
    if remote is None or remote.pair_id != pair_id:
        raise RemoteError("the other cluster does not know this remote; REMOVE it here too", HELD)
    return remote
