"""Shared building blocks for syncing slots, used by replicas and storage nodes.

Slots that may differ are queued in `Pulls` and requested in batches of limited size. Both sides exchange stamps, and `later`
selects the records to send. The callers differ in their messages and in how they treat a record that is newer on the other side
(docs/internals/replication.md, "Anti-entropy").
"""

from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable, Mapping
from itertools import islice


def later[Key: Hashable](local: Mapping[Key, int], remote: Mapping[Key, int], floor: int = 0) -> list[Key]:
    """Return the keys that are missing or older on the other side, ignoring stamps at or below ``floor``."""
    their_stamp = remote.get
    return [key for key, stamp in local.items() if stamp > floor and stamp > their_stamp(key, 0)]


def batch(slots: Iterable[int], slots_max: int, records_max: int = 0, count_in: Callable[[int], int] | None = None) -> list[int]:
    """Return up to ``slots_max`` leading slots, stopping once they hold ``records_max`` records according to ``count_in``."""
    selected: list[int] = []
    records = 0
    for slot in islice(slots, slots_max):
        selected.append(slot)
        if count_in is not None:
            records += count_in(slot)
            if records >= records_max:
                break
    return selected


class Pulls[Kind: Hashable]:
    """FIFO queue of slots to request from one node, with at most ``window`` requests in flight.

    Each request has slots of one kind, for example of one store. A slot is queued at most once per kind.
    """

    def __init__(self, window: int) -> None:
        self._window = window
        self._waiting: dict[Kind, OrderedDict[int, None]] = {}
        self.in_flight = 0

    def __len__(self) -> int:
        """Return the number of queued slots."""
        return sum(map(len, self._waiting.values()))

    def add(self, kind: Kind, slots: Iterable[int]) -> None:
        """Queue slots."""
        if added := dict.fromkeys(slots):
            self._waiting.setdefault(kind, OrderedDict()).update(added)

    def discard(self, slots: Iterable[int]) -> None:
        """Remove slots of any kind from the queue."""
        removed = set(slots)
        for kind, waiting in list(self._waiting.items()):
            for slot in removed.intersection(waiting):
                del waiting[slot]
            if not waiting:
                del self._waiting[kind]

    def clear(self) -> None:
        """Empty the queue. Requests in flight still count against the window."""
        self._waiting.clear()

    @property
    def is_due(self) -> bool:
        """Whether slots are queued and the window is open."""
        return bool(self._waiting) and self.in_flight < self._window

    @property
    def next_kind(self) -> Kind:
        """The kind of the next request. Requires `is_due`."""
        return next(iter(self._waiting))

    def begin(self, slots_max: int, records_max: int = 0, count_in: Callable[[int], int] | None = None) -> tuple[Kind, list[int]]:
        """Pop the next request, limited as by `batch`. Requires `is_due`. The request is in flight until `end`."""
        kind, waiting = next(iter(self._waiting.items()))
        slots = batch(waiting, slots_max, records_max, count_in)
        for slot in slots:
            del waiting[slot]
        if not waiting:
            del self._waiting[kind]
        self.in_flight += 1
        return kind, slots

    def end(self) -> None:
        """Record that a request has completed or failed."""
        self.in_flight -= 1
