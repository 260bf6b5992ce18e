"""Order and flow control of custom messages: each plug-in has its own *lane* on a link.

A link between members also carries Raft and replication, so a plug-in must not fill its write queue, use up its requests or stop
its reading. There, the lane holds the plug-in's unsent frames and counts its requests, and a receiver at its limit
pauses the sender's lane.

Any other link serves only its peer, so TCP back pressure applies. Its lane is used only to keep the order around a fragmented
message.
"""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from hypercache.errors import BusyError
from hypercache.limits import HEADER_BYTES, REQUESTS_MAX_COUNT
from hypercache.net.peers._limits import LANE_FRAMES_MAX_BYTES, LANE_LARGE_MAX_BYTES, LANE_RUNNING_MAX_BYTES
from hypercache.net.streams.fragments import Fragmenter
from hypercache.wire.header import CUSTOM_TYPES
from hypercache.wire.messages import LanePause
from hypercache.wire.parts import Payload, Pieces, needs_fragments

if TYPE_CHECKING:
    from hypercache.net.peers.pending_requests import Sink
    from hypercache.net.peers.sender import SendingLink
    from hypercache.wire import Message
    from hypercache.wire.message import MessageId


class Lane:
    """One plug-in's traffic on one link.

    Attributes:
        queue: the unsent messages in order, as type and payload. Those that need fragments are `Pieces`.
        frame_bytes, large_bytes: the size of the queued messages that fit into a frame, and of the others.
        fragmenter: sends one large message at a time. The next message waits until the peer has confirmed it.
        pending_count: the plug-in's requests that await a response.
        running_count, running_bytes: the peer's messages whose handlers have not finished.
        is_paused: whether the peer has paused this side's messages.
        pause: the message with which this side has paused the peer's messages; None if it has not.
    """

    __slots__ = (
        "fragmenter",
        "frame_bytes",
        "is_paused",
        "large_bytes",
        "link",
        "pause",
        "pending_count",
        "queue",
        "running_bytes",
        "running_count",
    )

    def __init__(self, link: SendingLink) -> None:
        self.link = link
        self.queue: deque[tuple[int, Payload]] = deque()
        self.fragmenter = Fragmenter(link)
        self.frame_bytes = self.large_bytes = 0
        self.pause: LanePause | None = None
        self.is_paused = False
        self.pending_count = self.running_count = self.running_bytes = 0

    @property
    def has_large(self) -> bool:
        """Whether a fragmented message is queued or not yet confirmed."""
        return bool(self.large_bytes or self.fragmenter.open_streams)

    @property
    def unsent_large_bytes(self) -> int:
        """The size of the fragmented messages that are not completely sent."""
        return self.large_bytes + self.fragmenter.waiting_bytes

    @property
    def load(self) -> float:
        """The share of its limit that the unfinished handlers use."""
        max_bytes: int = min(LANE_RUNNING_MAX_BYTES, self.link.factory.memory.buffer_bytes)
        return max(self.running_count / REQUESTS_MAX_COUNT, self.running_bytes / max_bytes)


class Lanes:
    """The lanes of one link.

    Attributes:
        queued_bytes: the size of all queued messages, with their headers.
        is_in_use: whether a fragmented message was ever queued. Until then, the frames of a non-member need no lane.
        large_responses: sends the responses that need fragments, which have no order.
        pending_count, running_count: the totals of all lanes. They do not count towards the link's own limits.
    """

    __slots__ = ("_by_id", "_by_owner", "_link", "is_in_use", "large_responses", "pending_count", "queued_bytes", "running_count")

    def __init__(self, link: SendingLink) -> None:
        self._link = link
        # The lane of None has the responses that overtake a lane that waits.
        self._by_owner: dict[str | None, Lane] = {}
        self._by_id: dict[MessageId, Lane] = {}
        self.queued_bytes = self.pending_count = self.running_count = 0
        self.is_in_use = False
        self.large_responses = Fragmenter(link)

    def of(self, message_id: MessageId) -> Lane:
        """Return the lane of the plug-in that has declared a message."""
        lane = self._by_id.get(message_id)
        if lane is None:
            owner = self._link.factory.router.schema.owners.get(message_id)
            if owner is None:
                return self._lane("")
            lane = self._by_id[message_id] = self._lane(owner)
        return lane

    def _lane(self, owner: str | None) -> Lane:
        lane = self._by_owner.get(owner)
        if lane is None:
            lane = self._by_owner[owner] = Lane(self._link)
        return lane

    @property
    def has_large(self) -> bool:
        """Whether a fragmented message is queued or not yet confirmed."""
        return bool(self.large_responses.open_streams) or any(lane.has_large for lane in self._by_owner.values())

    @property
    def unsent_bytes(self) -> int:
        """The size of all messages that are not completely sent."""
        fragmenting = sum([lane.fragmenter.waiting_bytes for lane in self._by_owner.values()])
        return self.queued_bytes + self.large_responses.waiting_bytes + fragmenting

    def count_pending(self, lane: Lane) -> None:
        """Count a request that is sent."""
        lane.pending_count += 1
        self.pending_count += 1

    def deliver_counted(self, lane: Lane, sink: Sink, number: int, outcome: Any) -> None:
        """Pass on the outcome of a request that is counted."""
        lane.pending_count -= 1
        self.pending_count -= 1
        sink(number, outcome)

    def ask(self, conn: Any, message: Message, sink: Sink, timeout: float) -> bool:
        """Queue a request through the compiled sender. Return False, with nothing done, at a limit or if it involves fragments."""
        message_type = message.TYPE
        lane = self._by_id.get(message.ID) or self.of(message.ID)
        if lane.large_bytes or lane.fragmenter.open_streams or lane.frame_bytes >= LANE_FRAMES_MAX_BYTES:
            return False
        is_counted = self._link.member
        if is_counted and lane.pending_count >= REQUESTS_MAX_COUNT:
            return False
        payload = conn.begin_request(message, partial(self.deliver_counted, lane, sink) if is_counted else sink, timeout)
        if payload is None:
            return False
        lane.pending_count += is_counted
        self.pending_count += is_counted
        if is_counted or lane.queue:
            self._queue_frame(lane, message_type, payload)
        else:
            self._link.outgoing.put((message_type, payload))
        return True

    def count_running(self, message_id: str, change: int, size: int) -> None:
        """Count a handler that waits (1) or has finished (-1), with its message's size. Pause or resume the peer."""
        lane = self.of(message_id)
        lane.running_count += change
        lane.running_bytes += change * size
        self.running_count += change
        if lane.pause is not None and lane.load <= 0.5:
            self._link.streams.send_urgent(replace(lane.pause, is_paused=False))
            lane.pause = None
        elif lane.pause is None and lane.load >= 1 and self._link.peer_has_lanes:
            cls: Any = self._link.factory.router.schema.by_id(message_id)
            lane.pause = LanePause(cls.TYPE, is_paused=True, id=message_id)
            self._link.streams.send_urgent(lane.pause)

    def must_refuse(self, message: Message) -> bool:
        """Return whether a message would exceed its lane's limit, and comes from a release that cannot be paused."""
        return message.TYPE in CUSTOM_TYPES and not self._link.peer_has_lanes and self.of(message.ID).load >= 1

    def pause_received(self, pause: LanePause) -> None:
        """Pause or resume a lane. The end of the read flushes it."""
        schema = self._link.factory.router.schema
        self.of(pause.id if pause.id in schema.owners else schema.id_of(pause.type)).is_paused = (
            pause.is_paused and self._link.member
        )

    def put(self, lane: Lane, message_type: int, payload: Payload) -> None:
        """Send a message after the earlier ones of its lane. Raises BusyError if the lane is full."""
        link, size = self._link, len(payload)
        if needs_fragments(payload, link.longest[message_type]):
            unsent = lane.unsent_large_bytes
            if unsent and unsent + size > LANE_LARGE_MAX_BYTES:
                raise BusyError(f"{unsent} bytes of large messages to {link.address} are not sent yet")
            payload = payload if isinstance(payload, Pieces) else Pieces(payload)
            lane.large_bytes += size
            self.is_in_use = True
            lane.queue.append((message_type, payload))
            self.queued_bytes += HEADER_BYTES + size
            link.outgoing.lanes_changed()
        elif not (link.member or lane.queue or lane.fragmenter.open_streams):
            link.outgoing.put((message_type, payload))
        elif lane.frame_bytes >= LANE_FRAMES_MAX_BYTES:
            raise BusyError(f"{lane.frame_bytes} bytes of this plug-in's messages to {link.address} are not sent yet")
        else:
            self._queue_frame(lane, message_type, payload)

    def _queue_frame(self, lane: Lane, message_type: int, payload: Payload) -> None:
        size = HEADER_BYTES + len(payload)
        lane.queue.append((message_type, payload))
        lane.frame_bytes += size
        self.queued_bytes += size
        outgoing = self._link.outgoing
        if not outgoing.batching:
            outgoing.lanes_changed()

    def put_response(self, request_id: MessageId, message_type: int, payload: bytes) -> None:
        """Like `put`, for a response that fits into a frame. It overtakes a lane that waits, or its caller would time out."""
        if not (self._link.member or self.is_in_use):
            self._link.outgoing.put((message_type, payload))
            return
        lane = self.of(request_id)
        self.put(self._lane(None) if lane.has_large or lane.is_paused else lane, message_type, payload)

    def take(self, max_bytes: float) -> list[tuple[int, Payload]]:
        """Remove and return about ``max_bytes`` of frames from each lane, and start the fragmented messages whose turn it is."""
        frames: list[tuple[int, Payload]] = []
        for lane in self._by_owner.values():
            queue = lane.queue
            taken = 0
            if lane.is_paused or lane.fragmenter.open_streams:
                continue
            if lane.frame_bytes <= max_bytes and not lane.large_bytes:
                frames += queue
                queue.clear()
                taken = lane.frame_bytes
            while queue and taken < max_bytes:
                if isinstance(queue[0][1], Pieces):
                    self._start_large(lane)
                    break
                frames.append(queue.popleft())
                taken += HEADER_BYTES + len(frames[-1][1])
            lane.frame_bytes -= taken
            self.queued_bytes -= taken
        return frames

    def _start_large(self, lane: Lane) -> None:
        link = self._link
        if link.outgoing.waiting_bytes and not link.member:
            # The fragments would overtake the frames that have bypassed the lane.
            return
        message_type, payload = lane.queue[0]
        try:
            lane.fragmenter.put(message_type, payload)
        except BusyError:
            # All streams are in use. The end of one causes another flush.
            return
        lane.queue.popleft()
        lane.large_bytes -= len(payload)
        self.queued_bytes -= HEADER_BYTES + len(payload)

    def clear(self) -> None:
        """Drop the queued messages, because the link is closed."""
        for lane in self._by_owner.values():
            lane.queue.clear()
            lane.frame_bytes = lane.large_bytes = 0
        self.queued_bytes = 0
