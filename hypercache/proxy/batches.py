"""Runs of commands on one key each, at a proxy that only sends them on: a GET may wait for the answer to another one of its key.

They are sent as every node sends them (`hypercache.routing.forwarded_batches`). When a GET may join another one is what
`hypercache.proxy.reads` says, where single reads are looked at: here that costs a look-up each.
"""

from __future__ import annotations

from binascii import crc_hqx
from collections import deque
from itertools import repeat
from typing import TYPE_CHECKING, Any, Final

from hypercache.levels import ASYNC
from hypercache.limits import FORWARDS_MAX_COUNT
from hypercache.ring.view import NOBODY
from hypercache.routing.forwarded_batches import ForwardedBatch, spread
from hypercache.routing.forwarding import Piece
from hypercache.slots import BRACE, SLOT_MASK, slot_of
from hypercache.wire.messages import CommandReply

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence

    from hypercache.errors import RequestError
    from hypercache.proxy.forwarding import ProxyForwarding
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command
    from hypercache.routing.router import PendingBatch
    from hypercache.wire import Message

    _Lane = dict[bytes, "Gets"]


_HEADS_COUNT: Final = 1024
_GET_HEADS: Final = tuple([b"*2\r\n$3\r\nGET\r\n$%d\r\n" % size for size in range(_HEADS_COUNT)])
"""What stands before the key of a GET, by its length."""


class ProxyBatch(ForwardedBatch):
    """Commands of one run that one node is sent in one frame by a proxy."""

    __slots__ = ("_batches", "_node", "_written")

    def __init__(
        self,
        batches: Batches,
        node: int,
        session: Session,
        entries: Sequence[Command],
        requests: Sequence[list[bytes]],
        pending: PendingBatch,
        places: Sequence[int],
        written: Collection[bytes] = (),
    ) -> None:
        super().__init__(session, entries, requests, pending, places)
        self._batches = batches
        self._node = node
        self._written = written  # the keys that they write, where somebody is to know

    def answered(self, answer: Message | RequestError) -> bool:
        """Take the answer, where it is nothing but good news (`ForwardedBatch.answered`)."""
        if answer.__class__ is not CommandReply:
            return False
        self._batches.forwarding.delivered(self._node, self.session, self._written)
        return super().answered(answer)


class Gets(ProxyBatch):
    """GETs of one run that one node is sent in one frame, and for whose answers other clients' GETs may wait."""

    __slots__ = ("_joined", "keys", "lane", "number")

    keys: list[bytes]
    lane: _Lane  # what others look into; they are in it until they are answered
    number: int  # grows from one run to the next

    def open(self, keys: list[bytes], lane: _Lane, number: int) -> None:
        """Let others join them."""
        self.keys = keys
        self.lane = lane
        self.number = number
        self._joined: dict[int, list[Piece]] = {}
        lane.update(dict.fromkeys(keys, self))

    def join(self, key: bytes, piece: Piece) -> None:
        """Have a GET wait for the answer to that of its key among these."""
        self._joined.setdefault(self.keys.index(key), []).append(piece)

    def commands(self) -> bytes:
        """Return the commands, encoded."""
        try:
            return b"".join([part for key in self.keys for part in (_GET_HEADS[len(key)], key, b"\r\n")])
        except IndexError:
            return super().commands()

    def pieces(self) -> list[Piece]:
        """Return the commands one by one; nobody can join them any more."""
        self._close()
        pieces = super().pieces()
        for at, joined in self._joined.items():
            pieces[at].sink = _Several(self._pending, joined, self._batches)
        return pieces

    def answered(self, answer: Message | RequestError) -> bool:
        """Take the answer, where it is nothing but good news, and for this client alone (`ForwardedBatch.answered`)."""
        if self._joined:
            return False
        self._close()
        return super().answered(answer)

    def _close(self) -> None:
        # One that another run has opened meanwhile is closed with it: that costs a request, and nothing else.
        deque(map(self.lane.pop, self.keys, repeat(None)), 0)


class Batches:
    """What is under way of such runs."""

    def __init__(self, forwarding: ProxyForwarding, get: Command, *, coalesce: bool) -> None:
        self.forwarding = forwarding
        self._get = get
        self._coalesce = coalesce  # whether GETs of one key wait for each other's answer, in stores of level async
        self._lanes: dict[tuple[str, int], _Lane] = {}
        # The same of what compiled code has sent (`hypercache/core/engine/forwarding.pxi`).
        self._gathered: dict[tuple[str, int], dict[bytes, Any]] = {}
        # `number`: of the last run.
        # `joined`: how many GETs waited for another one's answer.
        # `waiting`: how many wait now.
        self.number = self.joined = self.waiting = 0

    def run(
        self,
        session: Session,
        entries: Sequence[Command],
        requests: Sequence[list[bytes]],
        pending: PendingBatch,
        primaries: Sequence[int],
    ) -> bool:
        """Answer a run; return False, with nothing done, if it is of another kind. ``primaries`` holds the primary of each slot."""
        store: Any = session.store
        relaxed = self._coalesce and store.level == ASYNC
        if entries.count(self._get) != len(entries):
            return self._run_mixed(session, entries, requests, pending, primaries)
        keys = [request[1] for request in requests]
        lane = self._lane(store.name, session.resp) if relaxed else {}
        if lane and self._join(session, requests, keys, pending, lane):
            return True
        if BRACE in b"".join(keys):
            nodes = [primaries[slot_of(key)] for key in keys]
        else:
            nodes = [primaries[crc & SLOT_MASK] for crc in map(crc_hqx, keys, repeat(0))]
        if NOBODY in nodes:
            return False
        self.number += 1
        first = nodes[0]
        if nodes.count(first) == len(nodes):
            forwarded_batch = Gets(self, first, session, entries, requests, pending, range(len(keys)))
            forwarded_batch.open(keys, lane, self.number)
            self.forwarding.send_forwarded_batch(first, forwarded_batch)
            return True
        for node in set(nodes):
            places = [place for place, each in enumerate(nodes) if each == node]
            forwarded_batch = Gets(self, node, session, entries, requests, pending, places)
            forwarded_batch.open([keys[place] for place in places], lane, self.number)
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
        """Have commands on one key each answered."""
        nodes = spread(entries, requests, primaries)
        if nodes is None:
            return False
        written = {request[entry.only_key] for entry, request in zip(entries, requests, strict=True) if "write" in entry.flags}
        self.number += 1
        for node, places in nodes.items():
            self.forwarding.send_forwarded_batch(node, ProxyBatch(self, node, session, entries, requests, pending, places, written))
        return True

    def _join(
        self, session: Session, requests: Sequence[list[bytes]], keys: Sequence[bytes], pending: PendingBatch, lane: _Lane
    ) -> bool:
        """Have the GETs of a run wait for others that are under way, where all of them may.

        Where one must be sent, the others cost less in its frame than waiting does.
        """
        seen = session.seen
        under_way: list[Gets] = []
        for key in keys:
            found = lane.get(key)
            if found is None or found.number <= seen:
                return False
            under_way.append(found)
        if self.waiting + len(keys) > FORWARDS_MAX_COUNT:
            return False
        self.waiting += len(keys)
        self.joined += len(keys)
        for place, (found, key, request) in enumerate(zip(under_way, keys, requests, strict=True)):
            found.join(key, Piece(self._get, request, pending, place))
        return True

    def writes(self, store: str, keys: Iterable[bytes]) -> None:
        """Let nobody join a read of keys that are written, as the write is answered and before anybody sees that."""
        lanes: dict[tuple[str, int], Any]
        for lanes in (self._lanes, self._gathered):
            for resp in (2, 3):
                lane = lanes.get((store, resp))
                if lane:
                    for key in keys:
                        lane.pop(key, None)

    def flushes(self, store: str | None) -> None:
        """Let nobody join a read of a store, or any, that was emptied, likewise."""
        lanes: dict[tuple[str, int], Any]
        for lanes in (self._lanes, self._gathered):
            for (name, _), lane in lanes.items():
                if store is None or name == store:
                    lane.clear()

    # For compiled code

    def lane_for(self, store: Any, resp: int) -> dict[bytes, Any] | None:
        """Return what GETs that it sends may join, by their keys; None where none may."""
        if not self._coalesce or store.level != ASYNC:
            return None
        lane = self._gathered.get((store.name, resp))
        if lane is None:
            lane = self._gathered[store.name, resp] = {}
        return lane

    def joins(self, count: int) -> bool:
        """Have so many GETs wait for others; return whether they may."""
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


class _Several:
    """Takes one reply for all who wait for it."""

    __slots__ = ("_batches", "_joined", "_pending", "call", "deadline")

    def __init__(self, pending: PendingBatch, joined: list[Piece], batches: Batches) -> None:
        self._batches = batches
        self._pending = pending
        self._joined = joined
        self.call: Callable[[Command, list[bytes]], bytes] = pending.call
        self.deadline: float = pending.deadline

    def put(self, place: int, reply: bytes) -> None:
        self._batches.waiting -= len(self._joined)
        self._pending.put(place, reply)
        for piece in self._joined:
            piece.answer(reply)
