"""`PeerLink`, the Twisted protocol of a node-to-node connection.

Received bytes pass through the seal check, the frame decoder (which resynchronises after garbage from a base peer), the frame
layers and the dispatcher, which calls the message handlers. The responses to one read are sent in one write. Common frames
take `hypercache.net.peers.fast_path` instead.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IHandshakeListener, ISSLTransport
from twisted.logger import Logger
from zope.interface import implementer

from hypercache.errors import LinkLostError
from hypercache.limits import BUSY_RECENT_SECONDS, PENDING_ANSWERS_MAX_COUNT, REQUESTS_MAX_COUNT, SIGNATURE_BYTES
from hypercache.listeners import Listeners
from hypercache.net.addresses import RelayedAddress, format_address
from hypercache.net.auth.certificates import common_name
from hypercache.net.auth.gate import Access
from hypercache.net.layers.pipeline import LayerPipeline
from hypercache.net.peers._declarations import PeerDeclarations
from hypercache.net.peers._limits import LINK_LINGER_SECONDS, RENEWAL_SECONDS, TRANSFER_MIN_BYTES, WRITE_TRANSFER_MIN_BYTES
from hypercache.net.peers._reply_keeper import ReplyKeeper
from hypercache.net.peers._response_gate import ResponseGate
from hypercache.net.peers.dispatcher import Dispatcher
from hypercache.net.peers.fast_path import FastPath
from hypercache.net.peers.handshake import Negotiation
from hypercache.net.peers.lifecycle import LinkState, life_cycle
from hypercache.net.peers.receive_budget import PartialFrame
from hypercache.net.peers.sender import SendingLink
from hypercache.net.peers.shutdown import GracefulShutdown
from hypercache.net.peers.write_queue import WriteQueue, encode_frames
from hypercache.net.reactor.output_gate import output_gate_of
from hypercache.net.streams.fragments import Reassembler
from hypercache.net.tls.errors import CLOSED_IN_HANDSHAKE
from hypercache.net.tls.port import explain, looks_like_http, looks_like_tls, peer_certificate
from hypercache.wire import Capability, ErrorCode
from hypercache.wire.header import BASE_VERSION, EXTENDED_VERSION, length_limits
from hypercache.wire.messages import Command, KeepAlive, ReplicateData
from hypercache.wire.seals import Sealer, Unsealer

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.python.failure import Failure

    from hypercache.errors import WireError
    from hypercache.net.peers.factory import PeerFactory
    from hypercache.net.peers.responder import Responder
    from hypercache.wire.events import Extended
    from hypercache.wire.messages import Hello, HelloReply

_log = Logger()

CONNECTION_LOST: Final = "the connection was lost"
"""The `PeerLink.ending` of a link that the peer has closed without giving a reason."""


class ExpectedPeer(msgspec.Struct, frozen=True):
    """The peer that an outgoing link was dialled to reach.

    Attributes:
        address: the dialled address.
        node_id: the node expected at that address; 0 for any.
    """

    address: str
    node_id: int


@implementer(IHandshakeListener)
class PeerLink(SendingLink):
    """One connection to a peer: handshake, receiving, flow control and closing. `SendingLink` has the sending half.

    Attributes:
        machine: the life-cycle state machine.
        access: what the peer's credential allows, as decided by `check_credential`.
        is_trusted: whether that includes the cluster's own messages.
        secure: the link uses TLS.
        secured: the TLS handshake is complete.
        expected_peer: the peer that was dialled; None for an incoming link.
        relay: the id of the node that relays the link; 0 for a direct link.
        node_id, boot: the peer's node id and boot number; 0 while unknown.
        greeting: the peer's Hello or HelloReply; None for a base peer.
        own_greeting: this node's Hello or HelloReply; None for a base peer.
        key_id: the id of the key that authenticated the link; empty if keys are not used.
        verified_names: the names in the peer's certificate and key.
        last_received: reactor time of the last read.
        max_gap, after_gap: the listeners are called before data is handled that follows a silence of more than so many seconds.
        dropped: the listeners are called with the type of a message of the peer that is refused, or whose fragments are dropped.
        is_late: whether the requests that arrive may have been given up (`hypercache.cluster.links.late_requests`).
        asks_positions, reports_positions: whether this side has sent `CommandFlag.POSITIONS`, and whether the peer has.
        peer_keeps_replies: `Hello.keeps_replies` of the peer.
        reply_keeper: keeps the replies to the peer's forwarded writes.
        unanswered_since: reactor time of the first heartbeat since the last response to one; None if there is none.
        busy_until: reactor time until which requests and incomplete messages do not time out, because one side has been busy.
        layering: the pipeline of frame layers.
        shutdown: the graceful shutdown of the link.
        reassembler: reassembles fragmented messages.
        sealer, unsealer: sign each write, and verify received bytes before they are decoded; None without seals.
        held_count: the pending requests that are throttled or await a commit. They do not pause reading, which would delay acks.
        held_bytes: the size of the responses that await a commit.
        reading: the socket is being read. False while back pressure pauses reading.
        reads_when_backlogged: a send backlog does not pause reading. If it did so on both sides, neither would ever read again.
        ended: received frames are no longer handled.
        ending: why the link is closing; empty until then.
    """

    def __init__(self, factory: PeerFactory, *, dialled: bool) -> None:
        super().__init__(factory, dialled=dialled)
        self.decoder = factory.decoder()
        self.machine = life_cycle(self)
        self.is_trusted = factory.gate is None
        self.access = Access.MEMBER if self.is_trusted else Access.REFUSED
        self.secure = self.secured = False
        self.expected_peer: ExpectedPeer | None = None
        self.node_id = self.boot = self.relay = 0
        self.greeting: Hello | HelloReply | None = None
        self.own_greeting: Hello | HelloReply | None = None
        self.key_id = ""
        self.verified_names: tuple[str, ...] = ()
        self._authentication: Any = None
        self.last_received = factory.clock.seconds()
        self.max_gap = inf
        self.after_gap: Listeners[[PeerLink]] = Listeners()
        self.dropped: Listeners[[int]] = Listeners()
        self.is_late = self.asks_positions = self.reports_positions = self.peer_keeps_replies = False
        self.reply_keeper = ReplyKeeper(self)
        self.unanswered_since: float | None = None
        self.busy_until = -inf
        self.ended = False
        self.ending = ""
        self.negotiation: Negotiation | None = None
        self.layering = LayerPipeline(self)
        self.shutdown = GracefulShutdown(self)
        # Like `ended`, but nothing more is sent either.
        self._closed = False
        self._close_when_idle = False
        self._entered_at = self._deadline = inf  # when the current state began, and when it times out
        self._first_read = True
        self._held_input: bytearray | None = None  # see `hold_input`
        self.reading = True
        self.reads_when_backlogged = False
        self._pauses = self.held_count = self.held_bytes = 0
        self._partial_frame = PartialFrame(factory.budget, factory.settings.frame_timeout)
        self._lost_waiters: list[Deferred[None]] = []
        self._tls_waiters: list[Deferred[None]] = []
        self.reassembler = Reassembler(self)
        self.declarations = PeerDeclarations(self)
        self._dispatcher = Dispatcher(self)
        # The compiled receive path, which sees frames first; None until the handshake has ended.
        self._fast_path: FastPath | None = None
        self.sealer: Sealer | None = None
        self.unsealer: Unsealer | None = None

    # Connection setup

    def makeConnection(self, transport: Any) -> None:
        """Record the peer's address and attach the transport."""
        peer = transport.getPeer()
        self.address = _format_address(peer)
        self.relay = peer.relay if isinstance(peer, RelayedAddress) else 0
        super().makeConnection(transport)

    def connectionMade(self) -> None:
        """Set up the write queue and the handshake. With TLS, data flows only after `handshakeCompleted`."""
        self.connected_now = True
        transport = self.transport
        factory = self.factory
        # TLS guarantees that every byte came from the peer, so garbage is an error and is not skipped.
        self.secure = self.decoder.strict = ISSLTransport.providedBy(transport)
        self.outgoing = WriteQueue(
            transport,
            clock=factory.clock,
            address=self.address,
            on_writable=self._on_capacity_changed,
            on_cut=self._on_overflow,
            limits=factory.settings.batch,
            responses=ResponseGate(self, output_gate_of(factory.clock)),
        )
        self.outgoing.encode = b"".join
        if hasattr(transport, "setTcpNoDelay"):
            transport.setTcpNoDelay(True)
            transport.setTcpKeepAlive(True)
        if factory.terms is not None:
            self.negotiation = Negotiation(self, factory.terms)
            self.decoder.stepwise = True
            self.decoder.authenticated = not factory.terms.provider.required and (self.secure or self.may_be_base)
        self.machine.open()
        factory.opened(self)

    def handshakeCompleted(self) -> None:
        """Notify the callers of `when_secured` that the TLS handshake is complete."""
        self.secured = True
        waiting, self._tls_waiters = self._tls_waiters, []
        for waiter in waiting:
            waiter.callback(None)

    def when_secured(self) -> Deferred[None]:
        """Return a Deferred that fires after the TLS handshake, or fails with LinkLostError if the link is lost first."""
        secured: Deferred[None] = Deferred()
        if self.secured:
            secured.callback(None)
        elif not self.connected_now:
            secured.errback(LinkLostError(self.ending))
        else:
            self._tls_waiters.append(secured)
        return secured

    def negotiate(self) -> Deferred[None]:
        """Start the handshake; see `hypercache.net.peers.handshake.Negotiation.start`."""
        if self.negotiation is None or not self.connected_now:
            return fail(LinkLostError(f"the link to {self.address} is closed"))
        self.decoder.extended = True
        return self.negotiation.start()

    @property
    def may_be_base(self) -> bool:
        """Whether a peer that sends no Hello is accepted."""
        terms = self.factory.terms
        return terms is None or (not terms.provider.required and self._access_with(None) is not Access.REFUSED)

    def _access_with(self, authentication: Any) -> Access:
        gate = self.factory.gate
        return Access.MEMBER if gate is None else gate.access(peer_certificate(self.transport), authentication)

    def check_credential(self, authentication: Any) -> None:
        """Decide once what the peer may send. ``authentication`` is the link's verified `IAuthentication`; None for a base peer."""
        self.access = self._access_with(authentication)
        self.is_trusted = self.access in (Access.MEMBER, Access.UNPROVEN)
        certificate = peer_certificate(self.transport)
        # The attribute is optional.
        names = ("" if certificate is None else common_name(certificate), getattr(authentication, "name", ""))
        self.verified_names = tuple(filter(None, names))

    def may_use(self, plugin: str) -> bool:
        """Return whether the peer may exchange messages with a plug-in. The setting ``security.programs`` limits only programs."""
        is_member = self.member or (self.factory.gate is not None and self.access is Access.MEMBER)
        return is_member or self.dialled or self.factory.permissions.allows(self.verified_names, plugin)

    def become_base(self) -> None:
        """Treat the peer as a base peer for the rest of the connection."""
        self.check_credential(None)
        self.decoder.stepwise = False
        self.decoder.authenticated = True
        self.layering.build(BASE_VERSION, None, self.factory.settings.max_frame)
        self.machine.trust()

    def establish(self, capabilities: Capability, authentication: Any, max_frame: int) -> None:
        """Switch to version 0x02, with the frame layers that both sides support.

        Args:
            capabilities: the capabilities that both sides have.
            authentication: the link's `IAuthentication`, or None.
            max_frame: the largest payload that both sides accept, in bytes.
        """
        self.capabilities = capabilities
        if self.negotiation is not None:
            self.greeting, self.own_greeting = self.negotiation.greeting, self.negotiation.own_greeting
        self.key_id = self.greeting.key_id if self.greeting is not None else ""
        self.extended = True
        self.exchanges.in_order = False
        decoder = self.decoder
        decoder.extended = decoder.strict = decoder.authenticated = decoder.bare = True
        decoder.stepwise = False
        keys = None
        if authentication is not None:
            keys = authentication.keys
            self._authentication = authentication
        max_payload = max_frame - SIGNATURE_BYTES if keys is not None else max_frame
        if capabilities & Capability.MULTIPLEXING:
            # Larger messages are fragmented to avoid head-of-line blocking.
            self.longest = _fragment_thresholds(min(max_payload, TRANSFER_MIN_BYTES))
        else:
            self.longest = length_limits(max_payload)
        self.outgoing.lanes, self.outgoing.streams = self.lanes, self.streams
        self.outgoing.encode = encode_frames
        self.layering.build(EXTENDED_VERSION, keys, max_frame)
        if keys is not None and capabilities & Capability.SEALS:
            assert self.own_greeting is not None
            assert self.greeting is not None
            own, other = self.own_greeting.nonce, self.greeting.nonce
            self.sealer, self.unsealer = Sealer(keys[0], own + other, max_frame), Unsealer(keys[1], other + own, max_frame)
            self.outgoing.seal_by(self.sealer.seal)
        self.peer_has_lanes = self.greeting is not None and self.greeting.has_lanes
        self.peer_keeps_replies = self.greeting is not None and self.greeting.keeps_replies
        self.peer_cancels_handlers = self.greeting is not None and self.greeting.cancels_handlers
        if self.peer_has_lanes:
            self.declarations.announce()
        self._enable_fast_path()
        self.machine.trust()
        self.factory.introduced(self)

    def _enable_fast_path(self) -> None:
        self._fast_path = FastPath(self, self.responder)
        self.conn = self._fast_path.conn

    # Life cycle

    def entered(self, state: LinkState) -> None:
        """Record a new state and start its timeout."""
        self.state = state
        self.usable = state is LinkState.CONNECTED
        settings = self.factory.settings
        limits = {
            LinkState.HANDSHAKING: settings.hello_timeout,
            LinkState.AUTHENTICATING: settings.auth_timeout,
            LinkState.CLOSING: LINK_LINGER_SECONDS,
            LinkState.ERROR: LINK_LINGER_SECONDS,
        }
        self._entered_at = self.factory.clock.seconds()
        self._deadline = self._entered_at + limits.get(state, inf)
        self.factory.changed(self)

    def extend_deadline(self, seconds: float) -> None:
        """Extend the timeout of the current state."""
        self._deadline += seconds

    def discount_stall(self, seconds: float, now: float) -> None:
        """Extend the timeout of the current state by its part of a stall of this node that has just ended."""
        self.extend_deadline(min(seconds, now - self._entered_at))

    def retire(self, reason: str, code: int = ErrorCode.SHUTTING_DOWN) -> None:
        """Shut the link down gracefully (see `hypercache.net.peers.shutdown`)."""
        self.shutdown.begin(code, reason)

    def lose(self, reason: str, *, fault: bool = False) -> None:
        """Flush the write queue and close the link.

        Args:
            reason: the reason to log.
            fault: whether the cause is an unrecoverable error.
        """
        if self.connected_now and not self._closed:
            self.ended = self._closed = True
            self.ending = self.ending or reason
            # Debug level for non-members: there may be very many, and the dialling code logs its own failures.
            log = _log.info if self.member else _log.debug
            log("closing the link to {address}: {reason}", address=self.address, reason=reason)
            if fault:
                self.machine.fail()
            elif self.state not in (LinkState.CLOSING, LinkState.ERROR):
                self.machine.close()
            if not self.reading:
                # The TLS shutdown completes only after the peer's close_notify is read.
                self.transport.resumeProducing()
            self.outgoing.close()

    def cut(self, reason: str) -> None:
        """Close the link immediately. Waiting for queued data would keep a half-open connection alive."""
        if self.connected_now:
            self.lose(reason)
            self.transport.abortConnection()

    def when_lost(self) -> Deferred[None]:
        """Return a Deferred that fires when the link is lost."""
        lost: Deferred[None] = self.factory.deferred_class()
        if self.connected_now:
            self._lost_waiters.append(lost)
        else:
            lost.callback(None)
        return lost

    def connectionLost(self, reason: Failure) -> None:  # type: ignore[override]
        """Release the link's resources, and fail its pending requests, streams and waiters."""
        if not self.connected_now:
            return
        explained = explain(reason)
        if explained is not None and not self._closed:
            self.factory.metrics.tls_failures += 1
            # The dialer knows whether the peer may be stopping, and logs an error if not.
            report = self.factory.reports.warn if explained == CLOSED_IN_HANDSHAKE else self.factory.reports.error
            peer = f"a node behind the relay {self.address}" if self.relay else self.address
            report("TLS with {address} failed: {reason}", address=peer, reason=explained)
            if self.expected_peer is not None and explained != CLOSED_IN_HANDSHAKE:
                self.factory.failed_dials[self.expected_peer.node_id] = self.factory.clock.seconds(), explained
        self.ending = self.ending or explained or CONNECTION_LOST
        self.connected_now = False
        self.ended = self._closed = True
        self.machine.lose()
        self.factory.closed(self)
        self.meters.close()
        self._partial_frame.release()
        self.outgoing.lost()
        self.layering.close()
        if self.negotiation is not None:
            self.negotiation.lost(self.ending)
        self.exchanges.fail(LinkLostError(f"the link to {self.address} was lost before it answered"))
        self.responder.running.cancel_all()
        self.streams.lost()
        self.reassembler.lost()
        self._stop_producers()
        unsecured, self._tls_waiters = self._tls_waiters, []
        for waiter in unsecured:
            waiter.errback(LinkLostError(self.ending))
        lost, self._lost_waiters = self._lost_waiters, []
        for waiter in lost:
            waiter.callback(None)

    def _on_capacity_changed(self) -> None:
        self.update_reading()
        self._update_producers()

    def _on_overflow(self) -> None:
        self.factory.metrics.links_cut += 1

    # Receiving

    def dataReceived(self, data: bytes) -> None:
        """Handle all frames that this read completes, on the compiled fast path if possible."""
        unsealer = self.unsealer
        if unsealer is not None:
            data = unsealer.open(data if self._fast_path is None else self._fast_path.conn.take_unverified() + data)
        if self._fast_path is None:
            self.receive(data)
        elif not self.ended:
            self._fast_path.feed(data)
        unsealer = self.unsealer
        if unsealer is not None and not self.ended:
            if unsealer.error is not None:
                self.layers_failed(unsealer.error)
            elif unsealer.held or self._partial_frame.held:
                self.note_unfinished(self.decoder.pending_bytes, self.decoder.awaited_bytes, progress=bool(data))

    @property
    def is_sealed(self) -> bool:
        """Whether received bytes must go through `dataReceived` to have their seals verified."""
        return self.unsealer is not None

    def receive(self, data: bytes) -> None:
        """Decode and dispatch bytes in Python, then send all responses in one write."""
        if self.ended:
            return
        if self._held_input is not None:
            self._held_input += data
            return
        factory = self.factory
        self.exchanges.now = factory.clock.seconds()
        self.note_traffic(self.exchanges.now)
        if self._first_read:
            self._first_read = False
            if not self.secure and looks_like_tls(data):
                factory.metrics.tls_failures += 1
                factory.reports.error("{address} speaks TLS, and this port does not: it has no certificate", address=self.address)
                self.lose("TLS on a port without it")
                return
            if looks_like_http(data):
                # Cross-protocol attack: a web page could put frames in the request body, and resync would find them.
                self.cut("it speaks HTTP, and this port is for nodes")
                return
        outgoing = self.outgoing
        outgoing.batching = True
        now_ms = int(factory.wall() * 1000)
        decoder = self.decoder
        decoded = decoder.feed(data)
        try:
            self._dispatcher.dispatch(decoded, now_ms)
            while decoder.stopped and not self.ended:
                decoded = decoder.feed(b"" if self.unsealer is None else self.unsealer.open(decoder.take_buffered()))
                self._dispatcher.dispatch(decoded, now_ms)
            factory.before_responses()
        finally:
            outgoing.batching = False
        self._end_read()
        if decoder.pending_bytes or self._partial_frame.held:
            self.note_unfinished(decoder.pending_bytes, decoder.awaited_bytes, progress=bool(decoded))

    def hold_input(self) -> None:
        """Decode nothing after the current handshake message until `release_input`."""
        self._held_input = bytearray(self.decoder.take_buffered())
        self.pause_reading()

    def release_input(self) -> None:
        """Handle the input since `hold_input`."""
        held, self._held_input = self._held_input, None
        self.resume_reading()
        if held:
            self.dataReceived(bytes(held))

    def receive_frames(self, frames: list[Any]) -> None:
        """Like `receive`, for frames that have passed through the layers: the core declined them, or a layer delayed them."""
        self._receive_with(self._dispatcher.dispatch_frames, frames)

    def receive_prepared(self, event: Extended) -> None:
        """Like `receive`, for a reassembled message that was delayed (`hypercache.net.streams._preparation`)."""
        self._receive_with(self._dispatcher.dispatch, [event])

    def _receive_with(self, dispatch: Callable[[list[Any], int], None], received: list[Any]) -> None:
        if self.ended:
            return
        factory, outgoing = self.factory, self.outgoing
        self.exchanges.now = factory.clock.seconds()
        outgoing.batching = True
        try:
            dispatch(received, int(factory.wall() * 1000))
            factory.before_responses()
        finally:
            outgoing.batching = False
        self._end_read()

    def _end_read(self) -> None:
        # Queue the resulting changes now, so that they are written together with the responses.
        self.factory.after_read()
        self.outgoing.end_read()
        if self._dispatcher.pending >= PENDING_ANSWERS_MAX_COUNT or self.outgoing.waiting_bytes or self._pauses:
            self.update_reading()
        if self.shutdown.begun:
            self.shutdown.check()

    @property
    def partial_bytes(self) -> int:
        """The size of the frame that is partly received."""
        return self._partial_frame.held

    @property
    def buffer_bytes(self) -> int:
        """What the free memory allows one buffer of the link to hold."""
        size: int = self.factory.memory.buffer_bytes
        return size

    def note_unfinished(self, buffered: int, awaited: int, *, progress: bool) -> None:
        """Charge the buffered partial frame to the receive budget, and close the link if the budget is exceeded."""
        if self.unsealer is not None and self.unsealer.held:
            buffered, awaited = buffered + len(self.unsealer.held), self.unsealer.awaited_bytes
        self._partial_frame.note(self.last_received, buffered, awaited, progress=progress)
        if self._partial_frame.exceeds_budget():
            self._partial_frame.release()
            self.lose("the unfinished frames of all links exceed the receive budget")

    def out_of_layers(self, frames: list[Any]) -> None:
        """Dispatch the frames that the layers passed up."""
        if self.outgoing.batching:
            self._dispatcher.dispatch_frames(frames)
        elif self._fast_path is None or not self._fast_path.conn.handle_frames(frames):
            self.receive_frames(frames)

    def layers_failed(self, error: WireError, message_type: int = KeepAlive.TYPE) -> None:
        """Close the link because a layer rejected a frame."""
        self._dispatcher.layers_failed(error, message_type)

    # Flow control and closing

    @property
    def responder(self) -> Responder:
        """The object that sends the responses."""
        return self._dispatcher.responder

    @property
    def responses_pending(self) -> int:
        """The number of the peer's requests that still await a response."""
        return self._dispatcher.pending + self.lanes.running_count

    def pause_reading(self) -> None:
        """Pause reading. Calls nest: each needs a matching `resume_reading`."""
        self._pauses += 1
        self.update_reading()

    def resume_reading(self) -> None:
        """Undo one `pause_reading`."""
        self._pauses -= 1
        self.update_reading()

    def answered(self) -> None:
        """Resume reading or finish closing, now that a deferred response has been sent."""
        if self._close_when_idle and not self._dispatcher.pending:
            self.lose(self.ending)
        elif not self.reading:
            self.update_reading()
        if self.shutdown.begun:
            self.shutdown.check()

    def update_reading(self) -> None:
        """Apply back pressure: pause reading while too many responses are pending or the peer is not reading them."""
        if not self.connected_now or self.ended:
            return
        limit = PENDING_ANSWERS_MAX_COUNT if self.reading else PENDING_ANSWERS_MAX_COUNT // 2
        limit += min(self.held_count + self.responder.cancellable, REQUESTS_MAX_COUNT)
        is_backlogged = self.outgoing.is_backlogged and not self.reads_when_backlogged
        should_read = not self._pauses and self._dispatcher.pending < limit and not is_backlogged
        if should_read != self.reading:
            self.reading = should_read
            if should_read:
                self.note_traffic(self.factory.clock.seconds())
                self._partial_frame.go_on(self.last_received)
                self.transport.resumeProducing()
            else:
                self.transport.pauseProducing()

    def note_traffic(self, now: float) -> None:
        """Record that the peer was heard at a reactor time."""
        gap, self.last_received = now - self.last_received, now
        if gap > self.max_gap:
            self.after_gap(self)

    def silence(self, now: float) -> float:
        """Return the seconds since the peer last sent data or drained a full write buffer; 0 if this side paused reading.

        ``now`` is in reactor time.
        """
        if self._pauses or not (self.reading or self.ended or self.outgoing.is_backlogged):
            # This side paused reading because its own responses are pending, so the peer is not at fault.
            return 0.0
        silent: float = now - max(self.last_received, self.outgoing.moved)
        return silent

    def stop_reading(self) -> None:
        """Stop reading and handling frames permanently."""
        self.ended = True
        if self.reading:
            self.reading = False
            self.transport.pauseProducing()

    def close_after_pending(self, reason: str) -> None:
        """Stop reading after an error, and close once the earlier requests have their responses or the linger time ends."""
        self.ending = self.ending or reason
        if not self._dispatcher.pending:
            self.lose(reason, fault=True)
            return
        self._close_when_idle = True
        self.machine.fail()
        self.stop_reading()

    def postpone_timeouts(self, now: float) -> None:
        """Give requests and incomplete messages more time, because the peer is busy or this node has stalled."""
        self.busy_until = now + BUSY_RECENT_SECONDS

    def postpone_closing(self, now: float) -> None:
        """Like `postpone_timeouts`, and restart the time limit of a graceful shutdown."""
        self.postpone_timeouts(now)
        if self.state is LinkState.CLOSING:
            self._deadline = now + LINK_LINGER_SECONDS

    @property
    def expires(self) -> float:
        """When the link's credentials expire, in Unix seconds."""
        return inf if self._authentication is None else float(self._authentication.expires)

    def check_time(self, now: float, wall: float) -> None:
        """Enforce the link's timeouts, and renew credentials that expire soon.

        ``now`` is in reactor time, ``wall`` in Unix seconds.
        """
        is_busy = now < self.busy_until
        if self.reading and not is_busy and self._partial_frame.is_late(now):
            self.lose("timed out waiting for the rest of a frame")
        elif now >= self._deadline:
            self._on_state_timeout()
        elif self.state is LinkState.CONNECTED:
            expires = self.expires
            if wall >= expires:
                self.retire("its credentials have expired or are revoked", ErrorCode.NOT_AUTHORIZED)
            elif wall >= expires - RENEWAL_SECONDS:
                self.factory.renew(self)
            elif not self.member and self.silence(now) > self.factory.settings.idle_timeout:
                self.retire("it was silent for too long")
        if is_busy:
            return
        self.reassembler.check_time(now)
        self.reply_keeper.check_time(now)
        self.responder.running.expire(now)
        late = self.exchanges.expire(now)
        if late:
            self.factory.metrics.deadlines_missed += late
            if self.exchanges.in_order:
                self.lose("a request timed out, and its late response would be matched to another request")

    def _on_state_timeout(self) -> None:
        self._deadline = inf
        if self.state is LinkState.CLOSING:
            self.cut("it did not send Goodbye in time")
        elif self.state is LinkState.ERROR:
            self.lose(self.ending)
        elif self.state is LinkState.HANDSHAKING and not self.dialled and self.may_be_base and (self.secured or not self.secure):
            self.become_base()
        elif self.negotiation is not None:
            self.negotiation.expired()


def _fragment_thresholds(frame_bytes: int) -> tuple[int, ...]:
    """Return the largest payload of each type that is not fragmented. Writes have a limit of their own."""
    longest = list(length_limits(frame_bytes))
    longest[Command.TYPE] = longest[ReplicateData.TYPE] = min(frame_bytes, WRITE_TRANSFER_MIN_BYTES)
    return tuple(longest)


def _format_address(address: Any) -> str:
    host = getattr(address, "host", None)
    if host is None:
        return str(address)
    return format_address(host, address.port)
