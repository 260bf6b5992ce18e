"""Fragmentation and reassembly of messages that exceed one frame (`hypercache.wire.parts`).

Large messages are sent one after another on a dedicated stream, under its flow control, so they do not block other traffic. If the
link is lost, incomplete messages are discarded; the sender's request fails like any other and is retried.

Copying a large value blocks the event loop, so fragments are sliced from the value and joined only once. A custom message of a
stream is fragmented on that stream, and has no timeout. Until it is handled, the stream gets no credit. Refusing it aborts the
stream.
"""

from collections import deque
from math import inf
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.interfaces import IPushProducer
from twisted.logger import Logger
from zope.interface import implementer

from hypercache.errors import BusyError, MalformedMessageError, MessageTooLargeError
from hypercache.limits import MIB, TRANSFER_PART_BYTES
from hypercache.net._limits import CLIENT_COPIES_COUNT, FRAME_TIMEOUT_SECONDS_PER_MIB
from hypercache.net.streams._limits import CUSTOM_TRANSFERS_QUEUED_MAX_BYTES, TRANSFERS_HELD_MAX_BYTES, TRANSFERS_MAX_COUNT
from hypercache.net.streams.stream import FINISHED, LOST
from hypercache.wire import ErrorCode
from hypercache.wire.decoder import decoded
from hypercache.wire.extension import exchange_of, reply_exchange_of, reply_head
from hypercache.wire.header import CUSTOM_TYPES, LONG_TYPES
from hypercache.wire.messages import Command, CommandReply, GenericError, ReplicateData
from hypercache.wire.parts import PART_HEAD_MAX_BYTES, Assembly, Payload, Pieces, cut

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.peers.sender import SendingLink
    from hypercache.net.streams.stream import Stream
    from hypercache.wire.events import Extended, PartArrived, Undecodable

_log = Logger()
NO_MEMORY_FOR_REPLY: Final = "the reply does not fit into the free memory (memory.limit)"
NO_MEMORY_FOR_COMMAND: Final = "the command does not fit into the free memory of its primary (memory.limit)"


def transfer_seconds(size: int) -> float:
    """Return the additional timeout for a message of ``size`` bytes, in seconds."""
    return size / MIB * FRAME_TIMEOUT_SECONDS_PER_MIB


def fragment_bytes(frame_bytes: int) -> int:
    """Return how much of a message's body one fragment carries on a link with that frame limit."""
    return min(TRANSFER_PART_BYTES, frame_bytes - PART_HEAD_MAX_BYTES)


@implementer(IPushProducer)
class Fragmenter:
    """Splits the large outgoing messages of one link into fragments.

    Attributes:
        waiting_bytes: the size of the messages that are not completely sent.
        open_streams: the streams with fragments whose end the peer has not confirmed.
    """

    __slots__ = ("_fragments", "_link", "_number", "_queue", "_stream", "open_streams", "waiting_bytes")

    def __init__(self, link: SendingLink) -> None:
        self.waiting_bytes = self.open_streams = 0
        self._link = link
        self._queue: deque[tuple[int, Pieces]] = deque()
        # The unsent fragments of the first queued message.
        self._fragments: Iterator[bytes] | None = None
        self._stream: Stream | None = None
        self._number = 0

    def put(self, message_type: int, payload: Payload) -> None:
        """Queue a payload that exceeds one frame. The payload includes its extension.

        Raises:
            BusyError: no stream is available, or the queue has no room for a custom message.
            LinkLostError: the link is lost.
        """
        if message_type in CUSTOM_TYPES and self._queue and self.waiting_bytes + len(payload) > CUSTOM_TRANSFERS_QUEUED_MAX_BYTES:
            raise BusyError(f"{self.waiting_bytes} bytes of large messages to {self._link.address} are not sent yet")
        if self._stream is None:
            stream = self._stream = self._link.streams.open()
            self.open_streams += 1
            stream.on_end = lambda code: self._on_stream_end(stream, code)
            stream.register_producer(self)
        self._queue.append((message_type, payload if isinstance(payload, Pieces) else Pieces(payload)))
        self.waiting_bytes += len(payload)
        self._send_fragments()

    def _send_fragments(self) -> None:
        """Send fragments until the stream is full."""
        stream = self._stream
        while stream is not None and stream is self._stream and not stream.full:
            if not self._queue:
                self._stream = None
                stream.unregister_producer()
                stream.finish()
                return
            message_type, payload = self._queue[0]
            if self._fragments is None:
                self._number += 1
                self._fragments = cut(payload, self._number, stream.stream_id, fragment_bytes(self._link.longest[message_type]))
            number = exchange_of(payload.pieces[0])
            # Skip the rest if the request is no longer pending; the peer may have rejected it at the first fragment.
            fragment = next(self._fragments, None) if number is None or self._link.exchanges.expects(number) else None
            if fragment is None:
                self._pop_message()
            else:
                stream.put(message_type, fragment)

    def _pop_message(self) -> tuple[int, Pieces]:
        """Remove and return the first queued message."""
        self._fragments = None
        message_type, payload = self._queue.popleft()
        self.waiting_bytes -= len(payload)
        return message_type, payload

    def _on_stream_end(self, stream: Stream, code: int) -> None:
        """Fail all queued messages, because the peer has reset the stream."""
        self.open_streams -= 1
        if stream is not self._stream:
            return
        self._stream = None
        while self._queue:
            _, payload = self._pop_message()
            if code in (FINISHED, LOST):
                # The loss of the link already fails all pending requests.
                continue
            number = exchange_of(payload.pieces[0])
            if number is not None:
                self._link.exchanges.refuse(number, BusyError("the peer has no capacity for the message now"))
            elif (exchange := reply_exchange_of(payload.pieces[0])) is not None:
                # The error code must not imply "not executed", because the request may have been executed.
                error = GenericError(ErrorCode.MESSAGE_TOO_LARGE, 0, "the response is too large to be accepted now")
                self._link.put_frame(GenericError.TYPE, reply_head(exchange) + error.encode_payload())

    # IPushProducer, called by the stream

    def resumeProducing(self) -> None:
        """Send more fragments."""
        self._send_fragments()

    def pauseProducing(self) -> None:
        """Do nothing; the send loop checks whether the stream is full."""

    def stopProducing(self) -> None:
        """Do nothing; the stream's `on_end` callback cleans up."""


class ReassemblyBudget:
    """Memory budget for the reassembly of fragmented messages, shared by all links.

    Args:
        limit: the budget in bytes. A single message may exceed it.

    Attributes:
        held: the reserved bytes, counting each message at its full size.
    """

    __slots__ = ("held", "limit")

    def __init__(self, limit: int = TRANSFERS_HELD_MAX_BYTES) -> None:
        self.limit = limit
        self.held = 0


class Reassembler:
    """Reassembles the fragmented incoming messages of one link."""

    __slots__ = ("_assemblies", "_link")

    def __init__(self, link: PeerLink) -> None:
        self._link = link
        # By stream id: the message being reassembled, and its deadline in reactor time.
        self._assemblies: dict[int, tuple[Assembly, float]] = {}

    def take(self, event: PartArrived) -> Extended | Undecodable | None:
        """Add a fragment. Return the message once it is complete.

        Raises:
            MalformedMessageError: the fragment is not valid here.
            BusyError: the message exceeds the budget. The caller must notify the peer.
            MessageTooLargeError: the message exceeds the limit for non-members or the free memory. The caller must notify the peer.
        """
        extension = event.extension
        more = extension.more
        assert more is not None
        assert more.part is not None
        stream_id = extension.stream
        refused = more.part.offset == 0 and not self._begin(event)
        entry = self._assemblies.get(stream_id)
        if entry is None:
            # A fragment of a message that timed out.
            return None
        assembly, deadline = entry
        body = assembly.add(event.type, more.part, event.body)
        if assembly.extension.reply and assembly.extension.exchange is not None:
            self._link.exchanges.prolong(assembly.extension.exchange, deadline)
        if body is not None:
            self._drop(stream_id)
        if refused and self._is_too_large(assembly):
            limit = self._link.factory.non_member_message_bytes
            raise MessageTooLargeError(f"a message of {assembly.total} bytes exceeds the limit of {limit} bytes of its receiver")
        if refused and self._lacks_memory(assembly):
            raise MessageTooLargeError(NO_MEMORY_FOR_COMMAND if event.type == Command.TYPE else NO_MEMORY_FOR_REPLY)
        if refused:
            raise BusyError("too many fragmented messages are in progress")
        if body is None or not assembly.wanted:
            return None
        cls = self._link.factory.router.decoding.by_type(event.type)
        assert cls is not None
        # A message of a stream holds the credit of its last fragment.
        size = event.size if assembly.is_item else assembly.total
        complete: Any = decoded(cls, cls.decode_pieces, body, assembly.extension, size)
        return complete  # type: ignore[no-any-return]

    def is_receiving(self, stream_id: int) -> bool:
        """Return whether a message that was not refused is incomplete on a stream."""
        entry = self._assemblies.get(stream_id)
        return entry is not None and entry[0].wanted

    def _begin(self, event: PartArrived) -> bool:
        """Start reassembling a message. Return whether it is within the size limit and the budget."""
        stream_id = event.extension.stream
        # An incomplete earlier message on this stream was abandoned.
        self._drop(stream_id)
        if event.type not in LONG_TYPES or not (self._link.member or self._link.factory.non_member_message_bytes):
            raise MalformedMessageError("only members may send fragments, and only for large message types")
        assembly = Assembly(event.type, event.extension)
        link = self._link
        budget = link.factory.parts
        if len(self._assemblies) >= TRANSFERS_MAX_COUNT:
            self._forget_ended()
        now = link.factory.clock.seconds()
        # A message of a stream may wait for credit for any time, and is dropped when the stream ends.
        deadline = inf if assembly.is_item else now + link.factory.settings.frame_timeout + transfer_seconds(assembly.total)
        self._assemblies[stream_id] = assembly, deadline
        if not self._has_room(assembly) or self._is_too_large(assembly) or self._lacks_memory(assembly):
            assembly.wanted = False
        else:
            budget.held += assembly.total
        return assembly.wanted

    def _lacks_memory(self, assembly: Assembly) -> bool:
        """Return whether forwarded commands or their replies must fail. The rule for commands is that for a client's own."""
        memory = self._link.factory.memory
        if assembly.message_type == Command.TYPE:
            return not memory.may_fit(CLIENT_COPIES_COUNT * assembly.total)
        return assembly.message_type == CommandReply.TYPE and not memory.fits(2 * assembly.total)

    def _has_room(self, assembly: Assembly) -> bool:
        """Return whether a new message is within the limits. Plug-ins leave the count and half of the budget to the cluster."""
        budget, memory = self._link.factory.parts, self._link.factory.memory
        limit = budget.limit
        if assembly.message_type not in CUSTOM_TYPES:
            if sum(each.message_type not in CUSTOM_TYPES for each, _ in self._assemblies.values()) > TRANSFERS_MAX_COUNT:
                return False
        elif self._link.member:
            limit //= 2
        needed = budget.held + assembly.total
        if budget.held and needed > limit:
            return False
        # A replica stores a string without a copy, and must be able to take any that its primary holds.
        copies = 1 if assembly.message_type == ReplicateData.TYPE and not budget.held else 2
        promised = 0 if assembly.extension.reply else memory.promised_bytes()
        return bool(memory.fits(copies * needed + promised))

    def _is_too_large(self, assembly: Assembly) -> bool:
        return not self._link.member and assembly.total > self._link.factory.non_member_message_bytes

    def check_time(self, now: float) -> None:
        """Drop the messages whose reassembly has timed out, or whose stream has ended."""
        self._forget_ended()
        expired = [stream_id for stream_id, (_, deadline) in self._assemblies.items() if now > deadline]
        for stream_id in expired:
            _log.warn("a message from {address} took too long, and is dropped", address=self._link.address)
            self._link.dropped(self._assemblies[stream_id][0].message_type)
            self._drop(stream_id)

    def lost(self) -> None:
        """Drop all incomplete messages, because the link is lost."""
        for stream_id in list(self._assemblies):
            self._drop(stream_id)

    def _forget_ended(self) -> None:
        """Drop the incomplete messages of streams that have ended."""
        for stream_id in [each for each in self._assemblies if each and not self._link.streams.is_open(each)]:
            self._drop(stream_id)

    def _drop(self, stream_id: int) -> None:
        entry = self._assemblies.pop(stream_id, None)
        if entry is not None and entry[0].wanted:
            self._link.factory.parts.held -= entry[0].total
