"""Every storage node has what this node serves: slots that came from another node, and storage nodes that were not always there.

What a node writes goes to the storage tier from a queue on its own disk. Where that disk is lost, the queue is, too, but not the
records: the other holders of a slot have them. So whoever takes a slot over compares what is here with what each storage node has,
and adds what it lacks to its own queue. Until then nothing of the slot is evicted.

A storage node that is new, or has lost its backend, has not everything there was before. Each notes in its backend of which slots
it has all, so that the note is lost with what it is about. For the others the primary compares its own records, and those of the
other storage nodes, which may be in no memory.
"""

from __future__ import annotations

from operator import gt
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from hypercache.errors import BackendError, RequestError
from hypercache.limits import (
    STORAGE_COLLECT_SECONDS,
    STORAGE_COMPARED_COUNT,
    STORAGE_COMPARED_SLOTS_COUNT,
    STORAGE_FILLING_SHARE,
    STORAGE_RETRY_SECONDS,
    STORAGE_SCANS_COUNT,
    STORAGE_WARM_UP_COUNT,
)
from hypercache.net.outage_log import Outage
from hypercache.replication.sync.pulls import batch, later
from hypercache.replication.sync.rate_limit import Pace
from hypercache.slots import SLOTS, slots_in
from hypercache.storage_tier.records import HEAD_BYTES, StoredRecord
from hypercache.storage_tier.write_behind.eviction_guard import StoreBacking
from hypercache.store.replica import is_same_write

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.storage_tier.client import Asking
    from hypercache.storage_tier.read_through import ReadThrough
    from hypercache.storage_tier.write_behind.service import WriteBehind
    from hypercache.store import Keyspace, Store

_log = Logger()
_NONE: Final = bytes(SLOTS)
_ALL: Final = b"\1" * SLOTS


class _StorageNode:
    """What is known of one storage node."""

    __slots__ = ("asked_at", "filled", "known", "lacking", "link", "running", "since", "todo")

    def __init__(self, since: int) -> None:
        self.since = since  # the entry of the log with which it became a member
        self.link: PeerLink | None = None  # over which it was asked last
        self.known = False  # whether it has told of which slots it has all
        self.filled = bytearray(SLOTS)  # those slots, 1 each
        self.lacking: set[int] = set()  # the others, of those that this node serves
        self.todo: set[int] = set()  # slots that this node took over, to be compared
        self.running = False
        self.asked_at = 0.0


class Filling:
    """Compares, and has the queue bring what is missing. ``rate``: bytes a second at most."""

    def __init__(
        self,
        keyspace: Keyspace,
        queue: WriteBehind,
        reading: ReadThrough,
        asking: Asking,
        *,
        members: Callable[[], Mapping[int, int]],
        link_to: Callable[[int], PeerLink | None],
        queue_max: int,
        rate: int,
        clock: Any,
    ) -> None:
        self._keyspace = keyspace
        self._queue = queue
        self._reading = reading
        self._asking = asking
        self._members = members
        self._link_to = link_to
        self._queue_max = queue_max
        self._pace = Pace(rate, clock.seconds())
        self._clock = clock
        fails, works = "storage nodes cannot be compared with what is here", "storage nodes can be compared again"
        self._outage = Outage(_log, clock, fails, works)
        self._nodes: dict[int, _StorageNode] = {}
        # By store: the slots that this node served when it last looked; those of all stores.
        self._owned: dict[str, bytes] = {}
        self._served: frozenset[int] = frozenset()
        self._backings: dict[str, StoreBacking] = {}
        # Grows when slots come or go.
        self._turn = 0
        self._stopped = False
        self.added = 0  # how many records storage nodes lacked
        reading.is_whole, reading.is_settled = self.is_whole, self.is_settled

    def back(self, store: Store) -> None:
        """Have a store know of the storage tier."""
        if store.name not in self._backings:
            self._backings[store.name] = StoreBacking(self._queue, store)
        backing: Any = self._backings[store.name]
        store.backing = backing

    def stop(self) -> None:
        """Compare nothing any more."""
        self._stopped = True

    @property
    def unsettled(self) -> int:
        """How many of the slots that this node serves may hold what some storage node lacks, those of all stores together."""
        return sum(sum(map(gt, owned, self._backings[name].settled)) for name, owned in self._owned.items())

    @property
    def unfilled(self) -> int:
        """How many of the slots that this node serves storage nodes are not known to have all of."""
        return sum(len(node.lacking if node.known else self._served) for node in self._nodes.values())

    def is_whole(self, node_id: int, slot: int) -> bool:
        """Say whether a storage node has all of a slot, as far as this node knows."""
        node = self._nodes.get(node_id)
        return node is not None and bool(node.filled[slot])

    def is_settled(self, store: Store) -> bool:
        """Say whether storage nodes have all that is here of the slots of a store that this node serves, but for the queue."""
        backing, owned = self._backings.get(store.name), self._owned.get(store.name)
        return backing is not None and owned is not None and not any(map(gt, owned, backing.settled))

    # What has changed

    def owned_changed(self) -> dict[str, list[int]]:
        """See which slots have come to this node, and which have gone.

        Returns by store, those that have come and of which nothing is here.
        """
        empty: dict[str, list[int]] = {}
        changed = False
        for store in self._stores():
            now = bytes(store.owned) if store.owned is not None else _ALL
            before = self._owned.get(store.name, _NONE)
            if now == before:
                continue
            self._owned[store.name] = now
            changed = True
            buried = frozenset(store.tombstone_slots())
            settled = self._backings[store.name].settled
            # Of those that have gone nothing goes from here.
            for slot in slots_in(int.from_bytes(now) & ~int.from_bytes(before)):
                if store.count_in_slot(slot) or slot in buried:
                    settled[slot] = 0
                    for node in self._nodes.values():
                        node.todo.add(slot)
                else:
                    settled[slot] = 1
                    empty.setdefault(store.name, []).append(slot)
        if changed:
            self._turn += 1
            served = 0
            for owned in self._owned.values():
                served |= int.from_bytes(owned)
            self._served = frozenset(slots_in(served))
            for node in self._nodes.values():
                node.todo &= self._served
                node.lacking = set(slots_in(served & ~int.from_bytes(node.filled)))
        return empty

    def tend(self) -> None:
        """See who is a storage node and who can be reached, and go on with each; to be called often."""
        members = self._members()
        for node_id in [each for each, node in self._nodes.items() if members.get(each) != node.since]:
            del self._nodes[node_id]
        for node_id, since in members.items():
            node = self._nodes.get(node_id)
            if node is None:
                node = self._nodes[node_id] = _StorageNode(since)
                node.todo.update(slot for slot in self._served if not self._all_settled(slot))
            link = self._link_to(node_id)
            if link is not None and link.usable and not node.running:
                node.running = True
                ensureDeferred(self._sync(node_id, node, link)).addBoth(self._over, node)

    # Inside

    def _over(self, result: Any, node: _StorageNode) -> None:
        node.running = False
        if not isinstance(result, Failure):
            self._outage.worked()
            return
        if result.check(RequestError, BackendError):
            self._outage.failed(result.getErrorMessage(), LogLevel.debug)
        else:
            _log.failure("a storage node could not be filled", result)

    async def _sync(self, node_id: int, node: _StorageNode, link: PeerLink) -> None:
        """Bring one storage node in sync with what is here, as far as that is possible now."""
        if node.link is not link or self._clock.seconds() >= node.asked_at + STORAGE_COLLECT_SECONDS:
            filled = await self._asking.filled(link, node.since)
            node.filled = bytearray(map(int, f"{filled:0{SLOTS}b}"[::-1]))
            node.lacking = {slot for slot in self._served if not node.filled[slot]}
            node.link, node.known, node.asked_at = link, True, self._clock.seconds()
        while not self._stopped and link.usable:
            # What another storage node alone may have cannot be known while that is away.
            fills = all(self._is_there(other) for other in self._nodes)
            due = node.todo | node.lacking if fills else node.todo
            piece = batch(due, STORAGE_COMPARED_SLOTS_COUNT, STORAGE_COMPARED_COUNT, self._count_in)
            if not piece:
                break
            turn = self._turn
            lacking = [slot for slot in piece if slot in node.lacking] if fills else []
            for store in self._stores():
                await self._compare_own(link, store, piece)
                for other_id in self._nodes.keys() - {node_id} if lacking else ():
                    await self._compare_with(link, self._link_to(other_id), store, lacking)
            await self._queue.brought(node_id)
            if lacking:
                await self._asking.tell_filled(link, node.since, _bits(lacking))
            for slot in lacking:
                node.filled[slot] = 1
            if turn != self._turn:
                # What went and came back meanwhile is to be compared again.
                continue
            node.lacking.difference_update(lacking)
            node.todo.difference_update(piece)
            self._settle(piece)

    def _is_there(self, node_id: int) -> bool:
        link = self._link_to(node_id)
        return link is not None and link.usable

    def _count_in(self, slot: int) -> int:
        return sum(store.count_in_slot(slot) for store in self._stores())

    async def _compare_own(self, link: PeerLink, store: Store, slots: Iterable[int]) -> None:
        """Add what is here and a storage node lacks; fetch what it has a later version of."""
        owned = self._owned.get(store.name, _NONE)
        keys = [
            key
            for slot in slots
            if owned[slot]
            for key in store.slot_keys(slot)
            if not store.is_evicted(key) and not self._queue.is_pending(store.name, key)
        ]
        for at in range(0, len(keys), STORAGE_COMPARED_COUNT):
            part = keys[at : at + STORAGE_COMPARED_COUNT]
            theirs = await self._stamps_at(link, store, part)
            records = {
                key: here
                for key in part
                if (here := _record_of(store, key)) is not None and not is_same_write(theirs[key], here.stamp)
            }
            ours = {key: record.stamp for key, record in records.items()}
            for key in later(ours, theirs):
                self._add(records[key])
            newer = later({key: theirs[key] for key in ours}, ours)
            if newer:
                await self._reading.fetch(store, newer)
            await self._pause()

    async def _compare_with(self, link: PeerLink, other: PeerLink | None, store: Store, slots: list[int]) -> None:
        """Add what another storage node has, and this one lacks."""
        for at in range(0, len(slots), STORAGE_SCANS_COUNT):
            if other is None or not other.usable:
                raise RequestError("another storage node has gone away")
            places = [(slot, b"") for slot in slots[at : at + STORAGE_SCANS_COUNT]]
            while places:
                parts = await self._asking.parts(other, store.name, places, STORAGE_WARM_UP_COUNT)
                await self._add_lacking(link, store, [record for _, records in parts for record in records])
                places = [(slot, cursor) for (slot, _), (cursor, _) in zip(places, parts, strict=True) if cursor]

    async def _add_lacking(self, link: PeerLink, store: Store, records: list[StoredRecord]) -> None:
        for at in range(0, len(records), STORAGE_COMPARED_COUNT):
            part = {record.key: record for record in records[at : at + STORAGE_COMPARED_COUNT]}
            theirs = await self._stamps_at(link, store, list(part))
            for key in later({key: record.stamp for key, record in part.items()}, theirs):
                here = _record_of(store, key)
                if here is None or here.stamp <= part[key].stamp:
                    self._add(part[key])
            await self._pause()

    async def _stamps_at(self, link: PeerLink, store: Store, keys: list[bytes]) -> dict[bytes, int]:
        return dict(zip(keys, await self._asking.stamps(link, store.name, keys), strict=True))

    def _add(self, record: StoredRecord) -> None:
        self.added += 1
        self._queue.add(record)
        self._pace.spend(HEAD_BYTES + len(record.key) + len(record.value or b""))

    async def _pause(self) -> None:
        """Leave the links and the queue to others for a while, where much was added."""
        wait = self._pace.wait(self._clock.seconds())
        if wait:
            await deferLater(self._clock, wait)
        while self._queue.length > self._queue_max * STORAGE_FILLING_SHARE and not self._stopped:
            await deferLater(self._clock, STORAGE_RETRY_SECONDS)

    def _settle(self, slots: Iterable[int]) -> None:
        """Let records of slots be evicted, which every storage node has by now."""
        nodes = list(self._nodes.values())
        for slot in slots:
            if nodes and all(slot not in node.todo for node in nodes):
                for name, owned in self._owned.items():
                    if owned[slot]:
                        self._backings[name].settled[slot] = 1
        self._queue.room.look()

    def _all_settled(self, slot: int) -> bool:
        return all(self._backings[name].settled[slot] for name, owned in self._owned.items() if owned[slot])

    def _stores(self) -> list[Store]:
        return [store for store in self._keyspace.stores.values() if store.backing is not None and store.log is None]


def _record_of(store: Store, key: bytes) -> StoredRecord | None:
    """Return what is known here of a key: its record or its deletion; None where that is nothing, or it was evicted."""
    record = store.record(key)
    if record is not None:
        return StoredRecord(store.name, key, record.value, record.deadline, record.stamp)
    stamp = store.tombstone(key)
    return StoredRecord(store.name, key, None, 0, stamp) if stamp and not store.is_evicted(key) else None


def _bits(slots: Iterable[int]) -> int:
    shown = bytearray(b"0" * SLOTS)
    for slot in slots:
        shown[-1 - slot] = ord("1")
    return int(shown, 2)
