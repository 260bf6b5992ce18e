"""Dispatches the stores' changes to sinks at the end of each reactor iteration.

A store journals the keys that change: `Store.dirty` for local changes, `Store.received` for changes from other nodes, and
`Store.invalidated` for changes that are not replicated. The journals hold only keys. A sink looks up the record when it needs it,
so frequent writes to one key are cheap.

No sink gets the changes of a script that is still suspended.
"""

from typing import TYPE_CHECKING, Any

from hypercache.changes.journal import drain_journal
from hypercache.changes.outbox import Change
from hypercache.changes.stamps import ORIGIN_MASK
from hypercache.listeners import Listeners

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.store import Keyspace, Store
    from hypercache.store._relocation import Move, Swap
    from hypercache.store.replica import Arrival


class Sink:
    """Consumer of changes. The methods default to no-ops.

    Within one dispatch the order is `flushed`, `changed`, `received`, `invalidated`. A store of level `raft` reports only
    `invalidated`, `flushed` and `replaced`.

    Attributes:
        is_direct: whether the event loop may report changes and end the iteration itself, between two rounds. Such a sink must
            not need the reactor to run afterwards, except for its timers.
    """

    is_direct = False

    @property
    def needs_swapped_keys(self) -> bool:
        """Whether a swap must be reported as a change of every key, after `flushed`."""
        return True

    def wants_changes(self, store: Store) -> bool:
        """Return True if this sink needs the store's changed keys."""
        return True

    def read_journals(self, store: Store) -> bool:
        """Let a direct sink read `Store.dirty` and `Store.received` itself. They have all the changes of this iteration.

        Return False, with nothing done, to get `changed`, `received` and `on_iteration_end` instead.
        """
        return False

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Handle local changes.

        Args:
            store: the store.
            whole: keys that were set or deleted. `Store.record` and `Store.tombstone` return their current state.
            deadlines: keys of which only the deadline changed.
        """

    def received(self, store: Store, keys: Collection[bytes]) -> None:
        """Handle keys changed by replication from other nodes."""

    def invalidated(self, store: Store, keys: Collection[bytes]) -> None:
        """Handle keys that expired or were changed by Raft log entries."""

    def flushing(self, store: Store) -> None:
        """Called before a local command flushes the store, while its keys still exist."""

    def flushed(self, store: Store, floor: int) -> None:
        """Handle a local or remote flush: records at or below the stamp ``floor`` no longer exist."""

    def replaced(self, store: Store) -> None:
        """Handle a change of any keys without a flush, as by a swap or a snapshot. By default it counts as a flush."""
        self.flushed(store, store.floor)

    def value_moving(self, move: Move) -> None:
        """Handle the move of a large value, while the command runs. Both keys are reported as changed afterwards."""

    def value_arrived(self, store: Store, key: bytes, arrival: Arrival) -> None:
        """Handle a large value from another node, which need not be serialized again. The key is reported afterwards."""

    def swapping(self, swap: Swap) -> bool:
        """Called before two stores are swapped. Return True if the sink needs no report of their new content."""
        return False

    def dropped(self, store: Store, slot: int) -> None:
        """Handle the removal of a slot that this node no longer holds. Its keys are not reported."""

    def forgot(self, store: Store, keys: Collection[bytes] | None) -> None:
        """Handle `Store.forget_keys`, which `received` reports afterwards, or for None `Store.reset`, before `replaced`."""

    def on_iteration_end(self) -> None:
        """Called at the end of the reactor iteration, after all of its changes were reported."""


class Changes:
    """Reads the stores' journals once per reactor iteration and passes the changes to the sinks.

    Journaling is off while there is no sink.

    Attributes:
        active: whether journaling is on.
        script_suspended: returns True while a script is paused mid-run. Its writes are held back, so that sinks get all
            of them or none. The owner of this callback calls `schedule_dispatch` when the script ends.
        on_suspension_changed: called when the result of `script_suspended` has changed, before any further output.
        on_stall_changed: likewise, when a log whose writes do not wait for an fsync may have stalled or resumed.
        floors: the floors that the sinks have seen, by store name. The dict is never replaced.
        plans: cache for sinks that read journals directly. `schedule_dispatch` and `drain` clear it.
        on_changes: called with each store whose changes `drain` reports.
    """

    def __init__(self, keyspace: Keyspace, clock: IReactorTime) -> None:
        self._keyspace = keyspace
        self._clock = clock
        self._sinks: list[Sink] = []
        self._received_sinks: list[Sink] = []
        self._invalidation_sinks: list[Sink] = []
        self.floors: dict[str, int] = {}
        self._local_flushes: dict[str, int] = {}
        self._logged: dict[str, Store] = {}  # the raft stores at the last report
        self._scheduled = False
        self._closed = False
        # True if the sinks received changes since their last `Sink.on_iteration_end` call.
        self._reported = False
        self.active = False
        # Set while a command's changes are dispatched: the link to the node that invalidates these keys for its own clients.
        self.invalidated_by: tuple[Any, frozenset[bytes]] = (None, frozenset())
        self._awaited: Callable[[], object] = _never
        self.script_suspended: Callable[[], bool] = _never
        self.on_suspension_changed: Listeners[[]] = Listeners()
        self.on_stall_changed: Listeners[[]] = Listeners()
        self.plans: dict[Any, Any] = {}
        self.on_changes: Callable[[Store], object] = _ignore

    def add(
        self, sink: Sink, *, received: bool = True, invalidated: bool = False, awaited: Callable[[], object] | None = None
    ) -> None:
        """Report all future changes to a sink.

        Args:
            sink: the sink. Adding it again can only extend its subscriptions.
            received: also report changes from other nodes. Journaling them has a small cost per record.
            invalidated: also report expired keys and changes by Raft log entries, at a similar cost.
            awaited: returns True if the sink needs its `Sink.on_iteration_end` call even without changes. For one sink only.
        """
        # Earlier changes must not reach the new sink.
        self.drain()
        self._awaited = awaited or self._awaited
        for sinks, wanted in ((self._sinks, True), (self._received_sinks, received), (self._invalidation_sinks, invalidated)):
            if wanted and sink not in sinks:
                sinks.append(sink)
        self._start_journals()
        self._local_flushes = {store.name: store.local_flushes for store in self._keyspace.all_stores()}
        self._logged = dict(self._keyspace.logged)
        if not self.active:
            self.active = True
            self.floors.clear()
            self.floors |= {store.name: store.floor for store in self._keyspace.kept()}

    def remove(self, sink: Sink) -> None:
        """Remove a sink. Removing the last one turns journaling off."""
        self.drain()
        for sinks in (self._sinks, self._received_sinks, self._invalidation_sinks):
            if sink in sinks:
                sinks.remove(sink)
        if self._sinks:
            self._start_journals()
        else:
            self.active = False
            self._keyspace.stop_journals()

    def close(self) -> None:
        """Stop reporting changes, including those already journaled."""
        self._closed = True
        self.plans.clear()

    def _start_journals(self) -> None:
        self._keyspace.start_journals(
            self._before_flush, received=bool(self._received_sinks), invalidated=bool(self._invalidation_sinks), relocations=self
        )

    def is_sole_reader(self, sink: Sink, store: Store) -> bool:
        """Return True if ``sink`` may read the store's journal directly: no other sink needs it and no dispatch is pending."""
        return self.other_readers(sink, store) == []

    def other_readers(self, sink: Sink, store: Store) -> list[Sink] | None:
        """Return the other sinks that need a store's changes, for `report_directly`. Return None if it takes a dispatch."""
        if self._scheduled or self._reported or self._invalidation_sinks or self._closed:
            return None
        others = [each for each in self._sinks if each is not sink and each.wants_changes(store)]
        return others if all(each.is_direct for each in others) else None

    def report_directly(self, store: Store, sinks: list[Sink]) -> None:
        """Pass a store's journals to the `other_readers` and end their iteration, without a dispatch by the reactor."""
        has_received = bool(store.received) and self._received_sinks == sinks
        if (has_received or not store.received) and not self.has_changed(ignored=store):
            sinks = [each for each in sinks if not each.read_journals(store)]
        if store.dirty and not sinks:
            store.dirty.clear()
        elif store.dirty:
            whole, deadlines = drain_journal(store)
            for sink in sinks:
                sink.changed(store, whole, deadlines)
        if has_received:
            keys, store.received = store.received or {}, {}
            for sink in sinks:
                sink.received(store, keys)
        for sink in sinks:
            sink.on_iteration_end()

    def dispatch_if_changed(self) -> None:
        """Schedule a dispatch for the end of this reactor iteration if anything changed."""
        if (
            self.active
            and not self._scheduled
            and (self._reported or self._invalidation_sinks or self._awaited() or self.has_changed())
        ):
            self.schedule_dispatch()

    def check_logged(self) -> None:
        """Schedule a dispatch after Raft entries were applied, if a sink subscribes to such changes."""
        if self._invalidation_sinks:
            self.schedule_dispatch()

    def has_changed(self, ignored: Store | None = None) -> bool:
        """Return whether a floor, or a journal of any store but ``ignored``, has changes that the sinks have not seen."""
        for store in self._keyspace.stores.values():
            if (store is not ignored and (store.dirty or store.received)) or store.floor != self.floors.get(store.name, 0):
                return True
        return False

    def schedule_dispatch(self) -> None:
        """Schedule a dispatch, including `Sink.on_iteration_end`, for the end of this reactor iteration."""
        if self.active and not self._scheduled:
            self._scheduled = True
            self.plans.clear()
            self._clock.callLater(0, self._dispatch)

    def drain(self, swapped: Collection[Store] = ()) -> None:
        """Report the changes to the sinks now, without waiting for the end of the iteration.

        While a script is suspended, local changes stay in the journals, except in the stores that are about to be ``swapped``.
        """
        if not self.active or self._closed:
            return
        self.plans.clear()
        include_local = not self.script_suspended()
        for store in list(self._keyspace.stores.values()):
            if store.floor != self.floors.get(store.name, 0):
                self.floors[store.name] = store.floor
                self._reported = True
                is_exchanged = bool(self._invalidation_sinks) and store.invalidated is None
                _report_whole(store, self._sinks, is_flush=not is_exchanged and store.floor & ORIGIN_MASK != ORIGIN_MASK)
            if store.dirty and (include_local or store in swapped):
                self._reported = True
                self.on_changes(store)
                whole, deadlines = drain_journal(store)
                for sink in self._sinks:
                    sink.changed(store, whole, deadlines)
            if store.received:
                self._reported = True
                self.on_changes(store)
                keys, store.received = store.received, {}
                for sink in self._received_sinks:
                    sink.received(store, keys)
        if self._invalidation_sinks:
            for store in self._keyspace.all_stores():
                self._report_invalidated(store)
            if self._logged != self._keyspace.logged:
                self._report_dropped()

    def _report_dropped(self) -> None:
        before, self._logged = self._logged, dict(self._keyspace.logged)
        for name in before.keys() - self._logged.keys():
            _report_whole(before[name], self._invalidation_sinks, is_flush=False)

    def _report_invalidated(self, store: Store) -> None:
        keys = store.invalidated
        if keys is None:
            # The store is new, or its content was replaced.
            store.invalidated = {}
            is_new = store.name in self._keyspace.logged and store.name not in self._local_flushes
            flushes, self._local_flushes[store.name] = self._local_flushes.get(store.name, 0), store.local_flushes
            if not is_new:
                _report_whole(store, self._invalidation_sinks, is_flush=store.local_flushes > flushes)
        elif keys:
            store.invalidated = {}
            for sink in self._invalidation_sinks:
                sink.invalidated(store, keys)

    def value_moving(self, move: Move) -> None:
        """Report a move to the sinks."""
        for sink in self._sinks_of(move):
            sink.value_moving(move)
        self.schedule_dispatch()

    def value_arrived(self, store: Store, key: bytes, arrival: Arrival) -> None:
        """Report a large value from another node to the sinks."""
        for sink in () if self._closed else self._received_sinks:
            sink.value_arrived(store, key, arrival)
        self.schedule_dispatch()

    def swap(self, swap: Swap) -> None:
        """Swap two stores. The sinks that do not repeat the swap get a flush of each store, and its keys."""
        self.drain(swap.stores)
        sinks = [] if self._closed else [each for each in self._sinks if not each.swapping(swap)]
        swap.run_silently()
        for store in swap.stores:
            self.floors[store.name] = store.floor
            for sink in sinks:
                sink.replaced(store)
                if sink.needs_swapped_keys and sink in self._sinks_of(swap) and sink.wants_changes(store):
                    keys = dict.fromkeys(store.keys(), Change(0, store.next_stamp(), store.floor))
                    if swap.is_local:
                        sink.changed(store, keys, {})
                    else:
                        sink.received(store, keys)
        self.schedule_dispatch()

    def _sinks_of(self, change: Move | Swap) -> list[Sink]:
        return [] if self._closed else self._sinks if change.is_local else self._received_sinks

    def drop_slot(self, store: Store, slot: int) -> None:
        """Run `Store.drop_slot` and notify the sinks. It needs feature level 8, and no script may be suspended."""
        self.drain()
        store.drop_slot(slot)
        for sink in self._sinks:
            sink.dropped(store, slot)
        self.schedule_dispatch()

    def forget_keys(self, store: Store, keys: Collection[bytes]) -> None:
        """Run `Store.forget_keys` and notify the sinks. No script may be suspended."""
        self.drain()
        store.forget_keys(keys, store.next_stamp())
        for sink in self._sinks:
            sink.forgot(store, keys)
        self.schedule_dispatch()

    def reset(self, store: Store, floor: int) -> None:
        """Run `Store.reset` and notify the sinks. No script may be suspended."""
        self.drain()
        store.reset(floor, store.floor)
        self.floors[store.name] = floor
        for sink in self._sinks:
            sink.forgot(store, None)
            sink.replaced(store)
        self.schedule_dispatch()

    def _dispatch(self) -> None:
        self._scheduled = False
        self.drain()
        self._reported = False
        for sink in self._sinks:
            sink.on_iteration_end()

    def _before_flush(self, store: Store) -> None:
        # Report earlier changes before the flush.
        self.drain()
        for sink in self._sinks:
            sink.flushing(store)
        self.schedule_dispatch()


def _report_whole(store: Store, sinks: list[Sink], *, is_flush: bool) -> None:
    for sink in sinks:
        if is_flush:
            sink.flushed(store, store.floor)
        else:
            sink.replaced(store)


def _ignore(store: Store) -> None:
    pass


def _never() -> bool:
    return False
