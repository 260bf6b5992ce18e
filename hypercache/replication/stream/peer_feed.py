"""One member's feed, the link that it goes over while there is one, and the stream of what goes beside the changes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.logger import Logger

from hypercache.errors import RequestError
from hypercache.limits import REPLICATION_SLICE_COUNT
from hypercache.net.streams.stream import FINISHED
from hypercache.wire import Status
from hypercache.wire.messages import ReplicateData, ReplicateResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from hypercache.changes.message_builder import EncodedRequest
    from hypercache.changes.outbox import KeyBatch
    from hypercache.net.peers.factory import PeerLink
    from hypercache.net.streams.stream import Stream
    from hypercache.replication.stream.feed import Feed
    from hypercache.store import Store
    from hypercache.wire import Message
    from hypercache.wire.parts import Payload

_log = Logger()


class PeerFeed:
    """What one member is sent, and how.

    Args:
        producer: an `IPushProducer`, told when the member or a stream to it takes more.
        poke: has the replicator send soon.
        settled: told of the feed when the member has taken something: there may be room for more.
        now_ms: returns Unix milliseconds.

    Attributes:
        node_id, feed: as given.
        link: the link to it; None while it is away.
        boot: the start of it that it was last linked in; 0 where it never was.
    """

    def __init__(
        self,
        node_id: int,
        feed: Feed,
        producer: object,
        *,
        poke: Callable[[], None],
        settled: Callable[[Feed], None],
        now_ms: Callable[[], int],
    ) -> None:
        self.node_id = node_id
        self.feed = feed
        self.link: PeerLink | None = None
        self.boot = 0
        self._producer = producer
        self._poke = poke
        self._settled = settled
        self._now_ms = now_ms
        # None while there is none, and where the link has none to give.
        self._stream: Stream | None = None
        self._without_stream = False

    @property
    def usable(self) -> bool:
        """Whether something can be sent to the member now."""
        return self.link is not None and self.link.usable and self.link.writable

    def follow(self, link: PeerLink) -> None:
        """Send over a link from now on."""
        self.link = link
        self.feed.framer.reference_to = link.kept.reference_to
        link.register_producer(self._producer)

    def leave(self) -> None:
        """Send over the link no more."""
        link, self.link = self.link, None
        self.feed.framer.reference_to = None
        if link is not None:
            link.unregister_producer(self._producer)
        self._end_stream()
        self._without_stream = False

    def send(self, stores: Mapping[str, Store], now_ms: int) -> bool:
        """Send what may be sent now; return whether there is more that could be sent at once."""
        link, feed = self.link, self.feed
        assert link is not None
        knew_oversized = feed.oversized
        stream = self._stream_for(link) if feed.has_background else None
        more = False
        if feed.can_send_changes or feed.retry_at_ms or (feed.can_send_background and stream is None):
            first = link.factory.numbers.take(REPLICATION_SLICE_COUNT + 1)
            payloads = feed.produce(stores, now_ms, first, beside=stream is None)
            payloads += feed.next_prompt(stores, first + len(payloads))
            if payloads:
                self._ask(link, first, payloads)
            # A slice at a time, so that clients get their turn in between.
            more = link.writable and (feed.can_send_changes or (feed.can_send_background and stream is None))
        if stream is not None:
            self._send_beside(stream, link, stores, now_ms)
        if feed.oversized and not knew_oversized:
            _log.warn("a record is too large for a frame to {address}: it is left out", address=link.address)
        return more

    @property
    def is_steady(self) -> bool:
        """Whether compiled code can tell the member of changes."""
        link = self.link
        return link is not None and link.line is not None and not link.factory.settings.batch.delay and self.feed.is_steady

    @property
    def accepts_batches(self) -> bool:
        """Whether the member can be told of records at once (`tell`)."""
        return self.feed.accepts_batches and self.usable

    def tell(self, store: Store, told: EncodedRequest, run: KeyBatch, number: int, frame: bytes) -> None:
        """Tell of some records, as other members are told by that frame; else as `hypercache.replication.stream.feed.Feed.tell`."""
        link = self.link
        assert link is not None
        payloads = self.feed.tell(store, told, run, number)
        if len(payloads) > 1 or not link.takes_made(ReplicateData.TYPE, frame):
            self._ask(link, number, payloads)
            return
        try:
            link.ask_made(ReplicateData.TYPE, ReplicateResponse.TYPE, number, frame, self.answered)
        except RequestError:
            self._failed(number)

    def _ask(self, link: PeerLink, first: int, payloads: Sequence[Payload], stream: Stream | None = None) -> None:
        try:
            link.ask_run(ReplicateData.TYPE, ReplicateResponse.TYPE, first, payloads, self.answered, stream)
        except RequestError as error:
            for number in range(first, first + len(payloads)):
                self._failed(number)
            _log.debug("nothing can be sent to {address}: {reason}", address=link.address, reason=error)

    def answered(self, number: int, answer: Message | RequestError) -> None:
        """Take the member's answer to a request, or why there is none."""
        if answer.__class__ is ReplicateResponse and answer.status == Status.SUCCESS:
            self.feed.acknowledged(number)
            self._settled(self.feed)
        elif isinstance(answer, RequestError):
            self._failed(number)
        else:
            self.feed.answered(number, answer, self._now_ms())
            self._poke()

    def _failed(self, number: int) -> None:
        """Take note that nobody knows what the member did with a request."""
        self.feed.answered(number, None, self._now_ms())
        self._poke()

    # Beside the changes

    def _send_beside(self, stream: Stream, link: PeerLink, stores: Mapping[str, Store], now_ms: int) -> None:
        """Send as much as the stream has room for; when there is more, the stream says so."""
        feed = self.feed
        while feed.can_send_background and not stream.full:
            number = link.factory.numbers.take(1)
            payload = feed.next_background(stores, now_ms, number, stream.stream_id)
            if payload is None:
                break
            self._ask(link, number, [payload], stream)
        if not feed.has_background:
            self._end_stream()

    def _stream_for(self, link: PeerLink) -> Stream | None:
        """Return the stream of what goes beside; None where it goes between all else: the link has no stream to give."""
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
        """Go on without a stream: the peer has given it up."""
        if code != FINISHED and stream is self._stream:
            self._stream = None
            self._without_stream = True
            self._poke()

    def _end_stream(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.unregister_producer()
            stream.finish()
