"""`PeerFactory`, the Twisted factory of node-to-node links. The protocol is in `hypercache.net.peers.protocol`."""

import time
from collections import OrderedDict
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.protocol import Factory
from twisted.logger import Logger

from hypercache.limits import (
    ANSWER_SILENCE_SECONDS,
    AUTH_TIMEOUT_SECONDS,
    FRAME_TIMEOUT_SECONDS,
    HANDSHAKES_MAX_COUNT,
    HELLO_TIMEOUT_SECONDS,
    LINK_IDLE_SECONDS,
    REQUEST_TIMEOUT_SECONDS,
    STREAMS_MAX_COUNT,
)
from hypercache.listeners import Listeners
from hypercache.memory_share import MemoryShare
from hypercache.net.auth.gate import Access
from hypercache.net.auth.permissions import Permissions
from hypercache.net.log_limiter import LogLimiter
from hypercache.net.peers.context import PeerContext
from hypercache.net.peers.lifecycle import LinkState
from hypercache.net.peers.pending_requests import RequestNumbers
from hypercache.net.peers.protocol import PeerLink
from hypercache.net.peers.receive_budget import ReceiveBudget
from hypercache.net.peers.write_queue import BatchLimits
from hypercache.net.reactor.asyncio_reactor import deferred_class
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.net.streams.fragments import ReassemblyBudget
from hypercache.wire import Decoder
from hypercache.wire.messages import KeepAlive

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import IAddress, IReactorTime

    from hypercache.net.auth.gate import Gate
    from hypercache.net.metrics import MessageMetrics
    from hypercache.net.peers.handler_registry import Router
    from hypercache.net.peers.handshake import HandshakePolicy
    from hypercache.net.streams._preparation import Prepare
    from hypercache.net.tracing._link_tracer import LinkTracer
    from hypercache.wire import Message

__all__ = ["LinkSettings", "PeerContext", "PeerFactory", "PeerLink", "ReceiveBudget"]

_SWEEP_SECONDS: Final = 0.5

_log = Logger()


class LinkSettings(msgspec.Struct, frozen=True):
    """Limits and timeouts of a link, named as in the configuration."""

    max_frame: int
    resync_bytes_max: int
    errors_max: int
    frame_timeout: float = FRAME_TIMEOUT_SECONDS
    hello_timeout: float = HELLO_TIMEOUT_SECONDS
    auth_timeout: float = AUTH_TIMEOUT_SECONDS
    idle_timeout: float = LINK_IDLE_SECONDS
    request_timeout: float = REQUEST_TIMEOUT_SECONDS
    bulk_timeout: float = ANSWER_SILENCE_SECONDS
    handshakes_max: int = HANDSHAKES_MAX_COUNT
    streams_max: int = STREAMS_MAX_COUNT
    batch: BatchLimits = BatchLimits()


class PeerFactory(Factory):
    """Builds a `PeerLink` per connection, and holds the state that all links of a node share.

    Args:
        layers: `IFrameLayerFactory` objects. A link uses a layer if both sides support it.

    Attributes:
        context_class: the class of the context that handlers get with each message.
        terms: the handshake policy. If None, every peer is a base peer.
        gate: decides what each peer may send. None in a program, which has no cluster to protect.
        accepting: whether incoming connections are accepted. A node accepts them once its handshake policy is set.
        tracer: handles traced requests; None disables tracing.
        numbers: allocates request numbers for all links.
        memory: the limits that the free memory of the process sets for the buffers of the links.
        parts: the reassembly budget for fragmented messages, shared by all links.
        non_member_message_bytes: the largest fragmented message that a non-member may send; 0 if it may not fragment.
        reports: rate-limited log for errors that any peer can trigger.
        failed_dials: by node id, when and why TLS last failed on a link that this side dialled.
        links: the open links, oldest first.
        introduced: called with a link after its handshake, and after each of the peer's declarations.
        before_responses: called when a read has been fully dispatched, before its responses are written.
        after_read: called after each read, before its responses are written.
        prepare: returns a member's reassembled message as it is handled, and the steps that must run first, if any.
        lost: called with each link that has been closed.
        last_response: the response most recently encoded for a base peer.
        last_frame: the encoding of that response.
    """

    noisy = False
    context_class = PeerContext

    def __init__(
        self,
        router: Router,
        metrics: MessageMetrics,
        settings: LinkSettings,
        *,
        clock: IReactorTime,
        wall: Callable[[], float] = time.time,
        budget: ReceiveBudget | None = None,
        layers: Iterable[Any] = (),
        tracer: LinkTracer | None = None,
        before_responses: Callable[[], None] | None = None,
        after_read: Callable[[], None] | None = None,
        prepare: Prepare | None = None,
    ) -> None:
        self.router = router
        self.metrics = metrics
        self.settings = settings
        self.budget = budget or ReceiveBudget()
        self.clock = clock
        self.wall = wall
        self.layers = sorted(layers, key=lambda layer: layer.order)
        self.terms: HandshakePolicy | None = None
        self.gate: Gate | None = None
        self.permissions = Permissions()
        self.deferred_class = deferred_class(clock)
        self.accepting = True
        self.tracer = tracer
        self.numbers = RequestNumbers()
        self.memory = MemoryShare()
        self.parts = ReassemblyBudget()
        self.non_member_message_bytes = 0
        self.reports = LogLimiter(_log, clock, "peer errors")
        self.failed_dials: dict[int, tuple[float, str]] = {}
        self.links: dict[PeerLink, None] = {}
        self.introduced: Listeners[[PeerLink]] = Listeners()
        self.lost: Listeners[[PeerLink]] = Listeners()
        self.before_responses = before_responses or _nothing
        self.after_read = after_read or _nothing
        self.prepare = prepare
        # Links in the handshake, oldest first, and incoming links that may belong to non-members.
        self._handshakes: OrderedDict[PeerLink, None] = OrderedDict()
        self._non_members: set[PeerLink] = set()
        self.last_response: Message = KeepAlive()
        self.last_frame = b""
        self._swept_at = 0.0
        # Check timeouts only after the next poll: if this node stalled, data that arrived in time is still in the sockets.
        self._sweep = PeriodicTask(lambda: clock.callLater(0, self._check_timeouts), clock)

    def logPrefix(self) -> str:
        """Return the port's name for log lines."""
        return "cluster"

    def buildProtocol(self, addr: IAddress | None) -> PeerLink | None:
        """Return a link for an incoming connection. While not `accepting`, return None, which closes the connection."""
        return PeerLink(self, dialled=False) if self.accepting else None

    def decoder(self) -> Decoder:
        """Create the frame decoder for a new link."""
        settings = self.settings
        return Decoder(
            self.router.decoding,
            max_frame=settings.max_frame,
            resync_bytes_max=settings.resync_bytes_max,
            errors_max=settings.errors_max,
        )

    def opened(self, link: PeerLink) -> None:
        """Register a link and start checking its timeouts."""
        self.links[link] = None
        if not self._sweep.running:
            self._swept_at = self.clock.seconds()
        self._sweep.start(_SWEEP_SECONDS, now=False)

    def closed(self, link: PeerLink) -> None:
        """Unregister a link."""
        self.links.pop(link, None)
        self._handshakes.pop(link, None)
        self._non_members.discard(link)
        self.lost(link)
        if not self.links:
            self._sweep.stop()

    def changed(self, link: PeerLink) -> None:
        """Track a link's new state. Links in the handshake and non-member links are each limited to ``handshakes_max``."""
        limit = self.settings.handshakes_max
        if link.state in (LinkState.HANDSHAKING, LinkState.AUTHENTICATING):
            self._handshakes[link] = None
            if len(self._handshakes) > limit:
                oldest, _ = self._handshakes.popitem(last=False)
                self._drop(oldest, "too many concurrent handshakes; dropping the oldest")
        else:
            self._handshakes.pop(link, None)
        if link.state is not LinkState.CONNECTED or link.dialled:
            self._non_members.discard(link)
            return
        self._non_members.add(link)
        if len(self._non_members) > limit:
            self._non_members = {other for other in self._non_members if not other.member}
        if len(self._non_members) > limit:
            idlest = min(self._non_members, key=attrgetter("last_received"))
            self.reports.warn(
                "closing the link to {address}: cluster.handshakes_max allows {limit} programs", address=idlest.address, limit=limit
            )
            self._drop(idlest, "too many non-member links; dropping the longest idle")

    def _drop(self, link: PeerLink, reason: str) -> None:
        self.metrics.handshakes_dropped += 1
        link.cut(reason)

    def retire(self, links: Iterable[PeerLink], reason: str) -> Deferred[Any]:
        """Close links gracefully. The Deferred fires when the last one is closed."""
        links = list(links)
        lost = [link.when_lost() for link in links]
        for link in links:
            link.retire(reason)
        return DeferredList(lost)

    def would_lock_out(self, *, has_peers: bool) -> bool:
        """Return whether requiring proof would lock out members. ``has_peers`` says whether there are any, linked or not."""
        assert self.gate is not None
        has_unproven = any(link.member and link.access is Access.UNPROVEN for link in self.links)
        return has_unproven or (has_peers and not self.gate.recognizes_members)

    def require_proof(self, is_required: bool) -> None:
        """Say whether peers must show a credential. If so, close the links of those that have shown none."""
        assert self.gate is not None
        was_required, self.gate.requires_proof = self.gate.requires_proof, is_required
        if is_required and not was_required:
            for link in list(self.links):
                if link.access in (Access.UNPROVEN, Access.VISITOR):
                    link.cut("it has shown no credential, and clients must now log in")

    def renew(self, link: PeerLink) -> None:
        """Notify the handshake policy that a link's credentials expire soon."""
        if self.terms is not None:
            self.terms.renew(link)

    def _check_timeouts(self) -> None:
        now, wall = self.clock.seconds(), self.wall()
        late, self._swept_at = now - self._swept_at - _SWEEP_SECONDS, now
        if late > _SWEEP_SECONDS:
            # One poll does not make up for a stall: the peer may have waited for this node's part of the handshake.
            for link in self._handshakes:
                link.discount_stall(late, now)
        for link in list(self.links):
            try:
                link.check_time(now, wall)
            except Exception:  # noqa: BLE001 - an error on one link must not stop the checks of the others
                _log.failure("checking the timeouts of the link to {address} failed", address=link.address)
                link.cut("its timeout check failed")


def _nothing() -> None:
    """Do nothing; the default for the read hooks."""
