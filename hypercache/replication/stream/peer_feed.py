"""Sends one member's replication feed over its current link, with backfills on a separate stream."""

from functools import partial
from typing import TYPE_CHECKING

from twisted.logger import Logger

from hypercache.changes._encoding_steps import encoding_steps
from hypercache.changes.message_builder import FrozenPayload
from hypercache.errors import RequestError
from hypercache.net.streams.stream import FINISHED
from hypercache.replication.commit_wait import await_commit
from hypercache.replication.stream._limits import REPLICATION_SLICE_COUNT
from hypercache.replication.stream.base_feed import BaseFeed
from hypercache.replication.stream.unit_feed import UnitFeed
from hypercache.wire import Status
from hypercache.wire.messages import ReplicateData, ReplicateResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from hypercache._tasks import WorkQueue
    from hypercache.net.peers.factory import PeerLink
    from hypercache.net.streams.stream import Stream
    from hypercache.replication.stream.feed import Feed
    from hypercache.store import Store
    from hypercache.wire import Message
    from hypercache.wire.parts import Payload

_log = Logger()


class PeerFeed:
    """Sends one member's feed over its link.

    Args:
        producer: an `IPushProducer` that is resumed when the link or stream can accept more data.
        schedule_flush: schedules a send by the replicator.
        settled: called with the feed after each success response, which may have opened the window.
        now_ms: returns Unix milliseconds.
        encoder: encodes large values in steps. Without one, they are encoded at once.

    Attributes:
        link: the link to the member; None while it is offline.
        boot: the member's boot number when it was last connected; 0 if it never was.
    """

    def __init__(
        self,
        node_id: int,
        feed: Feed,
        producer: object,
        *,
        schedule_flush: Callable[[], None],
        settled: Callable[[Feed], None],
        now_ms: Callable[[], int],
        encoder: WorkQueue | None = None,
    ) -> None:
        self.node_id = node_id
        self.feed = feed
        self.link: PeerLink | None = None
        self.boot = 0
        self._producer = producer
        self._schedule_flush = schedule_flush
        self._settled = settled
        self._now_ms = now_ms
        self._encoder = encoder
        # The batches of requests that wait for a large value to be encoded, or behind one. They count as in flight.
        self._waiting_changes = self._waiting_background = 0
        self._awaits_commit = False  # whether a slice for a base peer does. The next one is read afterwards
        self._is_oversize_logged = False
        # None if there is no background traffic, or the link cannot open a stream.
        self._stream: Stream | None = None
        self._without_stream = False

    @property
    def usable(self) -> bool:
        """Whether changes can be sent now."""
        return self.link is not None and self.link.usable and self.link.writable

    def follow(self, link: PeerLink) -> None:
        """Start sending over a link."""
        self.link = link
        if isinstance(self.feed, UnitFeed):
            self.feed.was_linked = True
            self.feed.frame_bytes = link.longest[ReplicateData.TYPE]
        link.register_producer(self._producer)

    def want_unit(self) -> None:
        """Send the member a unit even if nothing changes (`UnitFeed.want_unit`)."""
        if self.link is not None and isinstance(self.feed, UnitFeed):
            self.feed.want_unit()

    def request_acks(self, *, is_planned: bool = False) -> None:
        """Ask the member to acknowledge at once what is in flight or queued. It would otherwise batch its acks.

        ``is_planned`` means that the member is in a valid plan of the compiled core, which implies `is_steady`.
        """
        window = self.feed.window
        if is_planned or self.is_steady:
            if window.requests:
                assert self.link is not None
                self.link.conn.request_acks(next(iter(window.requests.values())).store, window.last_sent)
        elif not self.feed.is_in_sync:
            if isinstance(self.feed, UnitFeed):
                self.feed.prompt()
            self._schedule_flush()

    def leave(self) -> None:
        """Stop sending over the current link."""
        link, self.link = self.link, None
        if link is not None:
            link.unregister_producer(self._producer)
        self._end_stream()
        self._without_stream = False

    def send(self, stores: Mapping[str, Store], now_ms: int, positions: tuple[int, int] | None) -> bool:
        """Send one slice of requests. Returns True if more could be sent immediately.

        Args:
            stores: the stores by name.
            now_ms: Unix milliseconds.
            positions: the position and the settled position for a unit; None while a script is suspended.
        """
        link, feed = self.link, self.feed
        assert link is not None
        if isinstance(feed, BaseFeed):
            return self._send_to_base_peer(link, feed, stores, now_ms)
        assert isinstance(feed, UnitFeed)
        stream = self._stream_for(link) if feed.has_background else None
        more = positions is not None and self._send_unit(link, feed, now_ms, positions)
        if stream is None:
            return self._send_backfills_inline(link, feed, now_ms) or more
        self._send_backfills(stream, link, feed, now_ms)
        return more

    def _send_to_base_peer(self, link: PeerLink, feed: BaseFeed, stores: Mapping[str, Store], now_ms: int) -> bool:
        """Send one slice, so that clients are served in between. It leaves when its writes are committed."""
        if self._awaits_commit or not (feed.can_produce or feed.retry_at_ms):
            return False
        first = link.factory.numbers.take(REPLICATION_SLICE_COUNT)
        if payloads := feed.produce(stores, now_ms, first):
            self._awaits_commit = await_commit(stores.values(), partial(self._on_commit, link, first, payloads))
            if not self._awaits_commit:
                self._send_requests(link, first, payloads)
        return link.writable and feed.can_produce

    def _on_commit(self, link: PeerLink, first: int, payloads: Sequence[Payload], is_committed: bool) -> None:
        self._awaits_commit = False
        if is_committed and link is self.link:
            self._send_requests(link, first, payloads)
        else:
            for number in range(first, first + len(payloads)):
                self._failed(number)
        if not self.feed.is_idle:
            self._schedule_flush()

    def _send_unit(self, link: PeerLink, feed: UnitFeed, now_ms: int, positions: tuple[int, int]) -> bool:
        """Send the next requests of a unit. Returns True if another unit could follow immediately."""
        reserve = link.factory.numbers.take
        first, payloads = feed.next_unit(now_ms, *positions, reserve)
        if payloads:
            self._send_requests(link, first, payloads)
        if payloads or feed.wants_acks:
            number = reserve(1)
            if prompt := feed.next_prompt(number):
                self._send_requests(link, number, prompt)
        return bool(payloads and feed.outbox.count) and link.writable and feed.window.is_open

    @property
    def is_steady(self) -> bool:
        """Whether the compiled core can send changes to this member."""
        link, feed = self.link, self.feed
        is_direct = link is not None and link.conn is not None and not link.factory.settings.batch.delay
        return is_direct and isinstance(feed, UnitFeed) and feed.is_steady and not self._waiting_changes

    def _send_requests(self, link: PeerLink, first: int, payloads: Sequence[Payload], stream: Stream | None = None) -> None:
        """Send requests in order, each once its value is encoded."""
        frozen = [each.record for each in payloads if type(each) is FrozenPayload]
        if self._encoder is None or not (frozen or (stream is None and self._waiting_changes)):
            self._put(link, first, payloads, stream)
            return
        self._waiting_changes += stream is None
        self._waiting_background += stream is not None
        self._encoder.add(encoding_steps(frozen), partial(self._on_encoded, link, first, payloads, stream))

    def _on_encoded(self, link: PeerLink, first: int, payloads: Sequence[Payload], stream: Stream | None) -> None:
        self._waiting_changes -= stream is None
        self._waiting_background -= stream is not None
        has_failed = any(each.record.has_failed for each in payloads if type(each) is FrozenPayload)
        if link is self.link and (stream is None or stream is self._stream) and not has_failed:
            self._put(link, first, payloads, stream)
        else:
            for number in range(first, first + len(payloads)):
                self._failed(number)
        if stream is not None:
            self._end_stream_if_done()
            self._schedule_flush()

    def _put(self, link: PeerLink, first: int, payloads: Sequence[Payload], stream: Stream | None) -> None:
        payloads = [each.payload if type(each) is FrozenPayload else each for each in payloads]
        try:
            link.request_batch(ReplicateData.TYPE, ReplicateResponse.TYPE, first, payloads, self.on_response, stream)
        except RequestError as error:
            for number in range(first, first + len(payloads)):
                self._failed(number)
            _log.debug("cannot send to {address}: {reason}", address=link.address, reason=error)
        if self.feed.oversized and not self._is_oversize_logged:
            self._is_oversize_logged = True
            _log.warn("a record is too large for a frame to {address} and is not replicated", address=link.address)

    def on_response(self, number: int, response: Message | RequestError) -> None:
        """Handle the response to a request, or its failure."""
        if response.__class__ is ReplicateResponse and response.status == Status.SUCCESS:
            self.feed.acknowledged(number)
            self._settled(self.feed)
        elif isinstance(response, RequestError):
            self._failed(number)
        else:
            self.feed.on_failure(number, response, self._now_ms())
            self._schedule_flush()

    def _failed(self, number: int) -> None:
        """Handle a request whose outcome is unknown."""
        self.feed.on_failure(number, None, self._now_ms())
        self._schedule_flush()

    # Backfills

    def _send_backfills(self, stream: Stream, link: PeerLink, feed: UnitFeed, now_ms: int) -> None:
        """Send until the stream is full. The stream resumes the producer when it can accept more."""
        while feed.has_background and not (stream.full or self._waiting_background):
            number = link.factory.numbers.take(1)
            payload = feed.next_backfill(now_ms, number, stream.stream_id)
            if payload is None:
                break
            self._send_requests(link, number, [payload], stream)
        self._end_stream_if_done()

    def _end_stream_if_done(self) -> None:
        if not (self.feed.has_background or self._waiting_background):
            self._end_stream()

    def _send_backfills_inline(self, link: PeerLink, feed: UnitFeed, now_ms: int) -> bool:
        """Send a slice between the units, because the link has no stream for it. Returns True if more could be sent."""
        for _ in range(REPLICATION_SLICE_COUNT):
            if not (link.writable and feed.has_background and feed.window.is_open):
                return False
            number = link.factory.numbers.take(1)
            payload = feed.next_backfill(now_ms, number, 0)
            if payload is not None:
                self._send_requests(link, number, [payload])
        return True

    def _stream_for(self, link: PeerLink) -> Stream | None:
        """Return the background stream, or None if the link cannot open one and the traffic must be interleaved with changes."""
        if self._stream is None and not self._without_stream:
            try:
                stream = link.open_stream()
            except RequestError:
                self._without_stream = True
            else:
                self._stream = stream
                stream.on_end = lambda code: self._stream_ended(stream, code)
                stream.register_producer(self._producer)
        return self._stream

    def _stream_ended(self, stream: Stream, code: int) -> None:
        """Continue without a stream if the peer has aborted it."""
        if code != FINISHED and stream is self._stream:
            self._stream = None
            self._without_stream = True
            self._schedule_flush()

    def _end_stream(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.unregister_producer()
            stream.finish()
