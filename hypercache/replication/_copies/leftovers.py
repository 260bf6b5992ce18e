"""Keeps a follower that has missed a deletion from bringing the key back once its tombstone is gone (docs/internals/copies.md).

A follower has only what its primary has sent. So a key that the primary lacks is a *leftover*, and the follower drops it.
"""

from functools import cache
from typing import TYPE_CHECKING

from xxhash import xxh64_intdigest

from hypercache.replication._copies.rule import Role
from hypercache.replication.sync._screening import is_replaceable
from hypercache.replication.sync.diff import keys_of
from hypercache.slots import flags_of, slots_in, without

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from hypercache.replication._copies.copies import Copies
    from hypercache.replication._copies.store_copies import StoreCopies
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.store import Store


class Leftovers:
    """Both sides of that rule. The two nodes must have the same ring version."""

    def __init__(self, replicator: RingReplicator, copies: Copies) -> None:
        self._changes = replicator.changes
        self._copies = copies
        self._served: dict[str, int] = {}  # by `Copies.listed` store, the slots that this node served when it last owned them
        copies.changed.subscribe(self._copies_changed)

    def _copies_changed(self) -> None:
        @cache
        def updated(each: StoreCopies, served: int) -> int:
            return without(served | each.with_role(Role.PRIMARY), each.unserved)

        self._served = {name: updated(self._copies.of(name), self._served.get(name, 0)) for name in self._copies.listed}

    def may_exist(self, store: Store) -> bool:
        """Return whether this node has removed keys of a store of which it can show no tombstones."""
        return store.latest_lost_tombstone > 0 and bool(self._copies.stores) and is_replaceable(store)

    def vouches(self, store: Store, slots: Sequence[int], *, is_handover: bool = False) -> bool:
        """Return whether followers must drop their leftovers in this node's primary slots among some, or in a handover in all."""
        if not self.may_exist(store):
            return False
        if is_handover:
            return not without(flags_of(slots), self._served.get(store.name, self._served.get("", 0)))
        return not flags_of(slots) & self._copies.of(store.name).unserved

    def drop(
        self, node_id: int, store: Store, slots: Sequence[int], versions: Mapping[int, int], *, is_handover: bool = False
    ) -> None:
        """Drop the versions, given as stamps by key hash, that a member which `vouches` for some slots lacks.

        No script may be suspended.
        """
        if not (versions and self._copies.stores and is_replaceable(store)):
            return
        copies = self._copies.of(store.name)
        followed = copies.with_role(Role.FOLLOWER) | (~copies.placement.held if self._copies.is_settled else 0)
        theirs = copies.pending.get(node_id, 0) if is_handover else copies.placement.served_by(node_id)
        listed = keys_of(store, slots_in(flags_of(slots) & followed & theirs), versions)
        keys = [key for key in listed if store.table.stamp_of(key) == versions[xxh64_intdigest(key)]]
        if keys:
            self._changes.forget_keys(store, keys)
