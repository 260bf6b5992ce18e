"""Encodes and sends the responses on a node-to-node link.

A *base peer* (protocol version 0x01 only) gets responses in request order. An *extended peer* (version 0x02) gets each response
tagged with its request number.
"""

import secrets
import time
from math import inf
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache.errors import BusyError, MessageTooLargeError, RequestError
from hypercache.net.peers._limits import LANE_RUNNING_MAX_BYTES, RESPONSE_UNCHECKED_BYTES, WAITING_HANDLER_BYTES
from hypercache.net.peers._running_handlers import RunningHandlers
from hypercache.net.peers.response_order import ResponseOrder, ResponseSlot
from hypercache.wire import ErrorCode, Extension, Message, More
from hypercache.wire.extension import PLAIN_HEAD, REPLY_HEAD_BYTES, encode_extension, reply_head
from hypercache.wire.header import CUSTOM_TYPES
from hypercache.wire.messages import GenericError, KeepAlive
from hypercache.wire.parts import Pieces
from hypercache.wire.tracing import label

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.peers.protocol_errors import FrameError
    from hypercache.wire.message import MessageId

_NO_ROOM: Final = GenericError(ErrorCode.MESSAGE_TOO_LARGE, 0, "too much data is in flight to send such a large response")

_log = Logger()


class Responder:
    """Encodes and sends the responses of one link.

    Attributes:
        turns: responses to a base peer that are queued after one that is not ready.
        running: the handlers of custom requests that have yet to respond.
        later: the number of deferred responses to an extended peer, without those that a lane counts.
        later_bytes: the size of their requests.
        last_payload_of, last_payload: the built-in response most recently encoded for an extended peer, and its payload.
    """

    __slots__ = ("_factory", "_link", "last_payload", "last_payload_of", "later", "later_bytes", "running", "turns")

    def __init__(self, link: PeerLink) -> None:
        self.turns = ResponseOrder(link.put)
        self.running = RunningHandlers()
        self._link = link
        self._factory = link.factory
        self.last_payload_of: Message = KeepAlive()
        self.last_payload = b""
        self.later = self.later_bytes = 0

    @property
    def pending(self) -> int:
        """The number of responses that are not ready or are queued after one that is not."""
        return len(self.turns) + self.later

    @property
    def cancellable(self) -> int:
        """How many of those do not pause the link, which must read their cancellations; none if they use much memory."""
        count = 0 if self._link.member or not self._link.extended else len(self.running)
        size = self.later_bytes + count * WAITING_HANDLER_BYTES
        return count if size < min(LANE_RUNNING_MAX_BYTES, self._factory.memory.buffer_bytes) else 0

    # Base peers

    def answer(self, answer: Any, message_id: MessageId) -> None:
        """Send a response to a base peer, after the responses to all earlier requests."""
        if not isinstance(answer, Deferred):
            self.turns.take(self._encoded(answer))
            return
        if type(message_id) is str and message_id in self._factory.router.schema.responses:
            self.running.add(answer, answer)
        answer.addBoth(self._fill_slot, self.turns.hold(), message_id, time.perf_counter())

    def count_repeated(self, count: int) -> int:
        """Count responses that reused the factory's `last_frame`. Return 0, the caller's new count."""
        if count:
            self._link.meters.meter(self._factory.last_response.TYPE).sent += count
        return 0

    def _encoded(self, response: Message | None) -> bytes:
        if response is None:
            return b""
        factory = self._factory
        frame = factory.last_frame if response is factory.last_response else response.encode_frame()
        if response.TYPE not in CUSTOM_TYPES:
            # A custom response may have a mutable field.
            factory.last_response, factory.last_frame = response, frame
        self._link.meters.meter(response.ID).sent += 1
        return frame

    def _fill_slot(self, result: Message | Failure | None, slot: ResponseSlot, message_id: MessageId, started: float) -> None:
        try:
            frame = self._encoded(self.internal_error(message_id, result) if isinstance(result, Failure) else result)
        except Exception:  # noqa: BLE001 - a handler bug must not block the later responses; the peer gets an error
            frame = self._encoded(self.internal_error(message_id))
        self._link.meters.meter(message_id).took(time.perf_counter() - started)
        self.turns.fill(slot, frame)
        self._link.answered()

    # Extended peers

    def reply(self, answer: Any, message_id: MessageId, extension: Extension) -> None:
        """Send a handler's result to an extended peer, or an error if it is no response, cannot be encoded or is too large."""
        link, exchange = self._link, extension.exchange
        is_custom = type(message_id) is str
        if answer is None and (exchange is None or not is_custom):
            return
        if is_custom and not (isinstance(answer, Message) and 0 <= answer.TYPE <= 0xFF):
            answer = self._no_response(answer, message_id)
        elif is_custom and link.declarations.by_name:
            answer = link.declarations.as_sent(answer)
        try:
            payload = answer.encode_body()
        except Exception:  # noqa: BLE001 - a handler bug must not close the link; the peer gets an error
            answer = self.internal_error(message_id, extension=extension)
            payload = answer.encode_payload()
        if is_custom and len(payload) > RESPONSE_UNCHECKED_BYTES and not self._has_memory_for(len(payload), answer.TYPE):
            answer, payload = _NO_ROOM, _NO_ROOM.encode_payload()
        head = PLAIN_HEAD if exchange is None else reply_head(exchange)
        if len(payload) + REPLY_HEAD_BYTES > link.longest[answer.TYPE]:
            try:
                link.check_size(answer.TYPE, len(payload) + REPLY_HEAD_BYTES)
                put = link.lanes.large_responses.put if is_custom else link.put_frame
                put(answer.TYPE, Pieces(head, payload, is_slow=True))
            except MessageTooLargeError:
                limit = link.carries(answer.TYPE)
                text = f"the response of {len(payload)} bytes exceeds the limit of {limit} bytes of this link"
                if type(message_id) is str:
                    self._factory.reports.warn("cannot respond to {address}: {reason}", address=link.address, reason=text)
                answer = GenericError(ErrorCode.MESSAGE_TOO_LARGE, limit, text)
            except RequestError:
                answer = _NO_ROOM
            else:
                self._link.meters.meter(answer.ID).sent += 1
                return
            payload = answer.encode_payload()
        if not is_custom:
            self.last_payload_of, self.last_payload = answer, payload
            link.put_frame(answer.TYPE, head + payload)
        elif link.connected_now:
            try:
                link.lanes.put_response(message_id, answer.TYPE, head + payload)
            except BusyError:
                answer = _NO_ROOM
                link.put_frame(answer.TYPE, head + answer.encode_payload())
        link.meters.meter(answer.ID).sent += 1

    def _has_memory_for(self, size: int, message_type: int) -> bool:
        """Return whether a plug-in's response may be sent. Fragments need no copy, so a single such response always may."""
        if self._factory.memory.allows_another(size):
            return True
        return size > self._link.longest[message_type] and not any(link.lanes.unsent_bytes for link in self._factory.links)

    def _no_response(self, result: object, message_id: MessageId) -> GenericError:
        """Log that a custom handler has returned no message, and return the same text for the caller."""
        if result is None:
            what = "None instead of a response"
        elif isinstance(result, Message):
            what = f"a {type(result).__name__}, which has no valid TYPE"
        else:
            what = f"a {type(result).__name__} instead of a Message"
        text = f"the handler of {self._factory.metrics.name_of(message_id)} returned {what}"
        self._factory.reports.error("{text}", text=text)
        self._link.meters.meter(message_id).errors += 1
        return GenericError(ErrorCode.INTERNAL_ERROR, 0, text)

    def repeat(self, exchange: int | None) -> None:
        """Send `last_payload` again, during a read. Most requests of a batch get the same response object."""
        message_type = self.last_payload_of.TYPE
        self._link.meters.meter(message_type).sent += 1
        self._link.outgoing.frames.append(
            (message_type, (PLAIN_HEAD if exchange is None else reply_head(exchange)) + self.last_payload)
        )

    def reply_later(
        self, response: Deferred[Any], message_id: MessageId, extension: Extension, done: Callable[[], None] | None, size: int = 0
    ) -> None:
        """Send a response to an extended peer when its Deferred fires. ``done`` is called at that point too.

        ``size`` is that of the request, which the lane of a plug-in counts.
        """
        lanes = self._link.lanes
        lane_id = message_id if type(message_id) is str and self._link.member else ""
        if type(message_id) is str and extension.exchange is not None:
            timeout = None if extension.more is None else extension.more.timeout
            self.running.add(extension.exchange, response, inf if timeout is None else self._link.exchanges.now + timeout / 1000)
        if lane_id:
            lanes.count_running(lane_id, 1, size)
        else:
            self.later += 1
            self.later_bytes += size
        started = time.perf_counter()

        def ready(result: Any) -> None:
            if lane_id:
                lanes.count_running(lane_id, -1, size)
            else:
                self.later -= 1
                self.later_bytes -= size
            self._link.meters.meter(message_id).took(time.perf_counter() - started)
            if done is not None:
                done()
            if isinstance(result, Failure):
                result = self.internal_error(message_id, result, extension)
            self.reply(result, message_id, extension)
            self._link.answered()

        response.addBoth(ready)

    # Errors

    def internal_error(
        self, message_id: MessageId, failure: Failure | None = None, extension: Extension | None = None
    ) -> GenericError:
        """Log a handler's failure and return the error for the peer, which has a log reference but hides the cause."""
        reference = secrets.token_hex(4)
        trace = extension.trace if extension is not None else None
        traced = f" {label(trace)}" if trace is not None else ""
        _log.failure(
            "handling {name} from {address} failed, reference {reference}{traced}",
            failure,
            name=self._factory.metrics.name_of(message_id),
            address=self._link.address,
            reference=reference,
            traced=traced,
            request_id=trace.request_id.hex() if trace is not None else "",
        )
        self._link.meters.meter(message_id).errors += 1
        return GenericError(ErrorCode.INTERNAL_ERROR, 0, f"internal error, reference {reference}{traced}")

    def refuse(self, error: FrameError, extension: Extension | None = None, message_id: MessageId = "") -> None:
        """Send an error for an invalid frame, unless that frame was itself an error or a response."""
        link = self._link
        meter = link.meters.meter(message_id or self._factory.router.schema.id_of(error.message_type))
        meter.errors += 1
        link.dropped(error.message_type)
        if error.message_type == GenericError.TYPE or (extension is not None and extension.reply):
            return
        if link.extended:
            response = error.answer(extended=True)
            exchange = extension.exchange if extension is not None else error.exchange
            self._link.meters.meter(response.ID).sent += 1
            more = More(retry_after=error.retry_after_ms) if error.retry_after_ms else None
            full = Extension(exchange, exchange is not None, more=more)
            link.put_frame(response.TYPE, encode_extension(full, response.encode_payload()))
            return
        frame = self._encoded(error.answer(extended=False))
        if error.in_order:
            self.turns.take(frame)
        else:
            link.put(frame)
