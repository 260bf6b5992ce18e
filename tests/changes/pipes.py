"""A primary and its replicas without sockets, connected by queues that a test steps manually."""

import random
from collections import deque
from itertools import count
from types import SimpleNamespace
from typing import TYPE_CHECKING

from hypercache.changes.apply import Applier
from hypercache.changes.journal import drain_journal
from hypercache.memory_share import MemoryShare
from hypercache.raft_stores.applier import Applier as Commands
from hypercache.raft_stores.command_replay import Replayer
from hypercache.replication.stream._begun_requests import BegunRequests
from hypercache.replication.stream.backfill import Backfill
from hypercache.replication.stream.feed import FeedLimits, is_success
from hypercache.replication.stream.handler import ReplicateHandler
from hypercache.replication.stream.inbound import InboundStreams
from hypercache.replication.stream.unit_feed import UnitFeed
from hypercache.replication.sync.diff import compare_slots, listed_records
from hypercache.store import Keyspace
from hypercache.wire import Decoder
from hypercache.wire.events import Event, Extended
from hypercache.wire.header import EXTENDED_VERSION
from hypercache.wire.messages import ReplicateData
from hypercache.wire.parts import Payload, joined

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.store import Store
    from hypercache.wire.messages import ReplicateResponse

NOW_MS = 1_800_000_000_000


def _failed(name: str, failure: Exception) -> None:
    raise AssertionError(name) from failure


replay = Replayer(_failed).replay
commands = Commands(_failed, value_max_bytes=1 << 20)
"""Runs a client's commands on a store."""


def opened(payloads: Sequence[Payload]) -> list[Extended]:
    """Decode the requests that a feed produced for an extended peer."""
    decoder = Decoder()
    events: list[Event] = []
    for payload in map(joined, payloads):
        decoder.open(EXTENDED_VERSION, ReplicateData.TYPE, payload, events)
    found = [event for event in events if isinstance(event, Extended)]
    assert len(found) == len(payloads)
    return found


class Member:
    """A `Recipient` that commits wait for. It records its calls of `on_full`."""

    def __init__(self) -> None:
        self.full: list[tuple[str, int]] = []

    def epoch(self) -> int:
        return 0

    def needs_whole_units(self) -> bool:
        return True

    def reference_to(self, value: bytes) -> None:
        return None

    def on_full(self, store: str, count: int) -> None:
        self.full.append((store, count))


def unit_feed(keyspace: Keyspace, limits: FeedLimits) -> UnitFeed:
    return UnitFeed(limits, Member(), keyspace.stores, BegunRequests(), count(1))


class PureNode:
    """The replication components of a node."""

    def __init__(self, origin: int, *, outbox: int = 1000) -> None:
        self.origin = origin
        self.now_ms = NOW_MS
        self.keyspace = Keyspace(origin=origin, rng=random.Random(origin))
        self.keyspace.advance(self.now_ms)
        self.keyspace.start_journals(self._before_flush)
        self.applier = Applier(self.keyspace)
        self.applier.replay = replay
        self.feeds: dict[int, UnitFeed] = {}
        self._outbox = outbox

    def store(self) -> Store:
        self.keyspace.advance(self.now_ms)
        store = self.keyspace.by_name("default")
        assert store is not None
        return store

    def link(self, peer: int, window: int = 4) -> None:
        """Start replicating to a peer, beginning with a full sync."""
        self.drain()
        self.feeds[peer] = unit_feed(self.keyspace, FeedLimits(1 << 20, window, outbox_count=self._outbox))
        self.feeds[peer].overflowed = True

    def drain(self) -> None:
        for store in self.keyspace.all_stores():
            changes = drain_journal(store)
            for feed in self.feeds.values():
                feed.changed(store.name, *changes)

    def _before_flush(self, store: Store) -> None:
        self.drain()
        # The floor is set right after this call and is looked up at send time.
        for feed in self.feeds.values():
            feed.flushed(store.name)

    def contents(self) -> dict[bytes, tuple[bytes, int, int]]:
        store = self.store()
        found = {}
        for key in list(store.keys()):
            record = store.record(key)
            assert record is not None
            found[key] = (record.value, record.deadline, record.stamp)
        return found


class Pipe:
    """One direction of a link, with queues of messages to apply and responses to deliver."""

    def __init__(self, source: PureNode, target: PureNode) -> None:
        self.source = source
        self.target = target
        self.waiting: deque[Extended] = deque()
        self.answers: deque[tuple[int, ReplicateResponse]] = deque()
        self._next = 1
        self._positions = count(1)
        self._inbound = InboundStreams()
        self._handler = ReplicateHandler(target.applier, None, inbound=self._inbound)
        self._link = SimpleNamespace(node_id=source.origin, boot=1, member=True, extended=True, outgoing=SimpleNamespace(patient=0))
        self._link.factory = SimpleNamespace(memory=MemoryShare())

    def _reserve(self, size: int) -> int:
        self._next += size
        return self._next - size

    def _handle(self, event: Extended) -> ReplicateResponse:
        context = SimpleNamespace(extension=event.extension, stream=None, link=self._link, now_ms=self.target.now_ms)
        return self._handler.handle(context, event.message)

    def level(self) -> None:
        """Compare both stores and backfill the records that the target lacks."""
        feed = self.source.feeds[self.target.origin]
        feed.overflowed = False
        store, other = self.source.store(), self.target.store()
        feed.send_floors(self.source.keyspace.stores)
        slots = list({slot for each in (store, other) for slot in (*each.slots_in_use(), *each.tombstone_slots())})
        owed = compare_slots(store, slots, listed_records(other, slots))[0]

        def sent(count: int, complete: bool) -> None:
            feed.overflowed = feed.overflowed or not complete

        feed.add_backfill(Backfill(store.name, owed, sent))

    def produce(self) -> None:
        self.source.drain()
        feed = self.source.feeds[self.target.origin]
        self.source.keyspace.advance(self.source.now_ms)
        if feed.overflowed and not feed.has_background:
            self.level()
        now_ms = self.source.now_ms
        _, payloads = feed.next_unit(now_ms, next(self._positions), 0, self._reserve)
        payloads += iter(lambda: feed.next_backfill(now_ms, self._reserve(1), 0), None)
        self.waiting += opened(payloads)

    def apply(self) -> None:
        if self.waiting:
            event = self.waiting.popleft()
            self.answers.append((event.extension.exchange, self._handle(event)))

    def answer(self) -> None:
        if self.answers:
            feed, (number, response) = self.source.feeds[self.target.origin], self.answers.popleft()
            if is_success(response):
                feed.acknowledged(number)
            else:
                feed.on_failure(number, response, self.source.now_ms)

    def double(self) -> None:
        """Deliver a duplicate of the next message and discard its response."""
        if self.waiting:
            self._handle(self.waiting[0])

    def reorder(self) -> None:
        """Move the first in-flight message to the end of the queue."""
        self.waiting.rotate(-1)

    def lose(self) -> None:
        """Break the link. In-flight messages and responses are lost; the feed is kept."""
        feed = self.source.feeds[self.target.origin]
        unanswered = [event.extension.exchange for event in self.waiting] + [number for number, _ in self.answers]
        self.waiting.clear()
        self.answers.clear()
        for number in unanswered:
            assert number is not None
            feed.on_failure(number, None, self.source.now_ms)
        feed.unlinked()
        self._inbound.link_lost(self._link)
        feed.linked(restarted=False)
        feed.send_floors(self.source.keyspace.stores)

    @property
    def is_in_sync(self) -> bool:
        store = self.source.store()
        return self.source.feeds[self.target.origin].is_in_sync and not store.dirty


def settle(pipes: list[Pipe]) -> None:
    """Step all pipes until they are in sync."""
    for _ in range(10_000):
        if all(pipe.is_in_sync for pipe in pipes):
            return
        for pipe in pipes:
            pipe.produce()
            while pipe.waiting:
                pipe.apply()
            while pipe.answers:
                pipe.answer()
        for node in {pipe.source.origin: pipe.source for pipe in pipes}.values():
            node.now_ms += 1 if all(pipe.source.feeds[pipe.target.origin].retry_at_ms == 0 for pipe in pipes) else 250
    raise AssertionError("the nodes did not get in sync")
