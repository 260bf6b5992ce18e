"""The sync: how a copy of some slots is brought up to date, be it a replica of either level or a storage node.

Slots that may differ wait in `Pulls`, and are asked for in batches of bounded size. Both sides tell their stamps, and `later` says
which records have to travel. The users of this differ in their messages, and in what they do with a record that the other side has
a later version of (docs/internals/replication.md, "Anti-entropy").
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable, Mapping
from itertools import islice
from typing import Generic, TypeVar

Key = TypeVar("Key", bound=Hashable)
Kind = TypeVar("Kind", bound=Hashable)


def later(ours: Mapping[Key, int], theirs: Mapping[Key, int], floor: int = 0) -> list[Key]:
    """Return the keys that the other side lacks, or has under an earlier stamp. What is at or under ``floor`` does not exist."""
    stamp_there = theirs.get
    return [key for key, stamp in ours.items() if stamp > floor and stamp > stamp_there(key, 0)]


def batch(slots: Iterable[int], slots_max: int, records_max: int = 0, count_in: Callable[[int], int] | None = None) -> list[int]:
    """Return the first of some slots, up to the one with which they hold ``records_max`` records as ``count_in`` counts them."""
    taken: list[int] = []
    records = 0
    for slot in islice(slots, slots_max):
        taken.append(slot)
        if count_in is not None:
            records += count_in(slot)
            if records >= records_max:
                break
    return taken


class Pulls(Generic[Kind]):
    """The slots that one node is to be asked for, the oldest first, with at most ``window`` questions under way.

    A question has slots of one kind: of one store, say. A slot that waits already waits once.
    """

    def __init__(self, window: int) -> None:
        self._window = window
        self._waiting: dict[Kind, OrderedDict[int, None]] = {}
        self.under_way = 0

    def __len__(self) -> int:
        """Return how many slots wait."""
        return sum(map(len, self._waiting.values()))

    def add(self, kind: Kind, slots: Iterable[int]) -> None:
        """Have slots asked for."""
        if added := dict.fromkeys(slots):
            self._waiting.setdefault(kind, OrderedDict()).update(added)

    def discard(self, slots: Iterable[int]) -> None:
        """Have slots not asked for, whatever their kind."""
        gone = set(slots)
        for kind, waiting in list(self._waiting.items()):
            for slot in gone.intersection(waiting):
                del waiting[slot]
            if not waiting:
                del self._waiting[kind]

    def clear(self) -> None:
        """Ask for nothing more; questions under way still count."""
        self._waiting.clear()

    @property
    def is_due(self) -> bool:
        """Whether slots wait, and the window has room for a question."""
        return bool(self._waiting) and self.under_way < self._window

    def begin(self, slots_max: int, records_max: int = 0, count_in: Callable[[int], int] | None = None) -> tuple[Kind, list[int]]:
        """Return the next question, bounded as by `batch`, while one `is_due`. It is under way until `end`."""
        kind, waiting = next(iter(self._waiting.items()))
        slots = batch(waiting, slots_max, records_max, count_in)
        for slot in slots:
            del waiting[slot]
        if not waiting:
            del self._waiting[kind]
        self.under_way += 1
        return kind, slots

    def end(self) -> None:
        """Take note that a question was answered, or never will be."""
        self.under_way -= 1
