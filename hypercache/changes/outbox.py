"""Outbox: a deduplicated FIFO queue of the keys still to be sent to a replica or written to the disk log."""

from collections import OrderedDict
from itertools import islice, repeat
from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.changes._limits import OUTBOX_ENTRY_BYTES, OUTBOX_SAMPLE_COUNT, REPLICATION_OUTBOX_DISCOUNT_COUNT

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, KeysView, Mapping


class Change(msgspec.Struct, frozen=True, gc=False):
    """Metadata of a journaled change. Many keys share one instance.

    Attributes:
        follows: for a deadline change, the stamp of the record it applies to; 0 if the full record must be sent.
        stamp: for a deadline change, its stamp. Otherwise a stamp at or after the change, used to delete the key at the peer if the
            record is gone (evicted, for example) when it is sent; 0 to send nothing in that case.
        floor: the store's floor at the time of the change.
    """

    follows: int
    stamp: int
    floor: int


COPIED = Change(0, 0, 0)
"""Marks a key of a full copy. Nothing is sent if the key is gone."""


class KeyBatch(msgspec.Struct, frozen=True):
    """Keys that share one `Change`. Iterates as (key, change) pairs, like a batch from an outbox."""

    keys: list[bytes]
    change: Change

    def __len__(self) -> int:
        return len(self.keys)

    def __iter__(self) -> Iterator[tuple[bytes, Change]]:
        return zip(self.keys, repeat(self.change))


def merged(first: Change, second: Change) -> Change:
    """Merge two changes of the same key.

    Two deadline changes remain a deadline change only if the second directly follows the first. Otherwise the peer lacks the value
    written in between.
    """
    if not second.follows:
        return second
    follows = first.follows if second.follows == first.stamp else 0
    return Change(follows, second.stamp, second.floor)


class Outbox[Group]:
    """Queue of changed keys, grouped by store, or by slot if a slot's keys are sent together.

    It holds only keys; the value is read at send time. One generation of a group's keys is consumed by iteration while the next
    accumulates, because repeatedly popping the first item of a dict takes quadratic time.

    Args:
        limit: maximum number of keys. Exceeding it empties the outbox, and the peer needs a full copy.

    Attributes:
        overflows: number of times the limit was exceeded.
        count: number of queued keys.
        limit_factor: raises the limit for a while.
    """

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.limit_factor = 1
        self.overflows = 0
        self._pending: OrderedDict[Group, dict[bytes, Change]] = OrderedDict()
        self._group: Any = None
        self._current: Iterator[tuple[bytes, Change]] = iter(())
        self._current_count = 0
        self.count = 0
        # The number of keys that do not count towards the limit.
        self._exempt = 0
        self._last_count = 0  # the limit that `stop_growing` has set, until the outbox is empty; 0 for none

    def __len__(self) -> int:
        return self.count

    @property
    def is_backlogged(self) -> bool:
        """Whether it is more than half full."""
        return 2 * self.count > self.limit

    def estimated_bytes(self) -> int:
        """Return the approximate memory of the queued keys."""
        samples = [key for keys in self._pending.values() for key in islice(reversed(keys), OUTBOX_SAMPLE_COUNT)]
        return self.count * (OUTBOX_ENTRY_BYTES + sum(map(len, samples)) // max(1, len(samples)))

    @property
    def may_grow(self) -> bool:
        """Whether `stop_growing` is not in effect."""
        return not self._last_count

    def stop_growing(self) -> None:
        """Overflow if there are ever more keys than now, before the outbox is next empty. The process lacks memory."""
        self._last_count = self.count

    def add(
        self,
        group: Group,
        whole: Mapping[bytes, Change],
        deadlines: Mapping[bytes, Change] | None = None,
        *,
        discount: bool = False,
    ) -> bool:
        """Add changed keys: ``whole`` need the full record or its deletion, ``deadlines`` only the deadline.

        With ``discount`` they count as fewer (`REPLICATION_OUTBOX_DISCOUNT_COUNT`), so that a transaction of any size fits.

        Returns:
            False on overflow. The outbox is then empty, and the peer needs a full copy.
        """
        keys = self._pending.setdefault(group, {})
        before = len(keys)
        keys.update(whole)
        if deadlines:
            for key, change in deadlines.items():
                queued = keys.get(key)
                keys[key] = change if queued is None else merged(queued, change)
        added = len(keys) - before
        if not self.count:
            self._exempt = self._last_count = 0
        if discount and added > 1:
            self._exempt += added - max(1, min(added, self.limit) // REPLICATION_OUTBOX_DISCOUNT_COUNT)
        self.count += added
        if self.count - self._exempt > self.limit * self.limit_factor or 0 < self._last_count < self.count:
            self.clear()
            self.overflows += 1
            return False
        return True

    def add_copies(self, group: Group, keys: Iterable[bytes]) -> None:
        """Add keys changed by other nodes, ignoring the limit. A queued local full-record change keeps its metadata."""
        waiting = self._pending.setdefault(group, {})
        before, copies = len(waiting), dict.fromkeys(keys, COPIED)
        for key in waiting.keys() & copies.keys():
            if not waiting[key].follows:
                del copies[key]
        waiting.update(copies)
        self.count += len(waiting) - before

    def has_any(self, group: Group, keys: Mapping[bytes, object]) -> bool:
        """Return whether one of these keys is queued in a group. Must not be mixed with `pop`."""
        return not self.keys_of(group).isdisjoint(keys.keys())

    def keys_of(self, group: Group) -> KeysView[bytes]:
        """Return a view of the keys that are queued in a group. It lacks those of a generation that `pop` has begun."""
        return self._pending.get(group, {}).keys()

    def pop(self) -> tuple[Group, bytes, Change] | None:
        """Remove and return the next (group, key, change), or None if the outbox is empty."""
        while True:
            for key, change in self._current:
                self.count -= 1
                self._current_count -= 1
                # The current record is sent, so it also covers a later change of the same key.
                pending = self._pending.get(self._group)
                later = pending.pop(key, None) if pending else None
                if later is None:
                    return self._group, key, change
                self.count -= 1
                return self._group, key, merged(change, later)
            if not self._pending:
                return None
            self._group, generation = self._pending.popitem(last=False)
            self._current = iter(generation.items())
            self._current_count = len(generation)

    def pop_batch(self, max_count: int) -> tuple[Group, list[tuple[bytes, Change]]] | None:
        """Remove up to ``max_count`` keys of one group. Returns (group, [(key, change)]), or None if the outbox is empty."""
        first = self.pop()
        if first is None:
            return None
        group, key, change = first
        batch = list(islice(self._current, max_count - 1))
        self.count -= len(batch)
        self._current_count -= len(batch)
        pending = self._pending.get(group)
        if pending:
            for index, (other, earlier) in enumerate(batch):
                later = pending.pop(other, None)
                if later is not None:
                    self.count -= 1
                    batch[index] = other, merged(earlier, later)
        batch.insert(0, (key, change))
        return group, batch

    def pop_group(self) -> tuple[Group, dict[bytes, Change]]:
        """Remove all keys of the oldest group. Must not be mixed with `pop`."""
        group, keys = self._pending.popitem(last=False)
        self.count -= len(keys)
        return group, keys

    def forget(self, group: Group) -> None:
        """Drop a group's keys after its store was flushed."""
        self.count -= len(self._pending.pop(group, {}))
        if group == self._group:
            self.count -= self._current_count
            self._current_count = 0
            self._current = iter(())

    def clear(self) -> None:
        """Drop all keys."""
        self._pending.clear()
        self._current = iter(())
        self._current_count = self.count = 0
