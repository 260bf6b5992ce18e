"""Pushes this node's cuckoo filters to peers: a full copy first, then deltas."""

from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.proxy.filtering._limits import (
    FILTER_BEAT_SECONDS,
    FILTER_PUSH_PAGES_COUNT,
    FILTER_PUSH_SECONDS,
    FILTER_WHOLE_SECONDS,
)
from hypercache.store.filter_pages import AGAIN, DELTA, LAST, WHOLE, Cursor, encode_delta, take_touched
from hypercache.wire import Capability
from hypercache.wire.messages import FilterUpdate

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.proxy.filtering.filters import Filters
    from hypercache.store.cuckoo import CuckooFilter


class _Transfer(msgspec.Struct):
    """Transfer state of one filter to one peer."""

    source: CuckooFilter | None  # the filter being sent; None if a full transfer must start
    cursor: Cursor  # progress of the full transfer
    sequence: int  # sequence number of the last update
    again_at: float  # earliest reactor time for another full transfer


class FilterPusher:
    """Keeps linked peers' copies of this node's filters in sync.

    Changes are sent after `FILTER_PUSH_SECONDS`. Without changes a heartbeat is sent every `FILTER_BEAT_SECONDS`, because receivers
    stop trusting a silent filter. Full transfers go a few pages at a time, round-robin over the links.
    """

    def __init__(
        self,
        filters: Filters,
        *,
        clock: IReactorTime,
        version: Callable[[], int],
        drain: Callable[[], None],
        wants: Callable[[PeerLink], bool] | None = None,
        script_suspended: Callable[[], bool] = bool,
    ) -> None:
        self._filters = filters
        self._clock = clock
        self._version = version  # returns this node's ring version
        # Drains `Changes`, so that each update reflects the node's keys at the time of sending.
        self._drain = drain
        self._script_suspended = script_suspended
        self._wants = wants  # selects among the peers with capability bit 0; None for all
        self._transfers: dict[PeerLink, dict[str, _Transfer]] = {}
        self._timer: Any = None
        self._heartbeat_at = 0.0
        self._next = 0
        # Updates and bytes sent.
        self.sent = self.sent_bytes = 0
        filters.on_change.subscribe(self.schedule_push)

    def link_up(self, link: PeerLink) -> None:
        """Start sending filters to a peer, if it supports and wants them."""
        if not link.capabilities & Capability.CUCKOO_FILTERS or (self._wants is not None and not self._wants(link)):
            return
        self._transfers[link] = {}
        self._filters.activate()
        self.schedule_push()

    def link_down(self, link: PeerLink) -> None:
        """Stop sending to a peer."""
        if self._transfers.pop(link, None) is not None and not self._transfers:
            self._filters.deactivate()

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Start over on a new link to the same peer."""
        self.link_up(new)
        self.link_down(old)

    def on_update(self, link: PeerLink, update: FilterUpdate) -> None:
        """Handle a peer's request for a full copy. One is sent at most every `FILTER_WHOLE_SECONDS`."""
        transfer = self._transfers.get(link, {}).get(update.store) if update.kind == AGAIN else None
        if transfer is not None and transfer.source is not None:
            transfer.source = None
            self.schedule_push()

    def ring_changed(self) -> None:
        """Send the new ring version to all peers at the end of this reactor iteration."""
        self._heartbeat_at = 0.0
        if self._transfers:
            self._schedule(0)

    def schedule_push(self) -> None:
        """Schedule a push after a filter has changed."""
        if self._transfers:
            self._schedule(FILTER_PUSH_SECONDS)

    def stop(self) -> None:
        """Stop sending."""
        self._transfers.clear()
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
        if not self._transfers:
            return
        if self._script_suspended():
            # Draining now would log and replicate half of the script.
            self._schedule(FILTER_PUSH_SECONDS)
            return
        more = False
        try:
            self._drain()
            now = self._clock.seconds()
            heartbeat = now >= self._heartbeat_at
            if heartbeat:
                self._heartbeat_at = now + FILTER_BEAT_SECONDS
            for link, transfers in self._transfers.items():
                self._invalidate_replaced(link, transfers)
            for name, source in self._filters.all.items():
                self._send_deltas(name, source, heartbeat=heartbeat)
            more = self._send_pages(now)
        finally:
            self._schedule(FILTER_PUSH_SECONDS if more else FILTER_BEAT_SECONDS)

    def _invalidate_replaced(self, link: PeerLink, transfers: dict[str, _Transfer]) -> None:
        """Invalidate a peer's copies of replaced or dropped filters. New filters get a full transfer."""
        for name, transfer in list(transfers.items()):
            current = self._filters.all.get(name)
            if transfer.source is not None and (transfer.source is not current or not link.writable):
                self._send(link, name, transfer, DELTA, encode_delta(transfer.source, [], self._version(), 0))
                transfer.source = None
            if current is None and transfer.again_at <= self._clock.seconds():
                del transfers[name]

    def _send_deltas(self, name: str, source: CuckooFilter, *, heartbeat: bool) -> None:
        """Send a filter's changes since the last push to all peers whose transfer has started."""
        touched = take_touched(source)
        if not touched and not heartbeat:
            return
        version = self._version()
        while True:
            next_touched = take_touched(source)
            partial_delta = encode_delta(source, touched, version, 0)
            final_delta = partial_delta if next_touched else encode_delta(source, touched, version, LAST)
            for link, transfers in self._transfers.items():
                transfer = transfers.get(name)
                if transfer is not None and transfer.source is source:
                    self._send(link, name, transfer, DELTA, final_delta if transfer.cursor.is_at_end(source) else partial_delta)
            if not next_touched:
                return
            touched = next_touched

    def _send_pages(self, now: float) -> bool:
        """Send the next pages of unfinished full transfers. Return whether more remain."""
        pending = [(link, name, source) for link in self._transfers for name, source in self._filters.all.items()]
        page_budget = FILTER_PUSH_PAGES_COUNT
        more = False
        self._next += 1
        first = self._next % len(pending) if pending else 0
        for link, name, source in pending[first:] + pending[:first]:
            transfer = self._transfers[link].setdefault(name, _Transfer(None, Cursor(), 0, now))
            while transfer.source is not source or not transfer.cursor.is_at_end(source):
                begins = transfer.source is not source
                if not page_budget or not link.usable or not link.writable or (begins and transfer.again_at > now):
                    more = True
                    break
                page_budget -= 1
                if begins:
                    transfer.source, transfer.cursor, transfer.again_at = source, Cursor(), now + FILTER_WHOLE_SECONDS
                self._send(link, name, transfer, WHOLE, transfer.cursor.take(source, self._version(), first=begins))
        return more

    def _send(self, link: PeerLink, name: str, transfer: _Transfer, kind: int, data: bytes) -> None:
        if not link.usable:
            return
        transfer.sequence += 1
        link.send(FilterUpdate(transfer.sequence, kind, name, data))
        self.sent += 1
        self.sent_bytes += len(data)
