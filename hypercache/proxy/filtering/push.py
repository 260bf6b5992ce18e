"""Sends this node's cuckoo filters to those who ask less of it for them: the whole first, then what changes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.limits import FILTER_BEAT_SECONDS, FILTER_PUSH_PAGES_COUNT, FILTER_PUSH_SECONDS, FILTER_WHOLE_SECONDS
from hypercache.store.filter_pages import AGAIN, DELTA, LAST, WHOLE, Cursor, encode_delta, take_touched
from hypercache.wire import Capability
from hypercache.wire.messages import FilterUpdate

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.proxy.filtering.filters import Filters
    from hypercache.store.cuckoo import CuckooFilter


class _Told(msgspec.Struct):
    """What one peer was told of one filter."""

    source: CuckooFilter | None  # the filter; None where the whole must be sent to it
    cursor: Cursor  # how far its pages were sent
    sequence: int  # of the last update
    again_at: float  # before this time the whole is not begun again, by the reactor's clock


class FilterPusher:
    """Keeps the filters of linked peers in sync with this node's.

    Changes are sent after `FILTER_PUSH_SECONDS`. Without changes a beat is sent every `FILTER_BEAT_SECONDS`, since a receiver soon
    distrusts a silent filter. A whole filter is sent a few pages at a time, one link after the other.
    """

    def __init__(
        self,
        filters: Filters,
        *,
        clock: Any,
        version: Callable[[], int],
        drain: Callable[[], None],
        wants: Callable[[PeerLink], bool] | None = None,
    ) -> None:
        self._filters = filters
        self._clock = clock
        self._version = version  # returns the version of the ring that this node goes by
        # Has `Changes` tell all that has changed until now; every update is behind what the node holds as it is sent.
        self._drain = drain
        self._wants = wants  # says which peers are to have the filters, beside what capability bit 0 says; None for all
        self._told: dict[PeerLink, dict[str, _Told]] = {}
        self._timer: Any = None
        self._beat_at = 0.0
        self._turn = 0
        # `sent`: how many updates were sent.
        self.sent = self.sent_bytes = 0
        filters.on_change = self.poke

    def link_up(self, link: PeerLink) -> None:
        """Tell a peer of the filters, where it takes them."""
        if not link.capabilities & Capability.CUCKOO_FILTERS or (self._wants is not None and not self._wants(link)):
            return
        self._told[link] = {}
        self._filters.activate()
        self.poke()

    def link_down(self, link: PeerLink) -> None:
        """Tell a peer nothing more."""
        if self._told.pop(link, None) is not None and not self._told:
            self._filters.deactivate()

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Begin anew over another link to the same peer."""
        self.link_up(new)
        self.link_down(old)

    def take(self, link: PeerLink, update: FilterUpdate) -> None:
        """Send a peer the whole of a filter again, where it wishes that; not more often than every `FILTER_WHOLE_SECONDS`."""
        told = self._told.get(link, {}).get(update.store) if update.kind == AGAIN else None
        if told is not None and told.source is not None:
            told.source = None
            self.poke()

    def ring_changed(self) -> None:
        """Say, at the end of this turn of the reactor, that the filters are those of another version of the ring."""
        self._beat_at = 0.0
        if self._told:
            self._schedule(0)

    def poke(self) -> None:
        """Something has changed: send it soon."""
        if self._told:
            self._schedule(FILTER_PUSH_SECONDS)

    def stop(self) -> None:
        """Send nothing more."""
        self._told.clear()
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def _schedule(self, seconds: float) -> None:
        timer = self._timer
        if timer is not None and timer.active():
            if timer.getTime() <= self._clock.seconds() + seconds:
                return
            timer.cancel()
        self._timer = self._clock.callLater(seconds, self._push)

    def _push(self) -> None:
        self._timer = None
        if not self._told:
            return
        more = False
        try:
            self._drain()
            now = self._clock.seconds()
            beat = now >= self._beat_at
            if beat:
                self._beat_at = now + FILTER_BEAT_SECONDS
            for link, tellings in self._told.items():
                self._void_replaced(link, tellings)
            for name, source in self._filters.all.items():
                self._tell_changes(name, source, beat=beat)
            more = self._tell_pages(now)
        finally:
            self._schedule(FILTER_PUSH_SECONDS if more else FILTER_BEAT_SECONDS)

    def _void_replaced(self, link: PeerLink, tellings: dict[str, _Told]) -> None:
        """Have a peer not ask filters that were replaced or dropped; it is told of the new ones from the beginning."""
        for name, told in list(tellings.items()):
            kept = self._filters.all.get(name)
            if told.source is not None and (told.source is not kept or not link.writable):
                self._send(link, name, told, DELTA, encode_delta(told.source, [], self._version(), 0))
                told.source = None
            if kept is None and told.again_at <= self._clock.seconds():
                del tellings[name]

    def _tell_changes(self, name: str, source: CuckooFilter, *, beat: bool) -> None:
        """Send what changed of a filter since the last push to all who have begun to receive it."""
        touched = take_touched(source)
        if not touched and not beat:
            return
        version = self._version()
        while True:
            following = take_touched(source)
            not_all = encode_delta(source, touched, version, 0)
            all_there_is = not_all if following else encode_delta(source, touched, version, LAST)
            for link, tellings in self._told.items():
                told = tellings.get(name)
                if told is not None and told.source is source:
                    self._send(link, name, told, DELTA, all_there_is if told.cursor.is_at_end(source) else not_all)
            if not following:
                return
            touched = following

    def _tell_pages(self, now: float) -> bool:
        """Send the next pages of filters that peers do not have whole; return whether there are more to come."""
        pending = [(link, name, source) for link in self._told for name, source in self._filters.all.items()]
        room = FILTER_PUSH_PAGES_COUNT
        more = False
        self._turn += 1
        first = self._turn % len(pending) if pending else 0
        for link, name, source in pending[first:] + pending[:first]:
            told = self._told[link].setdefault(name, _Told(None, Cursor(), 0, now))
            while told.source is not source or not told.cursor.is_at_end(source):
                begins = told.source is not source
                if not room or not link.usable or not link.writable or (begins and told.again_at > now):
                    more = True
                    break
                room -= 1
                if begins:
                    told.source, told.cursor, told.again_at = source, Cursor(), now + FILTER_WHOLE_SECONDS
                self._send(link, name, told, WHOLE, told.cursor.take(source, self._version(), first=begins))
        return more

    def _send(self, link: PeerLink, name: str, told: _Told, kind: int, data: bytes) -> None:
        if not link.usable:
            return
        told.sequence += 1
        link.send(FilterUpdate(told.sequence, kind, name, data))
        self.sent += 1
        self.sent_bytes += len(data)
