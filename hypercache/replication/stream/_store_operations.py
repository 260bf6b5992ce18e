"""Decides which members get a flush, a move or a swap, and in which form."""

from functools import cache
from typing import TYPE_CHECKING

from twisted.logger import Logger

from hypercache.changes.outbox import Change
from hypercache.replication.stream._limits import SWAP_HINTS_MAX_COUNT
from hypercache.replication.stream.base_feed import BaseFeed
from hypercache.replication.stream.unit_feed import UnitFeed
from hypercache.slots import slot_of
from hypercache.store._relocation import is_swap_floor

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.replication.stream.peer_feed import PeerFeed
    from hypercache.replication.stream.replicator import Ring
    from hypercache.ring import Replicas
    from hypercache.store import Store
    from hypercache.store._relocation import Move, Swap

_log = Logger()


class StoreOperations:
    """Puts these operations into the members' feeds. The replicator must first queue all earlier changes.

    Args:
        peers: the replicator's peers by node id, which the replicator keeps current.
        peer_of: returns a member's peer, and creates it if necessary.
        replicas_of: returns a store's replication factor.
    """

    def __init__(
        self, ring: Ring, peers: Mapping[int, PeerFeed], peer_of: Callable[[int], PeerFeed], replicas_of: Callable[[Store], int]
    ) -> None:
        self._ring = ring
        self._peers = peers
        self._peer_of = peer_of
        self._replicas_of = replicas_of

    def shared_floors(self, stores: Iterable[Store]) -> dict[str, Store]:
        """Return, by name, those of some stores whose floor counts wherever it comes from (`is_shared_floor`)."""
        return {each.name: each for each in stores if self.is_shared_floor(each)}

    def is_shared_floor(self, store: Store) -> bool:
        """Return whether a store's floor is the flush of a sharded store. No one primary could discard it, so all pass it on."""
        is_flush = store.floor > store.creation_floor and not is_swap_floor(store.floor)
        return is_flush and not self._ring.view.of(store.name).unsharded

    def queue_floor(self, store: Store) -> None:
        """Queue a store's floor for all members. The queued keys stay, because they may be newer than the floor."""
        for node_id in self._ring.view.other_nodes():
            self._peer_of(node_id)
        for peer in self._peers.values():
            if isinstance(peer.feed, UnitFeed):
                peer.feed.add_floor(store.name)

    def queue_deletions(self, store: Store) -> None:
        """Queue a deletion of each key for the base peers, which do not support floors."""
        change = Change(0, store.next_stamp(), store.floor)
        for peer in self._peers.values():
            if isinstance(peer.feed, BaseFeed) and not peer.feed.emptied(store.name, store.keys(), change):
                _log.warn(
                    "node {id} does not support flushes, and {store} has too many keys to delete them all there",
                    id=peer.node_id,
                    store=store.name,
                )

    def queue_move(self, move: Move) -> None:
        """Queue a move for the members that hold both keys."""
        source, target = (
            self._ring.view.of(store.name).targets(slot_of(key), self._replicas_of(store))
            for store, key in ((move.source, move.key), (move.target, move.new_key))
        )
        for node_id in source:
            if node_id in target and isinstance(feed := self._peer_of(node_id).feed, UnitFeed) and feed.takes_relocations:
                feed.move(move)

    def queue_swap(self, swap: Swap) -> bool:
        """Queue a swap, or else its floors and keys. Return False if the members hold different slots."""
        holders = {store: self._holders_of(store) for store in swap.stores}
        feeds = {node_id: self._peer_of(node_id).feed for node_id in (*self._ring.view.other_nodes(), *self._peers)}
        unit_feeds = {node_id: feed for node_id, feed in feeds.items() if isinstance(feed, UnitFeed)}
        if None in holders.values() or len(unit_feeds) < len(feeds):
            for feed in unit_feeds.values():
                feed.drop_relocations()
            return False
        total = cache(lambda store: swap.checksum(store, store.floor))
        for node_id, feed in unit_feeds.items():
            held = [store for store, nodes in holders.items() if node_id in (nodes or ())]
            if len(held) == len(holders) and feed.takes_relocations:
                feed.swap(swap, total)
            elif node_id in self._ring.view.live or sum(swap.other(store).count for store in held) <= SWAP_HINTS_MAX_COUNT:
                feed.swap_in_full(swap, held)
            else:
                feed.on_overflow()
                feed.swap_in_full(swap, ())
        return True

    def _holders_of(self, store: Store) -> Replicas | None:
        """Return the members that get a store's changes, or None if they depend on the slot."""
        view, count = self._ring.view.of(store.name), self._replicas_of(store)
        is_unsharded = view.unsharded and (view.pending is None or view.pending.anchored)
        return view.targets(0, count) if is_unsharded else view.common_targets(count)
