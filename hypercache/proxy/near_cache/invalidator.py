"""Sends invalidations to near caches (consistency.md, rule 18) and to nodes whose tracking clients read keys here.

A proxy reads a value with HYPERCACHE.NEAR GET and gets one Invalidate for the key's next change, at the end of that reactor
iteration. The number of invalidations is thus limited by the number of reads, whatever the write rate. Replicated changes trigger
invalidations too, because a former primary may receive them before the proxy learns of the new one.
"""

from collections import OrderedDict
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.changes.dispatcher import Changes, Sink
from hypercache.levels import RAFT, level_of
from hypercache.listeners import Listeners
from hypercache.proxy._limits import NEAR_PENDING_MAX_COUNT, NEAR_PUSH_RETRY_SECONDS, NEAR_TRACKED_MAX_COUNT
from hypercache.resp.placement import key_positions
from hypercache.slots import slot_of
from hypercache.wire.messages import Invalidate, InvalidKey

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.outbox import Change
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp.pubsub.tracking import Run
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command
    from hypercache.ring import View
    from hypercache.store import Store

WHOLE_STORE: Final = 0xFFFF
"""The slot number in an Invalidate for a whole store."""

UNTRACKED: Final = (0, -1)


class _Tracked(msgspec.Struct):
    """Tracking state of one near cache for one store."""

    keys: OrderedDict[bytes, None]  # tracked keys, oldest first
    base: int  # the number of the next change in slots that are not in ``numbers``
    numbers: dict[int, int]  # by slot, the number of the next change
    pending: dict[int, list[bytes]]  # by slot, the invalidations not yet sent
    waiting: int = 0  # total number of keys in ``pending``
    whole: bool = False  # whether a whole-store invalidation is pending
    is_flush: bool = False  # whether a flush has caused it


class Invalidator(Sink):
    """Tracks the keys that near caches hold and invalidates them. Joins `Changes` as a sink on first use.

    The state per near cache is limited. Above `NEAR_TRACKED_MAX_COUNT` keys of a store, the oldest is invalidated. Above
    `NEAR_PENDING_MAX_COUNT` unsent invalidations, the whole store is.
    """

    needs_swapped_keys = False

    def __init__(
        self, changes: Changes, *, clock: IReactorTime, view_of: Callable[[int], int], tracked_max: int = NEAR_TRACKED_MAX_COUNT
    ) -> None:
        self._changes = changes
        self._clock = clock
        self._view_of = view_of  # returns a slot's view number
        self._tracked_max = tracked_max  # maximum tracked keys per store and near cache
        self._subscribers: dict[PeerLink, dict[str, _Tracked]] = {}
        self._listening = self._tracking = False
        self._push_timer: Any = None
        # `pushed`: key invalidations sent.
        # `overflowed`: whole-store invalidations caused by too many pending ones.
        self.pushed = self.overflowed = 0
        self.sending: Listeners[[PeerLink, Iterable[bytes]]] = Listeners()  # called with the keys that are about to be sent

    def reads(self, peer: Any, store: Any, key: bytes) -> tuple[int, int]:
        """Track a key that a proxy reads. Return the slot's view and next change number, which is -1 if it is untracked."""
        if level_of(store) == RAFT or not peer.usable:
            return UNTRACKED
        if not self._listening:
            self._listening = True
            self._changes.add(self)
        return self._track_key(peer, store, key)

    def reader(self, peer: Any, *, skips_own_writes: bool) -> LinkReads:
        """Return a tracker for the reads of another node's tracking clients."""
        return LinkReads(self, peer, skips_own_writes=skips_own_writes)

    def run_without_invalidation(self, peer: Any, run: Callable[[], bytes | None], keys: frozenset[bytes]) -> bytes | None:
        """Run a forwarded command without sending its node invalidations for ``keys``."""
        # Earlier changes by other clients must still be reported.
        self._changes.drain()
        reply = run()
        self._changes.invalidated_by = peer, keys
        self._changes.drain()
        self._changes.invalidated_by = None, frozenset()
        return reply

    def track(self, peer: Any, store: Any, keys: Iterable[bytes]) -> None:
        """Track keys that another node's clients read, in a store of any consistency level."""
        if not peer.usable:
            return
        if not self._tracking:
            # Near caches know each value's TTL, but tracking clients need invalidations on expiry.
            self._listening = self._tracking = True
            self._changes.add(self, invalidated=True)
        if store.invalidated is None or store.invalidated or store.dirty or store.received:
            self._changes.drain()
        for key in keys:
            self._track_key(peer, store, key)

    def _track_key(self, peer: Any, store: Any, key: bytes) -> tuple[int, int]:
        by_store = self._subscribers.get(peer)
        if by_store is None:
            self._drop_closed_links()
            by_store = self._subscribers[peer] = {}
        state = by_store.get(store.name)
        if state is None:
            state = by_store[store.name] = _Tracked(OrderedDict(), 0, {}, {})
        slot = slot_of(key)
        keys = state.keys
        if key not in keys:
            if len(keys) >= self._tracked_max:
                self._invalidate_key(state, next(iter(keys)))
                self._push_soon()
            keys[key] = None
        return self._view_of(slot), state.numbers.get(slot, state.base)

    # Sink

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Invalidate locally changed keys."""
        self._invalidate(store.name, whole)
        if deadlines:
            self._invalidate(store.name, deadlines)

    def received(self, store: Store, keys: Collection[bytes]) -> None:
        """Invalidate keys replicated from other nodes."""
        self._invalidate(store.name, keys)

    def invalidated(self, store: Store, keys: Collection[bytes]) -> None:
        """Invalidate keys that expired or were changed by a Raft log."""
        self._invalidate(store.name, keys)

    def flushed(self, store: Store, floor: int) -> None:
        """Invalidate a flushed store."""
        for state in self._states_of(store):
            self._invalidate_store(state)
            state.is_flush = True

    def replaced(self, store: Store) -> None:
        """Invalidate a store that has new content."""
        for state in self._states_of(store):
            self._invalidate_store(state)

    def on_iteration_end(self) -> None:
        """Send the pending invalidations."""
        self.push()

    # The ring

    def ring_changed(self, before: View, after: View) -> None:
        """Invalidate everything if any slot's primary has changed."""
        if not after.has_same_primaries(before):
            self.invalidate_all()

    def invalidate_all(self) -> None:
        """Invalidate everything that the subscribers have read here."""
        for by_store in self._subscribers.values():
            for state in by_store.values():
                self._invalidate_store(state)
        if self._subscribers:
            self._push_soon()

    def stop(self) -> None:
        """Stop sending."""
        self._subscribers.clear()
        if self._push_timer is not None and self._push_timer.active():
            self._push_timer.cancel()

    def stats(self) -> dict[str, int]:
        """Return the counters for INFO and metrics."""
        return {
            "near_caches": len(self._subscribers),
            "near_tracked_keys": sum(len(state.keys) for by_store in self._subscribers.values() for state in by_store.values()),
            "near_pushed": self.pushed,
            "near_overflowed": self.overflowed,
        }

    # Internals

    def _states_of(self, store: Store) -> list[_Tracked]:
        return [by_store[store.name] for by_store in self._subscribers.values() if store.name in by_store]

    def _invalidate(self, store: str, keys: Iterable[bytes]) -> None:
        origin, own = self._changes.invalidated_by
        for link, by_store in self._subscribers.items():
            state = by_store.get(store)
            if state is None or not state.keys:
                continue
            tracked = state.keys
            for key in keys:
                if key in tracked:
                    if link is origin and key in own:
                        del tracked[key]
                    else:
                        self._invalidate_key(state, key)

    def _invalidate_key(self, state: _Tracked, key: bytes) -> None:
        del state.keys[key]
        slot = slot_of(key)
        state.numbers[slot] = state.numbers.get(slot, state.base) + 1
        if state.waiting >= NEAR_PENDING_MAX_COUNT:
            self.overflowed += 1
            self._invalidate_store(state)
            return
        state.pending.setdefault(slot, []).append(key)
        state.waiting += 1

    def _invalidate_store(self, state: _Tracked) -> None:
        """Queue a whole-store invalidation. All later change numbers are above the earlier ones."""
        state.base = 1 + max(state.numbers.values(), default=state.base)
        state.numbers.clear()
        state.keys.clear()
        state.pending.clear()
        state.waiting = 0
        state.whole = True

    def _drop_closed_links(self) -> None:
        """Drop the state of closed or closing links. Their proxies drop the cached values too."""
        for link in [link for link in self._subscribers if not link.usable]:
            del self._subscribers[link]

    def push(self) -> None:
        """Send the pending invalidations on each writable link."""
        self._drop_closed_links()
        for link, by_store in self._subscribers.items():
            for store, state in by_store.items():
                if not (state.waiting or state.whole):
                    continue
                if not link.writable:
                    self._push_soon(NEAR_PUSH_RETRY_SECONDS)
                    break
                self._send(link, store, state)

    def send_to(self, links: Iterable[PeerLink]) -> None:
        """Send the pending invalidations of some links even if they are congested, because a reply must follow them."""
        for link in links:
            for store, state in self._subscribers.get(link, {}).items():
                if (state.waiting or state.whole) and link.usable:
                    self._send(link, store, state)

    def _send(self, link: PeerLink, store: str, state: _Tracked) -> None:
        self.sending(link, chain.from_iterable(state.pending.values()))
        if state.whole:
            is_flush, state.whole, state.is_flush = state.is_flush, False, False
            link.send(Invalidate(WHOLE_STORE, int(is_flush), state.base, store, ()))
        for slot, keys in state.pending.items():
            first = state.numbers[slot] - len(keys)
            link.send(Invalidate(slot, self._view_of(slot), first, store, tuple([InvalidKey(key) for key in keys])))
        self.pushed += state.waiting
        state.pending = {}
        state.waiting = 0

    def _push_soon(self, seconds: float = 0.0) -> None:
        if self._push_timer is None or not self._push_timer.active():
            self._push_timer = self._clock.callLater(seconds, self.push)


class LinkReads:
    """Stand-in for `hypercache.resp.pubsub.tracking.Tracking` that tracks the reads of another node's clients."""

    __slots__ = ("_peer", "_pusher", "_skips_own_writes", "waits")

    is_plain = caching = False

    def __init__(self, pusher: Invalidator, peer: Any, *, skips_own_writes: bool) -> None:
        self._pusher = pusher
        self._peer = peer
        self._skips_own_writes = skips_own_writes
        self.waits = False

    def follow(self, session: Session, entry: Command, request: list[bytes], run: Run) -> bytes | None:
        """Run a command and track the keys that it reads."""
        if self._skips_own_writes and "readonly" not in entry.flags:
            keys = frozenset([request[index] for index in key_positions(entry, request)])
            return self._pusher.run_without_invalidation(self._peer, partial(run, session, entry, request), keys)
        reply = run(session, entry, request)
        if "readonly" in entry.flags and not entry.runs_script:
            self.reads(session.store, [request[index] for index in key_positions(entry, request)])
        return reply

    def reads(self, store: Any, keys: Iterable[bytes]) -> None:
        """Track keys that were read."""
        self._pusher.track(self._peer, store, keys)

    def settled(self) -> None:
        """Do nothing: invalidations are not sent along with replies."""

    def ran(self) -> None:
        """Do nothing: there is no per-command state."""
