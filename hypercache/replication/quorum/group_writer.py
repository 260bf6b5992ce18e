"""Replicates the changes of one event loop iteration as a group (docs/internals/quorum.md).

A group is encoded once and acknowledged as a whole, so the primary does almost no work per key. It covers only the plain case.
Anything else dissolves it: the primary then tracks and sends its keys singly, as if nothing had been sent yet.
"""

from __future__ import annotations

from collections import defaultdict
from functools import partial
from typing import TYPE_CHECKING

from hypercache.changes.outbox import COPIED
from hypercache.replication.quorum.model.pending_writes import WriteGroup
from hypercache.replication.quorum.records import PackedWrite, packed_write
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from hypercache.replication.quorum.local_ack import LocalAcks
    from hypercache.replication.quorum.model.takeover import Epoch
    from hypercache.replication.quorum.primary import QuorumPrimary

    KeysByEpoch = Mapping[Epoch, list[bytes]]


class GroupWriter:
    """The groups of one primary. `dissolve_all` must precede every change of an epoch."""

    def __init__(self, primary: QuorumPrimary, local_acks: LocalAcks) -> None:
        self._primary = primary
        self._pending = primary.pending
        self._local_acks = local_acks
        # The group that has not been sent yet, and its keys. A key that changed twice is listed twice.
        self._open: WriteGroup | None = None
        self._keys: defaultdict[Epoch, list[bytes]] = defaultdict(list)
        # The last addition to each group that is not on the local disk yet.
        self._unsynced: dict[WriteGroup, object] = {}
        # The groups that were pending at the last tick.
        self._old: list[WriteGroup] = []

    def add(self, keys: Iterable[bytes]) -> None:
        """Add changed keys to the open group. Those of slots that are not served, or have one replica, are tracked singly."""
        primary = self._primary
        epochs, owned, by_epoch = primary.epochs, primary.owned, self._keys
        served, others = [], []
        for key in keys:
            slot = slot_of(key)
            if owned[slot] and len((epoch := epochs[slot]).acting.active) > 1:
                by_epoch[epoch].append(key)
                served.append(key)
            else:
                others.append(key)
        if served:
            group = self._open = self._open or WriteGroup()
            self._pending.add_to_group(group, served)
            if self._local_acks.waits:
                group.acks.clear()
                addition = self._unsynced[group] = object()
                self._local_acks.then((group,), partial(self._on_durable, group, addition))
            else:
                group.acks[primary.own_id] = 1
        if others:
            primary.track_singly(others)

    def _on_durable(self, group: WriteGroup, addition: object, about: object) -> None:
        if self._unsynced.get(group) is addition:
            del self._unsynced[group]
            self._primary.release(self._pending.group_acknowledged(group, self._primary.own_id))

    def send(self, now: float) -> None:
        """Send the open group to the replicas that are ready for it, and queue its keys for the others."""
        primary, group, by_epoch = self._primary, self._open, self._keys
        if group is None:
            return
        self._open, self._keys = None, defaultdict(list)
        epochs_of: defaultdict[int, list[Epoch]] = defaultdict(list)
        for epoch in by_epoch:
            for node_id in epoch.acting.nodes:
                epochs_of[node_id].append(epoch)
        epochs_of.pop(primary.own_id, None)
        quorums = [epoch.quorum for epoch in by_epoch]
        group.quorums = list({(frozenset(each.active), each.planned, frozenset(each.in_sync)): each for each in quorums}.values())
        ready = {node_id: 1 for node_id in epochs_of if primary.feed_to(node_id).is_ready(now) and primary.is_linked(node_id)}
        messages = self._messages(by_epoch, {node_id: tuple(epochs_of[node_id]) for node_id in ready})
        if not messages or not group.is_reached_by({primary.own_id: 1, **ready}):
            self._dissolve(group)
            return
        for node_id, epochs in epochs_of.items():
            feed = primary.feed_to(node_id)
            if node_id in messages:
                feed.send_packed(messages[node_id], partial(_by_slot, by_epoch), partial(self._on_response, group, node_id))
            else:
                for key in _keys_of(by_epoch, epochs):
                    feed.add(slot_of(key), {key: COPIED})

    def _messages(self, by_epoch: KeysByEpoch, epochs_of: Mapping[int, tuple[Epoch, ...]]) -> dict[int, PackedWrite]:
        """Return each replica's message; none at all if some keys cannot be packed. Replicas of the same slots share one."""
        encoded: dict[tuple[Epoch, ...], PackedWrite] = {}
        for epochs in dict.fromkeys(epochs_of.values()):
            message = packed_write(self._primary.view, self._primary.store, _keys_of(by_epoch, epochs))
            if message is None:
                return {}
            encoded[epochs] = message
        return {node_id: encoded[epochs] for node_id, epochs in epochs_of.items()}

    def _on_response(self, group: WriteGroup, node_id: int, is_stored: bool) -> None:
        if is_stored:
            self._primary.release(self._pending.group_acknowledged(group, node_id))
        else:
            self._dissolve(group)

    def tick(self) -> None:
        """Dissolve the groups that have waited since the last tick, so that replicas which got their keys singly count too."""
        old, self._old = self._old, list(self._pending.groups)
        for group in old:
            self._dissolve(group)

    def dissolve_all(self) -> None:
        """Dissolve all pending groups."""
        for group in list(self._pending.groups):
            self._dissolve(group)

    def _dissolve(self, group: WriteGroup) -> None:
        if group is self._open:
            self._open, self._keys = None, defaultdict(list)
        if group in self._pending.groups:
            self._unsynced.pop(group, None)
            self._primary.track_singly(sorted(group.keys))
            self._pending.dissolve(group, slot_of)


def _keys_of(by_epoch: KeysByEpoch, epochs: Iterable[Epoch]) -> list[bytes]:
    keys: list[bytes] = []
    for epoch in epochs:
        keys += by_epoch[epoch]
    return list(dict.fromkeys(keys))


def _by_slot(by_epoch: KeysByEpoch) -> dict[int, Epoch]:
    return {slot_of(key): epoch for epoch, keys in by_epoch.items() for key in keys}
