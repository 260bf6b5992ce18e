"""Which changes a majority does not hold yet, and whose answers wait for it (consistency.md, rule 1; docs/internals/quorum.md)."""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import TYPE_CHECKING

import msgspec

from hypercache.limits import QUORUM_KEYS_MAX_COUNT, QUORUM_WAITERS_MAX_COUNT

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping


class SlotQuorum:
    """Whose acknowledgements of a slot's changes count.

    Attributes:
        active: the nodes that hold the slot; a majority of them must have a change.
        planned: those of the pending plan, once a majority of them must have it too; empty until then.
        level: the nodes that are in sync with the primary's epoch: nobody else counts.
    """

    __slots__ = ("active", "level", "planned")

    def __init__(self, active: tuple[int, ...], planned: tuple[int, ...] = ()) -> None:
        self.active = active
        self.planned = planned
        self.level: set[int] = set()

    def reached(self, held: Mapping[int, int]) -> int:
        """Return the latest stamp that the majorities have, given the latest that each node has acknowledged; 0 for none."""
        stamp = self._reached_by(self.active, held)
        return min(stamp, self._reached_by(self.planned, held)) if self.planned else stamp

    def _reached_by(self, nodes: tuple[int, ...], held: Mapping[int, int]) -> int:
        level = self.level
        stamps = sorted([stamp for node, stamp in held.items() if node in nodes and node in level], reverse=True)
        needed = len(nodes) // 2
        return stamps[needed] if len(stamps) > needed else 0


def is_majority(nodes: Iterable[int], members: tuple[int, ...]) -> bool:
    """Say whether nodes are more than half of the members."""
    return len(set(nodes).intersection(members)) > len(members) // 2


class Overdue(msgspec.Struct, frozen=True):
    """Somebody whose answer waited for a majority, and gets an error instead.

    Attributes:
        token: who waited.
        wrote: whether it changed something: the error is ``UNKNOWN``, since the change may yet be held by a majority; else it only
            wanted to see the change of another, and the error is ``TRYAGAIN``.
    """

    token: object
    wrote: bool


class _Waiter:
    __slots__ = ("deadline", "left", "place", "token", "wrote")

    def __init__(self, place: int, token: object, deadline: float, *, wrote: bool) -> None:
        self.place = place
        self.token = token
        self.deadline = deadline
        self.wrote = wrote
        # How many keys it waits for; 0 where it has its answer.
        self.left = 0


class _Entry:
    """A key whose latest change is not with a majority yet."""

    __slots__ = ("held", "stamp", "waiting")

    def __init__(self) -> None:
        self.stamp = 0
        self.held: dict[int, int] = {}
        # (the stamp that must be with a majority, who waits for it), by stamp.
        self.waiting: deque[tuple[int, _Waiter]] = deque()


class PendingWrites:
    """The changes of one store that its primary waits for, by slot; what is here answers no read.

    A change that finds no majority is never taken back: its key waits until it is acknowledged or the view changes.

    Args:
        keys_max: how many keys may wait; then no more commands may be run (`is_full`).
        waiters_max: how many answers may wait.
    """

    def __init__(self, me: int, *, keys_max: int = QUORUM_KEYS_MAX_COUNT, waiters_max: int = QUORUM_WAITERS_MAX_COUNT) -> None:
        self._me = me
        self._keys_max = keys_max
        self._waiters_max = waiters_max
        self._slots: dict[int, dict[bytes, _Entry]] = {}
        self._quorums: dict[int, SlotQuorum] = {}
        # By place, so in the order of their deadlines.
        self._waiters: OrderedDict[int, _Waiter] = OrderedDict()
        self._places = 0
        self.count = 0

    @property
    def is_full(self) -> bool:
        """Whether commands must be refused before they are run (``TRYAGAIN``)."""
        return self.count >= self._keys_max or len(self._waiters) >= self._waiters_max

    @property
    def waiting(self) -> int:
        """How many answers wait."""
        return len(self._waiters)

    # Slots

    def open(self, slot: int, quorum: SlotQuorum) -> None:
        """Count acknowledgements of a slot's changes from now on: this node is its primary."""
        self._quorums[slot] = quorum

    def move(self, slots: Iterable[int], quorum: SlotQuorum) -> None:
        """Have another quorum count for slots, where one does."""
        quorums = self._quorums
        quorums.update(dict.fromkeys([slot for slot in slots if slot in quorums], quorum))

    def with_changes(self, slots: Iterable[int]) -> list[int]:
        """Return those of the slots with changes that a majority does not hold yet."""
        entries = self._slots
        return [slot for slot in slots if slot in entries] if entries else []

    def close(self, slot: int) -> list[Overdue]:
        """Give a slot up: this node is its primary no longer. Return those whose answers waited for it."""
        self._quorums.pop(slot, None)
        entries = self._slots.pop(slot, {})
        self.count -= len(entries)
        places = {waiter.place for entry in entries.values() for _, waiter in entry.waiting if waiter.left}
        return [self._give_up(place) for place in sorted(places)]

    def recount(self, slot: int) -> list[object]:
        """Look again at a slot whose quorum has changed: other lists, or one more node in sync. Return whose wait is over."""
        done: list[_Waiter] = []
        quorum = self._quorums.get(slot)
        if quorum is not None:
            for key in list(self._slots.get(slot, ())):
                self._settle(slot, key, quorum, done)
        return _in_order(done)

    # Changes

    def write(self, slot: int, key: bytes, stamp: int, *, held: bool = True) -> list[object]:
        """Note a change that was made here, or the same record under a later stamp; return whose wait is over (one node alone).

        Args:
            slot: the key's slot, which is open.
            key: the key.
            stamp: the change's stamp.
            held: whether this node holds it for good by now; else `acknowledged` of this node follows.
        """
        entries = self._slots.get(slot)
        if entries is None:
            entries = self._slots[slot] = {}
        entry = entries.get(key)
        if entry is None:
            entry = entries[key] = _Entry()
            self.count += 1
        entry.stamp = stamp
        if held:
            entry.held[self._me] = stamp
        quorum = self._quorums[slot]
        if not held or len(quorum.active) > 1 or quorum.planned:
            return []
        done: list[_Waiter] = []
        self._settle(slot, key, quorum, done)
        return _in_order(done)

    def acknowledged(self, slot: int, key: bytes, node: int, stamp: int) -> list[object]:
        """Note that a node has taken a change, and so holds the key as this primary wrote it; return whose wait is over.

        Args:
            slot: the key's slot.
            key: the key.
            node: the node.
            stamp: the stamp of the change that it answers.
        """
        entries = self._slots.get(slot)
        entry = entries.get(key) if entries is not None else None
        if entry is None or stamp <= entry.held.get(node, 0):
            return []
        entry.held[node] = stamp
        done: list[_Waiter] = []
        self._settle(slot, key, self._quorums[slot], done)
        return _in_order(done)

    def is_pending(self, slot: int, key: bytes) -> bool:
        """Say whether a majority does not hold the key's latest change yet."""
        entries = self._slots.get(slot)
        return entries is not None and key in entries

    def unsettled(self) -> list[tuple[int, bytes]]:
        """Return slot and key of all whose latest change a majority does not hold yet."""
        return [(slot, key) for slot, entries in self._slots.items() for key in entries]

    # Answers

    def hold(self, keys: Iterable[tuple[int, bytes]], token: object, deadline: float, *, wrote: bool) -> bool:
        """Say whether an answer must wait until majorities hold what it tells of; it waits then.

        Args:
            keys: slot and key of each key that was read or written.
            token: who waits.
            deadline: until when, seconds. Later calls name no earlier one.
            wrote: whether something was changed.
        """
        waiter: _Waiter | None = None
        for slot, key in keys:
            entries = self._slots.get(slot)
            entry = entries.get(key) if entries is not None else None
            if entry is None:
                continue
            if waiter is None:
                self._places += 1
                waiter = _Waiter(self._places, token, deadline, wrote=wrote)
                self._waiters[waiter.place] = waiter
            waiter.left += 1
            waiting = entry.waiting
            while waiting and not waiting[0][1].left:
                # Overdue: they must not gather while a key finds no majority.
                waiting.popleft()
            waiting.append((entry.stamp, waiter))
        return waiter is not None

    def overdue(self, now: float) -> list[Overdue]:
        """Return those whose deadline has passed; what they wrote goes on waiting for its majority."""
        places = []
        for place, waiter in self._waiters.items():
            if waiter.deadline > now:
                break
            places.append(place)
        return [self._give_up(place) for place in places]

    # Inside

    def _give_up(self, place: int) -> Overdue:
        waiter = self._waiters.pop(place)
        waiter.left = 0
        return Overdue(waiter.token, waiter.wrote)

    def _settle(self, slot: int, key: bytes, quorum: SlotQuorum, done: list[_Waiter]) -> None:
        """Let those go on whose change the majorities have by now."""
        entry = self._slots[slot][key]
        reached = quorum.reached(entry.held)
        waiting = entry.waiting
        while waiting and waiting[0][0] <= reached:
            waiter = waiting.popleft()[1]
            if waiter.left:
                waiter.left -= 1
                if not waiter.left:
                    del self._waiters[waiter.place]
                    done.append(waiter)
        if reached >= entry.stamp:
            entries = self._slots[slot]
            del entries[key]
            self.count -= 1
            if not entries:
                del self._slots[slot]


def _in_order(done: list[_Waiter]) -> list[object]:
    """Return the tokens in the order in which they began to wait."""
    if len(done) > 1:
        done.sort(key=lambda waiter: waiter.place)
    return [waiter.token for waiter in done]
