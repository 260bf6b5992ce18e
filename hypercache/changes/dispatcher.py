"""What has changed in the stores, told at the end of each turn of the reactor to whoever must act on it.

A store notes which keys change (`Store.dirty` for changes made here, `Store.received` for those that came from other nodes,
`Store.lapsed` for what no node tells another). It names keys, not values: a sink looks a record up when it acts, so a key that
changes often costs little.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hypercache.changes.journal import take_changes

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from hypercache.changes.outbox import Change
    from hypercache.store import Keyspace, Store


class Sink:
    """Hears of changes; each method does nothing unless a class says otherwise.

    Within one telling the order is: `flushed`, `changed`, `received`, `lapsed`. A store of a log (level `raft`) tells
    `lapsed` and `flushed` alone.
    """

    def minds(self, store: Store) -> bool:
        """Say whether it is to hear of a store's changed keys."""
        return True

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Keys of a store were changed here.

        Args:
            store: the store.
            whole: keys that were set or deleted. Whether one is there now, a look-up says (`Store.record`, `Store.tombstone`).
            deadlines: keys of which the deadline alone has changed.
        """

    def received(self, store: Store, keys: Collection[bytes]) -> None:
        """Keys of a store were changed by what other nodes sent."""

    def lapsed(self, store: Store, keys: Collection[bytes]) -> None:
        """Keys of a store have expired, or entries of the log have changed them."""

    def flushing(self, store: Store) -> None:
        """A store is about to be emptied by a command given here; its keys are still there."""

    def flushed(self, store: Store, floor: int) -> None:
        """A store was emptied, here or elsewhere: what is at or under the stamp ``floor`` does not exist any more."""

    def correcting(self, store: Store, limit: int) -> None:
        """Stamps of a store above this one are about to go, for the clock was ahead; what is written anew is told as `changed`."""

    def turned(self) -> None:
        """The turn of the reactor is over, and all changes of it were told: act on them at once."""


class Changes:
    """Reads the journals of the stores, once a turn of the reactor.

    While there is no sink nothing is noted at all.

    Attributes:
        active: whether changes are noted.
        awaited: returns whether a sink is to have its turn though nothing may have changed; `poke` gives it one in any case.
        halfway: returns whether something is in the midst of what it changes here: of that all is told or nothing, where that can
            wait. Whoever sets it pokes when that has ended.
        plans: what a sink that reads journals by itself has found to hold; it is emptied by `poke` and `drain`.
    """

    def __init__(self, keyspace: Keyspace, clock: Any) -> None:
        self._keyspace = keyspace
        self._clock = clock
        self._sinks: list[Sink] = []
        self._received_by: list[Sink] = []
        self._lapsed_by: list[Sink] = []
        self._floors: dict[str, int] = {}
        self._scheduled = False
        self._closed = False
        # Whether sinks were told of something since their last turn.
        self._told = False
        self.active = False
        # While what a command has changed is told: the link of the node that tells its clients of these keys itself.
        self.told_by: tuple[Any, frozenset[bytes]] = (None, frozenset())
        self.awaited: Callable[[], object] = _never
        self.halfway: Callable[[], bool] = _never
        self.plans: dict[Any, Any] = {}

    def add(self, sink: Sink, *, received: bool = True, lapsed: bool = False) -> None:
        """Have a sink told of every change from now on.

        Args:
            sink: the sink; one that is told already hears of more, where it asks for that.
            received: whether it wants to hear of what came from other nodes, too; noting that costs a little for each record.
            lapsed: whether it wants to hear of what expires, and of what entries of the log change, too; likewise.
        """
        # What was changed before is not for this sink.
        self.drain()
        for told, wanted in ((self._sinks, True), (self._received_by, received), (self._lapsed_by, lapsed)):
            if wanted and sink not in told:
                told.append(sink)
        self._start_journals()
        if not self.active:
            self.active = True
            self._floors = {store.name: store.floor for store in self._keyspace.kept()}

    def remove(self, sink: Sink) -> None:
        """Tell a sink nothing more; where it was the last, nothing is noted any more."""
        self.drain()
        for told in (self._sinks, self._received_by, self._lapsed_by):
            if sink in told:
                told.remove(sink)
        if self._sinks:
            self._start_journals()
        else:
            self.active = False
            self._keyspace.stop_journals()

    def close(self) -> None:
        """Report no more changes to any sink, not even those that are noted already."""
        self._closed = True

    def _start_journals(self) -> None:
        self._keyspace.start_journals(self._before_flush, received=bool(self._received_by), lapsed=bool(self._lapsed_by))

    def is_left_to(self, sink: Sink, store: Store) -> bool:
        """Say whether a sink may read a store's journal by itself: no other minds it, and all have had their turn."""
        if self._scheduled or self._told or self._lapsed_by:
            return False
        return not any(each is not sink and each.minds(store) for each in self._sinks)

    def look(self) -> None:
        """Something may have changed: if so, tell it at the end of this turn of the reactor."""
        if self.active and not self._scheduled and (self._told or self._lapsed_by or self.awaited() or self._has_changed()):
            self.poke()

    def look_at_logged(self) -> None:
        """Entries of the log may have changed keys: tell that at the end of this turn of the reactor, if a sink wants to hear."""
        if self._lapsed_by:
            self.poke()

    def _has_changed(self) -> bool:
        for store in self._keyspace.stores.values():
            if store.dirty or store.received or store.floor != self._floors.get(store.name, 0):
                return True
        return False

    def poke(self) -> None:
        """Tell what has changed at the end of this turn of the reactor, and give each sink its turn."""
        if self.active and not self._scheduled:
            self._scheduled = True
            self.plans.clear()
            self._clock.callLater(0, self._turn)

    def drain(self, *, halves: bool = True) -> None:
        """Tell the sinks now what has changed: for who cannot wait for the end of the turn.

        Args:
            halves: whether that includes what something is in the midst of.
        """
        if not self.active or self._closed:
            return
        self.plans.clear()
        own = halves or not self.halfway()
        for store in list(self._keyspace.stores.values()):
            if store.floor != self._floors.get(store.name, 0):
                self._floors[store.name] = store.floor
                self._told = True
                for sink in self._sinks:
                    sink.flushed(store, store.floor)
            if store.dirty and own:
                self._told = True
                whole, deadlines = take_changes(store)
                for sink in self._sinks:
                    sink.changed(store, whole, deadlines)
            if store.received:
                self._told = True
                keys, store.received = store.received, {}
                for sink in self._received_by:
                    sink.received(store, keys)
        if self._lapsed_by:
            for store in self._keyspace.all_stores():
                self._tell_lapsed(store)

    def _tell_lapsed(self, store: Store) -> None:
        keys = store.lapsed
        if keys is None:
            # It is new, or has become another one.
            store.lapsed = {}
            for sink in self._lapsed_by:
                sink.flushed(store, store.floor)
        elif keys:
            store.lapsed = {}
            for sink in self._lapsed_by:
                sink.lapsed(store, keys)

    def correct(self, store: Store, limit: int, *, anew: bool) -> int:
        """Have a store give up its stamps above a limit, and tell of that; as `Store.correct`."""
        self.drain()
        for sink in self._sinks:
            sink.correcting(store, limit)
        count = store.correct(limit, anew=anew)
        self.poke()
        return count

    def _turn(self) -> None:
        self._scheduled = False
        self.drain(halves=False)
        self._told = False
        for sink in self._sinks:
            sink.turned()

    def _before_flush(self, store: Store) -> None:
        # What was changed before the flush is told before it.
        self.drain()
        for sink in self._sinks:
            sink.flushing(store)
        self.poke()


def _never() -> bool:
    return False
