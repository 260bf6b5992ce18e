"""The outbound feed of one node for one subscriber: a snapshot of its slots, and then their changes in units.

A unit has the current state of all keys that have changed since the previous one, read between two commands. So it never has half
a transaction. Units are cut when the subscriber asks, and otherwise only to keep them small. A snapshot or a unit is sent
when its writes are committed. If they are given up, the feed ends.
"""

from collections import deque
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, Final, Protocol

from hypercache._tasks import WorkQueue, scheduler_of
from hypercache.changes._encoding_steps import encoding_steps
from hypercache.errors import FeedError
from hypercache.external_replicas.outbound._large_change import LargeChange, sections_of
from hypercache.external_replicas.outbound._limits import FEED_PAGE_BYTES, FEED_POLL_SECONDS, FEED_UNIT_KEYS_COUNT
from hypercache.external_replicas.outbound.failures import ending_on_error
from hypercache.external_replicas.outbound.followed_store import FollowedStore
from hypercache.external_replicas.outbound.messages import Commit, Entries, Event, Page, Section, SnapshotEnd
from hypercache.limits import FEED_INTERVAL_SECONDS, FEED_RESEND_BYTES_PER_SECOND
from hypercache.replication.commit_wait import await_commit
from hypercache.slots import ALL_SLOTS, SLOTS, from_numbered

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from twisted.internet.interfaces import IReactorTime

    from hypercache.external_replicas.outbound.messages import Poll, Subscription
    from hypercache.external_replicas.outbound.placement import Placement
    from hypercache.ring import View
    from hypercache.store import Store
    from hypercache.store.rdb_snapshot import RdbSnapshot
    from hypercache.values._pieces import Piece

_DETACH_MAX_COUNT: Final = 100_000
"""A second snapshot moves the rest of the first into memory, in one step. With more keys than this, it waits for its turn."""


class Encoder(Protocol):
    """Turns records into what the consumer of one feed understands. It raises FeedError if the consumer would lack data."""

    resent_bytes: int  # counts the large values that were sent in full although the consumer had an earlier version

    @property
    def left_out(self) -> int:
        """The number of keys that it has excluded."""

    def snapshot(self, store: Store, owned: bytes) -> RdbSnapshot:
        """Take a snapshot of the slots that are marked with 1."""

    def after_snapshots(self) -> Iterator[tuple[str, bytes]]:
        """Yield what the snapshots could not express, as changes, each with its store."""

    def changes(self, store: Store, keys: list[bytes]) -> Iterator[bytes | Iterator[Piece]]:
        """Yield the changes that give the consumer the current state of some keys.

        The change of a large value is an iterator. It may be read after further commands, and each piece takes little time.
        """

    def forget(self, store: str, slots: int) -> None:
        """Stop assuming that the consumer has what it was sent for a slot set."""


class Scripts(Protocol):
    """The node's script scheduler."""

    suspended: bool

    def after(self, then: Callable[[], None]) -> None:
        """Call a function when the suspended script has ended."""


class _Hold:
    """Keeps back the snapshots, or the events behind it in the queue, until a commit."""

    is_waiting = False


class OutboundFeed:
    """Has an `error` from the start if it cannot open now. It fails if over ``buffer_bytes`` of units wait for the subscriber."""

    def __init__(
        self,
        subscription: Subscription,
        placement: Placement,
        encoder: Encoder,
        scripts: Scripts,
        *,
        clock: IReactorTime,
        buffer_bytes: int,
    ) -> None:
        self.error = ""  # why it has ended
        self._placement = placement
        self._encoder = encoder
        self._scripts = scripts
        self._clock = clock
        self._buffer_bytes = buffer_bytes
        self._stores = {
            name: FollowedStore(name, placement, self._on_change, is_whole=name in subscription.whole)
            for name in (*subscription.sharded, *subscription.whole)
        }
        self._subscribed = frozenset(self._stores)
        self._snapshots: deque[tuple[int, RdbSnapshot]] | None = None  # None once they have ended
        self._queue: deque[tuple[Event | LargeChange | _Hold, float]] = deque()  # each with the time of its oldest change
        self._encodings = WorkQueue(scheduler_of(clock), "external-replica")
        self._queued_bytes = self._queued_keys = 0
        self._snapshot_bytes = 0  # the part of the queued bytes that completes the snapshots; the buffer does not limit it
        self._snapshots_hold = _Hold()
        self._changed_at: float | None = None  # of the oldest change that is in no unit
        self._next_cut_at = 0.0
        self._page = Page()
        self._is_acknowledged = False  # whether the subscriber has the latest page, and nothing of it waits for other feeds
        self._respond: Callable[[Page], None] | None = None  # of the poll that waits
        self._work_timer: Any = None
        self._poll_timer: Any = None
        self._is_lag_reported = False  # whether the subscriber knows of changes that have no page yet
        with ending_on_error(self.end):
            self._open(subscription)

    @property
    def is_delivered(self) -> bool:
        """Whether the subscriber has everything so far, and the claims of the slots that were released; or never will."""
        has_unsent = self._queue or self._snapshots is not None or any(each.has_work for each in self._stores.values())
        return bool(self.error) or (not has_unsent and self._is_acknowledged)

    @property
    def held_bytes(self) -> int:
        """The memory that `end` would free."""
        return 0 if self.error else self._queued_bytes + sum([each.held_bytes for _, each in self._snapshots or ()])

    def _open(self, subscription: Subscription) -> None:
        stores = self._stores.values()
        if not subscription.ring_version:
            if any(each.assigned for each in stores):
                raise FeedError("a node has served slots before its feed was open")
            return
        if self._scripts.suspended:
            raise FeedError("a script is running")
        if not self._placement.is_in_sync and any(self._stores[name].assigned for name in subscription.sharded):
            raise FeedError("a slot has no primary that is in sync")
        if not all(each.is_settled for each in stores):
            raise FeedError("slots are being handed over or flushed")
        if any(each.store is not None and each.store.is_being_saved() for each in stores):
            raise FeedError("a node is writing a snapshot to its disk")
        if any(each.store is not None and each.store.open_snapshots() and each.store.count > _DETACH_MAX_COUNT for each in stores):
            raise FeedError("a node is sending a snapshot to another replica or to a backup")
        self._page = Page(1, [*chain.from_iterable(each.first_claim() for each in stores)], other_stores=self._other_stores())
        self._snapshots = deque()
        for index, name in enumerate(subscription.snapshots):
            if (followed := self._stores.get(name)) is not None and followed.store is not None:
                self._snapshots.append((index, self._encoder.snapshot(followed.store, followed.assigned.to_bytes(SLOTS))))
        self._snapshots_hold = self._hold(self._stores[name] for name in subscription.snapshots if name in self._stores)
        if not subscription.has_changes:
            self._stop_recording()

    def _other_stores(self) -> tuple[str, ...]:
        keyspace = self._placement.keyspace
        stores = chain(keyspace.stores.items(), keyspace.logged.items())
        return tuple(name for name, store in stores if name not in self._subscribed and len(store))

    def _stop_recording(self) -> None:
        for each in self._stores.values():
            each.detach()
        self._stores = {}

    def end(self, reason: str) -> None:
        """Free everything. Further polls get the reason."""
        self.error = self.error or reason
        self._stop_recording()
        self._snapshots = None
        for event, _ in self._queue:
            if isinstance(event, LargeChange):
                event.cancel()
        self._queue.clear()
        if self._work_timer is not None:
            self._work_timer.cancel()
            self._work_timer = None
        self._page = Page()
        self._answer(Page(error=self.error))

    # Events of the node

    def store_created(self, store: Store) -> None:
        """Follow a store from its first use."""
        if store.name in self._stores:
            self._stores[store.name].attach(store)

    def ring_changed(self, old: View, new: View) -> None:
        """Follow a change of the committed ring."""
        with ending_on_error(self.end):
            for each in self._stores.values():
                each.ring_changed(old, new.version)
        # Other components apply the ring later in this iteration. Only after that are no more writes accepted.
        self.check_soon()

    def check_soon(self) -> None:
        """Look for slots to claim or release at the end of this iteration."""
        if self._work_timer is not None:
            self._work_timer.reset(0)
        elif not self.error:
            self._work_timer = self._clock.callLater(0, self._on_timer)

    def _on_change(self) -> None:
        if self._changed_at is None:
            self._changed_at = self._clock.seconds()
            self._schedule()

    def _schedule(self) -> None:
        if self._work_timer is None and not self.error:
            self._work_timer = self._clock.callLater(FEED_INTERVAL_SECONDS, self._on_timer)

    def _on_timer(self) -> None:
        self._work_timer = None
        self._work()

    # Units

    def _work(self) -> None:
        """Queue what is due, and answer the poll that waits."""
        busy = [each for each in self._stores.values() if each.has_work]
        is_leaving = any(each.is_leaving for each in busy)
        if self._scripts.suspended and is_leaving:
            self._scripts.after(self._work)
        elif busy and not self._scripts.suspended:
            with ending_on_error(self.end):
                self._report(busy, is_leaving=is_leaving)
        if any(each.has_work for each in busy):
            self._schedule()
        else:
            self._changed_at = None
        self._deliver()
        if self._respond is not None and not self._is_lag_reported and (self._queue or self._changed_at is not None):
            # The changes must wait. The lag would otherwise be 0 until the poll ends.
            self._answer_with([], None)

    def _report(self, busy: list[FollowedStore], *, is_leaving: bool) -> None:
        now = self._clock.seconds()
        self._queue += [(move, now) for each in busy for move in each.claim()]
        is_awaited = self._respond is not None and self._snapshots is None and not self._queue and now >= self._next_cut_at
        if not (is_leaving or is_awaited or sum(each.pending_count for each in busy) >= FEED_UNIT_KEYS_COUNT):
            return
        if all(each.is_settled for each in busy):
            self._cut(busy, now)
        elif is_leaving:
            raise FeedError("slots have moved while others could not be read")
        for followed in busy if is_leaving else ():
            for move in followed.release():
                self._queue.append((move, now))
                self._encoder.forget(move.store, from_numbered(move.slots))

    def _cut(self, busy: list[FollowedStore], now: float) -> None:
        """Turn all changes so far into a unit."""
        encoder, count, is_flushed, start = self._encoder, 0, False, len(self._queue)
        since = now if self._changed_at is None else self._changed_at
        self._changed_at = None
        for followed in busy:
            generation, keys, store = followed.generation, followed.take(now), followed.store
            if followed.generation != generation:
                is_flushed = True
                encoder.forget(followed.name, ALL_SLOTS)
            if store is None or not keys:
                continue
            count += len(keys)
            for data in encoder.changes(store, keys):
                if isinstance(data, bytes):
                    self._count_queued(len(data))
                    self._queue += [(each, since) for each in sections_of(followed.name, data)]
                else:
                    change = LargeChange(followed.name, data, self._clock.seconds, self.end)
                    self._queue.append((change, since))
                    self._encodings.add(encoding_steps([change]), partial(self._on_encoded, change))
        if count or is_flushed:
            if (hold := self._hold(busy)).is_waiting:
                self._queue.insert(start, (hold, since))
            generations = {name: each.generation for name, each in self._stores.items() if each.generation}
            self._queue.append((Commit(count, generations), since))
            self._queued_keys += count
        self._pace_resent()

    def _on_encoded(self, change: LargeChange) -> None:
        if not self.error:
            with ending_on_error(self.end):
                self._count_queued(sum(len(each.data) for each in change.sections))
                change.is_queued = True
                self._pace_resent()
                self._deliver()

    def _pace_resent(self) -> None:
        """Delay the next unit after large values were sent again."""
        size, self._encoder.resent_bytes = self._encoder.resent_bytes, 0
        self._next_cut_at = max(self._next_cut_at, self._clock.seconds() + size / FEED_RESEND_BYTES_PER_SECOND)

    def _count_queued(self, size: int) -> None:
        # One value may exceed the limit, or it could never be sent.
        if self._queued_bytes - self._snapshot_bytes > self._buffer_bytes:
            raise FeedError(f"over {self._buffer_bytes} bytes of changes have waited at a node (resp.replica_buffer)")
        self._queued_bytes += size

    def _hold(self, followed: Iterable[FollowedStore]) -> _Hold:
        """Return the hold for what has just been read from some stores."""
        hold = _Hold()
        hold.is_waiting = await_commit((each.store for each in followed if each.store is not None), partial(self._on_commit, hold))
        return hold

    def _on_commit(self, hold: _Hold, is_committed: bool) -> None:
        if is_committed:
            hold.is_waiting = False
            self._deliver()
        else:
            self.end("the replicas in sync have not acknowledged writes")

    # Pages

    def poll(self, poll: Poll, respond: Callable[[Page], None]) -> None:
        """Respond with the page after ``poll.received``. If there is none, wait for one for a while."""
        self._answer(Page(error=self.error))
        self._respond, self._is_acknowledged = respond, poll.received == self._page.number and not poll.is_merging
        for name, generation in poll.generations.items():
            if name in self._stores:
                self._stores[name].want_generation(generation, self._clock.seconds())
                if self._stores[name].has_work:
                    self._schedule()
        if self.error:
            self._answer(Page(error=self.error))
        elif poll.received < self._page.number:
            self._answer(self._page)
        elif poll.is_ready:
            self._deliver()
            if self._respond is not None:
                self._poll_timer = self._clock.callLater(FEED_POLL_SECONDS, self._answer_with, [], None)
        else:
            self._answer_with([], None)

    def _deliver(self) -> None:
        if self._respond is None or self._snapshots_hold.is_waiting:
            return
        if self._snapshots is not None:
            with ending_on_error(self.end):
                self._answer_with(self._read_snapshots(self._snapshots), None)
        elif self._has_next_event():
            events: list[Event] = []
            since, size = self._queue[0][1], 0
            while size < FEED_PAGE_BYTES and self._has_next_event():
                event = self._queue.popleft()[0]
                assert not isinstance(event, LargeChange | _Hold)
                events.append(event)
                size += len(event.data) if isinstance(event, Section) else 0
                self._queued_keys -= event.key_count if isinstance(event, Commit) else 0
            self._queued_bytes -= size
            self._snapshot_bytes = max(0, self._snapshot_bytes - size)
            self._answer_with(events, since)

    def _has_next_event(self) -> bool:
        """Return whether the queue begins with an event. A large change there is first replaced by its sections, if it has them."""
        if self._queue and isinstance(hold := self._queue[0][0], _Hold):
            if hold.is_waiting:
                return False
            self._queue.popleft()
        if self._queue and isinstance(change := self._queue[0][0], LargeChange):
            if not change.is_queued:
                return False
            since = self._queue.popleft()[1]
            self._queue.extendleft((each, since) for each in reversed(change.sections))
        return bool(self._queue)

    def _read_snapshots(self, snapshots: deque[tuple[int, RdbSnapshot]]) -> list[Event]:
        if snapshots:
            index, snapshot = snapshots[0]
            data = snapshot.read(FEED_PAGE_BYTES, self._clock.seconds)[1]
            if snapshot.is_finished:
                snapshots.popleft()
            return [Entries(index, data)]
        self._snapshots, now = None, self._clock.seconds()
        first: list[Event] = []
        for name, data in self._encoder.after_snapshots():
            first += (*sections_of(name, data), Commit(0))
            self._snapshot_bytes += len(data)
        self._queued_bytes += self._snapshot_bytes
        self._queue.extendleft((each, now) for each in reversed(first))
        return [SnapshotEnd()]

    def _answer_with(self, events: list[Event], since: float | None) -> None:
        if since is None:
            since = self._queue[0][1] if self._queue else self._changed_at
        age_ms = -1 if since is None else int((self._clock.seconds() - since) * 1000)
        pending_keys = self._queued_keys + sum(each.pending_count for each in self._stores.values())
        page = Page(
            self._page.number + bool(events),
            events,
            age_ms,
            pending_keys,
            self._encoder.left_out,
            other_stores=self._other_stores(),
        )
        self._is_lag_reported = page.has_more
        if events:
            self._page, self._is_acknowledged = page, False
        self._answer(page)

    def _answer(self, page: Page) -> None:
        timer, respond, self._poll_timer, self._respond = self._poll_timer, self._respond, None, None
        if timer is not None and timer.active():
            timer.cancel()
        if respond is not None:
            respond(page)
