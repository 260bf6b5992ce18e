"""The outbound feeds of a node, and the exchange of polls and pages with other nodes."""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from hypercache.errors import FeedError, HyperCacheError
from hypercache.external_replicas._limits import FEEDS_MAX_COUNT
from hypercache.external_replicas.outbound._limits import FEED_LEASE_SECONDS, FEED_SILENCE_SECONDS
from hypercache.external_replicas.outbound.feed import OutboundFeed
from hypercache.external_replicas.outbound.messages import GONE, Page, Poll
from hypercache.limits import DRAIN_POLL_SECONDS, STEP_DOWN_SECONDS
from hypercache.replication.sync.handlers import SyncHandler
from hypercache.wire import ErrorCode
from hypercache.wire.messages import FeedRequest, FeedResponse, GenericError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from twisted.internet.interfaces import IReactorTime

    from hypercache.external_replicas.outbound.feed import Encoder, Scripts
    from hypercache.external_replicas.outbound.messages import Subscription
    from hypercache.external_replicas.outbound.placement import Placement
    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.ring import View
    from hypercache.store import Store

_POLLS: Final = msgspec.msgpack.Decoder(Poll)
_PAGES: Final = msgspec.msgpack.Decoder(Page)


class OutboundFeeds:
    """Serves the polls of subscribers on any node, and sends those of this node's subscribers.

    Args:
        new_encoder: returns the encoder for the options of a subscription.
        lineage: returns this node's value for `Subscription.lineage`.
        buffer_bytes: see `OutboundFeed`.
    """

    def __init__(
        self,
        placement: Placement,
        scripts: Scripts,
        *,
        link_to: Callable[[int], PeerLink | None],
        new_encoder: Callable[[frozenset[str]], Encoder],
        lineage: Callable[[], bytes],
        clock: IReactorTime,
        buffer_bytes: int,
    ) -> None:
        self._placement = placement
        self._scripts = scripts
        self._link_to = link_to
        self._new_encoder = new_encoder
        self._lineage = lineage
        self._clock = clock
        self._buffer_bytes = buffer_bytes
        self._feeds: dict[bytes, OutboundFeed] = {}  # by token
        self._leases: dict[bytes, Any] = {}  # the timer that closes a feed whose subscriber has gone
        self._is_stopped = False
        placement.keyspace.created.subscribe(self._store_created)
        placement.ring.changing.subscribe(self._ring_changed)
        placement.waiting_slots.changed.subscribe(self._check_soon)

    def __iter__(self) -> Iterator[OutboundFeed]:
        return iter(list(self._feeds.values()))

    def handler(self) -> SyncHandler:
        """Return the handler of FeedRequest."""
        return SyncHandler(FeedRequest, self._handle)

    def ask(self, node_id: int, poll: Poll, done: Callable[[Page | None], None]) -> None:
        """Poll a feed on any node. ``done`` is called later, with None if no page has arrived."""
        later = partial(self._clock.callLater, 0, done)
        if node_id == self._placement.ring.own_id:
            self._serve(poll, later)
        elif (link := self._link_to(node_id)) is None:
            later(None)
        else:
            request = FeedRequest(msgspec.msgpack.encode(poll))
            try:
                link.ask(request, lambda _, response: done(_page_in(response)), timeout=FEED_SILENCE_SECONDS)
            except HyperCacheError:
                later(None)

    async def deliver(self) -> None:
        """Wait for a while until the subscribers have everything so far. Otherwise this node's stop would cause a full copy."""
        deadline = self._clock.seconds() + STEP_DOWN_SECONDS
        while self._clock.seconds() < deadline and not all(each.is_delivered for each in self._feeds.values()):
            await deferLater(self._clock, DRAIN_POLL_SECONDS)

    def stop(self) -> None:
        """Close all feeds, and open no more."""
        self._is_stopped = True
        for token in list(self._feeds):
            self._close(token)

    def _handle(self, context: PeerContext, request: FeedRequest) -> Deferred[FeedResponse] | GenericError:
        try:
            poll = _POLLS.decode(request.poll)
        except msgspec.MsgspecError as error:
            return GenericError(ErrorCode.MALFORMED_MESSAGE, 0, f"malformed poll: {error}")
        response: Deferred[FeedResponse] = Deferred()
        self._serve(poll, lambda page: response.callback(FeedResponse(msgspec.msgpack.encode(page))))
        return response

    def _serve(self, poll: Poll, respond: Callable[[Page], Any]) -> None:
        if poll.ends:
            self._close(poll.token)
        elif poll.subscription is not None and poll.token not in self._feeds and not self._is_stopped:
            try:
                self._open(poll.token, poll.subscription)
            except FeedError as error:
                respond(Page(error=str(error)))
                return
        if poll.token in self._feeds:
            self._leases[poll.token].reset(FEED_LEASE_SECONDS)
            self._feeds[poll.token].poll(poll, respond)
        else:
            respond(Page(error=GONE))

    def _open(self, token: bytes, subscription: Subscription) -> None:
        placement, wanted = self._placement, (subscription.ring_version, subscription.lineage)
        if len(self._feeds) >= FEEDS_MAX_COUNT:
            raise FeedError(f"the cluster already has {FEEDS_MAX_COUNT} replicas")
        if subscription.ring_version and wanted != (placement.ring.view.version, self._lineage()):
            raise FeedError("the ring is changing")
        encoder = self._new_encoder(subscription.options)
        feed = OutboundFeed(subscription, placement, encoder, self._scripts, clock=self._clock, buffer_bytes=self._buffer_bytes)
        if feed.error:
            raise FeedError(feed.error)
        if not self._feeds:
            placement.log_operations(enabled=True)
        self._feeds[token] = feed
        self._leases[token] = self._clock.callLater(FEED_LEASE_SECONDS, self._close, token)

    def _close(self, token: bytes) -> None:
        if token not in self._feeds:
            return
        if (lease := self._leases.pop(token)).active():
            lease.cancel()
        self._feeds.pop(token).end(GONE)
        if not self._feeds:
            self._placement.log_operations(enabled=False)

    def _store_created(self, store: Store) -> None:
        for each in self._feeds.values():
            each.store_created(store)

    def _ring_changed(self, old: View, new: View) -> None:
        for each in self._feeds.values():
            each.ring_changed(old, new)

    def _check_soon(self) -> None:
        for each in self._feeds.values():
            each.check_soon()


def _page_in(response: object) -> Page | None:
    try:
        return _PAGES.decode(response.page) if isinstance(response, FeedResponse) else None
    except msgspec.MsgspecError as error:
        return Page(error=f"a node has sent a malformed page: {error}")
