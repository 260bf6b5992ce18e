"""Filters received from other nodes, used to skip requests for keys that do not exist.

A negative result is exact only as of the sender's last update. It is therefore used only if the filter is complete and had no gap
in its updates, the sender has the same ring version (keys move between versions), an update arrived within `FILTER_AGE_SECONDS`,
and the key was not recently written through this node. Writes made elsewhere can be missed until their update arrives, so filters
are only for stores that allow stale reads.
"""

from typing import TYPE_CHECKING, Final

import msgspec
from twisted.logger import Logger

from hypercache.errors import MalformedMessageError
from hypercache.limits import STORES_MAX_COUNT
from hypercache.net.log_limiter import LogLimiter
from hypercache.proxy.filtering._limits import (
    FILTER_AGE_SECONDS,
    FILTER_RECENT_MAX_COUNT,
    FILTER_WHOLE_SECONDS,
    FILTERS_HELD_MAX_BYTES,
)
from hypercache.proxy.recent_keys import RecentKeys
from hypercache.store.cuckoo import hash_of
from hypercache.store.filter_pages import AGAIN, ReceivedFilter, is_first
from hypercache.wire.messages import FilterUpdate

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink

_log = Logger()
_NEVER: Final = float("-inf")


class _PeerFilter(msgspec.Struct):
    """A filter received from another node, and its state."""

    link: PeerLink  # the link on which it arrived
    filter: ReceivedFilter
    sequence: int = 0  # sequence number of the last update
    trusted_until: float = _NEVER  # reactor time until which it may be used
    requested_at: float = _NEVER  # when a full copy was last requested
    refused: bool = False  # dropped for exceeding the memory limit; not requested again


class FilterView:
    """The filters received from other nodes."""

    def __init__(self, clock: IReactorTime) -> None:
        self._seconds: Callable[[], float] = clock.seconds
        self._log_limiter = LogLimiter(_log, clock, "faulty filters of other nodes")
        self._peer_filters: dict[tuple[int, str], _PeerFilter] = {}
        self._bytes = 0
        self._version = 0
        # Keys written through this node that the filters may not include yet.
        self._recent = RecentKeys(clock, seconds=FILTER_AGE_SECONDS, max_keys=FILTER_RECENT_MAX_COUNT)
        # `spared`: requests avoided by a negative result.
        # `false_positives`: positive results that callers reported as misses.
        self.spared = self.false_positives = 0

    @property
    def version(self) -> int:
        """This node's ring version. The owner updates it when the ring changes."""
        return self._version

    @version.setter
    def version(self, version: int) -> None:
        self._version = version
        for peer_filter in self._peer_filters.values():
            if peer_filter.filter.version != version:
                peer_filter.trusted_until = _NEVER

    # Lookups

    def may_contain(self, node_id: int, store: str, key: bytes) -> bool:
        """Return False only if the node certainly does not have the key."""
        peer_filter = self._peer_filters.get((node_id, store))
        if peer_filter is None or self._seconds() > peer_filter.trusted_until or peer_filter.filter.contains(hash_of(key)):
            return True
        if self._recent.may_contain(store, key):
            return True
        self.spared += 1
        return False

    def missing(self, node_id: int, store: str, keys: Iterable[bytes]) -> list[bytes]:
        """Return the keys that a node certainly does not have."""
        peer_filter = self._peer_filters.get((node_id, store))
        if peer_filter is None or self._seconds() > peer_filter.trusted_until:
            return []
        by_hash = {hash_of(key): key for key in keys}
        absent = [
            by_hash[each]
            for each in peer_filter.filter.missing(list(by_hash))
            if not self._recent.may_contain(store, by_hash[each])
        ]
        self.spared += len(absent)
        return absent

    def wrote(self, store: str, keys: Iterable[bytes]) -> None:
        """Record keys written through this node. Call this before the client sees the write's reply."""
        self._recent.add(store, keys)

    def missed(self, node_id: int, store: str, count: int = 1) -> None:
        """Count false positives: keys that passed the filter but were missing on the node."""
        peer_filter = self._peer_filters.get((node_id, store))
        if peer_filter is not None and self._seconds() <= peer_filter.trusted_until:
            self.false_positives += count

    def used_bytes(self) -> int:
        """Return the filters' memory use in bytes."""
        return self._bytes

    def stats(self) -> dict[str, int]:
        """Return the counters for INFO and metrics."""
        now = self._seconds()
        return {
            "filters_held": len(self._peer_filters),
            "filters_trusted": sum(now <= peer_filter.trusted_until for peer_filter in self._peer_filters.values()),
            "filters_bytes": self._bytes,
            "filters_spared": self.spared,
            "filters_false_positives": self.false_positives,
        }

    # Receiving

    def on_update(self, link: PeerLink, update: FilterUpdate) -> None:
        """Apply a filter update. After a gap or a malformed update, request a full copy."""
        if update.kind == AGAIN:
            return
        name = (link.node_id, update.store)
        peer_filter = self._peer_filters.get(name)
        first = is_first(update.kind, update.data)
        if peer_filter is None:
            if sum(node_id == link.node_id for node_id, _ in self._peer_filters) >= STORES_MAX_COUNT:
                return
            peer_filter = self._peer_filters[name] = _PeerFilter(link, ReceivedFilter())
        if first:
            peer_filter.link, peer_filter.refused = link, False
        elif peer_filter.refused:
            return
        elif update.sequence != peer_filter.sequence + 1 or peer_filter.link is not link:
            self._invalidate(peer_filter)
            self._request_full_copy(link, update.store, peer_filter)
            return
        filter_, before = peer_filter.filter, peer_filter.filter.used_bytes
        peer_filter.sequence = update.sequence
        peer_filter.trusted_until = _NEVER
        try:
            filter_.take(update.kind, update.data)
        except MalformedMessageError as error:
            self._log_limiter.error("{address} sent a faulty filter: {reason}", address=link.address, reason=error)
            self._bytes += filter_.used_bytes - before
            self._invalidate(peer_filter)
            self._request_full_copy(link, update.store, peer_filter)
            return
        self._bytes += filter_.used_bytes - before
        now = self._seconds()
        if self._bytes > FILTERS_HELD_MAX_BYTES:
            self._log_limiter.warn("the filter of {address} takes too much memory, and is not used", address=link.address)
            self._invalidate(peer_filter)
            peer_filter.refused = True
        elif filter_.complete and filter_.version == self._version:
            peer_filter.trusted_until = now + FILTER_AGE_SECONDS

    def link_down(self, link: PeerLink) -> None:
        """Drop the filters received on a lost link."""
        for name in [name for name, peer_filter in self._peer_filters.items() if peer_filter.link is link]:
            self._bytes -= self._peer_filters.pop(name).filter.used_bytes

    # Internals

    def _invalidate(self, peer_filter: _PeerFilter) -> None:
        self._bytes -= peer_filter.filter.used_bytes
        peer_filter.filter = ReceivedFilter()
        peer_filter.trusted_until = _NEVER
        # Only the first page of a full transfer is accepted after this.
        peer_filter.sequence = -1

    def _request_full_copy(self, link: PeerLink, store: str, peer_filter: _PeerFilter) -> None:
        now = self._seconds()
        if link.usable and now - peer_filter.requested_at >= FILTER_WHOLE_SECONDS:
            peer_filter.requested_at = now
            link.send(FilterUpdate(0, AGAIN, store, b""))
