"""The stream type: entries with increasing ids, and consumer groups.

As in Redis, entries are stored in nodes of limited size, and an approximate trim removes only whole nodes.
"""

from bisect import bisect_left, bisect_right
from itertools import chain, islice
from operator import ge, itemgetter
from typing import TYPE_CHECKING, Any, Final

import msgspec
from sortedcontainers import SortedList

from hypercache.errors import MalformedMessageError
from hypercache.values._listpack_sizes import entry_bytes, header_bytes, integer_bytes
from hypercache.values.members import cost_of
from hypercache.values.registry import ValueType, register

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from hypercache.values.encoding_limits import Packing


Id = tuple[int, int]
"""Milliseconds and a sequence number, 64 bits each."""

Entry = tuple[Id, tuple[bytes, ...]]
"""An id, and alternating fields and values."""

ZERO: Final[Id] = (0, 0)
LAST: Final[Id] = ((1 << 64) - 1, (1 << 64) - 1)
UNKNOWN: Final = -1
"""A group's ``entries_read`` if it cannot be determined."""

NEVER_ACTIVE: Final = -1
"""A consumer's ``active_ms`` until it gets its first entry."""

ENTRY_BYTES: Final = 200
PENDING_BYTES: Final = 400
_EMPTY_BYTES: Final = 1000
_NODE_MAX_BYTES: Final = 1 << 30
_STALE_IDS_COUNT: Final = 16
_PURGE_PERIOD_COUNT: Final = 251  # a prime, so that regular patterns of acknowledgements reach all their regions
_PURGE_REACH_COUNT: Final = 512


def trim_limit(packing: Packing) -> int:
    """Return the default LIMIT of an approximate trim: 100 nodes' worth of entries, as in Redis."""
    return min(100 * packing.stream_node_max_entries or 10_000, 1_000_000)


def id_after(before: Id) -> Id | None:
    """Return the next id, or None after the last possible one."""
    if before[1] < LAST[1]:
        return before[0], before[1] + 1
    return (before[0] + 1, 0) if before[0] < LAST[0] else None


def id_before(behind: Id) -> Id | None:
    """Return the previous id, or None before the first possible one."""
    if behind[1]:
        return behind[0], behind[1] - 1
    return (behind[0] - 1, LAST[1]) if behind[0] else None


def by_name[Held](held: dict[bytes, Held]) -> list[tuple[bytes, Held]]:
    """Return groups or consumers sorted by name, as Redis lists them."""
    return sorted(held.items(), key=itemgetter(0))


class Node(msgspec.Struct, array_like=True):
    """A block of consecutive entries."""

    ids: list[Id]
    rows: list[tuple[bytes, ...]]
    added: int = 0  # entries ever added, including deleted ones
    size: int = 0  # estimated size in bytes of the equivalent Redis listpack

    def copied(self) -> Node:
        """Return a copy that shares the ids and rows, which never change."""
        return Node(self.ids.copy(), self.rows.copy(), self.added, self.size)

    @property
    def end_id(self) -> Id:
        """The id of its last entry, even a deleted one if that is known."""
        return self.ids[-1]

    @property
    def listpack_bytes(self) -> int:
        """The size that `Packing.stream_node_max_bytes` limits."""
        return self.size

    def append(self, entry: Id, row: tuple[bytes, ...]) -> None:
        """Add an entry whose id is above all others."""
        self.ids.append(entry)
        self.rows.append(row)
        self.added += 1
        self._count_bytes(entry, row)

    def _count_bytes(self, entry: Id, row: tuple[bytes, ...]) -> None:
        self.size += sum(map(len, row)) + 2 * len(row) + 8


class ExactNode(Node):
    """A node that knows the exact size of its listpack. Releases before 0.7.0 ignore its fields, and decode a `Node`."""

    base_id: Id = ZERO  # the id of its first entry, even a deleted one; `ZERO` if a `Node` was decoded
    fields: tuple[bytes, ...] = ()  # the field names of that entry
    last_id: Id = ZERO

    @classmethod
    def starting_with(cls, entry: Id, row: tuple[bytes, ...]) -> ExactNode:
        """Return an empty node for a first entry."""
        fields = row[::2]
        return cls([], [], 0, header_bytes(fields), entry, fields)

    @classmethod
    def of(cls, node: Node) -> ExactNode:
        """Return a node with the same entries. The deleted ones no longer count towards its size."""
        exact = cls.starting_with(node.ids[0], node.rows[0])
        for entry, row in zip(node.ids, node.rows, strict=True):
            exact.append(entry, row)
        exact.added = node.added
        return exact

    def copied(self) -> Node:
        """Return a copy that shares the ids and rows, which never change."""
        return msgspec.structs.replace(self, ids=self.ids.copy(), rows=self.rows.copy())

    @property
    def end_id(self) -> Id:
        """The id of its last entry, even a deleted one."""
        return self.last_id

    @property
    def listpack_bytes(self) -> int:
        """The size that `Packing.stream_node_max_bytes` limits."""
        return self.size + integer_bytes(len(self.ids)) + integer_bytes(self.added - len(self.ids))

    def _count_bytes(self, entry: Id, row: tuple[bytes, ...]) -> None:
        self.size += entry_bytes(entry, row, self.base_id, self.fields)
        self.last_id = entry


class Pending(msgspec.Struct, array_like=True):
    """An entry that was delivered but not acknowledged. Replace it to change it, because a snapshot may share it."""

    consumer: bytes  # its current owner
    time_ms: int  # last delivery time, in Unix milliseconds
    count: int  # delivery count


class Deliveries(dict[Id, Pending]):
    """A pending entries list (PEL), by id."""

    __slots__ = ("_purge_at", "by_time", "order", "versions")

    def __init__(self) -> None:
        self.order: list[Id] = []  # sorted ids; most arrive in order, and removed ones are purged lazily
        self.by_time: SortedList[tuple[int, Id]] | None = None  # the index of `oldest`, from its first call on
        self._purge_at = _PURGE_PERIOD_COUNT  # the number of removed ids in `order` at which `_purge_around` is due
        self.versions: tuple[Callable[[], Any], ...] = ()  # weak references to each `FrozenDeliveries` of it

    def _before_change(self, entry: Id) -> None:
        for reference in self.versions:
            if (version := reference()) is not None:
                version.save(entry)

    def put(self, entry: Id, pending: Pending) -> None:
        """Add or update an entry."""
        if self.versions:
            self._before_change(entry)
        if self.by_time is not None:
            if entry in self:
                self.by_time.discard((self[entry].time_ms, entry))
            self.by_time.add((pending.time_ms, entry))
        order = self.order
        if entry not in self:
            if not order or entry > order[-1]:
                order.append(entry)
            else:
                index = bisect_left(order, entry)
                if order[index] != entry:
                    order.insert(index, entry)
        self[entry] = pending

    def take(self, entry: Id) -> Pending | None:
        """Remove and return an entry, or None if it is absent."""
        if self.versions:
            self._before_change(entry)
        pending = self.pop(entry, None)
        if self.by_time is not None and pending is not None:
            self.by_time.discard((pending.time_ms, entry))
        removed = len(self.order) - len(self)
        if removed > len(self) + _STALE_IDS_COUNT:
            self.order, self._purge_at = [each for each in self.order if each in self], _PURGE_PERIOD_COUNT
        elif removed >= self._purge_at:
            self._purge_around(entry)
        return pending

    def _purge_around(self, entry: Id) -> None:
        """Purge a part of a long list, so that it rarely needs a rebuild, and no search passes many removed ids."""
        if any((version := each()) is not None and version.reads(self.order) for each in self.versions):
            self.order = self.order.copy()
        index = bisect_left(self.order, entry)
        part = slice(max(0, index - _PURGE_REACH_COUNT), index + _PURGE_REACH_COUNT)
        self.order[part] = [each for each in self.order[part] if each in self]
        self._purge_at = len(self.order) - len(self) + _PURGE_PERIOD_COUNT

    def within(self, first: Id = ZERO, last: Id = LAST) -> Iterator[Id]:
        """Yield the ids in an inclusive range. The list may change during the iteration."""
        order = self.order
        index = bisect_left(order, first)
        while index < len(order) and (entry := order[index]) <= last:
            if entry in self:
                yield entry
            index = index + 1 if index < len(order) and order[index] is entry else bisect_right(order, entry)

    def oldest(self, exists: Callable[[Id], object]) -> Iterator[tuple[int, Id]]:
        """Yield the delivery times and ids of the entries that the stream still has, the longest idle first.

        The list must not change during the iteration. Deleted entries leave the index, so that each is passed only once.
        """
        if self.by_time is None:
            self.by_time = SortedList((pending.time_ms, entry) for entry, pending in self.items())
        index = 0
        while index < len(self.by_time):
            found = self.by_time[index]
            if exists(found[1]):
                yield found
                index += 1
            else:
                del self.by_time[index]

    def in_order(self) -> Iterator[tuple[Id, Pending]]:
        """Yield the (id, pending entry) pairs in order."""
        for entry in self.within():
            yield entry, self[entry]

    @property
    def last_id(self) -> Id:
        """The highest id. The list must not be empty."""
        return next(entry for entry in reversed(self.order) if entry in self)


class Consumer:
    """A consumer in a group. Times are in Unix milliseconds."""

    __slots__ = ("active_ms", "pending", "polled_ms", "seen_ms")

    def __init__(self, seen_ms: int) -> None:
        self.seen_ms = seen_ms  # its creation, or its last read or claim that was a write
        self.polled_ms = seen_ms  # its last read or claim that found nothing; this is replicated only with the whole value
        self.active_ms = seen_ms  # when an entry last became pending for it, or `NEVER_ACTIVE`
        self.pending = Deliveries()  # its unacknowledged entries

    @property
    def attempt_ms(self) -> int:
        """The time of its last read or claim, successful or not."""
        return max(self.seen_ms, self.polled_ms)


class PendingTotal:
    """The number of pending entries in all groups of a stream, so that measuring it does not visit each group."""

    __slots__ = ("count",)

    def __init__(self) -> None:
        self.count = 0


class Group:
    """A consumer group."""

    __slots__ = ("consumers", "entries_read", "last_id", "pending", "total")

    def __init__(self, last_id: Id, entries_read: int, total: PendingTotal | None = None) -> None:
        self.total = total or PendingTotal()  # shared by the groups of a stream
        self.last_id = last_id  # the last delivered entry
        self.entries_read = entries_read  # number of entries delivered, or `UNKNOWN`
        self.pending = Deliveries()  # the unacknowledged entries of all consumers
        self.consumers: dict[bytes, Consumer] = {}

    def consumer(self, name: bytes, now_ms: int) -> Consumer:
        """Return a consumer, creating it if needed, and update its last activity."""
        consumer = self.consumers.get(name)
        if consumer is None:
            consumer = self.consumers[name] = Consumer(now_ms)
            consumer.active_ms = NEVER_ACTIVE
        consumer.seen_ms = now_ms
        return consumer

    def deliver(self, entry: Id, name: bytes, pending: Pending) -> None:
        """Make an entry pending for one consumer, taking it from any other."""
        self.settle(entry)
        pending.consumer = name
        self.total.count += 1
        self.pending.put(entry, pending)
        self.consumers[name].pending.put(entry, pending)

    def settle(self, entry: Id) -> bool:
        """Remove an entry from the pending lists. Return whether it was pending."""
        pending = self.pending.take(entry)
        if pending is None:
            return False
        self.consumers[pending.consumer].pending.take(entry)
        self.total.count -= 1
        return True

    def drop(self, name: bytes) -> int | None:
        """Remove a consumer. Return its number of pending entries, or None if it does not exist."""
        consumer = self.consumers.pop(name, None)
        if consumer is None:
            return None
        for entry in consumer.pending:
            self.pending.take(entry)
        self.total.count -= len(consumer.pending)
        return len(consumer.pending)


class Stream:
    """A stream value. Unlike other collections, it exists even when empty."""

    __slots__ = ("_bytes", "_count", "_shared", "added", "deleted_id", "groups", "last_id", "nodes", "pending_total", "versions")

    def __init__(self) -> None:
        # `last_id`: the highest id ever added.
        # `deleted_id`: the highest id deleted by XDEL.
        self.last_id = self.deleted_id = ZERO
        self.added = 0
        self.nodes: list[Node] = []
        self.groups: dict[bytes, Group] = {}  # changed by `create_group` and `destroy_group`
        self.pending_total = PendingTotal()
        self._count = self._bytes = 0
        self._shared: set[int] | None = None  # the ids of the `Node` objects that another stream may have too
        self.versions: dict[Any, Any] | None = None  # see `hypercache.values._versions`

    def __len__(self) -> int:
        return self._count

    def __bool__(self) -> bool:
        return True

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Stream) and _encode(self) == _encode(other)

    __hash__ = None  # type: ignore[assignment]

    @property
    def size(self) -> int:
        """Approximate memory use in bytes."""
        return _EMPTY_BYTES + self._bytes + self.pending_total.count * PENDING_BYTES

    @property
    def first_id(self) -> Id:
        """The id of the first entry, or `ZERO`."""
        return self.nodes[0].ids[0] if self.nodes else ZERO

    @property
    def top_id(self) -> Id:
        """The id of the last entry, or `ZERO`."""
        return self.nodes[-1].ids[-1] if self.nodes else ZERO

    def fill(self, nodes: Sequence[Node]) -> None:
        """Append the next nodes of a saved stream. Raises ValueError if the ids do not increase or a node is incomplete."""
        _check([*self.nodes[-1:], *nodes])
        count = sum([len(node.ids) for node in nodes])
        self.nodes += map(_as_encoded, nodes)
        self._count += count
        self._bytes += count * ENTRY_BYTES + sum([cost_of([*chain.from_iterable(node.rows)]) for node in nodes])

    def set_consumer_times(self, times: list[tuple[int, int]]) -> None:
        """Load the `consumer_times` of a saved stream. Raises ValueError if their number is wrong."""
        consumers = [consumer for group in self.groups.values() for consumer in group.consumers.values()]
        for consumer, each in zip(consumers, times, strict=True):
            consumer.polled_ms, consumer.active_ms = each

    def fork(self) -> Stream:
        """Return a copy that shares the nodes until it changes them. This stream must not change while both are in use."""
        stream = _copy_with(self, self.nodes.copy())
        stream._shared = set(map(id, self.nodes))
        return stream

    # Entries

    def add(self, entry: Id, row: tuple[bytes, ...], packing: Packing, *, estimates_size: bool = False) -> None:
        """Add an entry whose id is above all others. With ``estimates_size``, nodes end where they do in release 0.6.0."""
        if self.nodes and not (estimates_size or isinstance(self.nodes[-1], ExactNode)):
            self.nodes[-1] = ExactNode.of(self.nodes[-1])
        node = self.nodes[-1] if self.nodes else None
        most, max_bytes = packing.stream_node_max_entries, packing.stream_node_max_bytes or _NODE_MAX_BYTES
        if node is None or (most and node.added >= most) or node.listpack_bytes + sum(map(len, row)) >= max_bytes:
            self.nodes.append(Node([], []) if estimates_size else ExactNode.starting_with(entry, row))
        self._writable(-1).append(entry, row)
        self._count += 1
        self._bytes += ENTRY_BYTES + cost_of(row)
        self.added += 1
        self.last_id = entry

    def get(self, entry: Id) -> tuple[bytes, ...] | None:
        """Return an entry's fields and values, or None."""
        number = self._node_of(entry)
        if number < 0:
            return None
        node = self.nodes[number]
        index = bisect_left(node.ids, entry)
        return node.rows[index] if index < len(node.ids) and node.ids[index] == entry else None

    def delete(self, entry: Id) -> bool:
        """Delete an entry. Return whether it existed."""
        if self.get(entry) is None:
            return False
        number = self._node_of(entry)
        node = self._writable(number)
        self._remove(node, bisect_left(node.ids, entry), 1)
        if not node.ids:
            del self.nodes[number]
        self.deleted_id = max(self.deleted_id, entry)
        return True

    def range(self, first: Id = ZERO, last: Id = LAST, count: int = 0, *, reverse: bool = False) -> list[Entry]:
        """Return up to ``count`` entries (0 for all) in an inclusive id range."""
        found: list[Entry] = []
        for entry in self._backwards(first, last) if reverse else self._forwards(first, last):
            found.append(entry)
            if len(found) == count:
                break
        return found

    def count_about(self, first: Id, last: Id = LAST) -> int:
        """Estimate the number of entries in a range from the nodes that it touches."""
        return (self._node_of(last) - self._node_of(first) + 1) * (len(self) // max(1, len(self.nodes)) + 1)

    def trim(self, most: int | None, lowest: Id | None, *, whole_nodes: bool, limit: int = 0) -> int:
        """Remove the oldest entries and return how many.

        ``most`` is MAXLEN and ``lowest`` is MINID; None for no limit. ``whole_nodes`` makes the trim approximate. ``limit`` is the
        maximum number to remove; 0 for no limit.
        """
        removed = removed_nodes = 0
        for node in self.nodes:
            count = len(node.ids)
            if (most is not None and self._count <= most) or (limit and removed + count > limit):
                break
            end = node.end_id if whole_nodes else node.ids[-1]
            if self._count - count >= most if most is not None else end < (lowest or ZERO):
                self._remove(self._writable(removed_nodes), 0, count)
                removed += count
                removed_nodes += 1
                continue
            if not whole_nodes:
                wanted = self._count - most if most is not None else bisect_left(node.ids, lowest or ZERO)
                self._remove(self._writable(removed_nodes), 0, wanted)
                removed += wanted
            break
        del self.nodes[:removed_nodes]
        return removed

    def trim_entries(self, most: int | None, lowest: Id | None, limit: int, *, keeps_referenced: bool) -> list[Id]:
        """Like an exact `trim`, but optionally skip the entries for which `is_referenced` holds. Return the removed ids."""
        # The entries that the slowest group has not read are all referenced, so a backlog need not be scanned.
        end = min((group.last_id for group in self.groups.values()), default=LAST) if keeps_referenced else LAST

        def may_remove(entry: Id) -> bool:
            return not (keeps_referenced and self.is_referenced(entry))

        removed: list[Id] = []
        number = 0
        while number < len(self.nodes):
            ids = self.nodes[number].ids
            is_excess = self._count - len(ids) >= most if most is not None else ids[-1] < (lowest or ZERO)
            if ids[0] > end or (limit and len(removed) + len(ids) > limit):
                break
            if most is not None:
                chosen = list(islice(filter(may_remove, ids), max(0, self._count - most)))
            else:
                chosen = list(filter(may_remove, ids[: bisect_left(ids, lowest or ZERO)]))
            removed += chosen
            if len(chosen) == len(ids):
                self._remove(self._writable(number), 0, len(ids))
                del self.nodes[number]
            else:
                if chosen:
                    node = self._writable(number)
                    for entry in chosen:
                        self._remove(node, bisect_left(node.ids, entry), 1)
                number += 1
            if not is_excess:
                break
        return removed

    def _writable(self, number: int) -> Node:
        """Return a node in order to change it."""
        node = self.nodes[number]
        if self._shared and id(node) in self._shared:
            self._shared.remove(id(node))
        elif not (self.versions and any(id(node) in each.node_ids for each in list(self.versions.values()))):
            return node
        node = self.nodes[number] = node.copied()
        return node

    def _remove(self, node: Node, index: int, count: int) -> None:
        self._bytes -= sum([ENTRY_BYTES + cost_of(row) for row in node.rows[index : index + count]])
        self._count -= count
        del node.ids[index : index + count], node.rows[index : index + count]

    def _node_of(self, entry: Id) -> int:
        """Return the index of the node that would contain an id, or -1 before the first."""
        return bisect_right(self.nodes, entry, key=lambda node: node.ids[0]) - 1

    def _forwards(self, first: Id, last: Id) -> Iterator[Entry]:
        for number in range(max(0, self._node_of(first)), len(self.nodes)):
            node = self.nodes[number]
            for index in range(bisect_left(node.ids, first), len(node.ids)):
                if node.ids[index] > last:
                    return
                yield node.ids[index], node.rows[index]

    def _backwards(self, first: Id, last: Id) -> Iterator[Entry]:
        for number in range(self._node_of(last), -1, -1):
            node = self.nodes[number]
            for index in range(bisect_right(node.ids, last) - 1, -1, -1):
                if node.ids[index] < first:
                    return
                yield node.ids[index], node.rows[index]

    # Consumer groups

    def create_group(self, name: bytes, last_id: Id, entries_read: int) -> Group:
        """Add a group with a new name, and return it."""
        group = self.groups[name] = Group(last_id, entries_read, self.pending_total)
        return group

    def destroy_group(self, name: bytes) -> bool:
        """Remove a group. Return whether it existed."""
        group = self.groups.pop(name, None)
        if group is not None:
            self.pending_total.count -= len(group.pending)
        return group is not None

    def consumer_times(self) -> list[tuple[int, int]] | None:
        """Return each consumer's last attempt and activity, by group and name; None if all of them equal its ``seen_ms``."""
        consumers = [each for _, group in by_name(self.groups) for _, each in by_name(group.consumers)]
        if all(each.attempt_ms == each.active_ms == each.seen_ms for each in consumers):
            return None
        return [(each.attempt_ms, each.active_ms) for each in consumers]

    def set_last_id(self, entry: Id) -> None:
        """Set the id after which entries are added."""
        if entry < self.last_id:
            # A deleted entry may be added again.
            for group in self.groups.values():
                group.pending.by_time = None
        self.last_id = entry

    def is_referenced(self, entry: Id) -> bool:
        """Return whether some group has yet to read or acknowledge an entry."""
        return any(entry > group.last_id or entry in group.pending for group in self.groups.values())

    def drop_references(self, entry: Id) -> bool:
        """Remove an entry from the pending lists of all groups. Return whether it was in any."""
        return sum(group.settle(entry) for group in self.groups.values()) > 0

    def has_gap_from(self, entry: Id) -> bool:
        """Return whether an entry at or after an id may have been deleted by XDEL."""
        return bool(self._count) and self.deleted_id != ZERO and self.first_id <= self.deleted_id >= entry

    def place_of(self, entry: Id) -> int:
        """Return the number of entries ever added up to an id, or `UNKNOWN`."""
        if not self.added:
            return 0
        if entry == self.last_id or (not self._count and entry <= self.last_id):
            return self.added
        if entry > self.last_id or ZERO != entry < self.deleted_id:
            return UNKNOWN
        if self.deleted_id == ZERO or self.deleted_id < self.first_id:
            if entry < self.first_id:
                return self.added - self._count
            if entry == self.first_id:
                return self.added - self._count + 1
        return UNKNOWN

    def lag(self, group: Group) -> int | None:
        """Return the number of entries that a group has yet to read, or None if that is unknown."""
        if not self._count or max(group.last_id, self.deleted_id) < self.first_id:
            return self._count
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
    nodes: list[ExactNode]  # see `_as_encoded`
    groups: list[_Group]


class _TimedStream(_Stream):
    """Adds the last attempt and activity of each consumer, in the order of ``groups``. Release c86b21b ignores the field."""

    times: list[tuple[int, int]] | None = None


_decoder: Final = msgspec.msgpack.Decoder(_TimedStream)


def _encode(value: Stream) -> bytes:
    times = value.consumer_times()
    if times is None:
        return _encode_without_times(value)
    return msgspec.msgpack.encode([*msgspec.structs.astuple(_untimed(value)), times])


def _encode_without_times(value: Stream) -> bytes:
    return msgspec.msgpack.encode(_untimed(value))


def _untimed(value: Stream) -> _Stream:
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
    return _Stream(value.last_id, value.deleted_id, value.added, value.nodes, groups)  # type: ignore[arg-type]


def _decode(data: bytes) -> Stream:
    try:
        found = _decoder.decode(data)
        stream = Stream()
        stream.last_id, stream.deleted_id, stream.added = found.last_id, found.deleted_id, found.added
        stream.fill(found.nodes)
        for each in found.groups:
            group = stream.create_group(each.name, each.last_id, each.entries_read)
            for name, seen_ms in each.consumers:
                group.consumers[name] = Consumer(seen_ms)
            for entry, pending in each.pending:
                group.deliver(entry, pending.consumer, pending)
        if found.times is not None:
            stream.set_consumer_times(found.times)
    except (msgspec.MsgspecError, KeyError, ValueError) as error:
        raise MalformedMessageError(f"an encoded stream is damaged: {error}") from None
    return stream


def _copy(value: Stream) -> Stream:
    return _copy_with(value, [node.copied() for node in value.nodes])


def _copy_with(value: Stream, nodes: list[Node]) -> Stream:
    stream = Stream()
    stream.last_id, stream.deleted_id, stream.added = value.last_id, value.deleted_id, value.added
    stream.nodes = nodes
    stream._count, stream._bytes = value._count, value._bytes
    for name, original in by_name(value.groups):
        group = stream.create_group(name, original.last_id, original.entries_read)
        for consumer, each in by_name(original.consumers):
            group.consumers[consumer] = Consumer(each.seen_ms)
            group.consumers[consumer].polled_ms, group.consumers[consumer].active_ms = each.attempt_ms, each.active_ms
        for entry, pending in original.pending.in_order():
            group.deliver(entry, pending.consumer, Pending(pending.consumer, pending.time_ms, pending.count))
    return stream


def _as_encoded(node: Node) -> Node:
    """Return a decoded node with the class that it was encoded from, so that it is encoded to the same bytes again."""
    if isinstance(node, ExactNode) and node.base_id == ZERO:
        return Node(node.ids, node.rows, node.added, node.size)
    return node


def _check(nodes: Sequence[Node]) -> None:
    before: Id | None = None
    for node in nodes:
        ids = node.ids
        if not ids or len(ids) != len(node.rows) or any(size % 2 for size in set(map(len, node.rows))):
            raise ValueError("a node lacks something")
        if (before is not None and ids[0] <= before) or any(map(ge, ids, ids[1:], strict=False)):
            raise ValueError("the ids do not grow")
        before = ids[-1]


STREAM: Final = register(
    ValueType(
        "stream",
        5,
        Stream,
        _encode,
        _decode,
        copy=_copy,
        measure=lambda value: value.size,
        encoding=lambda value, packing: "stream",
        encode_for_digest=_encode_without_times,
    )
)
