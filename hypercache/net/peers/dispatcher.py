"""Frame dispatcher: passes requests to their handlers and responses to the pending requests."""

import time
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from hypercache.errors import (
    BusyError,
    DeadlineError,
    InternalError,
    LinkLostError,
    MalformedMessageError,
    MessageTooLargeError,
    RefusedError,
    SignatureError,
    WireError,
)
from hypercache.net.peers._declarations import ambiguity
from hypercache.net.peers.handler_errors import shortened
from hypercache.net.peers.handshake import HANDSHAKE_TYPES, HelloUnsupportedError
from hypercache.net.peers.lifecycle import LinkState
from hypercache.net.peers.protocol_errors import FRAME_ERRORS, FrameError, unknown_type
from hypercache.net.peers.responder import Responder
from hypercache.net.streams._preparation import PreparedMessages
from hypercache.net.streams.stream import REFUSED
from hypercache.wire import ErrorCode, events
from hypercache.wire.extension import TraceLoopError
from hypercache.wire.header import BASE_VERSION, CUSTOM_TYPES, EXTENDED_VERSION
from hypercache.wire.messages import (
    CancelRequest,
    Declaration,
    GenericError,
    Goodbye,
    HashRingUpdate,
    Heartbeat,
    Hello,
    KeepAlive,
    LanePause,
    SchemaRequest,
    StreamReset,
    WindowUpdate,
)
from hypercache.wire.parts import is_stream_item
from hypercache.wire.schema import Ambiguous, plugin_of

if TYPE_CHECKING:
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.streams.multiplexer import Stream
    from hypercache.wire import Extension, Message

_CONTROL: Final = frozenset(
    (Goodbye.TYPE, WindowUpdate.TYPE, StreamReset.TYPE, Declaration.TYPE, LanePause.TYPE, CancelRequest.TYPE)
)
"""Flow control, shutdown and declaration messages, which the link handles itself."""

_LINK_TYPES: Final = _CONTROL | HANDSHAKE_TYPES | {KeepAlive.TYPE}
_FOR_PROGRAMS: Final = frozenset((*CUSTOM_TYPES, Heartbeat.TYPE, SchemaRequest.TYPE))
"""The only requests that reach a handler without a member's credential."""

_RAFT: Final = range(0x10, 0x1D)
_OUT_OF_BAND_CODES: Final = frozenset((ErrorCode.INVALID_VERSION, ErrorCode.CHECKSUM_MISMATCH, ErrorCode.MESSAGE_TOO_LARGE))


class Dispatcher:
    """Dispatches the decoder events of one link.

    Attributes:
        responder: sends the link's responses.
    """

    __slots__ = ("_context", "_factory", "_link", "_now_ms", "_prepared", "_served_unauthenticated", "responder")

    def __init__(self, link: PeerLink) -> None:
        self._context = link.factory.context_class
        self.responder = Responder(link)
        self._link = link
        self._factory = link.factory
        self._now_ms = 0
        self._prepared = PreparedMessages(link)
        # Set once an unauthenticated request has been served. The peer is then permanently a base peer.
        self._served_unauthenticated = False

    @property
    def pending(self) -> int:
        """The number of responses that are not ready or are queued after one that is not."""
        return self.responder.pending + len(self._prepared)

    def dispatch(self, received: list[Any], now_ms: int) -> None:
        """Handle the events of one read. Stops early if the link ends."""
        self._now_ms = now_ms
        link = self._link
        index = 0
        while index < len(received) and not link.ended:
            event = received[index]
            kind = event.__class__
            if kind is tuple:
                index = self._pass_to_layers(received, index)
                continue
            error = FRAME_ERRORS.get(kind)
            if error is not None:
                frame_error = error(event)
                self.responder.refuse(frame_error, event.extension if kind is events.UnknownType else None)
                if frame_error.stream:
                    is_reported = frame_error.exchange is not None
                    link.streams.skipped(frame_error.stream, frame_error.size, is_reported=is_reported, reason=frame_error.text)
            elif kind is events.Undecodable:
                self._refuse_undecodable(event)
            elif kind is events.Garbage:
                self._factory.metrics.garbage_bytes += event.count
                self._factory.reports.warn(
                    "skipped {count} bytes of garbage from {address}", count=event.count, address=link.address
                )
            elif kind is events.Broken:
                self._factory.metrics.links_broken += 1
                link.close_after_pending(event.reason)
            elif kind is events.Extended:
                index = self._dispatch_extended(received, index)
                continue
            elif kind is events.PartArrived:
                self._fragment_received(event)
            else:
                index = self._run(received, index)
                continue
            index += 1

    def _refuse_undecodable(self, event: events.Undecodable) -> None:
        """Fail the request of a custom message that cannot be used, on whichever side that request began."""
        link, extension = self._link, event.extension
        if not link.decoder.authenticated:
            # It must learn neither versions nor fields.
            self.responder.refuse(FrameError(event.type, ErrorCode.MALFORMED_MESSAGE, "malformed message"))
            link.close_after_pending("it sent a malformed message before it had authenticated")
            return
        text = link.declarations.explain(event.id, event.reason)
        self._factory.reports.warn("a message from {address} is refused: {reason}", address=link.address, reason=text)
        is_unknown_request = not event.id and not (extension is not None and extension.reply)
        error = FrameError(event.type, ErrorCode.UNKNOWN_MESSAGE_TYPE if is_unknown_request else ErrorCode.MALFORMED_MESSAGE, text)
        if extension is None and (event.id in self._factory.router.answers or link.exchanges.awaits(event.type)):
            link.exchanges.deliver_in_order(error.error(extended=True), event.type)
            return
        self.responder.refuse(error, extension, event.id)
        if extension is None:
            return
        if extension.reply and extension.exchange is not None:
            link.exchanges.refuse(extension.exchange, RefusedError(error.code, text))
        elif extension.stream:
            link.streams.skipped(extension.stream, event.size, is_reported=extension.exchange is not None, reason=text)

    # Frame layers

    def _pass_to_layers(self, received: list[Any], index: int) -> int:
        """Pass consecutive raw frames to the layers, whose output is dispatched. Return the index after the last one."""
        start = index
        while index < len(received) and received[index].__class__ is tuple:
            index += 1
        try:
            self._link.layering.receive(received[start:index])
        except WireError as error:
            self.layers_failed(error, received[start][0])
        return index

    def layers_failed(self, error: WireError, message_type: int) -> None:
        """Close the link because a layer rejected a frame."""
        link = self._link
        self._factory.metrics.links_broken += 1
        if isinstance(error, SignatureError):
            # Send no error: an attacker must learn nothing, and the peer did not send this frame.
            self._factory.reports.error(
                "a frame from {address} was altered in transit: {reason}", address=link.address, reason=str(error)
            )
        else:
            self.responder.refuse(FrameError(message_type, error.code, str(error)))
        link.close_after_pending(str(error))

    def dispatch_frames(self, frames: list[Any], now_ms: int = 0) -> None:
        """Decode and dispatch the frames that the layers passed up. Without ``now_ms``, they belong to the current read."""
        link = self._link
        self.dispatch(link.decoder.open_all(EXTENDED_VERSION if link.extended else BASE_VERSION, frames), now_ms or self._now_ms)

    # Base peers and the handshake

    def _run(self, received: list[Any], index: int) -> int:
        """Handle consecutive version 0x01 messages of one type from ``index``. Return the index after the last one."""
        link = self._link
        message = received[index]
        message_type: int = message.TYPE
        if message_type in HANDSHAKE_TYPES and link.negotiation is not None:
            self._link.meters.meter(message_type).received += 1
            if link.state in (LinkState.HANDSHAKING, LinkState.AUTHENTICATING) and not self._served_unauthenticated:
                link.negotiation.received(message, link.decoder.greeting)
            elif message_type == Hello.TYPE and not link.extended:
                # A peer whose first frame is not Hello is permanently a base peer (wire-protocol.md, section 4).
                self.responder.refuse(unknown_type(message_type))
            elif message_type in self._factory.router.answers:
                self._factory.metrics.unexpected_answers += 1
            else:
                self.responder.refuse(FrameError(message_type, ErrorCode.NOT_AUTHORIZED, "the handshake is already complete"))
                link.close_after_pending("it sent a second Hello")
            return index + 1
        if message_type == KeepAlive.TYPE:
            self._link.meters.meter(message_type).received += 1
            return index + 1
        if link.state is not LinkState.CONNECTED and not self._admit(message):
            return index + 1
        if link.extended and message_type in _CONTROL:
            self._control(message)
            return index + 1
        if isinstance(message, Ambiguous):
            self._refuse_undecodable(ambiguity(message_type))
            return index + 1
        if message.ID in self._factory.router.answers or link.exchanges.awaits(message_type):
            if message_type in (GenericError.TYPE, HashRingUpdate.TYPE):
                self._deliver_response(message)
                return index + 1
            return self._dispatch_responses(received, index, message.__class__)
        handler = self._handler(message.__class__, None)
        if handler is None:
            return index + 1
        return self._dispatch_requests(received, index, message.__class__, handler)

    def _admit(self, message: Message) -> bool:
        """Classify the peer when a message arrives before the handshake ends. Return whether to handle the message."""
        link = self._link
        if link.state is LinkState.CLOSING:
            return True
        if link.dialled and link.negotiation is not None and isinstance(message, GenericError):
            self._link.meters.meter(message.TYPE).received += 1
            link.negotiation.refused(message)
            return False
        if link.state is LinkState.AUTHENTICATING:
            refusal = "it did not finish authenticating"
        elif link.may_be_base:
            if link.dialled and link.negotiation is not None:
                # This is a base peer and must be redialled as one, because this attempt expects a response to Hello.
                link.negotiation.fail(HelloUnsupportedError("it sent a message before responding to Hello"))
                return False
            link.become_base()
            return True
        else:
            handler = self._factory.router.handler_for(message.ID)
            if handler is not None and not handler.requires_auth:
                # Serve the unauthenticated request. The Hello timeout still applies.
                self._served_unauthenticated = True
                return True
            refusal = "it did not authenticate, which is required"
        self.responder.refuse(FrameError(message.TYPE, ErrorCode.NOT_AUTHORIZED, "authentication is required"))
        self._factory.metrics.auth_failures += 1
        self._factory.reports.error("{address} is refused: {reason}", address=link.address, reason=refusal)
        link.close_after_pending(refusal)
        return False

    def _dispatch_requests(self, received: list[Any], index: int, cls: type[Message], handler: Any) -> int:
        """Handle consecutive requests of one type. Return the index after the last one.

        Frames usually arrive in batches of one type, so the handler lookup, the timing and the counters are per batch. Most
        requests of a batch get the same response object ("done"), whose encoding is cached.
        """
        link, factory = self._link, self._factory
        handle = handler.handle
        context = self._context(link, self._now_ms)
        responder = self.responder
        queue, add = responder.turns.row, link.outgoing.frames.append
        start = index
        repeated = deferred = 0
        started = time.perf_counter()
        while index < len(received) and not link.ended:
            message = received[index]
            if message.__class__ is not cls:
                break
            index += 1
            try:
                response = handle(context, message)
                if response is factory.last_response and not queue:
                    add(factory.last_frame)
                    repeated += 1
                elif response is not None:
                    repeated = responder.count_repeated(repeated)
                    if response.__class__ is Deferred:
                        deferred += 1
                    responder.answer(response, cls.ID)
            except Exception, SystemExit:  # noqa: BLE001 - a handler bug must not close the link; the peer gets an error
                repeated = responder.count_repeated(repeated)
                responder.answer(responder.internal_error(cls.ID), cls.ID)
        responder.count_repeated(repeated)
        self._link.meters.meter(cls.ID).handled(index - start, time.perf_counter() - started, deferred)
        return index

    def _handler(self, cls: type[Message], extension: Extension | None, stream: Stream | None = None) -> Any | None:
        """Return the handler for a class. If there is none or the peer is not authorized, send an error and return None."""
        message_type, handler = cls.TYPE, self._factory.router.handler_for(cls.ID)
        error: FrameError | None = None
        if self._link.shutdown.is_declined:
            if extension is None or extension.exchange is None:
                # No response is expected.
                return None
            error = FrameError(message_type, ErrorCode.SHUTTING_DOWN, self._link.ending)
        elif message_type in _RAFT and not self._link.member:
            error = FrameError(message_type, ErrorCode.NOT_AUTHORIZED, "only members take part in Raft")
        elif (owner := self._factory.router.schema.owners.get(cls.ID)) and not self._link.may_use(plugin := plugin_of(owner)):
            caller = next(iter(self._link.verified_names), "a program without a name")
            text = f"security.programs does not let {caller} use the plug-in {plugin}"
            self._factory.reports.warn("a message from {address} is refused: {reason}", address=self._link.address, reason=text)
            error = FrameError(message_type, ErrorCode.NOT_AUTHORIZED, shortened(text))
        elif handler is None:
            error = unknown_type(message_type)
            if message_type in CUSTOM_TYPES and self._link.decoder.authenticated:
                error = replace(error, text=f"there is no handler for {cls.__name__}")
        elif handler.requires_auth and not self._link.decoder.authenticated:
            error = FrameError(message_type, ErrorCode.NOT_AUTHORIZED, "authentication is required")
        elif not self._link.is_trusted and message_type not in _FOR_PROGRAMS:
            text = f"{cls.__name__} requires a member's certificate or key, and not a program's"
            self._factory.reports.warn("a message from {address} is refused: {reason}", address=self._link.address, reason=text)
            error = FrameError(message_type, ErrorCode.NOT_AUTHORIZED, text)
        if error is not None:
            self._link.meters.meter(cls.ID).received += 1
            self.responder.refuse(error, extension, cls.ID)
            if stream is not None and cls.OPENS_STREAM:
                stream.reset(REFUSED, error.text)
            return None
        return handler

    def _dispatch_responses(self, received: list[Any], index: int, cls: type[Message]) -> int:
        """Deliver consecutive responses of one type. Unexpected responses are dropped and counted."""
        start = index
        message_type = cls.TYPE
        response = self._link.exchanges.deliver_in_order
        dropped = 0
        while index < len(received) and not self._link.ended:
            message = received[index]
            if message.__class__ is not cls:
                break
            index += 1
            if not response(message, message_type):
                dropped += 1
        metrics = self._factory.metrics
        self._link.meters.meter(cls.ID).received += index - start
        metrics.unexpected_answers += dropped
        return index

    def _deliver_response(self, response: Message) -> None:
        """Deliver one response. A GenericError matches a request of any type."""
        metrics = self._factory.metrics
        meter = self._link.meters.meter(response.TYPE)
        meter.received += 1
        response_type = response.TYPE
        if isinstance(response, GenericError):
            meter.errors += 1
            if response.error_code in _OUT_OF_BAND_CODES or self._link.extended:
                self._factory.reports.warn("{address} reports: {text}", address=self._link.address, text=response.message)
                return
            response_type = 0
        if not self._link.exchanges.deliver_in_order(response, response_type):
            metrics.unexpected_answers += 1

    # Extended peers

    def _dispatch_extended(self, received: list[Any], index: int) -> int:
        """Handle consecutive version 0x02 requests or responses of one type. Return the index after the last one."""
        link = self._link
        if link.state in (LinkState.HANDSHAKING, LinkState.AUTHENTICATING):
            # Version 0x02 frames are invalid until the handshake has negotiated that version.
            assert link.negotiation is not None
            link.negotiation.fail(LinkLostError("a version 0x02 frame arrived before the end of the handshake"))
            return index + 1
        cls = received[index].message.__class__
        if issubclass(cls, Ambiguous):
            self.dispatch([link.declarations.resolve(received[index])], self._now_ms)
            return index + 1
        # `start` advances for each message that is counted elsewhere.
        start = index
        handler: Any = None
        started = time.perf_counter()
        deferred = 0
        conflicts = link.declarations.conflicts
        if link.conn is not None and cls.TYPE in CUSTOM_TYPES and not conflicts:
            index = link.conn.deliver_responses(received, index, link.exchanges.now)
        while index < len(received) and not link.ended:
            event = received[index]
            if event.__class__ is not events.Extended or event.message.__class__ is not cls:
                break
            index += 1
            extension = event.extension
            if conflicts and (refusal := link.declarations.refusal(event.message, extension)):
                self._refuse_undecodable(events.Undecodable(cls.TYPE, refusal, extension, event.size, cls.ID))
                continue
            if extension.reply:
                self._deliver_numbered(event.message, extension)
                continue
            stream: Stream | None = None
            if extension.stream:
                stream = self._receive_on_stream(event)
                if stream is None:
                    continue
            if handler is None and (cls.TYPE in _LINK_TYPES or cls.ID in self._factory.router.answers):
                self._handle_link_message(event.message)
                start += cls is GenericError
            elif handler is None and (handler := self._handler(cls, extension, stream)) is None:
                start += 1
            elif self._serve(handler, event, stream):
                deferred += 1
                continue
            if stream is not None:
                stream.consumed(event.size)
        self._link.meters.meter(cls.ID).handled(index - start, time.perf_counter() - started, deferred)
        return index

    def _deliver_numbered(self, response: Message, extension: Extension) -> None:
        """Deliver a response to the request whose number it has."""
        retry_after = extension.more.retry_after if extension.more is not None else None
        number, exchanges = extension.exchange, self._link.exchanges
        if number is not None and exchanges.answer(number, response, retry_after):
            return
        self._factory.metrics.unexpected_answers += 1
        batch = None if number is None else exchanges.numbered.get(number)
        if number is not None and batch is not None and batch.answer_type in CUSTOM_TYPES:
            found = f"{type(response).__name__} (0x{response.TYPE:02x})"
            text = f"the handler responded with {found}, but the request's ANSWER is 0x{batch.answer_type:02x}"
            exchanges.refuse(number, InternalError(ErrorCode.INTERNAL_ERROR, text))

    def _serve(self, handler: Any, event: events.Extended, stream: Stream | None) -> bool:
        """Pass a request to its handler and respond. Return True if the response is deferred; it releases the stream credit."""
        message, extension, responder, tracer = event.message, event.extension, self.responder, self._factory.tracer
        link = self._link
        if link.lanes.running_count and stream is None and link.lanes.must_refuse(message):
            text = f"too many {type(message).__name__} and other messages of its plug-in wait in their handlers"
            self._factory.reports.warn("a message from {address} is refused: {reason}", address=link.address, reason=text)
            responder.refuse(FrameError(message.TYPE, ErrorCode.RATE_LIMITED, text), extension, message.ID)
            return False
        if tracer is not None and tracer.sample and extension.trace is None and message.TYPE in CUSTOM_TYPES and not link.member:
            # Like a client's command, a program's message enters the cluster here.
            extension = replace(extension, trace=tracer.begin())
        try:
            context = self._context(link, self._now_ms, extension, stream)
            if extension.trace is None or tracer is None:
                response = handler.handle(context, message)
            else:
                response = tracer.serve(handler.handle, context, message)
        except TraceLoopError as loop:
            # The request has already passed through this node. Reject it, but keep the link.
            responder.refuse(FrameError(message.TYPE, loop.code, f"malformed message: {loop}"), extension)
            return False
        except Exception, SystemExit:  # noqa: BLE001 - a handler bug must not close the link; the peer gets an error
            response = responder.internal_error(message.ID, extension=extension)
        if response.__class__ is Deferred:
            done = None if stream is None else partial(stream.consumed, event.size)
            responder.reply_later(response, message.ID, extension, done, event.size)
            return True
        if response is responder.last_payload_of:
            responder.repeat(extension.exchange)
        else:
            responder.reply(response, message.ID, extension)
        return False

    def _fragment_received(self, event: events.PartArrived) -> None:
        """Buffer a fragment, and dispatch the message when its last fragment arrives."""
        link, extension = self._link, event.extension
        if link.state is not LinkState.CONNECTED and not (link.state is LinkState.CLOSING and link.shutdown.begun):
            return
        assert extension.more is not None
        assert extension.more.part is not None
        part, is_item = extension.more.part, is_stream_item(event.type, extension)
        # The stream counts the last fragment of its own message when that message is dispatched.
        if extension.stream and not (is_item and part.offset + len(event.body) >= part.total):
            stream = link.streams.arrived(extension.stream, event.size)
            if stream is None:
                return
            # From here on the fragment counts against the reassembly budget that all links share.
            stream.consumed(event.size, is_fragment=is_item)
        complete = self._reassemble(event)
        if complete is None:
            if is_item and not link.reassembler.is_receiving(extension.stream):
                link.streams.skipped(extension.stream, 0, is_reported=False)
        elif isinstance(complete, events.Undecodable):
            self._refuse_undecodable(complete)
        elif event.type in CUSTOM_TYPES or not self._prepared.delays(complete):
            if is_item:
                link.streams.withhold_credit(extension.stream, part.total)
            self._dispatch_extended([complete], 0)

    def _reassemble(self, event: events.PartArrived) -> events.Extended | events.Undecodable | None:
        """Return the message that a fragment completes; None if it is incomplete or has been refused."""
        link, extension = self._link, event.extension
        try:
            return link.reassembler.take(event)
        except BusyError as error:
            if extension.reply and extension.exchange is not None:
                # The request may have been executed; only its response does not fit.
                link.exchanges.refuse(extension.exchange, DeadlineError(str(error)))
            else:
                self.responder.refuse(FrameError(event.type, ErrorCode.RATE_LIMITED, str(error)), extension)
        except MessageTooLargeError as error:
            if extension.reply and extension.exchange is not None:
                link.exchanges.refuse(extension.exchange, RefusedError(error.code, str(error)))
            else:
                self.responder.refuse(
                    FrameError(event.type, error.code, str(error), self._factory.non_member_message_bytes), extension
                )
        except MalformedMessageError as error:
            self._factory.metrics.links_broken += 1
            self.responder.refuse(FrameError(event.type, error.code, f"malformed message: {error}"), extension)
            link.close_after_pending(str(error))
        return None

    def _receive_on_stream(self, event: events.Extended) -> Stream | None:
        """Return the message's stream if the type's handler should get it; None if it was dropped or the stream took it."""
        message, extension = event.message, event.extension
        stream = self._link.streams.arrived(extension.stream, event.size)
        if stream is None:
            if extension.exchange is not None:
                error = FrameError(message.TYPE, ErrorCode.RATE_LIMITED, "its stream has ended or was rejected")
                self.responder.refuse(error, extension)
            return None
        return None if stream.received(message, event.size) else stream

    def _handle_link_message(self, message: Message) -> None:
        """Handle a version 0x02 message that has no handler: a link-level message or a stray response."""
        message_type = message.TYPE
        if message_type == GenericError.TYPE:
            self._deliver_response(message)
        elif message_type in _CONTROL:
            self._control(message)
        elif message.ID in self._factory.router.answers:
            self._factory.metrics.unexpected_answers += 1
        elif message_type != KeepAlive.TYPE:
            self.responder.refuse(FrameError(message_type, ErrorCode.NOT_AUTHORIZED, "the handshake is already complete"))
            self._link.close_after_pending("it sent a second Hello")

    def _control(self, message: Message) -> None:
        if isinstance(message, WindowUpdate):
            self._link.streams.credited(message)
        elif isinstance(message, StreamReset):
            self._link.streams.reset_received(message)
        elif isinstance(message, Declaration):
            self._link.declarations.received(message)
        elif isinstance(message, LanePause):
            self._link.lanes.pause_received(message)
        elif isinstance(message, CancelRequest):
            self.responder.running.cancel(message.number)
        elif isinstance(message, Goodbye):
            self._link.shutdown.on_goodbye(message)
