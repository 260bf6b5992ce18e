"""Tells near caches what has changed of what they keep (consistency.md, rule 18), and nodes what their clients have read here.

A proxy asks for a value by HYPERCACHE.NEAR GET, and is told once of the next change of that key: by Invalidate, at the end of the
turn of the reactor in which it happened. So what is pushed is bounded by what was asked for, however much is written. A node tells
of changes made here and of those that came from other nodes: one that is primary no longer may still hear of them first.
"""

from __future__ import annotations

from collections import OrderedDict
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.changes.dispatcher import Changes, Sink
from hypercache.levels import ASYNC
from hypercache.limits import NEAR_PENDING_MAX_COUNT, NEAR_PUSH_RETRY_SECONDS, NEAR_TRACKED_MAX_COUNT
from hypercache.resp.placement import key_places
from hypercache.slots import slot_of
from hypercache.wire.messages import Invalidate, InvalidKey

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from hypercache.changes.outbox import Change
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp.pubsub.tracking import Run
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command
    from hypercache.ring import View
    from hypercache.store import Store

WHOLE_STORE: Final = 0xFFFF
"""The slot of an Invalidate that is for all of a store."""

NOT_TO_KEEP: Final = (0, -1)


class _Told(msgspec.Struct):
    """What one near cache has of one store."""

    keys: OrderedDict[bytes, None]  # the keys whose next change it is told of, those first that it asked for first
    base: int  # the number of the next change in slots that are not in ``numbers``
    numbers: dict[int, int]  # by slot, the number of the next change
    pending: dict[int, list[bytes]]  # by slot, the changes that it was not told of yet
    waiting: int = 0  # how many these are
    whole: bool = False  # it is to be told that all of the store has changed


class NearPusher(Sink):
    """The near caches that keep something of this node's stores; a sink of `Changes`, which it joins with the first of them.

    What is recorded for each is bounded. Beyond `NEAR_TRACKED_MAX_COUNT` keys of a store the oldest is invalidated, and beyond
    `NEAR_PENDING_MAX_COUNT` changes that a proxy has not read the whole store is.
    """

    def __init__(
        self, changes: Changes, *, clock: Any, view_of: Callable[[int], int], tracked_max: int = NEAR_TRACKED_MAX_COUNT
    ) -> None:
        self._changes = changes
        self._clock = clock
        self._view_of = view_of  # returns the number of a slot's view
        self._tracked_max = tracked_max  # how many keys of a store are remembered for each
        self._told: dict[PeerLink, dict[str, _Told]] = {}
        self._listening = self._tracking = False
        self._soon: Any = None
        # `pushed`: how many changes were told.
        # `overflowed`: how often a whole store was, since too many of its changes waited.
        self.pushed = self.overflowed = 0

    def reads(self, asker: Any, store: Any, key: bytes) -> tuple[int, int]:
        """Note that a proxy gets a key's value. Returns the slot's view and the number of its next change, -1 if none is told."""
        if store.level != ASYNC or store.log is not None or not asker.usable:
            return NOT_TO_KEEP
        if not self._listening:
            self._listening = True
            self._changes.add(self)
        return self._remember(asker, store, key)

    def reader(self, asker: Any, *, tells_own: bool) -> LinkReads:
        """Return what notes the reads of another node's clients that track them."""
        return LinkReads(self, asker, tells_own=tells_own)

    def run_untold(self, asker: Any, run: Callable[[], bytes | None], keys: frozenset[bytes]) -> bytes | None:
        """Run a command of another node's client, and tell that node nothing of what it changes under keys."""
        # What others did before is told.
        self._changes.drain()
        reply = run()
        self._changes.told_by = asker, keys
        self._changes.drain()
        self._changes.told_by = None, frozenset()
        return reply

    def track(self, asker: Any, store: Any, keys: Iterable[bytes]) -> None:
        """Take note that another node's clients are given what is under keys, of a store of any level."""
        if not asker.usable:
            return
        if not self._tracking:
            # Whoever keeps values near knows when they expire; clients do not.
            self._listening = self._tracking = True
            self._changes.add(self, lapsed=True)
        if store.lapsed is None or store.lapsed or store.dirty or store.received:
            self._changes.drain()
        for key in keys:
            self._remember(asker, store, key)

    def _remember(self, asker: Any, store: Any, key: bytes) -> tuple[int, int]:
        tellings = self._told.get(asker)
        if tellings is None:
            self._forget_gone()
            tellings = self._told[asker] = {}
        told = tellings.get(store.name)
        if told is None:
            told = tellings[store.name] = _Told(OrderedDict(), 0, {}, {})
        slot = slot_of(key)
        keys = told.keys
        if key not in keys:
            if len(keys) >= self._tracked_max:
                self._note_one(told, next(iter(keys)))
                self._push_soon()
            keys[key] = None
        return self._view_of(slot), told.numbers.get(slot, told.base)

    # As a sink

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Note what was changed here."""
        self._note(store.name, whole)
        if deadlines:
            self._note(store.name, deadlines)

    def received(self, store: Store, keys: Collection[bytes]) -> None:
        """Note what other nodes changed."""
        self._note(store.name, keys)

    def lapsed(self, store: Store, keys: Collection[bytes]) -> None:
        """Note what has expired, or was changed by a log."""
        self._note(store.name, keys)

    def flushed(self, store: Store, floor: int) -> None:
        """Note that a store was emptied."""
        for tellings in self._told.values():
            told = tellings.get(store.name)
            if told is not None:
                self._note_whole(told)

    def turned(self) -> None:
        """Tell what was noted."""
        self.push()

    # The ring

    def ring_changed(self, before: View, after: View) -> None:
        """Have everything forgotten that came from here where slots have other primaries now."""
        if before.primaries == after.primaries:
            return
        for tellings in self._told.values():
            for told in tellings.values():
                self._note_whole(told)
        if self._told:
            self._push_soon()

    def stop(self) -> None:
        """Tell nothing more."""
        self._told.clear()
        if self._soon is not None and self._soon.active():
            self._soon.cancel()

    def figures(self) -> dict[str, int]:
        """Return what operators see."""
        return {
            "near_caches": len(self._told),
            "near_tracked_keys": sum(len(told.keys) for tellings in self._told.values() for told in tellings.values()),
            "near_pushed": self.pushed,
            "near_overflowed": self.overflowed,
        }

    # Inside

    def _note(self, store: str, keys: Iterable[bytes]) -> None:
        teller, own = self._changes.told_by
        for link, tellings in self._told.items():
            told = tellings.get(store)
            if told is None or not told.keys:
                continue
            tracked = told.keys
            for key in keys:
                if key in tracked:
                    if link is teller and key in own:
                        del tracked[key]
                    else:
                        self._note_one(told, key)

    def _note_one(self, told: _Told, key: bytes) -> None:
        del told.keys[key]
        slot = slot_of(key)
        told.numbers[slot] = told.numbers.get(slot, told.base) + 1
        if told.waiting >= NEAR_PENDING_MAX_COUNT:
            self.overflowed += 1
            self._note_whole(told)
            return
        told.pending.setdefault(slot, []).append(key)
        told.waiting += 1

    def _note_whole(self, told: _Told) -> None:
        """Begin anew: every number from here on is above all before."""
        told.base = 1 + max(told.numbers.values(), default=told.base)
        told.numbers.clear()
        told.keys.clear()
        told.pending.clear()
        told.waiting = 0
        told.whole = True

    def _forget_gone(self) -> None:
        """Forget proxies whose link is no more, or is about to end: they forget what came over it, too."""
        for link in [link for link in self._told if not link.usable]:
            del self._told[link]

    def push(self) -> None:
        """Tell each proxy that takes it what was noted for it."""
        self._forget_gone()
        for link, tellings in self._told.items():
            for store, told in tellings.items():
                if not (told.waiting or told.whole):
                    continue
                if not link.writable:
                    self._push_soon(NEAR_PUSH_RETRY_SECONDS)
                    break
                self._tell(link, store, told)

    def _tell(self, link: PeerLink, store: str, told: _Told) -> None:
        if told.whole:
            told.whole = False
            link.send(Invalidate(WHOLE_STORE, 0, told.base, store, ()))
        for slot, keys in told.pending.items():
            first = told.numbers[slot] - len(keys)
            link.send(Invalidate(slot, self._view_of(slot), first, store, tuple([InvalidKey(key) for key in keys])))
        self.pushed += told.waiting
        told.pending = {}
        told.waiting = 0

    def _push_soon(self, seconds: float = 0.0) -> None:
        if self._soon is None or not self._soon.active():
            self._soon = self._clock.callLater(seconds, self.push)


class LinkReads:
    """Notes what tracking clients of another node read here; commands take it for a `hypercache.resp.pubsub.tracking.Tracking`."""

    __slots__ = ("_asker", "_pusher", "_tells_own", "waits")

    is_plain = caching = False

    def __init__(self, pusher: NearPusher, asker: Any, *, tells_own: bool) -> None:
        self._pusher = pusher
        self._asker = asker
        self._tells_own = tells_own
        self.waits = False

    def follow(self, session: Session, entry: Command, request: list[bytes], run: Run) -> bytes | None:
        """Run a command, and note what it reads."""
        if self._tells_own and "readonly" not in entry.flags:
            keys = frozenset([request[at] for at in key_places(entry, request)])
            return self._pusher.run_untold(self._asker, partial(run, session, entry, request), keys)
        reply = run(session, entry, request)
        if "readonly" in entry.flags and not entry.runs_script:
            self.reads(session.store, [request[at] for at in key_places(entry, request)])
        return reply

    def reads(self, store: Any, keys: Iterable[bytes]) -> None:
        """Take note that clients were given what is under keys."""
        self._pusher.track(self._asker, store, keys)

    def settled(self) -> None:
        """Nothing is to be told with replies."""

    def ran(self) -> None:
        """Nothing is said of single commands."""
