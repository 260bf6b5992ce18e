"""Editable view of a large stream and its consumer groups (`hypercache.values.overlays`)."""

from copy import copy
from functools import partial
from heapq import merge
from typing import TYPE_CHECKING, Any

from hypercache.values.overlays import MappingOverlay, Overlay
from hypercache.values.registry import stand_in
from hypercache.values.streams import LAST, STREAM, ZERO, Consumer, Deliveries, Group, Id, Node, Pending, Stream

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


class _DeliveriesOverlay(MappingOverlay[Id, Pending]):
    """Overlay of a pending entries list, with the interface of `Deliveries`."""

    def __init__(self, base: Deliveries, wrap: Callable[[Pending], Pending], stream: Stream) -> None:
        super().__init__(base, wrap)
        self._added = Deliveries()  # orders the ids that the base lacks
        self._put: set[Id] = set()
        self._exists_in_base = stream.get

    def put(self, entry: Id, pending: Pending) -> None:
        self[entry] = pending
        self._put.add(entry)
        if entry not in self._base:
            self._added.put(entry, pending)

    def take(self, entry: Id) -> Pending | None:
        self._added.take(entry)
        return self.pop(entry, None)

    def within(self, first: Id = ZERO, last: Id = LAST) -> Iterator[Id]:
        return (entry for entry in merge(self._base.within(first, last), self._added.within(first, last)) if entry in self)

    def oldest(self, exists: Callable[[Id], object]) -> Iterator[tuple[int, Id]]:
        unchanged = (each for each in self._base.oldest(self._exists_in_base) if each[1] in self and each[1] not in self._put)
        changed = sorted((self[entry].time_ms, entry) for entry in self._put if entry in self)
        return (each for each in merge(unchanged, changed) if exists(each[1]))

    def in_order(self) -> Iterator[tuple[Id, Pending]]:
        return ((entry, self[entry]) for entry in self.within())

    @property
    def order(self) -> list[Id]:
        return list(self.within())

    @property
    def last_id(self) -> Id:
        ids: Iterator[Id] = merge(reversed(self._base.order), reversed(self._added.order), reverse=True)
        return next(entry for entry in ids if entry in self)


def _group_overlay(stream: Stream, base: Group) -> Group:
    # The lists of the group and of a consumer share each entry's state, so they must share its copy too.
    copies: dict[int, Pending] = {}

    def pending_copy(pending: Pending) -> Pending:
        return copies.setdefault(id(pending), copy(pending))

    def consumer_overlay(consumer: Consumer) -> Consumer:
        overlay: Any = copy(consumer)
        overlay.pending = _DeliveriesOverlay(consumer.pending, pending_copy, stream)
        return overlay  # type: ignore[no-any-return]

    group: Any = Group(base.last_id, base.entries_read)
    group.pending = _DeliveriesOverlay(base.pending, pending_copy, stream)
    group.consumers = MappingOverlay(base.consumers, consumer_overlay)
    return group  # type: ignore[no-any-return]


class StreamOverlay(Overlay, Stream):
    """Overlay of a stream. It shares the base's nodes, and copies one to change it."""

    def __init__(self, base: Stream) -> None:
        super().__init__()
        self.last_id, self.deleted_id, self.added, self._count = base.last_id, base.deleted_id, base.added, len(base)
        self.nodes = base.nodes.copy()
        self.groups = MappingOverlay(base.groups, partial(_group_overlay, base))  # type: ignore[assignment]

    def _writable(self, number: int) -> Node:
        node = self.nodes[number] = self.nodes[number].copied()
        return node

    def copied(self) -> Any:
        """Return an independent stream."""
        return STREAM.copy(self)


stand_in(StreamOverlay, STREAM)
