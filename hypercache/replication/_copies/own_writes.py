"""Knows which writes this node has accepted since its replicas were last in sync with it. It offers them to a primary."""

import math
from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.changes.dispatcher import Sink
from hypercache.changes.outbox import Change, merged
from hypercache.changes.stamps import origin_of
from hypercache.replication.stream.peer_feed import AckWatch
from hypercache.store.replica import REVISIONS_COUNT

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

    from hypercache.replication._copies.copies import Copies
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.store import Store

_ROUNDS_COUNT: Final = 2
"""The first round of acks that ends after a partition may have begun before its last writes."""


class OwnWrites(Sink):
    """A record's stamp shows which node has written it, and when. So a node that reaches its replicas keeps one stamp per store.

    A stamp does not show whether only the deadline has changed, and it ends with the key's expiry. So a node without contact
    to a majority for ``silence`` seconds also lists the keys whose deadlines it sets, until its copies are attached again. The
    list begins with the unacknowledged deadline changes.
    """

    needs_swapped_keys = False

    def __init__(self, anti_entropy: AntiEntropy, copies: Copies, silence: float) -> None:
        self._anti_entropy = anti_entropy
        self._replicator = anti_entropy.replicator
        self._keyspace = anti_entropy.keyspace
        self._copies = copies
        self._silence = silence
        self._replicated: dict[str, int] = {}  # by store, the stamp up to which no write is new
        self._rounds = self._follow_acks()
        self._deadlines: dict[str, dict[bytes, Change]] = {}  # by store, the last change of each listed key
        self._is_listing = False
        self._doubt_count = 0  # the rounds of acks that must end before the list does
        self._replicator.ring.changed.subscribe(lambda old, new: self._check_majority())

    def start(self) -> None:
        """Note that the stores are loaded. Only a storage tier's queue has the writes of an earlier boot."""
        self._replicated = self._stamps()

    def is_recent(self, store: Store, stamp: int) -> bool:
        """Return whether a stamp is from after the replicas were last in sync."""
        return stamp > self._replicated.get(store.name, 0)

    def includes(self, store: Store, stamp: int) -> bool:
        """Return whether a stamp is that of a recent write that has entered the cluster here. A non-member brings its own stamp."""
        if not self.is_recent(store, stamp):
            return False
        origin = origin_of(stamp)
        is_of_peer = any(0 <= origin - node_id < REVISIONS_COUNT for node_id in self._replicator.peers)
        return origin == self._replicator.ring.committed.own_id or not is_of_peer

    def value_stamp(self, store: Store, key: bytes) -> int:
        """Return the stamp with which this node has set or deleted a key that it has written; 0 if it has only set deadlines."""
        if store.backing is not None:
            queued = store.backing.value_stamp(key) if store.table.stamp_of(key) else None
            return store.last_stamp(key) if queued is None else queued
        change = self._deadlines.get(store.name, {}).get(key)
        if change is None or not change.follows or not store.table.stamp_of(key):
            return store.last_stamp(key)
        return change.follows if self.includes(store, change.follows) else 0

    @property
    def may_be_cut_off(self) -> bool:
        """Whether this node has no contact to a majority, or its replicas have yet to acknowledge its writes of such a time."""
        return self._is_listing

    def keep_deletions(self, store: Store) -> None:
        """Give tombstones to the deletions in a full cache that this node may have to offer."""
        store.keep_removals(self._replicated.get(store.name, 0), partial(self.includes, store))

    def maintain(self) -> None:
        """Follow the acks and the silence of the members. Call it several times per second."""
        is_in_sync = self._copies.is_settled and self._replicator.ring.view.own_id in self._replicator.ring.committed.live
        if is_in_sync and not self._replicator.changes.script_suspended():
            next(self._rounds)
        else:
            self._rounds = self._follow_acks()
        self._check_majority()

    def _check_majority(self) -> None:
        """Begin or end the list of deadlines."""
        if self._copies.replaces_one_way and self._lacks_majority():
            self._doubt_count = _ROUNDS_COUNT
        elif not any(self._deadlines.values()):
            self._doubt_count = 0
        must_list = self._doubt_count > 0
        was_listing, self._is_listing = self._is_listing, must_list
        if must_list and not was_listing:
            self._replicator.changes.add(self, invalidated=True)
            self._list_unacknowledged()
        elif was_listing and not must_list:
            self._replicator.changes.remove(self)
            self._deadlines.clear()

    def _list_unacknowledged(self) -> None:
        """Follow each key's deadline changes back to the stamp of its value."""
        for store, until, batch in reversed(self._replicator.retimed):
            listed = self._deadlines.setdefault(store.name, {})
            for key, follows in batch.items() if self._copies.is_one_way(store) else ():
                stamp = store.table.stamp_of(key)
                oldest = listed[key].follows if key in listed else stamp
                if follows < oldest <= until:
                    listed[key] = Change(follows, stamp, store.floor)

    def _lacks_majority(self) -> bool:
        ring, now = self._replicator.ring, self._anti_entropy.clock.seconds()
        links = [self._replicator.link_to(node_id) for node_id in ring.committed.other_nodes()]
        silent = sum(link is None or link.silence(now) > self._silence for link in links)
        return ring.view is not ring.committed or 2 * silent > len(links)

    def _stamps(self) -> dict[str, int]:
        return {store.name: store.stamp for store in self._keyspace.kept()}

    def _follow_acks(self) -> Iterator[None]:
        """Advance `_replicated`, by one step per call of `maintain`. It sends nothing."""
        while True:
            stamps = self._stamps()
            # The journals reach the feeds before the next step.
            yield
            peers = self._replicator.peers.values()
            watches = [AckWatch(peer, follows_position=True) for peer in peers]
            while watches := list(filter(self._is_awaited, watches)):
                yield
            self._replicated = stamps
            retimed = self._replicator.retimed
            while retimed and retimed[0][1] <= stamps.get(retimed[0][0].name, math.inf):
                retimed.popleft()
            self._doubt_count = max(0, self._doubt_count - 1)

    def _is_awaited(self, watch: AckWatch) -> bool:
        node_id = watch.peer.node_id
        is_replica = node_id in self._replicator.ring.committed.live and self._replicator.peers.get(node_id) is watch.peer
        return is_replica and (not watch.is_in_sync() or self._anti_entropy.lacks_changes(node_id))

    # Sink

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """List the keys that get a deadline."""
        if not self._copies.is_one_way(store):
            return
        listed = self._deadlines.setdefault(store.name, {})
        for key, change in whole.items():
            if store.table.deadline(key):
                listed[key] = change
            else:
                listed.pop(key, None)
        for key, change in deadlines.items():
            earlier = listed.get(key)
            listed[key] = merged(earlier, change) if earlier is not None and earlier.follows else change

    def received(self, store: Store, keys: Collection[bytes]) -> None:
        """Forget the changes that the primaries have overwritten, or that this node has dropped."""
        listed = self._deadlines.get(store.name, {})
        for key in listed.keys() & keys:
            del listed[key]

    def invalidated(self, store: Store, keys: Collection[bytes]) -> None:
        """Give an expired write a tombstone, so that it still replaces the primary's older value."""
        listed = self._deadlines.get(store.name, {})
        for key in listed.keys() & keys:
            if not store.last_stamp(key):
                store.add_tombstone(key, listed.pop(key).stamp)

    def flushed(self, store: Store, floor: int) -> None:
        """Forget the keys that are gone."""
        listed = self._deadlines.get(store.name, {})
        self._deadlines[store.name] = {key: change for key, change in listed.items() if store.table.stamp_of(key)}
