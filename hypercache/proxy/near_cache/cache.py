"""Values near the clients of a proxy: what may be kept, for how long, and who says when it has changed (docs/guide/proxy.md)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import MalformedMessageError
from hypercache.levels import ASYNC
from hypercache.proxy.near_cache.entries import NearEntries
from hypercache.proxy.near_cache.invalidator import WHOLE_STORE
from hypercache.resp.replies import NIL2, NIL3
from hypercache.resp.reply_scanner import reply_end
from hypercache.ring import View, moved_slots
from hypercache.slots import slot_of, slots_in

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.wire.messages import Invalidate

_SHARE: Final = 8
"""A value that takes more than one part in so many of the memory is not kept."""


class NearReply(msgspec.Struct, frozen=True, gc=False):
    """What a node answers to HYPERCACHE.NEAR GET (`hypercache.resp.commands.cluster.near_get`)."""

    view: int
    sequence: int  # the number of its next change; -1 where the value is not to be kept
    left: int  # the milliseconds that the key lives; -1 for ever
    reply: bytes  # what GET answers

    @classmethod
    def parse(cls, data: bytes) -> NearReply | None:
        """Return it; None where the answer is an error. Raises MalformedMessageError where it is neither."""
        if data.startswith(b"-"):
            return None
        try:
            head, view, sequence, left, _ = data.split(b"\r\n", 4)
            at = len(head) + len(view) + len(sequence) + len(left) + 8
            if head != b"*4" or reply_end(data, at) != len(data):
                raise MalformedMessageError("that is no answer for a near cache")
            return cls(int(view[1:]), int(sequence[1:]), int(left[1:]), data[at:])
        except ValueError:
            raise MalformedMessageError("that is no answer for a near cache") from None


class NearCache:
    """What a proxy keeps of the stores of level async."""

    def __init__(self, *, budget: int, max_age: float, stores: Iterable[str] = (), clock: Any) -> None:
        self._budget = budget  # how much memory it may take, in bytes; 0 for no near cache
        self._max_age = max_age  # how long a value is served at most, in seconds
        self._named = frozenset(stores)  # the stores whose values are kept; none for all
        self._seconds: Callable[[], float] = clock.seconds
        self._stores: dict[str, NearEntries] = {}
        self._links: dict[int, PeerLink] = {}
        # `hits`, `misses`, `refused`, `invalidated`, `evicted`: counters: of reads; of values that came too late; of keys that
        # nodes said had changed; of values that gave way.
        self.hits = self.misses = self.refused = self.invalidated = self.evicted = 0

    def serves(self, store: Any) -> bool:
        """Say whether values of a store are kept."""
        return bool(self._budget) and store.level == ASYNC and (not self._named or store.name in self._named)

    def source_of(self, node: int) -> PeerLink | None:
        """Return what stands for a node while it tells of changes without a gap; None while it does not."""
        return self._links.get(node)

    # Reading and filling

    def get(self, store: str, key: bytes, resp: int) -> bytes | None:
        """Return what GET answers; None where that is not known."""
        kept = self._stores.get(store)
        found = kept.get(key, self._seconds()) if kept is not None else None
        if found is None:
            self.misses += 1
            return None
        self.hits += 1
        value = found[0]
        if value is None:
            return NIL2 if resp == 2 else NIL3
        return value

    def get_all(self, store: str, keys: Sequence[bytes], resp: int) -> list[bytes] | None:
        """Return what GET answers to each of several keys; None where one is not known."""
        kept = self._stores.get(store)
        if kept is None:
            return None
        replies = kept.get_all(keys, self._seconds(), NIL2 if resp == 2 else NIL3)
        if replies is None:
            return None
        self.hits += len(replies)
        return replies

    def fill(self, node: int, source: PeerLink | None, store: str, key: bytes, near: NearReply, asked: float) -> None:
        """Keep a node's answer, if allowed. ``source`` is the link in use when it was ``asked``, by the reactor's clock."""
        if near.sequence < 0 or source is None or self._links.get(node) is not source:
            self.refused += 1
            return
        kept = self._stores.get(store)
        if kept is None:
            kept = self._stores[store] = NearEntries()
        age = self._max_age if near.left < 0 else min(self._max_age, near.left / 1000)
        value = None if near.reply in (NIL2, NIL3) else near.reply
        if value is not None and len(value) * _SHARE > self._budget:
            kept.forget(key)
        elif not kept.fill(source, slot_of(key), near.view, near.sequence, key, value, asked + age):
            self.refused += 1
        self._make_room(kept)

    def _make_room(self, filled: NearEntries) -> None:
        used = self.used_bytes()
        while used > self._budget:
            before = filled.used_bytes
            if filled.forget_oldest():
                used -= before - filled.used_bytes
                self.evicted += 1
            else:
                filled = max(self._stores.values(), key=_used)

    # What changes

    def wrote(self, store: str, keys: Iterable[bytes]) -> None:
        """Forget keys that were written through this proxy, as the write is answered."""
        kept = self._stores.get(store)
        if kept is not None:
            for key in keys:
                kept.forget(key)

    def flushed(self, store: str | None) -> None:
        """Forget a store, or all of them, which was emptied through this proxy, likewise."""
        for name, kept in self._stores.items():
            if store is None or name == store:
                kept.clear()

    def drop(self, store: str) -> None:
        """Forget a store that is there no more, or is another one by now."""
        self.flushed(store)

    def take(self, link: PeerLink, message: Invalidate) -> None:
        """Take what a node says has changed."""
        if self._links.get(link.node_id) is not link or not self._budget:
            return
        kept = self._stores.get(message.store)
        if kept is None:
            kept = self._stores[message.store] = NearEntries()
        if message.slot == WHOLE_STORE:
            kept.flush(link, message.sequence)
            return
        self.invalidated += len(message.keys)
        kept.invalidate(link, message.slot, message.view, message.sequence, [each.key for each in message.keys])

    def link_up(self, link: PeerLink) -> None:
        """Keep what a node gives from now on."""
        self._links[link.node_id] = link

    def link_down(self, link: PeerLink) -> None:
        """Forget what came over a link."""
        if self._links.get(link.node_id) is link:
            del self._links[link.node_id]
        for kept in self._stores.values():
            kept.lose(link)

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Forget what came over the old link to a node."""
        self.link_down(old)
        self.link_up(new)

    def ring_changed(self, before: View, after: View) -> None:
        """Forget what is of slots that have another primary now."""
        if not self._stores or before.primaries == after.primaries:
            return
        for slot in slots_in(moved_slots(before, after)):
            for kept in self._stores.values():
                kept.forget_slot(slot)

    def used_bytes(self) -> int:
        """Return about what the values take of memory, in bytes."""
        return sum(kept.used_bytes for kept in self._stores.values())

    def figures(self) -> dict[str, int]:
        """Return what operators see."""
        return {
            "near_keys": sum(len(kept) for kept in self._stores.values()),
            "near_bytes": self.used_bytes(),
            "near_hits": self.hits,
            "near_misses": self.misses,
            "near_refused": self.refused,
            "near_invalidated": self.invalidated,
            "near_flushed": sum(kept.flushed for kept in self._stores.values()),
            "near_evicted": self.evicted,
        }


def _used(kept: NearEntries) -> int:
    return kept.used_bytes
