"""Changes not yet on a majority, and the replies that wait for them (consistency.md, rule 1; docs/internals/quorum.md)."""

from collections import OrderedDict, deque
from typing import TYPE_CHECKING

import msgspec

from hypercache.replication.quorum._limits import QUORUM_KEYS_MAX_COUNT, QUORUM_WAITERS_MAX_COUNT

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping


class SlotQuorum:
    """The nodes whose acknowledgements count for a slot.

    Attributes:
        active: the slot's replicas. A majority of them must have each change.
        planned: the replicas of the pending plan, once a majority of them is also required; empty until then.
        in_sync: the nodes that are in sync with the primary's epoch. Only these count.
    """

    __slots__ = ("active", "in_sync", "planned")

    def __init__(self, active: tuple[int, ...], planned: tuple[int, ...] = ()) -> None:
        self.active = active
        self.planned = planned
        self.in_sync: set[int] = set()

    def reached(self, acks: Mapping[int, int]) -> int:
        """Return the latest stamp that all required majorities have, or 0. ``acks`` is each node's latest acknowledged stamp."""
        stamp = self._reached_by(self.active, acks)
        return min(stamp, self._reached_by(self.planned, acks)) if self.planned else stamp

    def _reached_by(self, nodes: tuple[int, ...], acks: Mapping[int, int]) -> int:
        in_sync = self.in_sync
        stamps = sorted([stamp for node, stamp in acks.items() if node in nodes and node in in_sync], reverse=True)
        needed = len(nodes) // 2
        return stamps[needed] if len(stamps) > needed else 0


def is_majority(nodes: Iterable[int], members: tuple[int, ...]) -> bool:
    """Return True if ``nodes`` include more than half of ``members``."""
    return len(set(nodes).intersection(members)) > len(members) // 2


class Overdue(msgspec.Struct, frozen=True):
    """A reply that waited for a majority and becomes an error instead.

    Attributes:
        token: identifies the waiter.
        wrote: whether the command wrote. If so, the error is ``UNKNOWN``, since the change may still reach a majority. Otherwise it
            only read a pending change, and the error is ``TRYAGAIN``.
    """

    token: object
    wrote: bool


class _Waiter:
    __slots__ = ("deadline", "left", "sequence", "token", "wrote")

    def __init__(self, sequence: int, token: object, deadline: float, *, wrote: bool) -> None:
        self.sequence = sequence
        self.token = token
        self.deadline = deadline
        self.wrote = wrote
        # Number of keys and groups that it still waits for; 0 once it has completed or failed.
        self.left = 0


class _Entry:
    """A key whose latest change has not reached a majority yet."""

    __slots__ = ("acks", "stamp", "waiting")

    def __init__(self) -> None:
        self.stamp = 0
        self.acks: dict[int, int] = {}
        # (stamp that must reach a majority, waiter), ordered by stamp.
        self.waiting: deque[tuple[int, _Waiter]] = deque()


class WriteGroup:
    """Changed keys that are sent and acknowledged together, which saves tracking each key.

    A group is valid only while the quorums of its keys stay as they are. Otherwise it must be dissolved into single keys.

    Attributes:
        keys: the keys.
        quorums: the distinct quorums of their slots. Empty while more keys may be added.
        acks: 1 for each node that has all the changes.
    """

    __slots__ = ("acks", "keys", "quorums", "waiting")

    def __init__(self) -> None:
        self.keys: set[bytes] = set()
        self.quorums: list[SlotQuorum] = []
        self.acks: dict[int, int] = {}
        # Each waiter, and all the keys that it waits for.
        self.waiting: list[tuple[_Waiter, Collection[bytes]]] = []

    def is_reached_by(self, acks: Mapping[int, int]) -> bool:
        """Return True if these nodes are a majority for every key."""
        return bool(self.quorums) and all(quorum.reached(acks) for quorum in self.quorums)


class PendingWrites:
    """The changes of one store that have not reached a majority, by slot. They must not be revealed to readers.

    A change is never rolled back. Its key stays pending until it is acknowledged or the view changes.

    Args:
        keys_max: maximum number of pending keys. At the limit no more commands may run (`is_full`).
        waiters_max: maximum number of waiting replies.
    """

    def __init__(self, me: int, *, keys_max: int = QUORUM_KEYS_MAX_COUNT, waiters_max: int = QUORUM_WAITERS_MAX_COUNT) -> None:
        self._me = me
        self._keys_max = keys_max
        self._waiters_max = waiters_max
        self._slots: dict[int, dict[bytes, _Entry]] = {}
        self._quorums: dict[int, SlotQuorum] = {}
        # Keyed by sequence number.
        self._waiters: OrderedDict[int, _Waiter] = OrderedDict()
        self._sequence = 0
        self.groups: dict[WriteGroup, None] = {}  # the groups that have not reached their majorities
        self.count = 0

    @property
    def is_full(self) -> bool:
        """Whether commands must be refused before they are run (``TRYAGAIN``)."""
        return self.count >= self._keys_max or len(self._waiters) >= self._waiters_max

    @property
    def waiting(self) -> int:
        """Number of waiting replies."""
        return len(self._waiters)

    # Slots

    def open(self, slot: int, quorum: SlotQuorum) -> None:
        """Start counting acknowledgements for a slot whose primary is this node."""
        self._quorums[slot] = quorum

    def move(self, slots: Iterable[int], quorum: SlotQuorum) -> None:
        """Replace the quorum of those slots that are open."""
        quorums = self._quorums
        quorums.update(dict.fromkeys([slot for slot in slots if slot in quorums], quorum))

    def with_changes(self, slots: Iterable[int]) -> list[int]:
        """Return those of the slots that have pending changes."""
        entries = self._slots
        return [slot for slot in slots if slot in entries] if entries else []

    def close(self, slot: int) -> list[Overdue]:
        """Close a slot after losing its primary role. Returns the replies that waited for it."""
        self._quorums.pop(slot, None)
        entries = self._slots.pop(slot, {})
        self.count -= len(entries)
        sequences = {waiter.sequence for entry in entries.values() for _, waiter in entry.waiting if waiter.left}
        return [self._time_out(sequence) for sequence in sorted(sequences)]

    def recount(self, slot: int) -> list[object]:
        """Re-evaluate a slot after its replica lists or in-sync nodes changed. Returns the tokens of released waiters."""
        done: list[_Waiter] = []
        quorum = self._quorums.get(slot)
        if quorum is not None:
            for key in list(self._slots.get(slot, ())):
                self._settle(slot, key, quorum, done)
        return _in_order(done)

    # Changes

    def write(self, slot: int, key: bytes, stamp: int, *, is_durable: bool = True) -> list[object]:
        """Add a local change, or a restamped record. Returns released waiters, which only happens with a single replica.

        Args:
            slot: the key's slot, which must be open.
            key: the key.
            stamp: the change's stamp.
            is_durable: whether the change is already durable here. If not, `acknowledged` is called for this node later.
        """
        entries = self._slots.get(slot)
        if entries is None:
            entries = self._slots[slot] = {}
        entry = entries.get(key)
        if entry is None:
            entry = entries[key] = _Entry()
            self.count += 1
        entry.stamp = stamp
        if is_durable:
            entry.acks[self._me] = stamp
        quorum = self._quorums[slot]
        if not is_durable or len(quorum.active) > 1 or quorum.planned:
            return []
        done: list[_Waiter] = []
        self._settle(slot, key, quorum, done)
        return _in_order(done)

    def acknowledged(self, slot: int, key: bytes, node: int, stamp: int) -> list[object]:
        """Record that a node holds the key as this primary wrote it. Returns the tokens of released waiters.

        Args:
            slot: the key's slot.
            key: the key.
            node: the acknowledging node.
            stamp: the stamp of the acknowledged change.
        """
        entries = self._slots.get(slot)
        entry = entries.get(key) if entries is not None else None
        if entry is None or stamp <= entry.acks.get(node, 0):
            return []
        entry.acks[node] = stamp
        done: list[_Waiter] = []
        self._settle(slot, key, self._quorums[slot], done)
        return _in_order(done)

    def is_pending(self, slot: int, key: bytes) -> bool:
        """Return True if the key's latest change outside a group has not reached a majority yet."""
        entries = self._slots.get(slot)
        return entries is not None and key in entries

    def stamp_of(self, slot: int, key: bytes) -> int:
        """Return the stamp of a key's change if it `is_pending`, and otherwise 0."""
        return self._slots[slot][key].stamp if self.is_pending(slot, key) else 0

    def unsettled(self) -> list[tuple[int, bytes]]:
        """Return all pending keys outside groups as (slot, key)."""
        return [(slot, key) for slot, entries in self._slots.items() for key in entries]

    # Groups

    def add_to_group(self, group: WriteGroup, keys: Iterable[bytes]) -> None:
        """Add local changes to a group that has not been sent."""
        self.groups[group] = None
        before = len(group.keys)
        group.keys.update(keys)
        self.count += len(group.keys) - before

    def group_acknowledged(self, group: WriteGroup, node: int) -> list[object]:
        """Record that a node holds all changes of a group. Returns the tokens of released waiters."""
        group.acks[node] = 1
        if group not in self.groups or not group.is_reached_by(group.acks):
            return []
        return self.end_group(group)

    def dissolve(self, group: WriteGroup, slot_of: Callable[[bytes], int]) -> None:
        """Make a group's waiters wait for its single keys, which the caller has made pending with `write`."""
        for waiter, keys in group.waiting:
            if waiter.left:
                self._attach(waiter, [(slot_of(key), key) for key in keys if key in group.keys])
        released = self.end_group(group)
        assert not released, "each waiter has a pending key"

    def close_groups(self) -> list[Overdue]:
        """Drop all groups, because the store is gone. Returns the replies that waited for them."""
        groups, self.groups = self.groups, {}
        self.count -= sum(len(group.keys) for group in groups)
        sequences = {waiter.sequence for group in groups for waiter, _ in group.waiting if waiter.left}
        return [self._time_out(sequence) for sequence in sorted(sequences)]

    def end_group(self, group: WriteGroup) -> list[object]:
        """Remove a pending group. Returns the tokens of the waiters that wait for nothing else."""
        del self.groups[group]
        self.count -= len(group.keys)
        done: list[_Waiter] = []
        for waiter, _ in group.waiting:
            self._count_down(waiter, done)
        return _in_order(done)

    # Replies

    def hold(
        self, keys: Iterable[tuple[int, bytes]], token: object, deadline: float, names: Collection[bytes] = (), *, wrote: bool
    ) -> bool:
        """Make a reply wait until the changes it reveals have reached a majority. Returns False if it need not wait.

        Args:
            keys: (slot, key) of each key that was read or written.
            token: identifies the waiter.
            deadline: the timeout, in seconds.
            names: the same keys without their slots, for the groups. ``keys`` is not read if all changes are in groups.
            wrote: whether the command changed anything.
        """
        self._sequence += 1
        waiter = _Waiter(self._sequence, token, deadline, wrote=wrote)
        if self._slots:
            self._attach(waiter, keys)
        for group in self.groups:
            if not group.keys.isdisjoint(names):
                waiter.left += 1
                group.waiting.append((waiter, names))
        if waiter.left:
            self._waiters[waiter.sequence] = waiter
        return waiter.left > 0

    def overdue(self, now: float) -> list[Overdue]:
        """Remove and return the waiters whose deadline has passed. Their writes stay pending."""
        sequences = [sequence for sequence, waiter in self._waiters.items() if waiter.deadline <= now]
        return [self._time_out(sequence) for sequence in sequences]

    # Internals

    def _attach(self, waiter: _Waiter, keys: Iterable[tuple[int, bytes]]) -> None:
        for slot, key in keys:
            entries = self._slots.get(slot)
            entry = entries.get(key) if entries is not None else None
            if entry is None:
                continue
            waiter.left += 1
            waiting = entry.waiting
            while waiting and not waiting[0][1].left:
                # Drop timed-out waiters, so that they do not accumulate while a key has no majority.
                waiting.popleft()
            waiting.append((entry.stamp, waiter))

    def _count_down(self, waiter: _Waiter, done: list[_Waiter]) -> None:
        if waiter.left:
            waiter.left -= 1
            if not waiter.left:
                del self._waiters[waiter.sequence]
                done.append(waiter)

    def _time_out(self, sequence: int) -> Overdue:
        waiter = self._waiters.pop(sequence)
        waiter.left = 0
        return Overdue(waiter.token, waiter.wrote)

    def _settle(self, slot: int, key: bytes, quorum: SlotQuorum, done: list[_Waiter]) -> None:
        """Release the waiters whose change has reached the required majorities."""
        entry = self._slots[slot][key]
        reached = quorum.reached(entry.acks)
        waiting = entry.waiting
        while waiting and waiting[0][0] <= reached:
            self._count_down(waiting.popleft()[1], done)
        if reached >= entry.stamp:
            entries = self._slots[slot]
            del entries[key]
            self.count -= 1
            if not entries:
                del self._slots[slot]


def _in_order(done: list[_Waiter]) -> list[object]:
    """Return the tokens in the order in which they began to wait."""
    if len(done) > 1:
        done.sort(key=lambda waiter: waiter.sequence)
    return [waiter.token for waiter in done]
