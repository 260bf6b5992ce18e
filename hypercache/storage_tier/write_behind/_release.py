"""Holds queued changes back until they are committed (docs/internals/write-behind.md, "Release").

A node that is catching up *parks* the changes in slots that it does not serve, so that they do not block the queue. If the primary
discards a flush, the node removes all held changes of that store.
"""

from collections import OrderedDict
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from hypercache.slots import slot_of
from hypercache.storage_tier.write_behind._replica_gate import ReplicaGate, Standing
from hypercache.store.replica import is_same_write

if TYPE_CHECKING:
    from collections.abc import Container, Iterable

    from hypercache.storage_tier.write_behind.queue import QueuedChange
    from hypercache.storage_tier.write_behind.queue_index import QueueIndex
    from hypercache.store import Keyspace, Store

    Name = tuple[str, bytes, bool]
    Unit = tuple[list[QueuedChange], int]


class Release:
    """Tracks which changes are released, and screens the units of the senders.

    A sender reads its unit first and then waits. If it waited first, a key that is written all the time would leave the queue
    before each release, and no unit could end.

    ``copied`` has the keys whose queued record is not in memory, and needs no release.
    """

    def __init__(self, gate: ReplicaGate, index: QueueIndex, keyspace: Keyspace, copied: Container[Name]) -> None:
        self.released = 0  # the changes up to this number may be sent whatever happens to this node
        # The number and stamp of each key's latest change after that, in order.
        self.held: OrderedDict[Name, tuple[int, int]] = OrderedDict()
        self._gate = gate
        self._index = index
        self._keyspace = keyspace
        self._copied = copied
        self._returns = 0  # how often this node has got in sync again, or has discarded changes
        self._is_advancing = False

    def add(self, changes: Iterable[QueuedChange]) -> None:
        """Hold changes that have just got their numbers."""
        held = self.held
        for each in changes:
            name = each.name
            held[name] = each.number, each.record.stamp
            held.move_to_end(name)

    def readable(self, written: int) -> int:
        """Return up to which number a sender may read now."""
        standing = self._gate.standing
        if self._index.discarded or (self._index.parked and standing is not Standing.CATCHING_UP):
            return 0
        return min(written, self.released) if standing is Standing.UNCERTAIN else written

    def screen(self, reading: Deferred[Unit], after: int) -> Deferred[Unit]:
        """Wait until the unit after a number is released. The result has the changes to send, and may end at ``after``."""
        return reading.addCallback(self._on_read, after, self._returns)

    def advance(self) -> None:
        """Release what is committed, even if no storage node is reachable. Call it periodically."""
        if self.held and not (self._is_advancing or self._index.parked) and self._gate.standing is Standing.IN_SYNC:
            self._is_advancing = True
            self._await_commit().addCallback(self._on_advanced)

    def find_stale(self) -> list[Name]:
        """Return the held changes whose keys have a later version. Call it when this node is in sync again."""
        self._returns += 1
        stale = []
        for name in self.held:
            store, key = self._discardable_in(name), name[1]
            if store is not None and not name[2] and key not in (store.dirty or ()) and self.is_overwritten(store, key):
                stale.append(name)
        return stale

    def find_former(self) -> list[Name]:
        """Return the held changes in the slots that this node no longer holds. Call it when they are discarded."""
        former = []
        for name in self.held:
            slots, (_, key, is_floor) = self._gate.slots_held(name[0]), name
            is_held = slots if is_floor else slots >> slot_of(key) & 1
            if not is_held and self._discardable_in(name) is not None:
                former.append(name)
        self._returns += bool(former)
        return former

    def find_dropped(self, store: str, keys: Iterable[bytes] | None) -> list[Name]:
        """Return the held changes of some keys, or for None of a whole store. Call it when they are discarded."""
        names = [name for name in self.held if name[0] == store] if keys is None else [(store, key, False) for key in keys]
        dropped = [name for name in names if name in self.held and name not in self._copied]
        self._returns += bool(dropped)
        return dropped

    def is_overwritten(self, store: Store, key: bytes) -> bool:
        """Return whether a key has a held change, and a later version in memory."""
        held, current = self.held.get((store.name, key, False)), store.last_stamp(key)
        return held is not None and current > held[1] and not is_same_write(held[1], current)

    def _on_advanced(self, _: bool) -> None:
        self._is_advancing = False

    def _on_read(self, unit: Unit, after: int, returns: int) -> Unit | Deferred[Unit]:
        changes, last = unit
        standing, nothing = self._gate.standing, (list["QueuedChange"](), after)
        if last <= self.released:
            return unit
        if returns != self._returns or standing is Standing.UNCERTAIN or not self.readable(last):
            return nothing
        if standing is Standing.CATCHING_UP:
            unit = [each for each in changes if not self._park(each)], last
        if not any(each.number > self.released and self._discardable_in(each.name) is not None for each in unit[0]):
            return unit
        return self._await_commit().addCallback(lambda is_committed: unit if is_committed else nothing)

    def _await_commit(self) -> Deferred[bool]:
        """Fire with whether the changes so far are committed. A node that is in sync then releases them all."""
        done: Deferred[bool] = Deferred()
        number, returns, standing = self._index.number, self._returns, self._gate.standing

        def on_commit(is_committed: bool) -> None:
            is_valid = is_committed and returns == self._returns and standing is self._gate.standing
            if is_valid and standing is Standing.IN_SYNC:
                self._release(number)
            done.callback(is_valid)

        self._gate.after_commit(on_commit)
        return done

    def _release(self, number: int) -> None:
        self.released, held = max(self.released, number), self.held
        while held and next(iter(held.values()))[0] <= number:
            held.popitem(last=False)

    def _park(self, queued: QueuedChange) -> bool:
        """Return whether a change must wait until this node is in sync. If so, set it aside, so that the others can pass it."""
        store = self._discardable_in(queued.name) if queued.number > self.released else None
        if store is None or (queued.number not in self._index.parked and store.is_primary_of(queued.record.key)):
            return False
        self._index.park(queued)
        return True

    def _discardable_in(self, name: Name) -> Store | None:
        """Return the store of a change, or None if a takeover would not discard it."""
        return None if name in self._copied else self._keyspace.by_name(name[0])
