"""One link to a peer: bytes to events, events to handlers, answers back, one write a read."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IHandshakeListener, ISSLTransport
from twisted.logger import Logger
from zope.interface import implementer

from hypercache.errors import LinkLostError
from hypercache.limits import (
    LINK_LINGER_SECONDS,
    PENDING_ANSWERS_MAX_COUNT,
    RENEWAL_SECONDS,
    SIGNATURE_BYTES,
    TRANSFER_MIN_BYTES,
)
from hypercache.net.addresses import RelayedAddress
from hypercache.net.layers.pipeline import Layering
from hypercache.net.peers.dispatcher import Dispatcher
from hypercache.net.peers.fast_path import Taking, taking_for
from hypercache.net.peers.handshake import Negotiation
from hypercache.net.peers.lifecycle import LinkState, life_cycle
from hypercache.net.peers.receive_budget import Unfinished
from hypercache.net.peers.sender import SendingLink
from hypercache.net.peers.shutdown import Farewell
from hypercache.net.peers.write_queue import Outgoing, encode_frames
from hypercache.net.streams.fragments import Arrivals
from hypercache.net.tls.port import explain, looks_like_http, looks_like_tls
from hypercache.wire import Capability, ErrorCode
from hypercache.wire.header import BASE_VERSION, EXTENDED_VERSION, length_limits
from hypercache.wire.seals import Sealer, Unsealer

if TYPE_CHECKING:
    from twisted.python.failure import Failure

    from hypercache.errors import WireError
    from hypercache.net.peers.factory import PeerFactory
    from hypercache.wire.messages import Hello, HelloReply

_log = Logger()


class Meant(msgspec.Struct, frozen=True):
    """Whom a link was dialled for.

    Attributes:
        address: where.
        node_id: the node that must be there; 0 for any.
    """

    address: str
    node_id: int


@implementer(IHandshakeListener)
class PeerLink(SendingLink):
    """One link to a peer.

    Attributes:
        machine: its life cycle.
        secure: it runs over TLS.
        secured: that has shaken hands.
        meant: whom it was dialled for; None where the peer dialled.
        member: the peer is a member of the cluster.
        relay: the id of the node that relays it; 0 for a direct link.
        node_id, boot: the peer's, 0 while unknown.
        greeting: what the peer said of itself; None of a base peer.
        said: what this node said of itself over it; None to a base peer.
        key_id: of the key that it was authenticated with; empty where there are no keys.
        expires: when its credentials end, Unix seconds.
        last_heard: when anything was read, by the reactor's clock.
        layering: what frames go through.
        farewell: its end in good order.
        arrivals: what comes in parts.
        sealer, unsealer: sign what is written, and verify what is read before anything else sees it; None without seals.
        reading: its socket is read; it is not while too much waits that more would add to.
        ended: nothing more is handled.
        ending: why it ends; empty while it does not.
    """

    def __init__(self, factory: PeerFactory, *, dialled: bool) -> None:
        super().__init__(factory, dialled=dialled)
        self.decoder = factory.decoder()
        self.machine = life_cycle(self)
        self.secure = self.secured = False
        self.meant: Meant | None = None
        self.member = False
        self.node_id = self.boot = self.relay = 0
        self.greeting: Hello | HelloReply | None = None
        self.said: Hello | HelloReply | None = None
        self.key_id = ""
        self.expires = inf
        self.last_heard = factory.clock.seconds()
        self.ended = False
        self.ending = ""
        self.negotiation: Negotiation | None = None
        self.layering = Layering(self)
        self.farewell = Farewell(self)
        # Nothing more is sent either.
        self._closed = False
        self._parting = False
        self._deadline = inf
        self._untouched = True
        self.reading = True
        self._pauses = 0
        self._unfinished = Unfinished(factory.budget, factory.settings.frame_timeout)
        self._lost: list[Deferred[None]] = []
        self._secured: list[Deferred[None]] = []
        self.arrivals = Arrivals(self)
        self._dispatcher = Dispatcher(self)
        # Takes frames first; None while none may be.
        self._taking: Taking | None = None
        self.sealer: Sealer | None = None
        self.unsealer: Unsealer | None = None

    # Becoming a link

    def makeConnection(self, transport: Any) -> None:
        """Take the transport."""
        peer = transport.getPeer()
        self.address = _shown(peer)
        self.relay = peer.relay if isinstance(peer, RelayedAddress) else 0
        super().makeConnection(transport)

    def connectionMade(self) -> None:
        """Begin; over TLS, when its own handshake is over."""
        self.connected_now = True
        transport = self.transport
        factory = self.factory
        # A byte that TLS vouches for is the peer's own: there is nothing to be resynchronised with.
        self.secure = self.decoder.strict = ISSLTransport.providedBy(transport)
        self.outgoing = Outgoing(
            transport,
            clock=factory.clock,
            address=self.address,
            on_room=self._room_changed,
            on_cut=self._was_cut,
            limits=factory.settings.batch,
        )
        self.outgoing.encode = b"".join
        if hasattr(transport, "setTcpNoDelay"):
            transport.setTcpNoDelay(True)
            transport.setTcpKeepAlive(True)
        if factory.terms is not None:
            self.negotiation = Negotiation(self, factory.terms)
            self.decoder.stepwise = True
            self.decoder.authenticated = not factory.terms.provider.required
        self.machine.open()
        factory.opened(self)

    def handshakeCompleted(self) -> None:
        """TLS is up: the dialler may speak."""
        self.secured = True
        waiting, self._secured = self._secured, []
        for each in waiting:
            each.callback(None)

    def when_secured(self) -> Deferred[None]:
        """Return a Deferred that fires when TLS has shaken hands; it fails with LinkLostError where that never happens."""
        secured: Deferred[None] = Deferred()
        if self.secured:
            secured.callback(None)
        elif not self.connected_now:
            secured.errback(LinkLostError(self.ending))
        else:
            self._secured.append(secured)
        return secured

    def negotiate(self) -> Deferred[None]:
        """Say Hello, as `hypercache.net.peers.handshake.Negotiation.start` has it."""
        if self.negotiation is None or not self.connected_now:
            return fail(LinkLostError(f"the link to {self.address} is closed"))
        self.decoder.extended = True
        return self.negotiation.start()

    @property
    def may_be_base(self) -> bool:
        """Whether a peer that says no Hello is let in."""
        return self.factory.terms is None or not self.factory.terms.provider.required

    def become_base(self) -> None:
        """Take the peer for a base peer, for good."""
        self.decoder.stepwise = False
        self.decoder.authenticated = True
        self.layering.build(BASE_VERSION, None, self.factory.settings.max_frame)
        self._take_compiled()
        self.machine.trust()

    def establish(self, capabilities: Capability, authentication: Any, max_frame: int) -> None:
        """Speak version 0x02 from now on, through the layers that both sides have.

        Args:
            capabilities: what both can do.
            authentication: the link's `IAuthentication`; None where there is none.
            max_frame: the longest payload that both accept, in bytes.
        """
        self.capabilities = capabilities
        if self.negotiation is not None:
            self.greeting, self.said = self.negotiation.greeting, self.negotiation.said
        self.key_id = self.greeting.key_id if self.greeting is not None else ""
        self.extended = True
        self.exchanges.in_order = False
        decoder = self.decoder
        decoder.extended = decoder.strict = decoder.authenticated = decoder.bare = True
        decoder.stepwise = False
        keys = None
        if authentication is not None:
            keys = authentication.keys
            self.expires = authentication.expires
        longest = max_frame - SIGNATURE_BYTES if keys is not None else max_frame
        if capabilities & Capability.MULTIPLEXING:
            # What is longer travels in parts, so that nothing has to wait behind it.
            longest = min(longest, TRANSFER_MIN_BYTES)
        self.longest = length_limits(longest)
        self.outgoing.streams = self.streams
        self.outgoing.encode = encode_frames
        self.layering.build(EXTENDED_VERSION, keys, max_frame)
        if keys is not None and capabilities & Capability.SEALS:
            assert self.said is not None
            assert self.greeting is not None
            own, other = self.said.nonce, self.greeting.nonce
            self.sealer, self.unsealer = Sealer(keys[0], own + other, max_frame), Unsealer(keys[1], other + own, max_frame)
            self.outgoing.seal_by(self.sealer.seal)
        self._take_compiled()
        self.machine.trust()

    def _take_compiled(self) -> None:
        if not self.layering.is_there:
            self._taking = taking_for(self, self._dispatcher.answering)
        if self._taking is not None and self.extended:
            self.line = self._taking.line

    # Life cycle

    def entered(self, state: LinkState) -> None:
        """Take note of a new state, and of how long it may last."""
        self.state = state
        self.usable = state is LinkState.CONNECTED
        settings = self.factory.settings
        limits = {
            LinkState.HANDSHAKING: settings.hello_timeout,
            LinkState.AUTHENTICATING: settings.auth_timeout,
            LinkState.CLOSING: LINK_LINGER_SECONDS,
            LinkState.ERROR: LINK_LINGER_SECONDS,
        }
        self._deadline = self.factory.clock.seconds() + limits.get(state, inf)
        self.factory.changed(self)

    def put_off_deadline(self, seconds: float) -> None:
        """Give the present state so much more time."""
        self._deadline += seconds

    def retire(self, reason: str, code: int = ErrorCode.SHUTTING_DOWN) -> None:
        """End the link in good order (`hypercache.net.peers.shutdown`)."""
        self.farewell.begin(code, reason)

    def lose(self, reason: str, *, fault: bool = False) -> None:
        """Send what is queued and close the link.

        Args:
            reason: why, for the log.
            fault: whether something is wrong that cannot be mended.
        """
        if self.connected_now and not self._closed:
            self.ended = self._closed = True
            self.ending = self.ending or reason
            # Of strangers there may be very many; and why an address cannot be linked is told by whoever dials it.
            tell = _log.info if self.member else _log.debug
            tell("closing the link to {address}: {reason}", address=self.address, reason=reason)
            if fault:
                self.machine.fail()
            elif self.state not in (LinkState.CLOSING, LinkState.ERROR):
                self.machine.close()
            if not self.reading:
                # TLS ends when the peer's word of that is read.
                self.transport.resumeProducing()
            self.outgoing.close()

    def cut(self, reason: str) -> None:
        """Close the link at once: what is queued would keep a half-open connection alive."""
        if self.connected_now:
            self.lose(reason)
            self.transport.abortConnection()

    def when_lost(self) -> Deferred[None]:
        """Return a Deferred that fires when the link is lost."""
        lost: Deferred[None] = Deferred()
        if self.connected_now:
            self._lost.append(lost)
        else:
            lost.callback(None)
        return lost

    def connectionLost(self, reason: Failure) -> None:  # type: ignore[override]
        """Fail everything that waits."""
        if not self.connected_now:
            return
        explained = explain(reason)
        if explained is not None and not self._closed:
            self.factory.metrics.tls_failures += 1
            self.factory.reports.error("TLS with {address} failed: {reason}", address=self.address, reason=explained)
        self.ending = self.ending or explained or "the connection was lost"
        self.connected_now = False
        self.ended = self._closed = True
        self.machine.lose()
        self.factory.closed(self)
        self._unfinished.release()
        self.outgoing.lost()
        self.layering.close()
        if self.negotiation is not None:
            self.negotiation.lost(self.ending)
        self.exchanges.fail(LinkLostError(f"the link to {self.address} was lost before it answered"))
        self.streams.lost()
        self.arrivals.lost()
        self._stop_producers()
        unsecured, self._secured = self._secured, []
        for each in unsecured:
            each.errback(LinkLostError(self.ending))
        lost, self._lost = self._lost, []
        for each in lost:
            each.callback(None)

    def _room_changed(self) -> None:
        self.steer_reading()
        self._tell_producers()

    def _was_cut(self) -> None:
        self.factory.metrics.links_cut += 1

    # Receiving

    def dataReceived(self, data: bytes) -> None:
        """Handle everything that one read completes, in compiled code where that can."""
        unsealer = self.unsealer
        if unsealer is not None:
            data = unsealer.open(data)
        if self._taking is None:
            self.receive(data)
        elif not self.ended:
            self._taking.feed(data)
        unsealer = self.unsealer
        if unsealer is not None and not self.ended:
            if unsealer.fault is not None:
                self.layers_failed(unsealer.fault)
            elif unsealer.held or self._unfinished.held:
                self.note_unfinished(self.decoder.pending_bytes, self.decoder.awaited_bytes, progress=bool(data))

    @property
    def is_sealed(self) -> bool:
        """Whether what is read must be verified by its seals, which `dataReceived` does."""
        return self.unsealer is not None

    def receive(self, data: bytes) -> None:
        """Handle everything that some bytes complete, and write all answers at once."""
        if self.ended:
            return
        factory = self.factory
        self.last_heard = self.exchanges.now = factory.clock.seconds()
        if self._untouched:
            self._untouched = False
            if not self.secure and looks_like_tls(data):
                factory.metrics.tls_failures += 1
                factory.reports.error("{address} speaks TLS, and this port does not: it has no certificate", address=self.address)
                self.lose("TLS on a port without it")
                return
            if looks_like_http(data):
                # A web page may have chosen what follows, and frames in it would be found and handled.
                self.cut("it speaks HTTP, and this port is for nodes")
                return
        outgoing = self.outgoing
        outgoing.batching = True
        now_ms = int(factory.wall() * 1000)
        decoder = self.decoder
        arrived = decoder.feed(data)
        try:
            self._dispatcher.dispatch(arrived, now_ms)
            while decoder.stopped and not self.ended:
                arrived = decoder.feed(b"" if self.unsealer is None else self.unsealer.open(decoder.take_back()))
                self._dispatcher.dispatch(arrived, now_ms)
            factory.before_answers()
        finally:
            outgoing.batching = False
        # What has changed is told with the answers.
        factory.after_read()
        outgoing.end_read()
        if decoder.pending_bytes or self._unfinished.held:
            self.note_unfinished(decoder.pending_bytes, decoder.awaited_bytes, progress=bool(arrived))
        if self._dispatcher.pending >= PENDING_ANSWERS_MAX_COUNT or outgoing.waiting_bytes or self._pauses:
            self.steer_reading()
        if self.farewell.begun:
            self.farewell.check()

    def note_unfinished(self, held: int, awaited: int, *, progress: bool) -> None:
        """Take note of what is held of a frame, as `net.peers.receive_budget.Unfinished`; where all is too much, end the link."""
        if self.unsealer is not None and self.unsealer.held:
            held, awaited = held + len(self.unsealer.held), self.unsealer.awaited_bytes
        self._unfinished.note(self.last_heard, held, awaited, progress=progress)
        if self._unfinished.exceeds_budget():
            self._unfinished.release()
            self.lose("the unfinished frames of all links exceed the receive budget")

    def out_of_layers(self, frames: list[Any]) -> None:
        """Handle frames that came up through the layers."""
        self._dispatcher.out_of_layers(frames)

    def layers_failed(self, error: WireError) -> None:
        """End the link: a layer that had held frames back hands up one that is no good."""
        self._dispatcher.layers_failed(error)

    # Pausing and ending

    @property
    def answers_pending(self) -> int:
        """How many of the peer's requests are not answered yet."""
        return self._dispatcher.pending

    def pause_reading(self) -> None:
        """Read nothing until `resume_reading` was called as often as this."""
        self._pauses += 1
        self.steer_reading()

    def resume_reading(self) -> None:
        """Take back one `pause_reading`."""
        self._pauses -= 1
        self.steer_reading()

    def answered(self) -> None:
        """Go on after an answer that had to be waited for."""
        if self._parting and not self._dispatcher.pending:
            self.lose(self.ending)
        elif not self.reading:
            self.steer_reading()
        if self.farewell.begun:
            self.farewell.check()

    def steer_reading(self) -> None:
        """Read on only while there is room for what that makes: answers that are not ready, or that the peer does not read."""
        if not self.connected_now or self.ended:
            return
        most = PENDING_ANSWERS_MAX_COUNT if self.reading else PENDING_ANSWERS_MAX_COUNT // 2
        wanted = not self._pauses and self._dispatcher.pending < most and not self.outgoing.crowded
        if wanted != self.reading:
            self.reading = wanted
            if wanted:
                self.last_heard = self.factory.clock.seconds()
                self._unfinished.go_on(self.last_heard)
                self.transport.resumeProducing()
            else:
                self.transport.pauseProducing()

    def silence(self, now: float) -> float:
        """Return for how long nothing was heard though it would have been, and nothing long was taken by the peer, in seconds.

        ``now`` is by the reactor's clock.
        """
        if self._pauses or not (self.reading or self.ended or self.outgoing.crowded):
            # It is this side that does not read: answers of its own are not ready.
            return 0.0
        silent: float = now - max(self.last_heard, self.outgoing.moved)
        return silent

    def deafen(self) -> None:
        """Handle nothing more, and read nothing more."""
        self.ended = True
        if self.reading:
            self.reading = False
            self.transport.pauseProducing()

    def part(self, reason: str) -> None:
        """Handle nothing more because of a fault, and close when what was asked before is answered, or after a while."""
        self.ending = self.ending or reason
        if not self._dispatcher.pending:
            self.lose(reason, fault=True)
            return
        self._parting = True
        self.machine.fail()
        self.deafen()

    def check_time(self, now: float, wall: float) -> None:
        """Do what is due: end what takes too long, replace what ends soon.

        ``now`` is by the reactor's clock, ``wall`` in Unix seconds.
        """
        if self.reading and self._unfinished.is_late(now):
            self.lose("a frame was not whole in time")
        elif now >= self._deadline:
            self._out_of_time()
        elif self.state is LinkState.CONNECTED:
            if wall >= self.expires:
                self.retire("its credentials have ended", ErrorCode.NOT_AUTHORIZED)
            elif wall >= self.expires - RENEWAL_SECONDS:
                self.factory.renew(self)
            elif not self.member and self.silence(now) > self.factory.settings.idle_timeout:
                self.retire("it was silent for too long")
        self.arrivals.check_time(now)
        late = self.exchanges.expire(now)
        if late:
            self.factory.metrics.deadlines_missed += late
            if self.exchanges.in_order:
                self.lose("it did not answer in time, and what it answers late would be taken for something else")

    def _out_of_time(self) -> None:
        self._deadline = inf
        if self.state is LinkState.CLOSING:
            self.cut("it did not say goodbye in time")
        elif self.state is LinkState.ERROR:
            self.lose(self.ending)
        elif self.state is LinkState.HANDSHAKING and not self.dialled and self.may_be_base and (self.secured or not self.secure):
            self.become_base()
        elif self.negotiation is not None:
            self.negotiation.expired()


def _shown(address: Any) -> str:
    host = getattr(address, "host", None)
    if host is None:
        return str(address)
    return f"[{host}]:{address.port}" if ":" in host else f"{host}:{address.port}"
