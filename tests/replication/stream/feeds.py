"""A store with a feed to one peer, without a link."""

import random
from itertools import count

from hypercache.changes.journal import drain_journal
from hypercache.changes.outbox import Change
from hypercache.changes.units import PART, UNIT
from hypercache.replication.stream.base_feed import BaseFeed
from hypercache.replication.stream.feed import FeedLimits, is_success
from hypercache.store import Keyspace
from hypercache.wire import Decoder, ErrorCode, Operation, Status
from hypercache.wire.messages import ReplicateResponse
from hypercache.wire.parts import joined
from tests.changes.pipes import NOW_MS, opened, unit_feed

DONE = ReplicateResponse(Status.SUCCESS, 0)
LATER = ReplicateResponse(Status.RETRY_LATER, 0)
FULL = ReplicateResponse(Status.RETRY_LATER, ErrorCode.CLUSTER_FULL)
SMALL_FRAME = 4096
"""Too small for batches, so that each key is a part of its own."""


class _Source:
    def __init__(self):
        self.keyspace = Keyspace(origin=5, rng=random.Random(5))
        self.keyspace.advance(NOW_MS)
        self.keyspace.start_journals(self._before_flush)
        self.store = self.keyspace.by_name("default")
        self._next = 1

    def reserve(self, size):
        self._next += size
        return self._next - size

    def drain(self):
        self.feed.changed("default", *drain_journal(self.store))

    def put_unqueued(self, keys):
        for key in keys:
            self.store.put(key, b"v")
        drain_journal(self.store)

    def answer(self, response=DONE, now_ms=NOW_MS, *, first=None):
        """Answer the requests in flight, or the ``first`` so many."""
        for number in list(self.feed.window.requests)[:first]:
            if is_success(response):
                self.feed.acknowledged(number)
            else:
                self.feed.on_failure(number, response, now_ms)


class Source(_Source):
    """The peer is a member that commits wait for. The arguments are those of `FeedLimits`."""

    def __init__(self, max_frame=1 << 20, **limits):
        super().__init__()
        self.feed = unit_feed(self.keyspace, FeedLimits(max_frame, **limits))
        self._positions = count(1)

    def _before_flush(self, store):
        self.drain()
        self.feed.flushed(store.name)

    def next_unit(self, now_ms=NOW_MS):
        self.drain()
        return self.feed.next_unit(now_ms, next(self._positions), 0, self.reserve)[1]

    def events(self, now_ms=NOW_MS):
        """Return the next requests, without a commit that has no batch."""
        return [each for each in opened(self.next_unit(now_ms)) if each.message.operation != UNIT or each.message.value]

    def produce(self, now_ms=NOW_MS):
        """Return (operation, key, value, TTL in ms, stamp, follows) for each of `events`."""
        return [_fields_of(each) for each in self.events(now_ms)]

    def backfill(self):
        """Like `produce`, for the requests of backfills."""
        payloads = iter(lambda: self.feed.next_backfill(NOW_MS, self.reserve(1), 0), None)
        return [_fields_of(each) for each in opened(list(payloads))]


def _fields_of(event):
    message, extension = event.message, event.extension
    if message.operation == UNIT:
        return Operation.RECORDS, b"", message.value, 0, 0, 0
    follows = extension.more.follows if extension.more is not None else 0
    return message.operation & ~PART, message.key, message.value, message.ttl // 1_000_000, extension.stamp, follows


class BaseSource(_Source):
    """The peer is a base peer."""

    def __init__(self, **limits):
        super().__init__()
        self.feed = BaseFeed(FeedLimits(1 << 20, **limits))

    def _before_flush(self, store):
        self.drain()
        self.feed.emptied(store.name, store.keys(), Change(0, store.next_stamp(), store.floor))

    def produce(self, now_ms=NOW_MS):
        """Return (operation, key, value, TTL in ms) for each of the next requests."""
        self.drain()
        frames = self.feed.produce(self.keyspace.stores, now_ms, self._next)
        self.reserve(len(frames))
        messages = Decoder().feed(b"".join(map(joined, frames)))
        return [(each.operation, each.key, each.value, each.ttl // 1_000_000) for each in messages]
