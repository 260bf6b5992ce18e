"""The eviction policy ``s3fifo``: S3-FIFO (Yang et al., SOSP 2023) with an adaptive small queue.

This is the reference for `core/table/s3fifo.pxi`::

    new key ---> small queue ---- hit ----> main part <--- new key that is a ghost
                     | no hit                   | no hits left
                     v                          v
                   ghost                      ghost

- The small queue is a FIFO queue. It evicts while it has more than its share of the primary records or of their memory.
- Otherwise a clock hand visits the main part. It lowers each record's hit counter (0 to 3) and evicts a record that has none.
- A ghost is the fingerprint of an evicted key. If the key returns, the part that evicted it was too small and grows, as in ARC
  (Megiddo and Modha, FAST 2003). With a fixed share, a moving working set has up to twice the misses of LRU.
- Hits right after the insertion often belong to the same task and predict little. So the queue is divided into phases, and only a
  hit in a later phase than the insertion lets a key survive the first visit of the hand.

Replica records are in the main part, so a new primary starts with an empty queue. Nothing here is persisted.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import TYPE_CHECKING, Final

from xxhash import xxh64_intdigest

from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.store.table import Table, Use

SMALL_MIN_SHARE: Final = 0.1
SMALL_MAX_SHARE: Final = 0.8
OVERFLOW_SHARE: Final = 0.1
"""If nothing is evicted, the queue exceeds its share by this much. Then its oldest keys move to the main part."""

ADAPTATION_KEYS_COUNT: Final = 4
"""Number of keys by which a returning ghost moves the queue's share."""

VICTIM_STEPS_COUNT: Final = 64
"""Limit of the queue entries, and of the records at the hand, that one eviction visits."""

_OVERFLOW_STEPS_COUNT: Final = 2
_PHASES_PER_QUEUE_COUNT: Final = 3
_RECOUNT_MIN_COUNT: Final = 1024
_ENTRY_BYTES: Final = 100
_GHOST_BYTES: Final = 130

# The bits of `Use.state`.
_HITS_MASK: Final = 3
_IN_SMALL: Final = 4
_PHASE_MASK: Final = 0x38
_PHASE_STEP: Final = 8

# Values of the hit counter in the small queue, other than 0.
_EARLY_HIT: Final = 1
_LATE_HIT: Final = 2
_AWAITS_READER: Final = 3


class S3Fifo:
    """The small queue, clock hand and ghosts of one table's records.

    Args:
        uses: the table's metadata by key.
        keys: the table's keys, in the order in which the hand visits them.
    """

    def __init__(self, uses: dict[bytes, Use], keys: Sequence[bytes]) -> None:
        self._uses = uses
        self._keys = keys
        self._queue: deque[tuple[bytes, int, int]] = deque()  # key, and its memory use and state on insertion
        self._weight = 0  # sum of the memory uses in the queue
        self._small_ghosts: OrderedDict[int, None] = OrderedDict()
        self._main_ghosts: OrderedDict[int, None] = OrderedDict()
        self._hand = 0
        self._phase = self._phase_left = 0
        self._share = SMALL_MIN_SHARE
        self._primary_share = 1.0  # share of the records whose primary is this node
        self._recount_left = 0

    def hit(self, use: Use) -> None:
        """Count an access to a record."""
        hits = use.state & _HITS_MASK
        if not use.state & _IN_SMALL:
            hits = min(hits + 1, _HITS_MASK)
        elif hits == _AWAITS_READER:
            hits = 0
        elif hits != _LATE_HIT:
            hits = _EARLY_HIT if use.state & _PHASE_MASK == self._phase else _LATE_HIT
        use.state = use.state & ~_HITS_MASK | hits

    def await_reader(self, use: Use) -> None:
        """Do not count the first access to a new record."""
        if use.state & (_IN_SMALL | _HITS_MASK) == _IN_SMALL:
            use.state |= _AWAITS_READER

    def admit(self, table: Table, key: bytes) -> None:
        """Put a new record into the small queue or the main part."""
        use = self._uses[key]
        if table.owned is not None and not table.owned[slot_of(key)]:
            return
        if self._readmit_ghost(table, key):
            use.state = 1
            return
        use.state = self._phase | _IN_SMALL
        self._push(table, (key, use.size, use.state))
        self._phase_left -= 1
        if self._phase_left <= 0:
            self._phase = self._phase + _PHASE_STEP & _PHASE_MASK
            self._phase_left = len(self._queue) // _PHASES_PER_QUEUE_COUNT
        self._drain_overflow(table, _OVERFLOW_STEPS_COUNT, is_active=True)

    def victim(self, table: Table, slots: Sequence[int] | None) -> bytes | None:
        """Choose the next key to evict from the slots marked 1 (None: all). Returns None if they have no records."""
        self._measure_primary_share(table)
        for _ in range(VICTIM_STEPS_COUNT):
            if not self._is_queue_above(table, 0):
                break
            key, _, state = entry = self._pop(table)
            is_eligible = slots is None or slots[slot_of(key)]
            if not is_eligible and slots is not table.owned:
                self._push(table, entry)
                continue
            had_hit = self._move_to_main(key, state)
            if had_hit is None or not is_eligible:
                continue
            if _has_expired(table, key):
                return key
            if not had_hit:
                self._add_ghost(table, self._small_ghosts, key)
                return key
        return self._turn_hand(table, slots)

    def trim(self, table: Table, limit: int, *, is_active: bool) -> bool:
        """Shrink the state after records were removed or the policy has changed. Returns whether the queue was too long."""
        for ghosts in (self._small_ghosts, self._main_ghosts):
            self._limit_ghosts(table, ghosts, self._ghost_capacity if is_active else 0)
        return self._drain_overflow(table, limit, is_active=is_active)

    # The main part

    def _turn_hand(self, table: Table, slots: Sequence[int] | None) -> bytes | None:
        """Lower the hits of main records until one has none. After a full turn or the step limit, choose the best record seen."""
        best, lowest, steps = None, (_IN_SMALL | _HITS_MASK) + 1, 0
        for _ in range(len(self._keys)):
            self._hand = (self._hand + 1) % len(self._keys)
            key = self._keys[self._hand]
            if slots is not None and not slots[slot_of(key)]:
                continue
            if _has_expired(table, key):
                return key
            use = self._uses[key]
            rank = use.state & (_IN_SMALL | _HITS_MASK)
            if rank < lowest:
                best, lowest = key, rank
            if 0 < rank < _IN_SMALL:
                use.state -= 1
            steps += 1
            if not rank or steps == VICTIM_STEPS_COUNT:
                break
        if best is not None:
            self._add_ghost(table, self._main_ghosts if lowest < _IN_SMALL else self._small_ghosts, best)
        return best

    def _measure_primary_share(self, table: Table) -> None:
        self._recount_left -= 1
        if self._recount_left <= 0:
            self._recount_left = max(_RECOUNT_MIN_COUNT, table.count >> 6)
            self._primary_share = 1.0 if table.owned is None or not table.count else table.count_among(table.owned) / table.count

    # The small queue

    def _is_queue_above(self, table: Table, margin: float) -> bool:
        share = (self._share + margin) * self._primary_share
        return len(self._queue) > share * table.count or self._weight > share * table.used_bytes

    def _push(self, table: Table, entry: tuple[bytes, int, int]) -> None:
        self._queue.append(entry)
        self._weight += entry[1]
        table.used_bytes += _ENTRY_BYTES

    def _pop(self, table: Table) -> tuple[bytes, int, int]:
        entry = self._queue.popleft()
        self._weight -= entry[1]
        table.used_bytes -= _ENTRY_BYTES
        return entry

    def _move_to_main(self, key: bytes, state: int) -> bool | None:
        """Move an entry's record out of the small queue. Returns whether it had a hit there, or None if it has left already."""
        use = self._uses.get(key)
        # Another phase means that the key was deleted and inserted again, with a later entry.
        if use is None or use.state & ~_HITS_MASK != state:
            return None
        hits = use.state & _HITS_MASK
        use.state = int(hits == _LATE_HIT)
        return hits in (_EARLY_HIT, _LATE_HIT)

    def _drain_overflow(self, table: Table, limit: int, *, is_active: bool) -> bool:
        steps = 0
        while steps < limit and (self._is_queue_above(table, OVERFLOW_SHARE) if is_active else self._queue):
            key, _, state = self._pop(table)
            self._move_to_main(key, state)
            steps += 1
        return steps > 0

    # Ghosts

    @property
    def _ghost_capacity(self) -> int:
        return int(len(self._keys) * self._primary_share) // 2

    def _add_ghost(self, table: Table, ghosts: OrderedDict[int, None], key: bytes) -> None:
        fingerprint = xxh64_intdigest(key)
        if fingerprint not in ghosts:
            ghosts[fingerprint] = None
            table.used_bytes += _GHOST_BYTES
        self._limit_ghosts(table, ghosts, self._ghost_capacity)

    def _limit_ghosts(self, table: Table, ghosts: OrderedDict[int, None], capacity: int) -> None:
        while len(ghosts) > capacity:
            ghosts.popitem(last=False)
            table.used_bytes -= _GHOST_BYTES

    def _readmit_ghost(self, table: Table, key: bytes) -> bool:
        """Return whether a new key was evicted recently. If so, enlarge the part that evicted it."""
        fingerprint = xxh64_intdigest(key)
        for ghosts, keys in ((self._small_ghosts, ADAPTATION_KEYS_COUNT), (self._main_ghosts, -ADAPTATION_KEYS_COUNT)):
            if fingerprint in ghosts:
                del ghosts[fingerprint]
                table.used_bytes -= _GHOST_BYTES
                share = self._share + keys / (table.count * self._primary_share + 1)
                self._share = min(max(share, SMALL_MIN_SHARE), SMALL_MAX_SHARE)
                return True
        return False


def _has_expired(table: Table, key: bytes) -> bool:
    return 0 < (table.deadline(key) or 0) <= table.now_ms
