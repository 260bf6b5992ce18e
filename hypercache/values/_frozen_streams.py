"""The state of a stream at one instant, for a snapshot (`hypercache.values._versions`). It shares the nodes and pending entries."""

import weakref
from bisect import bisect_right
from collections.abc import Mapping
from copy import copy
from typing import TYPE_CHECKING, Any, Final

from hypercache.values.streams import Id, Pending, Stream

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.values.streams import Deliveries

_STEP_COUNT: Final = 256
_BEFORE_ALL: Final[Id] = (-1, 0)


class FrozenDeliveries(Mapping[Id, Pending]):
    """A pending entries list as it was when this object was made. Another thread may read it while the list changes."""

    def __init__(self, live: Deliveries) -> None:
        self._live = live
        self._count = len(live)
        self._order = live.order  # ids may be inserted into this list, but are never removed from it
        self._last = self._order[-1] if live else _BEFORE_ALL
        self._old: dict[Id, Pending | None] = {}  # None for an entry that was added later
        live.versions = (*(each for each in live.versions if each() is not None), weakref.ref(self))

    def reads(self, order: list[Id]) -> bool:
        """Return whether this object needs all ids of a list."""
        return order is self._order

    def save(self, entry: Id) -> None:
        """Keep an entry that is about to be added, replaced or removed."""
        if entry <= self._last:
            self._old.setdefault(entry, self._live.get(entry))

    def __len__(self) -> int:
        return self._count

    def __getitem__(self, entry: Id) -> Pending:
        # The live entry is read first, because a writer saves it before the change.
        pending = self._old.get(entry, self._live.get(entry)) if entry <= self._last else None
        if pending is None:
            raise KeyError(entry)
        return pending

    def __iter__(self) -> Iterator[Id]:
        done = _BEFORE_ALL
        while done < self._last:
            start = bisect_right(self._order, done)
            # An insertion may have moved the ids since the search.
            for entry in self._order[start : start + _STEP_COUNT]:
                if entry > done:
                    done = entry
                    if entry in self:
                        yield entry

    def in_order(self) -> Iterator[tuple[Id, Pending]]:
        """Yield the (id, pending entry) pairs in order."""
        return iter(self.items())


def frozen_stream(live: Stream) -> Stream:
    """Return a read-only copy, at the cost of one pointer per node. ``live`` must copy each of those nodes before it changes it."""
    stream = copy(live)
    stream.nodes, stream.pending_total, stream.versions = live.nodes.copy(), copy(live.pending_total), None
    stream.groups = {name: _with_frozen_pending(group) for name, group in live.groups.items()}
    for group in stream.groups.values():
        group.consumers = {name: _with_frozen_pending(each) for name, each in group.consumers.items()}
    return stream


def _with_frozen_pending(owner: Any) -> Any:
    """Copy a group or a consumer."""
    owner = copy(owner)
    owner.pending = FrozenDeliveries(owner.pending)
    return owner
