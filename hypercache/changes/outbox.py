"""The outbox: the keys that a replica of any level, or the log on disk, must still hear of, each once, oldest first."""

from __future__ import annotations

from collections import OrderedDict
from itertools import islice, repeat
from typing import TYPE_CHECKING, Any, Generic, TypeVar

import msgspec

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

Group = TypeVar("Group")


class Change(msgspec.Struct, frozen=True, gc=False):
    """What is known of a change when it is noted; many keys share one.

    Attributes:
        follows: the stamp that a mere change of deadline followed; 0 where the whole record must be told.
        stamp: of a change of deadline its own; else one at or after it, under which the key is deleted at the peer where the
            record is gone by the time it would be sent (evicted, say); 0 where nothing is to be said then.
        floor: the store's floor at that time.
    """

    follows: int
    stamp: int
    floor: int


COPIED = Change(0, 0, 0)
"""A key of a full copy: where it is gone, there is nothing to say."""


class Alike(msgspec.Struct, frozen=True):
    """Keys of which the same is known: yields pairs, as a run of an outbox has them."""

    keys: list[bytes]
    change: Change

    def __len__(self) -> int:
        return len(self.keys)

    def __iter__(self) -> Iterator[tuple[bytes, Change]]:
        return zip(self.keys, repeat(self.change))


def merged(first: Change, second: Change) -> Change:
    """Return one change for two of the same key.

    Two changes of deadline are one only where the second follows the first: a value that came in between is not the peer's.
    """
    if not second.follows:
        return second
    follows = first.follows if second.follows == first.stamp else 0
    return Change(follows, second.stamp, second.floor)


class Outbox(Generic[Group]):
    """Keys by groups: by store, or by slot where a slot's keys travel together.

    It names keys, not values: what is sent is what a key is when its turn comes. A generation of a group's keys is taken while the
    next one gathers, so that taking is an iteration: a dictionary whose head is popped again and again takes quadratic time.

    Args:
        limit: how many keys to hold; one more empties the outbox, and the peer needs a full copy.

    Attributes:
        overflows: how often that happened.
        count: how many keys wait.
    """

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.overflows = 0
        self._gathering: OrderedDict[Group, dict[bytes, Change]] = OrderedDict()
        self._group: Any = None
        self._taking: Iterator[tuple[bytes, Change]] = iter(())
        self._taking_count = 0
        self.count = 0

    def __len__(self) -> int:
        return self.count

    @property
    def is_crowded(self) -> bool:
        """Whether it is full by half."""
        return 2 * self.count > self.limit

    def add(self, group: Group, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change] | None = None) -> bool:
        """Add changed keys. Of ``whole`` the record or its deletion must be told, of ``deadlines`` the deadline alone.

        Returns:
            False where they did not fit: the outbox is empty now, and the peer needs a full copy.
        """
        keys = self._gathering.setdefault(group, {})
        before = len(keys)
        keys.update(whole)
        if deadlines:
            for key, change in deadlines.items():
                held = keys.get(key)
                keys[key] = change if held is None else merged(held, change)
        self.count += len(keys) - before
        if self.count > self.limit:
            self.clear()
            self.overflows += 1
            return False
        return True

    def add_copies(self, group: Group, keys: Iterable[bytes]) -> None:
        """Add keys that other nodes have changed, whatever the limit; what is known of a change that was made here stays."""
        waiting = self._gathering.setdefault(group, {})
        before = len(waiting)
        for key in keys:
            held = waiting.get(key)
            if held is None or held.follows:
                waiting[key] = COPIED
        self.count += len(waiting) - before

    def pop(self) -> tuple[Group, bytes, Change] | None:
        """Take the next key: (group, key, change); None where there is none."""
        while True:
            for key, change in self._taking:
                self.count -= 1
                self._taking_count -= 1
                # What is sent is the record as it is now: a later change of the same key goes with it.
                gathering = self._gathering.get(self._group)
                later = gathering.pop(key, None) if gathering else None
                if later is None:
                    return self._group, key, change
                self.count -= 1
                return self._group, key, merged(change, later)
            if not self._gathering:
                return None
            self._group, generation = self._gathering.popitem(last=False)
            self._taking = iter(generation.items())
            self._taking_count = len(generation)

    def pop_run(self, most: int) -> tuple[Group, list[tuple[bytes, Change]]] | None:
        """Take the next keys of one group: (group, [(key, change)]), ``most`` at most; None where there is none."""
        first = self.pop()
        if first is None:
            return None
        group, key, change = first
        run = list(islice(self._taking, most - 1))
        self.count -= len(run)
        self._taking_count -= len(run)
        gathering = self._gathering.get(group)
        if gathering:
            for place, (other, earlier) in enumerate(run):
                later = gathering.pop(other, None)
                if later is not None:
                    self.count -= 1
                    run[place] = other, merged(earlier, later)
        run.insert(0, (key, change))
        return group, run

    def pop_group(self) -> tuple[Group, dict[bytes, Change]]:
        """Take all keys of the group that has waited longest; for who takes none singly."""
        group, keys = self._gathering.popitem(last=False)
        self.count -= len(keys)
        return group, keys

    def forget(self, group: Group) -> None:
        """Drop what is held of a group: its store was flushed."""
        self.count -= len(self._gathering.pop(group, {}))
        if group == self._group:
            self.count -= self._taking_count
            self._taking_count = 0
            self._taking = iter(())

    def clear(self) -> None:
        """Drop everything."""
        self._gathering.clear()
        self._taking = iter(())
        self._taking_count = self.count = 0
