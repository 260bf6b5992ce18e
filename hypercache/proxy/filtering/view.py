"""What the filters of other nodes say: whether it is worth asking one of them for a key.

A no is certain as far as the node behind it knew when it sent its last update. So it counts only where all of this holds, and the
answer is "maybe" otherwise: the filter came whole and without a gap; its sender goes by the same version of the ring, since keys
move between two; something of it was heard within `FILTER_AGE_SECONDS`; and the key is none that was lately written from here,
whose update may be on its way. What clients wrote elsewhere may be as new as an update takes to arrive: a no is for stores that
allow that.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.logger import Logger

from hypercache.errors import MalformedMessageError
from hypercache.limits import (
    FILTER_AGE_SECONDS,
    FILTER_RECENT_MAX_COUNT,
    FILTER_WHOLE_SECONDS,
    FILTERS_HELD_MAX_BYTES,
    STORES_MAX_COUNT,
)
from hypercache.net.log_limiter import FloodGate
from hypercache.proxy.recent_keys import RecentKeys
from hypercache.store.cuckoo import hash_of
from hypercache.store.filter_pages import AGAIN, ReceivedFilter, is_first
from hypercache.wire.messages import FilterUpdate

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.net.peers.protocol import PeerLink

_log = Logger()
_NEVER: Final = float("-inf")


class _Held(msgspec.Struct):
    """A filter of another node."""

    link: PeerLink  # over which it came
    filter: ReceivedFilter
    sequence: int = 0  # of its last update
    trusted_until: float = _NEVER  # until then it may be asked, by the reactor's clock
    wished: float = _NEVER  # when the whole was asked for last
    refused: bool = False  # it takes too much memory; it is not asked for again


class FilterView:
    """The filters that other nodes sent here."""

    def __init__(self, clock: Any) -> None:
        self._seconds: Callable[[], float] = clock.seconds
        self._gate = FloodGate(_log, clock, "faulty filters of other nodes")
        self._held: dict[tuple[int, str], _Held] = {}
        self._bytes = 0
        self._version = 0
        # Keys written from here, of which the filters may not tell yet.
        self._recent = RecentKeys(clock, seconds=FILTER_AGE_SECONDS, most=FILTER_RECENT_MAX_COUNT)
        # `spared`: how often a no was given.
        # `false_positives`: how often a maybe turned out to be wrong, as callers told.
        self.spared = self.false_positives = 0

    @property
    def version(self) -> int:
        """The version of the ring that this node goes by; whoever follows the ring sets it."""
        return self._version

    @version.setter
    def version(self, version: int) -> None:
        self._version = version
        for held in self._held.values():
            if held.filter.version != version:
                held.trusted_until = _NEVER

    # Asking

    def may_contain(self, node_id: int, store: str, key: bytes) -> bool:
        """Say whether a node may hold a key; True too where nothing is known for sure."""
        held = self._held.get((node_id, store))
        if held is None or self._seconds() > held.trusted_until or held.filter.contains(hash_of(key)):
            return True
        if self._recent.may_have(store, key):
            return True
        self.spared += 1
        return False

    def missing(self, node_id: int, store: str, keys: Iterable[bytes]) -> list[bytes]:
        """Return those of many keys that a node certainly does not hold."""
        held = self._held.get((node_id, store))
        if held is None or self._seconds() > held.trusted_until:
            return []
        by_hash = {hash_of(key): key for key in keys}
        absent = [by_hash[each] for each in held.filter.missing(list(by_hash)) if not self._recent.may_have(store, by_hash[each])]
        self.spared += len(absent)
        return absent

    def wrote(self, store: str, keys: Iterable[bytes]) -> None:
        """Take note of keys that were written from here, as their reply comes and before anybody sees it."""
        self._recent.add(store, keys)

    def missed(self, node_id: int, store: str, count: int = 1) -> None:
        """Take note that a node was asked for keys on a maybe, and did not hold them."""
        held = self._held.get((node_id, store))
        if held is not None and self._seconds() <= held.trusted_until:
            self.false_positives += count

    def used_bytes(self) -> int:
        """Return what the filters take of memory, in bytes."""
        return self._bytes

    def figures(self) -> dict[str, int]:
        """Return what operators see."""
        now = self._seconds()
        return {
            "filters_held": len(self._held),
            "filters_trusted": sum(now <= held.trusted_until for held in self._held.values()),
            "filters_bytes": self._bytes,
            "filters_spared": self.spared,
            "filters_false_positives": self.false_positives,
        }

    # Receiving

    def take(self, link: PeerLink, update: FilterUpdate) -> None:
        """Take what a node says of a filter of its own; behind a gap or a fault the whole is asked for again."""
        if update.kind == AGAIN:
            return
        name = (link.node_id, update.store)
        held = self._held.get(name)
        first = is_first(update.kind, update.data)
        if held is None:
            if sum(node_id == link.node_id for node_id, _ in self._held) >= STORES_MAX_COUNT:
                return
            held = self._held[name] = _Held(link, ReceivedFilter())
        if first:
            held.link, held.refused = link, False
        elif held.refused:
            return
        elif update.sequence != held.sequence + 1 or held.link is not link:
            self._void(held)
            self._ask_again(link, update.store, held)
            return
        filter_, before = held.filter, held.filter.used_bytes
        held.sequence = update.sequence
        held.trusted_until = _NEVER
        try:
            filter_.take(update.kind, update.data)
        except MalformedMessageError as error:
            self._gate.error("{address} sent a faulty filter: {reason}", address=link.address, reason=error)
            self._bytes += filter_.used_bytes - before
            self._void(held)
            self._ask_again(link, update.store, held)
            return
        self._bytes += filter_.used_bytes - before
        now = self._seconds()
        if self._bytes > FILTERS_HELD_MAX_BYTES:
            self._gate.warn("the filter of {address} takes too much memory, and is not used", address=link.address)
            self._void(held)
            held.refused = True
        elif filter_.complete and filter_.version == self._version:
            held.trusted_until = now + FILTER_AGE_SECONDS

    def link_down(self, link: PeerLink) -> None:
        """Forget what came over a link: it is lost."""
        for name in [name for name, held in self._held.items() if held.link is link]:
            self._bytes -= self._held.pop(name).filter.used_bytes

    # Inside

    def _void(self, held: _Held) -> None:
        self._bytes -= held.filter.used_bytes
        held.filter = ReceivedFilter()
        held.trusted_until = _NEVER
        # Nothing follows this but a new beginning.
        held.sequence = -1

    def _ask_again(self, link: PeerLink, store: str, held: _Held) -> None:
        now = self._seconds()
        if link.usable and now - held.wished >= FILTER_WHOLE_SECONDS:
            held.wished = now
            link.send(FilterUpdate(0, AGAIN, store, b""))
