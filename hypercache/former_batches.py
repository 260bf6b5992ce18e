"""The classes of ``hypercache.proxy.batches``, which forwarded a proxy's batches of single-key commands up to release 4654dcb1."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hypercache.former_helpers import ForwardedBatch, spread
from hypercache.levels import ASYNC
from hypercache.limits import FORWARDS_MAX_COUNT
from hypercache.routing.forwarding import CommandTask
from hypercache.wire.messages import CommandReply

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

    from hypercache.errors import RequestError
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command
    from hypercache.routing.pending_batch import PendingBatch
    from hypercache.wire import Message


class ProxyBatch(ForwardedBatch):
    """The commands of one client batch that go to one node. ``written`` has the keys that they write."""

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
        self._written = written

    def tasks(self) -> list[CommandTask]:
        """Return the commands as individual tasks, whose replies pass through this batch."""
        self.call, self.deadline = self._pending.call, self._pending.deadline
        return [CommandTask(self._entries[index], self._requests[index], self, index) for index in self.indexes]

    def put(self, index: int, reply: bytes) -> None:
        """Deliver one reply (`hypercache.routing.forwarding.ReplySink`)."""
        if self._written:
            self._batches.writes(self.session.store.name, [self._requests[index][self._entries[index].only_key]])
        self._pending.put(index, reply)

    def deliver(self, response: Message | RequestError) -> bool:
        """Handle a plain successful response (`ForwardedBatch.deliver`)."""
        if not isinstance(response, CommandReply):
            return False
        self._batches.forwarding.delivered(self._node, self.session, self._written)
        return super().deliver(response)


class GetBatch(ProxyBatch):
    """A forwarded batch of GETs, which other clients' GETs may join until its first reply."""

    def open(self, keys: list[bytes], lane: dict[bytes, Any], number: int) -> None:
        """Enter the keys into an index of GETs in flight. ``number`` increases with each client batch."""
        self.keys, self.lane, self.number = keys, lane, number
        self._joined: dict[bytes, list[CommandTask]] = {}
        self._is_open = True
        lane.update(dict.fromkeys(keys, self))

    def join(self, key: bytes, task: CommandTask) -> None:
        """Make a GET wait for this batch's reply for the same key."""
        self._joined.setdefault(key, []).append(task)

    def put(self, index: int, reply: bytes) -> None:
        """Deliver one reply, also to the GETs that have joined it."""
        self._close()
        joined = self._joined.pop(self._requests[index][1], [])
        self._batches.waiting -= len(joined)
        self._pending.put(index, reply)
        for task in joined:
            task.reply(reply)

    def deliver(self, response: Message | RequestError) -> bool:
        """Handle a plain successful response if no other GET has joined (`ForwardedBatch.deliver`)."""
        self._close()
        return not self._joined and super().deliver(response)

    def _close(self) -> None:
        for key in self.keys if self._is_open else ():
            self.lane.pop(key, None)
        self._is_open = False


class Batches:
    """Splits client batches by node, and tracks the GETs in flight. With ``coalesce``, GETs of one key share a request."""

    def __init__(self, forwarding: Any, get: Command, *, coalesce: bool) -> None:
        self.forwarding = forwarding
        self.number = 0  # of the last batch
        self.joined = self.waiting = 0  # coalesced GETs: all, and those that wait now
        self._get = get
        self._coalesce = coalesce
        self._lanes: dict[tuple[str, int], dict[bytes, Any]] = {}

    def run(
        self,
        session: Session,
        entries: Sequence[Command],
        requests: Sequence[list[bytes]],
        pending: PendingBatch,
        primaries: Sequence[int],
    ) -> bool:
        """Forward a batch. Return False, with no effect, if it does not qualify. ``primaries`` has the primary of each slot."""
        lane = self.lane_for(session.store, session.resp) if entries.count(self._get) == len(entries) else None
        if lane and self._join(session, requests, pending, lane):
            return True
        by_node = spread(entries, requests, primaries)
        if by_node is None:
            return False
        self.number += 1
        for node, indexes in by_node.items():
            written = {requests[index][entries[index].only_key] for index in indexes if "write" in entries[index].flags}
            batch = (ProxyBatch if lane is None else GetBatch)(self, node, session, entries, requests, pending, indexes, written)
            if lane is not None and isinstance(batch, GetBatch):
                batch.open([requests[index][1] for index in indexes], lane, self.number)
            self.forwarding.send_forwarded_batch(node, batch)
        return True

    def _join(self, session: Session, requests: Sequence[list[bytes]], pending: PendingBatch, lane: dict[bytes, Any]) -> bool:
        if not all(key in lane and lane[key].number > session.seen for _, key in requests) or not self.joins(len(requests)):
            return False
        for index, request in enumerate(requests):
            lane[request[1]].join(request[1], CommandTask(self._get, request, pending, index))
        return True

    def joins(self, count: int) -> bool:
        """Account for ``count`` coalesced GETs. Return False if too many are waiting."""
        fits = self.waiting + count <= FORWARDS_MAX_COUNT
        self.waiting, self.joined = self.waiting + count * fits, self.joined + count * fits
        return fits

    def lane_for(self, store: Any, resp: int) -> dict[bytes, Any] | None:
        """Return the index of GETs in flight by key, or None if coalescing does not apply."""
        return self._lanes.setdefault((store.name, resp), {}) if self._coalesce and store.level == ASYNC else None

    def writes(self, store: str, keys: Iterable[bytes]) -> None:
        """Stop coalescing with the reads of written keys. Call this before the client sees the write's reply."""
        for key in keys:
            for resp in (2, 3):
                self._lanes.get((store, resp), {}).pop(key, None)

    def flushes(self, store: str | None) -> None:
        """Like `writes`, for a flush of one store or, with None, of all stores."""
        for (name, _), lane in self._lanes.items():
            if store in (None, name):
                lane.clear()
