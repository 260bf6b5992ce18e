"""Polls the outbound feeds of all members, as fast as one consumer reads."""

from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Protocol

import msgspec

from hypercache.errors import FeedError
from hypercache.external_replicas.outbound._limits import FEED_POLL_SECONDS, FEED_SILENCE_SECONDS
from hypercache.external_replicas.outbound.failures import ending_on_error
from hypercache.external_replicas.outbound.merger import Merger
from hypercache.external_replicas.outbound.messages import GONE, Entries, Page, Poll, SnapshotEnd, Subscription

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.external_replicas.outbound.merger import Unit

    Ask = Callable[[int, Poll, Callable[[Page | None], None]], None]


class Consumer(Protocol):
    """Gets the cluster's data: `on_opened`, the snapshots, `on_snapshots_end`, and then the units."""

    @property
    def has_room(self) -> bool:
        """Whether it can take more. It calls `Subscriber.resume` when that becomes true."""

    def on_opened(self) -> None:
        """Handle the start: every slot has a feed."""

    def on_entries(self, index: int, data: bytes) -> None:
        """Handle the next bytes of a snapshot (`Entries`). Each node has its own snapshots, and they do not interleave."""

    def on_snapshots_end(self) -> None:
        """Handle the end of all snapshots."""

    def on_unit(self, unit: Unit) -> None:
        """Handle the next unit."""

    def on_failed(self, reason: str) -> None:
        """Handle the end: nothing can continue what the consumer has."""


class _Member(msgspec.Struct):
    """The subscriber's side of one feed."""

    token: bytes  # new each time that a node is added. Its earlier feed would repeat its last page
    subscription: Subscription | None  # None once the feed has answered
    responded_at: float
    received: int = 0
    polls: int = 0  # only the response to the latest poll counts
    is_polling: bool = False
    has_failed: bool = False  # whether the latest poll got no page
    pending_since: float | None = None
    pending_keys: int = 0
    left_out: int = 0
    other_stores: tuple[str, ...] = ()


class Subscriber:
    """Call `start` once, and `tick` several times per second.

    Args:
        subscription: for the feed on this node, ``own_id``. The others have no `Subscription.whole` stores.
        members: returns the ids of the cache nodes that are alive or connected.
        ask: `hypercache.external_replicas.outbound.feeds.OutboundFeeds.ask`.
        now: returns monotonic seconds.
    """

    def __init__(
        self,
        token: bytes,
        subscription: Subscription,
        consumer: Consumer,
        *,
        own_id: int,
        members: Callable[[], set[int]],
        ask: Ask,
        now: Callable[[], float],
    ) -> None:
        self._tokens = (b"%b%d" % (token, number) for number in count())
        self._subscription = subscription
        self._consumer = consumer
        self._own_id = own_id
        self._alive = members
        self._ask = ask
        self._now = now
        self._merger = Merger(consumer.on_unit)
        self._members: dict[int, _Member] = {}
        self._is_open = self._has_ended = False
        self._reading: list[int] = []  # the members whose snapshots have not ended, in the order in which they are read
        self._former_left_out = 0  # reported by feeds that have gone
        self._unblocked_at = now()  # when the merger last waited for nothing, or only for the consumer

    @property
    def pending_keys(self) -> int:
        """About how many changed keys the consumer has not got."""
        waiting = sum(each.key_count for each in self._merger.waiting_units)
        return waiting + sum(each.pending_keys for each in self._members.values())

    @property
    def pending_since(self) -> float | None:
        """The time of the oldest change that the consumer may not have got; None if it has all."""
        overdue = self._now() - 2 * FEED_POLL_SECONDS
        times = [each.since for each in self._merger.waiting_units]
        times += [each.pending_since for each in self._members.values() if each.pending_since is not None]
        # A silent node without slots may have got some, if this node is the one that is cut off.
        times += [each.responded_at for each in self._members.values() if each.responded_at < overdue]
        times += [each.responded_at for node, each in self._members.items() if each.has_failed and self._merger.needs(node)]
        return min([*times, self._unblocked_at] if self._merger.is_waiting else times, default=None)

    @property
    def left_out(self) -> int:
        """About how many keys the encoders have left out."""
        return self._former_left_out + sum(each.left_out for each in self._members.values())

    @property
    def other_stores(self) -> set[str]:
        """The stores outside of the subscription that have keys at some node."""
        return {name for each in self._members.values() for name in each.other_stores}.difference(self._subscription.whole)

    def start(self, primaries: Iterable[int]) -> None:
        """Open the feeds of this node and of those that have slots. The other members follow when these are open."""
        remote = msgspec.structs.replace(self._subscription, whole=())
        for node_id in sorted({self._own_id, *primaries}):
            self._add(node_id, self._subscription if node_id == self._own_id else remote)

    def stop(self) -> None:
        """Close the feeds. The consumer gets no more calls."""
        self._has_ended = True
        members, self._members = self._members, {}
        for node_id, member in members.items():
            self._close(node_id, member)

    def tick(self) -> None:
        """Follow the changes of the membership, repeat failed polls, and give up what takes too long."""
        now, alive = self._now(), self._alive()
        if not (self._merger.is_waiting and self._consumer.has_room):
            self._unblocked_at = now
        elif now - self._unblocked_at > FEED_SILENCE_SECONDS:
            self._fail("the nodes have not completed a handover or a flush")
        for node_id, member in list(self._members.items()):
            if node_id not in alive or (now - member.responded_at > FEED_SILENCE_SECONDS and self._needs(node_id)):
                self._drop(node_id, "a primary has failed")
            elif not member.is_polling and (member.has_failed or now - member.responded_at >= FEED_POLL_SECONDS):
                self._poll(node_id)
        self._add_missing(alive)

    def resume(self) -> None:
        """Ask for the next pages."""
        for node_id, member in list(self._members.items()):
            if not (member.is_polling or member.has_failed) and self._is_ready_for(node_id):
                self._poll(node_id)

    def _add(self, node_id: int, subscription: Subscription) -> None:
        if not self._has_ended:
            self._members[node_id] = _Member(next(self._tokens), subscription, self._now())
            self._poll(node_id)

    def _add_missing(self, alive: set[int]) -> None:
        """Open the feeds of the members that have no slots yet."""
        for node_id in sorted(alive - self._members.keys()) if self._is_open and self._subscription.has_changes else ():
            self._add(node_id, Subscription(self._subscription.sharded, options=self._subscription.options))

    def _drop(self, node_id: int, reason: str) -> None:
        """Go on without a feed that has no slots, or else fail."""
        if self._needs(node_id):
            self._fail(reason)
        elif (member := self._members.pop(node_id, None)) is not None:
            self._former_left_out += member.left_out
            self._close(node_id, member)

    def _needs(self, node_id: int) -> bool:
        return self._merger.needs(node_id) or node_id in self._reading or not self._is_open

    def _close(self, node_id: int, member: _Member) -> None:
        self._ask(node_id, Poll(member.token, ends=True), lambda _: None)

    def _fail(self, reason: str) -> None:
        if not self._has_ended:
            self.stop()
            self._consumer.on_failed(reason)

    def _is_ready_for(self, node_id: int) -> bool:
        is_next = self._reading[0] == node_id if self._reading else not self._merger.is_blocked(node_id)
        return self._is_open and is_next and self._consumer.has_room

    def _poll(self, node_id: int) -> None:
        member = self._members.get(node_id)
        if member is not None:
            member.polls += 1
            member.is_polling = True
            is_ready, (generations, is_merging) = self._is_ready_for(node_id), self._progress()
            poll = Poll(member.token, member.received, is_ready, generations, member.subscription, is_merging=is_merging)
            self._ask(node_id, poll, partial(self._on_page, node_id, member, member.polls))

    def _progress(self) -> tuple[dict[str, int], bool]:
        """Return `Poll.generations` and `Poll.is_merging`. All feeds must get a poll when they change."""
        return dict(self._merger.generations), self._merger.is_waiting

    def _on_page(self, node_id: int, member: _Member, poll: int, page: Page | None) -> None:
        if self._members.get(node_id) is not member or poll != member.polls:
            return
        member.is_polling, member.has_failed = False, page is None
        if page is None:
            if not self._is_open:
                self._fail("a node cannot be reached")
        elif page.error == GONE:
            self._drop(node_id, page.error)
        elif page.error:
            self._fail(page.error)
        else:
            with ending_on_error(self._fail):
                self._take(node_id, member, page)
            self.resume()

    def _take(self, node_id: int, member: _Member, page: Page) -> None:
        now, progress = self._now(), self._progress()
        since = now - max(0, page.age_ms) / 1000
        member.subscription, member.responded_at, member.received = None, now, max(member.received, page.number)
        member.pending_keys, member.left_out, member.other_stores = page.pending_keys, page.left_out, page.other_stores
        member.pending_since = since if page.has_more else None
        for event in page.events:
            if isinstance(event, Entries):
                self._consumer.on_entries(event.index, event.data)
            elif isinstance(event, SnapshotEnd):
                self._reading.remove(node_id)
                if not self._reading:
                    self._consumer.on_snapshots_end()
            else:
                self._merger.add(node_id, event, since)
        if not self._is_open and all(each.subscription is None for each in self._members.values()):
            self._open()
        for other in list(self._members) if progress != self._progress() else ():
            self._poll(other)

    def _open(self) -> None:
        if not self._merger.covers((*self._subscription.sharded, *self._subscription.whole)):
            raise FeedError("a slot has no primary that is in sync")
        self._is_open, self._reading = True, list(self._members)
        self._consumer.on_opened()
        self._add_missing(self._alive())
