"""Replicates the changes of one event loop iteration as a group (docs/internals/quorum.md).

A group is encoded once and acknowledged as a whole, so the primary does almost no work per key. It covers only the plain case.
Anything else dissolves it: the primary then tracks and sends its keys singly, as if nothing had been sent yet. While the store has
a plan (`plans`), the compiled core sends the groups and counts their acks.

A group is dissolved if it has a value of 8 KiB or more, if too few replicas can take it at once, if a response is not a plain
success, if it is still pending after one or two ticks, and before any epoch changes.
"""

from collections import defaultdict
from functools import partial
from typing import TYPE_CHECKING, Any

from hypercache.changes.outbox import COPIED
from hypercache.replication.quorum.model.pending_writes import WriteGroup
from hypercache.replication.quorum.records import PackedWrite, packed_write
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from hypercache.core._compiled import QuorumPlan
    from hypercache.replication.quorum.feed import QuorumFeed
    from hypercache.replication.quorum.local_ack import LocalAcks
    from hypercache.replication.quorum.model.takeover import Epoch
    from hypercache.replication.quorum.primary import QuorumPrimary

    KeysByEpoch = Mapping[Epoch, list[bytes]]


class GroupWriter:
    """The groups of one primary. `dissolve_all` must precede every change of an epoch.

    Attributes:
        plan: the compiled core's snapshot of the epochs, or None; read-only.
    """

    def __init__(self, primary: QuorumPrimary, local_acks: LocalAcks) -> None:
        self.plan: QuorumPlan | None = None
        self._primary = primary
        self._pending = primary.pending
        self._local_acks = local_acks
        # The group that has not been sent yet, and its keys in order.
        self._open: WriteGroup | None = None
        self._keys: dict[bytes, None] = {}
        # The last addition to each group that is not on the local disk yet.
        self._unsynced: dict[WriteGroup, object] = {}
        # The groups that were pending at the last tick.
        self._old: list[WriteGroup] = []

    def set_plan(self, plan: QuorumPlan | None) -> None:
        """Give the compiled core a plan, or withdraw it."""
        if plan is not self.plan:
            table: Any = self._primary.store.table
            self.plan = table.quorum_plan = plan

    def add(self, keys: Collection[bytes]) -> None:
        """Add changed keys to the open group. Those of slots that are not served, or have one replica, are tracked singly."""
        primary = self._primary
        served: dict[bytes, None] = dict.fromkeys(keys)
        others = []
        if self.plan is None or not self.plan.covers(keys):
            epochs, owned = primary.epochs, primary.owned
            others = [key for key in keys if not (owned[slot := slot_of(key)] and len(epochs[slot].acting.active) > 1)]
            for key in others:
                del served[key]
        if served:
            group = self._open = self._open or WriteGroup()
            self._keys.update(served)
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
        group, keys = self._open, self._keys
        if group is not None:
            self._open, self._keys = None, {}
            if self.plan is None or not self.plan.send(list(keys), group):
                self._send(group, keys, now)

    def _send(self, group: WriteGroup, keys: Iterable[bytes], now: float) -> None:
        primary = self._primary
        by_epoch: defaultdict[Epoch, list[bytes]] = defaultdict(list)
        for key in keys:
            by_epoch[primary.epochs[slot_of(key)]].append(key)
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

    def track(self, keys: Iterable[bytes]) -> WriteGroup:
        """Return a pending group for keys that the compiled core sends straight from the journal."""
        group = WriteGroup()
        self._pending.add_to_group(group, keys)
        return group

    def on_majority(self, group: WriteGroup) -> None:
        """Release the replies of a group for which the compiled core has counted enough acks, unless it was dissolved."""
        if group in self._pending.groups:
            self._primary.release(self._pending.end_group(group))

    def on_failure(self, group: WriteGroup, feed: QuorumFeed, keys: Iterable[bytes], response: object) -> None:
        """Handle any response to the compiled core but a plain success, or the lack of one."""
        self._dissolve(group)
        feed.retry(keys, response)

    def tick(self) -> None:
        """Dissolve the groups that have waited since the last tick, so that replicas which got their keys singly count too."""
        old, self._old = self._old, list(self._pending.groups)
        for group in old:
            self._dissolve(group)

    def dissolve_all(self) -> None:
        """Dissolve all pending groups, and withdraw the plan."""
        self.set_plan(None)
        for group in list(self._pending.groups):
            self._dissolve(group)

    def close(self) -> None:
        """Forget the groups of the last tick. Through their replies and the plan, they refer to this object."""
        self._old = []

    def _dissolve(self, group: WriteGroup) -> None:
        if group is self._open:
            self._open, self._keys = None, {}
        if group in self._pending.groups:
            self._unsynced.pop(group, None)
            self._primary.track_singly(sorted(group.keys))
            self._pending.dissolve(group, slot_of)


def _keys_of(by_epoch: KeysByEpoch, epochs: Iterable[Epoch]) -> list[bytes]:
    return [key for epoch in epochs for key in by_epoch[epoch]]


def _by_slot(by_epoch: KeysByEpoch) -> dict[int, Epoch]:
    return {slot_of(key): epoch for epoch, keys in by_epoch.items() for key in keys}
