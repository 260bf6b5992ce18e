"""Streams: entries under growing ids, and the groups of consumers that read them.

Entries lie in nodes of bounded size, as in Redis: a trim that may be inexact removes whole nodes.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from operator import itemgetter
from typing import TYPE_CHECKING, Final, TypeVar

import msgspec

from hypercache.errors import MalformedMessageError
from hypercache.values.members import bytes_cost
from hypercache.values.registry import ValueType, register

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hypercache.values.encoding_limits import Packing

_Held = TypeVar("_Held")

Id = tuple[int, int]
"""Milliseconds and a number; both have 64 bits."""

Entry = tuple[Id, tuple[bytes, ...]]
"""An id, and its fields, each followed by its value."""

ZERO: Final[Id] = (0, 0)
LAST: Final[Id] = ((1 << 64) - 1, (1 << 64) - 1)
UNKNOWN: Final = -1
"""The counter of a group of which nobody can say how many entries it has read."""

ENTRY_BYTES: Final = 200
PENDING_BYTES: Final = 400
_EMPTY_BYTES: Final = 1000
_GONE_COUNT: Final = 16


def trim_limit(packing: Packing) -> int:
    """Return how many entries an inexact trim removes at most, where it is not told: a hundred nodes, as in Redis."""
    return min(100 * packing.stream_node_max_entries or 10_000, 1_000_000)


def id_behind(before: Id) -> Id | None:
    """Return the next id, None behind the last."""
    if before[1] < LAST[1]:
        return before[0], before[1] + 1
    return (before[0] + 1, 0) if before[0] < LAST[0] else None


def id_before(behind: Id) -> Id | None:
    """Return the id before one, None before the first."""
    if behind[1]:
        return behind[0], behind[1] - 1
    return (behind[0] - 1, LAST[1]) if behind[0] else None


def by_name(held: dict[bytes, _Held]) -> list[tuple[bytes, _Held]]:
    """Return groups, or consumers, in the order in which Redis tells them; only that needs one."""
    return sorted(held.items(), key=itemgetter(0))


class Node(msgspec.Struct, array_like=True):
    """Some entries."""

    ids: list[Id]
    rows: list[tuple[bytes, ...]]
    added: int = 0  # how many there ever were
    size: int = 0  # how many bytes Redis would have packed for them


class Pending(msgspec.Struct, array_like=True):
    """An entry that was delivered and not acknowledged."""

    consumer: bytes  # to whom
    time_ms: int  # when it was delivered last, Unix milliseconds
    count: int  # how often


class Deliveries(dict[Id, Pending]):
    """What was delivered and not acknowledged, by id."""

    __slots__ = ("order",)

    def __init__(self) -> None:
        self.order: list[Id] = []  # the ids in their order. They come so, for the most part. One that is gone stays until many are.

    def put(self, entry: Id, pending: Pending) -> None:
        """Set what is known of an entry."""
        order = self.order
        if entry not in self:
            if not order or entry > order[-1]:
                order.append(entry)
            else:
                at = bisect_left(order, entry)
                if order[at] != entry:
                    order.insert(at, entry)
        self[entry] = pending

    def take(self, entry: Id) -> Pending | None:
        """Remove an entry, and return what was known of it; None where it is not there."""
        pending = self.pop(entry, None)
        if len(self.order) > 2 * len(self) + _GONE_COUNT:
            self.order = [each for each in self.order if each in self]
        return pending

    def within(self, first: Id = ZERO, last: Id = LAST) -> Iterator[Id]:
        """Yield the ids from one to another, both included, whatever changes meanwhile."""
        order = self.order
        for at in range(bisect_left(order, first), len(order)):
            if order[at] > last:
                return
            if order[at] in self:
                yield order[at]

    def in_order(self) -> Iterator[tuple[Id, Pending]]:
        """Yield each id with what is known of it."""
        for entry in self.within():
            yield entry, self[entry]

    @property
    def last_id(self) -> Id:
        """The last id; there is one."""
        return next(entry for entry in reversed(self.order) if entry in self)


class Consumer:
    """One reader of a group."""

    __slots__ = ("pending", "seen_ms")

    def __init__(self, seen_ms: int) -> None:
        self.seen_ms = seen_ms  # when it was heard of last, Unix milliseconds
        self.pending = Deliveries()  # the entries that it has yet to acknowledge, by id


class Group:
    """Consumers that share a stream."""

    __slots__ = ("consumers", "entries_read", "last_id", "pending")

    def __init__(self, last_id: Id, entries_read: int) -> None:
        self.last_id = last_id  # the last entry that was delivered to one of them
        self.entries_read = entries_read  # how many entries were, `UNKNOWN` where nobody can say
        self.pending = Deliveries()  # what was delivered and not acknowledged, by id
        self.consumers: dict[bytes, Consumer] = {}

    def consumer(self, name: bytes, now_ms: int) -> Consumer:
        """Return a consumer that is heard of now, a new one where there is none of that name."""
        consumer = self.consumers.get(name)
        if consumer is None:
            consumer = self.consumers[name] = Consumer(now_ms)
        consumer.seen_ms = now_ms
        return consumer

    def deliver(self, entry: Id, name: bytes, pending: Pending) -> None:
        """Note that an entry is pending at a consumer, and at no other."""
        self.settle(entry)
        pending.consumer = name
        self.pending.put(entry, pending)
        self.consumers[name].pending.put(entry, pending)

    def settle(self, entry: Id) -> bool:
        """Forget that an entry is pending; return whether it was."""
        pending = self.pending.take(entry)
        if pending is None:
            return False
        self.consumers[pending.consumer].pending.take(entry)
        return True

    def drop(self, name: bytes) -> int | None:
        """Remove a consumer; return how many entries were pending there, None where there is none of that name."""
        consumer = self.consumers.pop(name, None)
        if consumer is None:
            return None
        for entry in consumer.pending:
            self.pending.take(entry)
        return len(consumer.pending)


class Stream:
    """Entries in the order of their ids. It is a value though it has none."""

    __slots__ = ("_bytes", "_count", "added", "deleted_id", "groups", "last_id", "nodes")

    def __init__(self) -> None:
        # `last_id`: the highest id that it ever had.
        # `deleted_id`: the highest id that was deleted by itself.
        self.last_id = self.deleted_id = ZERO
        self.added = 0
        self.nodes: list[Node] = []
        self.groups: dict[bytes, Group] = {}
        self._count = self._bytes = 0

    def __len__(self) -> int:
        return self._count

    def __bool__(self) -> bool:
        return True

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Stream) and _encode(self) == _encode(other)

    __hash__ = None  # type: ignore[assignment]

    @property
    def size(self) -> int:
        """About what it takes of memory, in bytes."""
        pending = sum([len(group.pending) for group in self.groups.values()])
        return _EMPTY_BYTES + self._bytes + pending * PENDING_BYTES

    @property
    def first_id(self) -> Id:
        """The id of the first entry, `ZERO` where there is none."""
        return self.nodes[0].ids[0] if self.nodes else ZERO

    @property
    def top_id(self) -> Id:
        """The id of the last entry, `ZERO` where there is none."""
        return self.nodes[-1].ids[-1] if self.nodes else ZERO

    def fill(self, nodes: list[Node]) -> None:
        """Take the entries of a saved stream. Raises ValueError if ids do not grow or something is missing."""
        _check(nodes)
        self.nodes = nodes
        self._count = sum([len(node.ids) for node in nodes])
        self._bytes = sum([ENTRY_BYTES + sum(map(bytes_cost, row)) for node in nodes for row in node.rows])

    # Entries

    def add(self, entry: Id, row: tuple[bytes, ...], packing: Packing) -> None:
        """Add an entry whose id is above all others."""
        packed = sum(map(len, row))
        node = self.nodes[-1] if self.nodes else None
        most = packing.stream_node_max_entries
        if node is None or (most and node.added >= most) or node.size + packed >= (packing.stream_node_max_bytes or 1 << 30):
            node = Node([], [])
            self.nodes.append(node)
        node.ids.append(entry)
        node.rows.append(row)
        node.added += 1
        node.size += packed + 2 * len(row) + 8
        self._count += 1
        self._bytes += ENTRY_BYTES + sum(map(bytes_cost, row))
        self.added += 1
        self.last_id = entry

    def get(self, entry: Id) -> tuple[bytes, ...] | None:
        """Return the fields and values of an entry, None where there is none."""
        number = self._node_of(entry)
        if number < 0:
            return None
        node = self.nodes[number]
        at = bisect_left(node.ids, entry)
        return node.rows[at] if at < len(node.ids) and node.ids[at] == entry else None

    def delete(self, entry: Id) -> bool:
        """Delete an entry; return whether it was there."""
        if self.get(entry) is None:
            return False
        number = self._node_of(entry)
        node = self.nodes[number]
        self._remove(node, bisect_left(node.ids, entry), 1)
        if not node.ids:
            del self.nodes[number]
        self.deleted_id = max(self.deleted_id, entry)
        return True

    def range(self, first: Id = ZERO, last: Id = LAST, count: int = 0, *, reverse: bool = False) -> list[Entry]:
        """Return the entries from one id to another, both included; so many at most, 0 for all."""
        found: list[Entry] = []
        for entry in self._backwards(first, last) if reverse else self._forwards(first, last):
            found.append(entry)
            if len(found) == count:
                break
        return found

    def trim(self, most: int | None, lowest: Id | None, *, whole_nodes: bool, limit: int = 0) -> int:
        """Remove the first entries; return how many.

        At most ``most`` entries stay, and none below ``lowest``; None is no bound. ``whole_nodes`` removes only whole nodes, and so
        perhaps too little. ``limit`` is the most entries to remove, 0 for any number.
        """
        removed = gone = 0
        for node in self.nodes:
            count = len(node.ids)
            if (most is not None and self._count <= most) or (limit and removed + count > limit):
                break
            if self._count - count >= most if most is not None else node.ids[-1] < (lowest or ZERO):
                self._remove(node, 0, count)
                removed += count
                gone += 1
                continue
            if not whole_nodes:
                wanted = self._count - most if most is not None else bisect_left(node.ids, lowest or ZERO)
                self._remove(node, 0, wanted)
                removed += wanted
            break
        del self.nodes[:gone]
        return removed

    def _remove(self, node: Node, at: int, count: int) -> None:
        self._bytes -= sum([ENTRY_BYTES + sum(map(bytes_cost, row)) for row in node.rows[at : at + count]])
        self._count -= count
        del node.ids[at : at + count], node.rows[at : at + count]

    def _node_of(self, entry: Id) -> int:
        """Return the number of the node in which an id would be, -1 before the first."""
        return bisect_right(self.nodes, entry, key=lambda node: node.ids[0]) - 1

    def _forwards(self, first: Id, last: Id) -> Iterator[Entry]:
        for number in range(max(0, self._node_of(first)), len(self.nodes)):
            node = self.nodes[number]
            for at in range(bisect_left(node.ids, first), len(node.ids)):
                if node.ids[at] > last:
                    return
                yield node.ids[at], node.rows[at]

    def _backwards(self, first: Id, last: Id) -> Iterator[Entry]:
        for number in range(self._node_of(last), -1, -1):
            node = self.nodes[number]
            for at in range(bisect_right(node.ids, last) - 1, -1, -1):
                if node.ids[at] < first:
                    return
                yield node.ids[at], node.rows[at]

    # How far groups are

    def has_gap_from(self, entry: Id) -> bool:
        """Say whether an entry at or behind an id was deleted by itself, as far as is known."""
        return bool(self._count) and self.deleted_id != ZERO and self.first_id <= self.deleted_id >= entry

    def place_of(self, entry: Id) -> int:
        """Return how many entries there ever were up to an id, `UNKNOWN` where nobody can say."""
        if not self.added:
            return 0
        if entry == self.last_id or (not self._count and entry <= self.last_id):
            return self.added
        if entry > self.last_id:
            return UNKNOWN
        if self.deleted_id == ZERO or self.deleted_id < self.first_id:
            if entry < self.first_id:
                return self.added - self._count
            if entry == self.first_id:
                return self.added - self._count + 1
        return UNKNOWN

    def lag(self, group: Group) -> int | None:
        """Return how many entries a group has yet to read, None where nobody can say."""
        if not self.added:
            return 0
        read = group.entries_read
        if read == UNKNOWN or self.has_gap_from(group.last_id):
            read = self.place_of(group.last_id)
        return None if read == UNKNOWN else self.added - read


class _Group(msgspec.Struct, array_like=True):
    name: bytes
    last_id: Id
    entries_read: int
    consumers: list[tuple[bytes, int]]
    pending: list[tuple[Id, Pending]]


class _Stream(msgspec.Struct, array_like=True):
    last_id: Id
    deleted_id: Id
    added: int
    nodes: list[Node]
    groups: list[_Group]


_decoder: Final = msgspec.msgpack.Decoder(_Stream)


def _encode(value: Stream) -> bytes:
    groups = [
        _Group(
            name,
            group.last_id,
            group.entries_read,
            [(consumer, each.seen_ms) for consumer, each in by_name(group.consumers)],
            list(group.pending.in_order()),
        )
        for name, group in by_name(value.groups)
    ]
    return msgspec.msgpack.encode(_Stream(value.last_id, value.deleted_id, value.added, value.nodes, groups))


def _decode(data: bytes) -> Stream:
    try:
        found = _decoder.decode(data)
        stream = Stream()
        stream.last_id, stream.deleted_id, stream.added = found.last_id, found.deleted_id, found.added
        stream.fill(found.nodes)
        for each in found.groups:
            group = stream.groups[each.name] = Group(each.last_id, each.entries_read)
            for name, seen_ms in each.consumers:
                group.consumers[name] = Consumer(seen_ms)
            for entry, pending in each.pending:
                group.deliver(entry, pending.consumer, pending)
    except (msgspec.MsgspecError, KeyError, ValueError) as fault:
        raise MalformedMessageError(f"what should be a stream is damaged: {fault}") from None
    return stream


def _check(nodes: Sequence[Node]) -> None:
    before: Id | None = None
    for node in nodes:
        if not node.ids or len(node.ids) != len(node.rows) or any(len(row) % 2 for row in node.rows):
            raise ValueError("a node lacks something")
        for entry in node.ids:
            if before is not None and entry <= before:
                raise ValueError("the ids do not grow")
            before = entry


STREAM: Final = register(
    ValueType(
        "stream",
        5,
        Stream,
        _encode,
        _decode,
        copy=lambda value: _decode(_encode(value)),
        measure=lambda value: value.size,
        encoding=lambda value, packing: "stream",
    )
)
