"""Sending half of a link: one-way messages, requests and streams."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final, overload

from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred, fail
from twisted.internet.protocol import Protocol

from hypercache.errors import BusyError, LinkLostError, MessageTooLargeError, RequestError, SchemaError
from hypercache.limits import HEADER_BYTES, REQUESTS_MAX_COUNT, TRANSFER_MAX_BYTES, TRANSFER_PART_BYTES
from hypercache.net.metrics import LinkMeters
from hypercache.net.peers._lanes import Lane, Lanes
from hypercache.net.peers.lifecycle import LinkState
from hypercache.net.peers.pending_requests import PendingRequests, Sink, sink_of
from hypercache.net.peers.value_references import RetainedCommands
from hypercache.net.peers.write_queue import WriteQueue
from hypercache.net.reactor.asyncio_reactor import for_program
from hypercache.net.streams._limits import CUSTOM_STREAMS_SHARE
from hypercache.net.streams.fragments import Fragmenter, fragment_bytes, transfer_seconds
from hypercache.net.streams.message_stream import MessageStream
from hypercache.net.streams.multiplexer import Stream, Streams
from hypercache.net.tracing.marking import current_trace
from hypercache.wire import Capability, Extension, Message, More
from hypercache.wire.extension import PLAIN, PLAIN_HEAD, encode_extension, request_head, timeout_ms
from hypercache.wire.header import CUSTOM_TYPES, LONG_TYPES, length_limits
from hypercache.wire.message import check_type
from hypercache.wire.messages import Busy, CancelRequest, Heartbeat, HeartbeatResponse
from hypercache.wire.parts import FragmentedItem, Payload, Pieces, joined, needs_fragments

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.net.peers._declarations import PeerDeclarations
    from hypercache.net.peers.factory import PeerFactory
    from hypercache.wire.extension import Trace
    from hypercache.wire.message import MessageId
    from hypercache.wire.requests import Request, StreamRequest

URGENT_TYPES: Final = frozenset(
    (*range(0x10, 0x14), *range(0x15, 0x19), 0x1B, 0x1C, Heartbeat.TYPE, HeartbeatResponse.TYPE, Busy.TYPE)
)
"""Types that are sent before all others: heartbeats, Busy, and Raft messages except snapshots and proposals."""


class SendingLink(Protocol):
    """The sending half of `PeerLink`.

    Attributes:
        state: the life-cycle state.
        usable: requests may be sent, because the link is connected and not closing.
        extended: the handshake negotiated version 0x02.
        member: the peer is a member of the cluster.
        peer_has_lanes, peer_cancels_handlers: `Hello.has_lanes` and `Hello.cancels_handlers` of the peer.
        declarations: the peer's versions of the custom messages.
        capabilities: the capabilities that both sides have.
        address: the remote address.
        connected_now: whether the connection is open.
        outgoing: the write queue.
        longest: the maximum payload of one frame in bytes, indexed by message type.
        max_message: the maximum payload of a fragmented message to the peer, in bytes; 0 if it accepts no fragments.
        exchanges: the requests that await a response.
        streams: the multiplexer for bulk transfers.
        lanes: the order and flow control of custom messages.
        departures: fragments and sends the messages that exceed one frame and have no lane.
        kept: large forwarded commands that both ends retain.
        conn: the compiled sender (`hypercache/core/peers/sender.pxi`). None during the handshake and for a base peer.
    """

    transport: Any
    outgoing: WriteQueue
    declarations: PeerDeclarations

    def __init__(self, factory: PeerFactory, *, dialled: bool) -> None:
        self.factory = factory
        self.meters = LinkMeters(factory.metrics)
        self.dialled = dialled
        self.state = LinkState.DISCONNECTED
        self.usable = False
        self.extended = False
        self.member = self.peer_has_lanes = self.peer_cancels_handlers = False
        self.capabilities = Capability(0)
        self.address = "?"
        self.connected_now = False
        self.longest: tuple[int, ...] = length_limits(factory.settings.max_frame)
        self.max_message = TRANSFER_MAX_BYTES
        self.exchanges = PendingRequests()
        self.streams = Streams(
            dialled=dialled,
            most=factory.settings.streams_max,
            metrics=factory.metrics,
            send_urgent=self._send_urgent,
            schedule_flush=self._schedule_flush,
        )
        self.lanes = Lanes(self)
        self.departures = Fragmenter(self)
        self.kept = RetainedCommands(self)
        self.conn: Any = None
        # Producers to pause while the peer is not reading.
        self._producers: list[Any] = []
        self._sending = True

    @property
    def writable(self) -> bool:
        """Whether the transport accepts more data. While it does not, only responses should be sent."""
        return self.connected_now and self.outgoing.writable

    def send(self, message: Message, extension: Extension | None = None) -> None:
        """Queue a message. It is written after the current read or at the end of this reactor iteration.

        The extension is omitted for a base peer.

        Raises:
            MessageTooLargeError: the message exceeds the peer's limit.
            BusyError: too much is waiting to be sent.
            SchemaError: the message has no type.
        """
        _check_plain(message)
        if self.extended:
            if extension is None and (trace := self._begin_trace(message)) is not None:
                extension = Extension(trace=trace)
            if self.declarations.by_name:
                message = self.declarations.as_sent(message)
            body = message.encode_body()
            payload = PLAIN_HEAD + body if extension is None else encode_extension(extension, body)
            self.check_size(message.TYPE, len(payload))
            self._put_on(None, message.TYPE, payload, message.ID)
        else:
            frame = message.encode_frame()
            self.check_size(message.TYPE, len(frame) - HEADER_BYTES)
            self.put(frame)
        self.meters.meter(message.ID).sent += 1

    def carries(self, message_type: int) -> int:
        """Return the maximum payload size for a type in bytes, with fragmentation if the peer supports streams."""
        return max(self.max_message if self._can_fragment(message_type) else 0, self.longest[message_type])

    def _can_fragment(self, message_type: int) -> bool:
        return bool(message_type in LONG_TYPES and self.extended and self.capabilities & Capability.MULTIPLEXING)

    def check_size(self, message_type: int, size: int) -> None:
        """Check a payload size against the peer's limit. The peer would close the link on an oversized frame.

        Raises:
            MessageTooLargeError: the payload is too large.
        """
        if size > self.longest[message_type] and size > self.carries(message_type):
            raise MessageTooLargeError(
                f"a payload of {size} bytes exceeds the {self.carries(message_type)} that {self.address} takes of type "
                f"0x{message_type:02x}"
            )

    def send_frame(self, frame: bytes, message_type: int) -> None:
        """Send an encoded version 0x01 frame of the handshake."""
        self.meters.meter(message_type).sent += 1
        self.put(frame)

    @overload
    def request[ResponseT: Message](
        self, message: Request[ResponseT], *, timeout: float | None = None, extension: Extension | None = None
    ) -> Deferred[ResponseT]: ...
    @overload
    def request(self, message: Message, *, timeout: float | None = None, extension: Extension | None = None) -> Deferred[Any]: ...
    def request(self, message: Message, *, timeout: float | None = None, extension: Extension | None = None) -> Deferred[Any]:
        """Send a request. Its handler is cancelled at the timeout, if the link is lost, or if the Deferred is cancelled.

        Args:
            message: the request. Its class defines the response type.
            timeout: seconds to wait for the response; None for the setting ``cluster.request_timeout``.
            extension: extension fields to send in addition to the request number.

        Returns:
            A Deferred that fires with the response. It fails with RefusedError if the response is a GenericError, with BusyError if
            too many requests are pending (nothing was sent), or with DeadlineError, LinkLostError, MessageTooLargeError
            or SchemaError.
        """
        try:
            if not isinstance(message, Message):
                _check_type(message)
            number = 0
            is_cancellable = self.peer_cancels_handlers and message.TYPE in CUSTOM_TYPES
            response: Deferred[Any] = self.factory.deferred_class((lambda _: self._cancel(number)) if is_cancellable else None)
            sink = sink_of(response, message)
            if extension is None and self._ask_compiled(message, sink, timeout):
                number = self.factory.numbers.next - 1
            else:
                number = self.ask(message, sink, timeout=timeout, extension=extension)
        except (RequestError, MessageTooLargeError, SchemaError) as error:
            return for_program(self.factory.clock, fail(error))
        return response

    def _cancel(self, number: int) -> None:
        if self.exchanges.expects(number):
            self.send(CancelRequest(number))
            self.exchanges.refuse(number, CancelledError())  # type: ignore[arg-type]

    def _ask_compiled(self, message: Message, sink: Sink, timeout: float | None) -> bool:
        """Do what `ask` does for an untraced custom request that fits into a frame. Return False, with nothing done, for others."""
        factory, conn, lanes, message_type = self.factory, self.conn, self.lanes, message.TYPE
        tracer = factory.tracer
        if conn is None or message_type not in CUSTOM_TYPES or (tracer is not None and (tracer.sample or current_trace())):
            return False
        if self.declarations.by_name:
            return False
        if timeout is None:
            timeout = factory.settings.request_timeout
        if self.member or lanes.is_in_use:
            return lanes.ask(conn, message, sink, timeout)
        payload = conn.begin_request(message, sink, timeout)
        if payload is None:
            return False
        self.outgoing.put((message_type, payload))
        return True

    def ask(
        self,
        message: Message,
        sink: Sink,
        *,
        timeout: float | None = None,
        extension: Extension | None = None,
        stream: Stream | None = None,
    ) -> int:
        """Send a request and pass its response to a callback.

        Args:
            message: the request.
            sink: called with the request number and either the response or a RequestError.
            timeout: as for `request`.
            extension: as for `request`.
            stream: the stream to send the request on. The response does not use it.

        Returns:
            The request number.

        Raises:
            LinkLostError: the link is closed.
            BusyError: too many requests are pending.
            MessageTooLargeError: the message exceeds the peer's limit.
            SchemaError: the message has no type or no response type.
        """
        lane = self._lane_of_request(message)
        self.check_can_request(lane if self.member and self.extended else None)
        factory = self.factory
        number: int = factory.numbers.take(1)
        if timeout is None:
            timeout = factory.settings.request_timeout
        if not self.extended:
            frame = message.encode_frame()
            self.check_size(message.TYPE, len(frame) - HEADER_BYTES)
            self._expect(message.ID, number, message.ANSWER, sink, timeout)
            self.put(frame)
            return number
        if extension is None and factory.tracer is not None and (trace := self._begin_trace(message)) is not None:
            trace, sink = factory.tracer.request(trace, self, message, sink)
            extension = Extension(trace=trace)
        if self.peer_cancels_handlers and message.TYPE in CUSTOM_TYPES:
            given = extension or PLAIN
            extension = replace(given, more=replace(given.more or More(), timeout=timeout_ms(timeout)))
        if self.declarations.by_name:
            message = self.declarations.as_sent(message)
        if extension is None and stream is None:
            head = request_head(number)
        else:
            given = extension or Extension()
            stream_id = stream.stream_id if stream is not None else 0
            head = encode_extension(Extension(number, False, stream_id, given.stamp, given.trace, None, False, given.more), b"")
        self._send_request(message, number, head, sink, timeout, lane, stream)
        return number

    def _send_request(
        self, message: Message, number: int, head: bytes, sink: Sink, timeout: float, lane: Lane | None, stream: Stream | None
    ) -> None:
        """Send a request to an extended peer. ``head`` is its encoded extension."""
        pieces = (head, *message.encode_pieces())
        size = sum(map(len, pieces))
        self.check_size(message.TYPE, size)
        is_large = size > self.longest[message.TYPE]
        payload: Payload = Pieces(*pieces, is_slow=True) if is_large else b"".join(pieces)
        if is_large:
            timeout += transfer_seconds(self.departures.waiting_bytes + size)
        if lane is not None and lane.has_large:
            timeout += transfer_seconds(lane.unsent_large_bytes)
        if lane is not None and self.member:
            sink = partial(self.lanes.deliver_counted, lane, sink)
        self._expect(message.ID, number, message.ANSWER, sink, timeout)
        if lane is None and stream is None and not is_large:
            self.put_frame(message.TYPE, payload)
            return
        try:
            self._put_on(stream, message.TYPE, payload, message.ID)
        except RequestError:
            self.exchanges.forget(number)
            raise
        if lane is not None and self.member:
            self.lanes.count_pending(lane)

    def _begin_trace(self, message: Message) -> Trace | None:
        """Return the trace context of a custom message; None if it is not traced."""
        tracer = self.factory.tracer
        trace = tracer.begin() if tracer is not None and message.TYPE in CUSTOM_TYPES else None
        return trace if trace is not None and self.capabilities & Capability.TRACING else None

    def _lane_of_request(self, message: Message) -> Lane | None:
        """Return a request's lane; None if it needs none. Raises SchemaError if it has no type or no response type."""
        _check_plain(message)
        if message.TYPE not in CUSTOM_TYPES:
            return None
        if message.ANSWER < 0:
            raise SchemaError(f"{type(message).__name__} declares no response: make it a Request, or use send")
        return self.lanes.of(message.ID) if self.member or self.lanes.is_in_use else None

    def request_batch(
        self,
        message_type: int,
        response_type: int,
        first: int,
        payloads: Sequence[Payload],
        sink: Sink,
        stream: Stream | None = None,
    ) -> None:
        """Send a batch of pre-encoded requests of one type. Most traffic takes this path.

        Args:
            message_type: the type of the requests.
            response_type: the type of the responses.
            first: the number of the first request; the rest follow consecutively.
            payloads: on an extended link, payloads whose extensions carry the request numbers; otherwise complete frames.
            sink: the response callback.
            stream: the stream to send them on, which their extensions must name.

        Raises:
            LinkLostError: the link or the stream is closed.
            BusyError: the stream has no capacity for all of them, or the numbers have wrapped around and are still pending.
        """
        count = len(payloads)
        timeout = self.factory.settings.bulk_timeout
        size = max(map(len, payloads))
        frame_bytes = self.longest[message_type]
        is_large = self.extended and size > frame_bytes
        if size > TRANSFER_PART_BYTES:
            can_fragment = self._can_fragment(message_type)
            payloads = [each if can_fragment and needs_fragments(each, frame_bytes) else joined(each) for each in payloads]
            is_large = is_large or any(type(each) is Pieces for each in payloads)
        if is_large:
            timeout += transfer_seconds(self.departures.waiting_bytes + sum(map(len, payloads)))
        self._expect(message_type, first, response_type, sink, timeout, count)
        if stream is not None or is_large:
            for index, payload in enumerate(payloads):
                try:
                    self._put_on(stream, message_type, payload, message_type)
                except RequestError:
                    for number in range(first + index, first + count):
                        self.exchanges.forget(number)
                    raise
        elif self.extended:
            for payload in payloads:
                self.outgoing.put((message_type, payload))
        else:
            self.put(b"".join(payloads))  # type: ignore[arg-type]

    def check_can_request(self, lane: Lane | None = None) -> None:
        """Check that a request may be sent. Those of a ``lane`` are counted apart from all others.

        Raises:
            LinkLostError: the link is closed or closing.
            BusyError: `REQUESTS_MAX_COUNT` requests are pending.
        """
        if not self.usable:
            raise LinkLostError(f"the link to {self.address} is closed")
        pending = len(self.exchanges) - self.lanes.pending_count if lane is None else lane.pending_count
        if pending >= REQUESTS_MAX_COUNT:
            self.factory.metrics.refused_requests += 1
            raise BusyError(f"{REQUESTS_MAX_COUNT} requests to {self.address} are not answered yet")

    @overload
    def stream[DownT: Message, UpT: Message](self, message: StreamRequest[DownT, UpT]) -> MessageStream[DownT, UpT]: ...
    @overload
    def stream(self, message: Message) -> MessageStream: ...
    def stream(self, message: Message) -> MessageStream:
        """Open a stream to the handler of a `hypercache.StreamRequest`.

        Raises:
            LinkLostError: the link is closed, or the peer does not support streams.
            BusyError: too many streams are open.
            MessageTooLargeError: the message exceeds the peer's limit.
            SchemaError: the message opens no stream.
        """
        _check_type(message)
        if not message.OPENS_STREAM:
            raise SchemaError(f"{type(message).__name__} cannot open a stream: make it a StreamRequest")
        stream, trace = self.open_stream(CUSTOM_STREAMS_SHARE), self._begin_trace(message)
        try:
            self.send_on(stream, message, Extension(trace=trace))
        except BaseException:
            stream.reset()
            raise
        return MessageStream(self, stream, message)

    def open_stream(self, share: float = 1.0) -> Stream:
        """Open a stream for a bulk transfer that must not block other traffic. ``share`` is as for `Streams.open`.

        Raises:
            LinkLostError: the link is closed, or the peer does not support streams.
            BusyError: too many streams are open.
        """
        self.check_can_request()
        if not self.capabilities & Capability.MULTIPLEXING:
            raise LinkLostError(f"{self.address} knows no streams")
        return self.streams.open(share)

    def send_on(self, stream: Stream, message: Message, extension: Extension | None = None) -> None:
        """Send a message on a stream.

        Raises:
            BusyError: the stream is full.
            LinkLostError: the stream has ended.
            MessageTooLargeError: the message exceeds the peer's limit.
        """
        _check_type(message)
        given = extension or Extension()
        full = Extension(None, False, stream.stream_id, given.stamp, given.trace, None, False, given.more)
        if self.declarations.by_name:
            message = self.declarations.as_sent(message)
        payload = encode_extension(full, message.encode_body())
        self.check_size(message.TYPE, len(payload))
        self._put_on(stream, message.TYPE, payload, message.ID)
        self.meters.meter(message.ID).sent += 1

    def register_producer(self, producer: Any) -> None:
        """Register an `IPushProducer`. It is paused while the peer is not reading, and stopped when the link is lost."""
        self._producers.append(producer)
        if not self.writable:
            producer.pauseProducing()

    def unregister_producer(self, producer: Any) -> None:
        """Unregister a producer, if it is registered."""
        if producer in self._producers:
            self._producers.remove(producer)

    def put(self, frames: bytes) -> None:
        """Queue complete frames. The caller updates the metrics."""
        if self.connected_now:
            self.outgoing.put(frames)

    def put_frame(self, message_type: int, payload: Payload) -> None:
        """Queue a version 0x02 payload, fragmented if it exceeds one frame. The caller updates the metrics.

        Raises:
            BusyError: no stream is available for the fragments, or too many large messages are waiting.
        """
        if not self.connected_now:
            return
        if needs_fragments(payload, self.longest[message_type]):
            if not self.outgoing.responses.holds(message_type, payload):
                self.departures.put(message_type, payload)
        elif message_type in URGENT_TYPES:
            self.outgoing.put_urgent((message_type, payload))
        else:
            self.outgoing.put((message_type, payload))

    def _put_on(self, stream: Stream | None, message_type: int, payload: Payload, message_id: MessageId) -> None:
        """Queue a version 0x02 payload on ``stream``, if that is not None. Only a custom message is fragmented on it."""
        frame_bytes = self.longest[message_type]
        if stream is not None and not needs_fragments(payload, frame_bytes):
            stream.put(message_type, payload)  # type: ignore[arg-type]
        elif message_type not in CUSTOM_TYPES:
            self.put_frame(message_type, payload)
        elif stream is not None and self.peer_has_lanes:
            stream.put(message_type, FragmentedItem(payload, stream.stream_id, fragment_bytes(frame_bytes)))
        elif self.connected_now:
            self.lanes.put(self.lanes.of(message_id), message_type, payload)

    def _send_urgent(self, message: Message) -> None:
        if self.connected_now and self.extended:
            self.meters.meter(message.ID).sent += 1
            self.outgoing.put_urgent((message.TYPE, PLAIN_HEAD + message.encode_body()))

    def _schedule_flush(self) -> None:
        if self.connected_now:
            self.outgoing.schedule_flush()

    def _expect(self, message_id: MessageId, number: int, response_type: int, sink: Sink, timeout: float, count: int = 1) -> None:
        """Register ``sink`` for the responses, and count and time the requests."""
        meter = self.meters.meter(message_id)
        meter.sent += count
        now = self.factory.clock.seconds()
        self.exchanges.expect(number, response_type, sink, now + timeout, count, round_trips=meter.round_trips, started=now)

    def _update_producers(self) -> None:
        """Pause or resume the producers if `writable` has changed."""
        writable = self.writable
        if writable != self._sending:
            self._sending = writable
            for producer in list(self._producers):
                if writable:
                    producer.resumeProducing()
                else:
                    producer.pauseProducing()
                if self._sending is not writable:
                    # A producer's write changed the state again, and a nested call has notified all producers.
                    break

    def _stop_producers(self) -> None:
        """Stop all producers, because the link is lost."""
        producers, self._producers = self._producers, []
        for producer in producers:
            producer.stopProducing()


def _check_plain(message: Message) -> None:
    """Like `_check_type`, for a request or a one-way message."""
    _check_type(message)
    if message.OPENS_STREAM:
        raise SchemaError(f"{type(message).__name__} opens a stream: send it with link.stream")


def _check_type(message: Message) -> None:
    """Raise SchemaError for what could not be framed, which would close the link."""
    if not isinstance(message, Message):
        what = f"the class {message.__name__}" if isinstance(message, type) else f"a {type(message).__name__}"
        raise SchemaError(f"{what} cannot be sent; send an instance of a Message")
    check_type(type(message))
