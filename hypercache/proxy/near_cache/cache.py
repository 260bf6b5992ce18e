"""The proxy's near cache: admission, expiry, memory limit and invalidation (docs/guide/proxy.md)."""

from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import MalformedMessageError
from hypercache.levels import RAFT
from hypercache.proxy.near_cache.entries import NearEntries
from hypercache.proxy.near_cache.invalidator import WHOLE_STORE
from hypercache.resp.replies import NIL2, NIL3
from hypercache.resp.reply_scanner import reply_end
from hypercache.ring import View, moved_slots
from hypercache.slots import slot_of, slots_in

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.wire.messages import Invalidate

_SHARE: Final = 8
"""Values larger than the memory limit divided by this are not cached."""


class NearReply(msgspec.Struct, frozen=True, gc=False):
    """A node's reply to HYPERCACHE.NEAR GET (`hypercache.resp.commands.cluster.near_get`)."""

    view: int
    sequence: int  # number of the slot's next change; -1 if the value must not be cached
    left: int  # remaining TTL in milliseconds; -1 for none
    reply: bytes  # the GET reply

    @classmethod
    def parse(cls, data: bytes) -> NearReply | None:
        """Parse a reply, or return None for an error reply. Raises MalformedMessageError for anything else."""
        if data.startswith(b"-"):
            return None
        try:
            head, view, sequence, left, _ = data.split(b"\r\n", 4)
            offset = len(head) + len(view) + len(sequence) + len(left) + 8
            if head != b"*4" or reply_end(data, offset) != len(data):
                raise MalformedMessageError("malformed near-cache reply")
            return cls(int(view[1:]), int(sequence[1:]), int(left[1:]), data[offset:])
        except ValueError:
            raise MalformedMessageError("malformed near-cache reply") from None


class NearCache:
    """A proxy's cache of values from quorum and async stores."""

    def __init__(self, *, budget: int, max_age: float, stores: Iterable[str] = (), clock: IReactorTime) -> None:
        self._budget = budget  # memory limit in bytes; 0 disables the cache
        self._max_age = max_age  # maximum age of a served value, in seconds
        self._store_names = frozenset(stores)  # the stores to cache; empty for all
        self._seconds: Callable[[], float] = clock.seconds
        self._stores: dict[str, NearEntries] = {}
        self._links: dict[int, PeerLink] = {}
        # Counters. `refused`: values that arrived too late to be cached; `invalidated`: keys named in invalidations.
        self.hits = self.misses = self.refused = self.invalidated = self.evicted = 0

    def serves(self, store: Any) -> bool:
        """Return whether a store's values are cached."""
        return bool(self._budget) and store.level != RAFT and (not self._store_names or store.name in self._store_names)

    def source_of(self, node: int) -> PeerLink | None:
        """Return the link on which a node sends its invalidations, or None if there is none."""
        return self._links.get(node)

    # Reading and filling

    def get(self, store: str, key: bytes, resp: int) -> bytes | None:
        """Return the cached GET reply, or None on a miss."""
        entries = self._stores.get(store)
        found = entries.get(key, self._seconds()) if entries is not None else None
        if found is None:
            self.misses += 1
            return None
        self.hits += 1
        value = found[0]
        if value is None:
            return NIL2 if resp == 2 else NIL3
        return value

    def get_all(self, store: str, keys: Sequence[bytes], resp: int) -> list[bytes] | None:
        """Return the cached GET replies of all keys, or None if any is a miss."""
        entries = self._stores.get(store)
        if entries is None:
            return None
        replies = entries.get_all(keys, self._seconds(), NIL2 if resp == 2 else NIL3)
        if replies is None:
            return None
        self.hits += len(replies)
        return replies

    def fill(self, node: int, source: PeerLink | None, store: str, key: bytes, near: NearReply, sent_at: float) -> None:
        """Cache a node's reply if it is still valid. ``sent_at`` is the reactor time of the request, ``source`` its link."""
        if near.sequence < 0 or source is None or self._links.get(node) is not source:
            self.refused += 1
            return
        entries = self._stores.get(store)
        if entries is None:
            entries = self._stores[store] = NearEntries()
        age = self._max_age if near.left < 0 else min(self._max_age, near.left / 1000)
        value = None if near.reply in (NIL2, NIL3) else near.reply
        if value is not None and len(value) * _SHARE > self._budget:
            entries.forget(key)
        elif not entries.fill(source, slot_of(key), near.view, near.sequence, key, value, sent_at + age):
            self.refused += 1
        self._evict_to_fit(entries)

    def _evict_to_fit(self, filled: NearEntries) -> None:
        used = self.used_bytes()
        while used > self._budget:
            before = filled.used_bytes
            if filled.forget_oldest():
                used -= before - filled.used_bytes
                self.evicted += 1
            else:
                filled = max(self._stores.values(), key=_used)

    # Invalidation

    def wrote(self, store: str, keys: Iterable[bytes]) -> None:
        """Invalidate keys written through this proxy, when the write's reply arrives."""
        entries = self._stores.get(store)
        if entries is not None:
            for key in keys:
                entries.forget(key)

    def flushed(self, store: str | None) -> None:
        """Invalidate a store, or with None all stores, after a flush through this proxy."""
        for name, entries in self._stores.items():
            if store is None or name == store:
                entries.clear()

    def drop(self, store: str) -> None:
        """Invalidate a store that was dropped or redefined."""
        self.flushed(store)

    def on_invalidate(self, link: PeerLink, message: Invalidate) -> None:
        """Apply an invalidation from a node."""
        if self._links.get(link.node_id) is not link or not self._budget:
            return
        entries = self._stores.get(message.store)
        if entries is None:
            entries = self._stores[message.store] = NearEntries()
        if message.slot == WHOLE_STORE:
            entries.flush(link, message.sequence)
            return
        self.invalidated += len(message.keys)
        entries.invalidate(link, message.slot, message.view, message.sequence, [each.key for each in message.keys])

    def link_up(self, link: PeerLink) -> None:
        """Start caching a node's replies."""
        self._links[link.node_id] = link

    def link_down(self, link: PeerLink) -> None:
        """Drop the values received on a link."""
        if self._links.get(link.node_id) is link:
            del self._links[link.node_id]
        for entries in self._stores.values():
            entries.drop_source(link)

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Drop the values received on the old link, and switch to the new one."""
        self.link_down(old)
        self.link_up(new)

    def ring_changed(self, before: View, after: View) -> None:
        """Drop the values of slots whose primary has changed."""
        for name, entries in self._stores.items():
            for slot in slots_in(moved_slots(before.of(name), after.of(name))):
                entries.forget_slot(slot)

    def used_bytes(self) -> int:
        """Return the approximate memory use in bytes."""
        return sum(entries.used_bytes for entries in self._stores.values())

    def stats(self) -> dict[str, int]:
        """Return the counters for INFO and metrics."""
        return {
            "near_keys": sum(len(entries) for entries in self._stores.values()),
            "near_bytes": self.used_bytes(),
            "near_hits": self.hits,
            "near_misses": self.misses,
            "near_refused": self.refused,
            "near_invalidated": self.invalidated,
            "near_flushed": sum(entries.flushed for entries in self._stores.values()),
            "near_evicted": self.evicted,
        }


def _used(entries: NearEntries) -> int:
    return entries.used_bytes
