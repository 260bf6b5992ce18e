"""Fast path of a forwarding-only proxy: batches of single-key commands, with coalescing of GETs of the same key.

Batches are sent as any node sends them (`hypercache.routing.forwarded_batches`). The coalescing rules are those of
`hypercache.proxy.reads`, but here they cost only one lookup per GET.
"""

from __future__ import annotations

from binascii import crc_hqx
from collections import deque
from itertools import repeat
from typing import TYPE_CHECKING, Any, Final

from hypercache.levels import ASYNC
from hypercache.limits import FORWARDS_MAX_COUNT
from hypercache.ring.view import NO_NODE
from hypercache.routing.forwarded_batches import ForwardedBatch, spread
from hypercache.routing.forwarding import CommandTask
from hypercache.slots import BRACE, SLOT_MASK, slot_of
from hypercache.wire.messages import CommandReply

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence

    from hypercache.errors import RequestError
    from hypercache.proxy.forwarding import ProxyForwarding
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command
    from hypercache.routing.pending_batch import PendingBatch
    from hypercache.wire import Message

    _Lane = dict[bytes, "GetBatch"]


_HEADS_COUNT: Final = 1024
_GET_HEADS: Final = tuple([b"*2\r\n$3\r\nGET\r\n$%d\r\n" % size for size in range(_HEADS_COUNT)])
"""The encoded prefix of a GET, indexed by key length."""


class ProxyBatch(ForwardedBatch):
    """The commands of one client batch that go to one node in one frame."""

    __slots__ = ("_batches", "_node", "_written")

    def __init__(
        self,
        batches: Batches,
        node: int,
        session: Session,
        entries: Sequence[Command],
        requests: Sequence[list[bytes]],
        pending: PendingBatch,
        indexes: Sequence[int],
        written: Collection[bytes] = (),
    ) -> None:
        super().__init__(session, entries, requests, pending, indexes)
        self._batches = batches
        self._node = node
        self._written = written  # written keys, for invalidation

    def deliver(self, response: Message | RequestError) -> bool:
        """Handle a plain successful response (`ForwardedBatch.deliver`)."""
        if response.__class__ is not CommandReply:
            return False
        self._batches.forwarding.delivered(self._node, self.session, self._written)
        return super().deliver(response)


class GetBatch(ProxyBatch):
    """A forwarded batch of GETs whose replies other clients' GETs may share."""

    __slots__ = ("_joined", "keys", "lane", "number")

    keys: list[bytes]
    lane: _Lane  # index of in-flight GETs by key; holds this batch until it is answered
    number: int  # increases with each client batch

    def open(self, keys: list[bytes], lane: _Lane, number: int) -> None:
        """Register the keys so that other GETs can join."""
        self.keys = keys
        self.lane = lane
        self.number = number
        self._joined: dict[int, list[CommandTask]] = {}
        lane.update(dict.fromkeys(keys, self))

    def join(self, key: bytes, task: CommandTask) -> None:
        """Make a GET wait for this batch's reply for the same key."""
        self._joined.setdefault(self.keys.index(key), []).append(task)

    def commands(self) -> bytes:
        """Return the encoded commands."""
        try:
            return b"".join([part for key in self.keys for part in (_GET_HEADS[len(key)], key, b"\r\n")])
        except IndexError:
            return super().commands()

    def tasks(self) -> list[CommandTask]:
        """Return the individual commands. No further GETs can join."""
        self._close()
        tasks = super().tasks()
        for index, joined in self._joined.items():
            tasks[index].sink = _FanOutSink(self._pending, joined, self._batches)
        return tasks

    def deliver(self, response: Message | RequestError) -> bool:
        """Handle a plain successful response if no other GET has joined (`ForwardedBatch.deliver`)."""
        if self._joined:
            return False
        self._close()
        return super().deliver(response)

    def _close(self) -> None:
        # This may also remove a newer batch's entry for a key, which only costs an extra request.
        deque(map(self.lane.pop, self.keys, repeat(None)), 0)


class Batches:
    """Splits client batches by node and tracks the GETs in flight."""

    def __init__(self, forwarding: ProxyForwarding, get: Command, *, coalesce: bool) -> None:
        self.forwarding = forwarding
        self._get = get
        self._coalesce = coalesce  # whether GETs of the same key are coalesced in async stores
        self._lanes: dict[tuple[str, int], _Lane] = {}
        # Like `_lanes`, for GETs sent by the compiled core (`hypercache/core/engine/forwarding.pxi`).
        self._gathered: dict[tuple[str, int], dict[bytes, Any]] = {}
        # `number`: sequence number of the last batch.
        # `joined`: total number of coalesced GETs.
        # `waiting`: coalesced GETs that are waiting now.
        self.number = self.joined = self.waiting = 0

    def run(
        self,
        session: Session,
        entries: Sequence[Command],
        requests: Sequence[list[bytes]],
        pending: PendingBatch,
        primaries: Sequence[int],
    ) -> bool:
        """Forward a batch. Return False, with no effect, if it does not qualify. ``primaries`` has the primary of each slot."""
        store: Any = session.store
        coalescing = self._coalesce and store.level == ASYNC
        if entries.count(self._get) != len(entries):
            return self._run_mixed(session, entries, requests, pending, primaries)
        keys = [request[1] for request in requests]
        lane = self._lane(store.name, session.resp) if coalescing else {}
        if lane and self._join(session, requests, keys, pending, lane):
            return True
        if BRACE in b"".join(keys):
            nodes = [primaries[slot_of(key)] for key in keys]
        else:
            nodes = [primaries[crc & SLOT_MASK] for crc in map(crc_hqx, keys, repeat(0))]
        if NO_NODE in nodes:
            return False
        self.number += 1
        first = nodes[0]
        if nodes.count(first) == len(nodes):
            forwarded_batch = GetBatch(self, first, session, entries, requests, pending, range(len(keys)))
            forwarded_batch.open(keys, lane, self.number)
            self.forwarding.send_forwarded_batch(first, forwarded_batch)
            return True
        for node in set(nodes):
            indexes = [index for index, each in enumerate(nodes) if each == node]
            forwarded_batch = GetBatch(self, node, session, entries, requests, pending, indexes)
            forwarded_batch.open([keys[index] for index in indexes], lane, self.number)
            self.forwarding.send_forwarded_batch(node, forwarded_batch)
        return True

    def _run_mixed(
        self,
        session: Session,
        entries: Sequence[Command],
        requests: Sequence[list[bytes]],
        pending: PendingBatch,
        primaries: Sequence[int],
    ) -> bool:
        """Forward a batch of single-key commands that are not all GETs."""
        nodes = spread(entries, requests, primaries)
        if nodes is None:
            return False
        written = {request[entry.only_key] for entry, request in zip(entries, requests, strict=True) if "write" in entry.flags}
        self.number += 1
        for node, indexes in nodes.items():
            self.forwarding.send_forwarded_batch(
                node, ProxyBatch(self, node, session, entries, requests, pending, indexes, written)
            )
        return True

    def _join(
        self, session: Session, requests: Sequence[list[bytes]], keys: Sequence[bytes], pending: PendingBatch, lane: _Lane
    ) -> bool:
        """Coalesce a batch of GETs with in-flight ones, but only if all of them can join.

        If one GET must be sent anyway, adding the others to its frame is cheaper than making them wait.
        """
        seen = session.seen
        in_flight: list[GetBatch] = []
        for key in keys:
            found = lane.get(key)
            if found is None or found.number <= seen:
                return False
            in_flight.append(found)
        if self.waiting + len(keys) > FORWARDS_MAX_COUNT:
            return False
        self.waiting += len(keys)
        self.joined += len(keys)
        for index, (found, key, request) in enumerate(zip(in_flight, keys, requests, strict=True)):
            found.join(key, CommandTask(self._get, request, pending, index))
        return True

    def writes(self, store: str, keys: Iterable[bytes]) -> None:
        """Stop coalescing with in-flight reads of written keys. Call this before the client sees the write's reply."""
        lanes: dict[tuple[str, int], Any]
        for lanes in (self._lanes, self._gathered):
            for resp in (2, 3):
                lane = lanes.get((store, resp))
                if lane:
                    for key in keys:
                        lane.pop(key, None)

    def flushes(self, store: str | None) -> None:
        """Like `writes`, for a flush of one store or, with None, of all stores."""
        lanes: dict[tuple[str, int], Any]
        for lanes in (self._lanes, self._gathered):
            for (name, _), lane in lanes.items():
                if store is None or name == store:
                    lane.clear()

    # Called by the compiled core

    def lane_for(self, store: Any, resp: int) -> dict[bytes, Any] | None:
        """Return the core's index of in-flight GETs by key, or None if coalescing does not apply."""
        if not self._coalesce or store.level != ASYNC:
            return None
        lane = self._gathered.get((store.name, resp))
        if lane is None:
            lane = self._gathered[store.name, resp] = {}
        return lane

    def joins(self, count: int) -> bool:
        """Account for ``count`` coalesced GETs. Return False if too many are waiting."""
        if self.waiting + count > FORWARDS_MAX_COUNT:
            return False
        self.waiting += count
        self.joined += count
        return True

    def _lane(self, store: str, resp: int) -> _Lane:
        lane = self._lanes.get((store, resp))
        if lane is None:
            lane = self._lanes[store, resp] = {}
        return lane


class _FanOutSink:
    """Reply sink that delivers one reply to all coalesced GETs."""

    __slots__ = ("_batches", "_joined", "_pending", "call", "deadline")

    def __init__(self, pending: PendingBatch, joined: list[CommandTask], batches: Batches) -> None:
        self._batches = batches
        self._pending = pending
        self._joined = joined
        self.call: Callable[[Command, list[bytes]], bytes] = pending.call
        self.deadline: float = pending.deadline

    def put(self, index: int, reply: bytes) -> None:
        self._batches.waiting -= len(self._joined)
        self._pending.put(index, reply)
        for task in self._joined:
            task.reply(reply)
