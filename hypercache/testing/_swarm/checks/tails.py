"""Looks into the nodes' memory, to find the writes that an ``async`` store may lose.

A group of keys is *settled* when half of its holders or more are in sync, and all of those have the same copy as its primary. The
writes that were acknowledged by then are committed. The later ones are the *tail*. They may be lost only if the primary's process
ends, or the primary ceases to be in sync. Such a primary adds to its tail until it can no longer have a lease.
"""

from collections import defaultdict
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Any, Final

from hypercache.levels import ASYNC
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from hypercache.cluster_state.state import ControlState
    from hypercache.testing._swarm.history import Request
    from hypercache.testing._swarm.stage import Stage
    from hypercache.testing._swarm.workloads.base import Workload
    from hypercache.testing.cluster._whole.host import WholeHost
    from hypercache.testing.cluster.node import SimulatedNode

_POLL_SECONDS: Final = 0.05
_TRANSIT_SECONDS: Final = 1.5
"""A unit arrives within this time, even on a slow link."""


@dataclass
class _Deposed:
    """A primary that is no longer in sync, and may not know it."""

    group: Workload
    host: WholeHost
    version: int  # of the cluster state that says so
    renewable_at: float  # the last time at which a replica has not had that state


class TailWatch:
    """Records the tails in `Losses.tails`."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._world = world = stage.world
        self._settled_at: defaultdict[Workload, float] = defaultdict(lambda: -inf)
        self._primaries: defaultdict[Workload, set[int]] = defaultdict(set)  # the nodes in sync that may have run its tail
        self._deposed: list[_Deposed] = []
        world.committed.subscribe(self._committed)
        world.ended.subscribe(self._ended)
        # A reply may follow a change of the level before the next poll.
        stage.load.succeeded.subscribe(lambda group, request: self._note_levels())

    def poll(self) -> None:
        """Look at all groups, now and periodically."""
        self._note_levels()
        for deposed in self._deposed:
            self._record(deposed.group)
        self._deposed = list(filter(self._may_serve, self._deposed))
        for group in self._groups():
            self._observe(group)
        self._world.clock.schedule(_POLL_SECONDS, self.poll)

    def _note_levels(self) -> None:
        stage = self._stage
        for store in stage.load.stores:
            copies = (each.node.keyspace.stores.get(store.name) for each in stage.hosts if each.node is not None)
            if store.is_switched and any(each is not None and each.level == ASYNC for each in copies):
                stage.losses.async_at[store] = stage.now + _POLL_SECONDS

    def _groups(self) -> list[Workload]:
        load = self._stage.load
        return [each for each in load.groups if each.store in load.stores and self._stage.losses.may_be_async(each.store)]

    # The end of an epoch

    def _ended(self, host: WholeHost, node: SimulatedNode, has_files: bool) -> None:
        copies = self._stage.copies
        for group in self._groups():
            if self._remove_primary(group, host.number, node, was_in_sync=copies.is_marked(host.number)):
                others = copies.copies_in_sync(group, (), without=host.number)
                if not self._are_equal(group, others and [*others, copies.read(group, node)]):
                    self._record(group)

    def _committed(self, before: ControlState, state: ControlState) -> None:
        for number, old in before.members.items():
            new, host = state.members.get(number), self._world.hosts.get(number)
            if host is None or not old.may_be_primary or (new is not None and new.may_be_primary):
                continue
            for group in self._groups():
                if self._remove_primary(group, number, host.node, was_in_sync=True):
                    self._record(group)
                    self._deposed.append(_Deposed(group, host, state.version, self._stage.now))

    def _remove_primary(self, group: Workload, number: int, node: SimulatedNode | None, *, was_in_sync: bool) -> bool:
        """Return whether a node may have run writes of a group's tail."""
        was_primary = number in self._primaries[group] or (was_in_sync and _is_primary(group, node))
        self._primaries[group].discard(number)
        return was_primary

    def _may_serve(self, deposed: _Deposed) -> bool:
        """Return whether a deposed primary may have a lease."""

        def is_unaware(host: WholeHost) -> bool:
            return host.node is not None and host.node.control.state.version < deposed.version

        stage = self._stage
        if any(is_unaware(self._world.hosts[each]) for each in stage.copies.in_sync(deposed.group)):
            deposed.renewable_at = stage.now
        lease = self._world.settings.replication.lease
        return is_unaware(deposed.host) and stage.now < deposed.renewable_at + _POLL_SECONDS + lease

    def _record(self, group: Workload) -> None:
        losses, settled_at = self._stage.losses, self._settled_at[group]
        if self._stage.scenario.is_planned:
            return
        for write in self._unsettled(group):
            if losses.may_be_async(group.store, write.sent_at):
                losses.tails.setdefault(write, max(write.sent_at, settled_at))

    # Commits

    def _unsettled(self, group: Workload) -> list[Request]:
        return [each for each in group.writes if each.ended_at >= self._settled_at[group]]

    def _observe(self, group: Workload) -> None:
        stage, copies = self._stage, self._stage.copies
        current = {each.number for each in stage.hosts if copies.is_marked(each.number) and _is_primary(group, each.node)}
        self._primaries[group] |= current
        if not self._unsettled(group) or self._are_equal(group, copies.copies_in_sync(group, self._primaries[group])):
            self._settled_at[group], self._primaries[group] = stage.now, current

    def _are_equal(self, group: Workload, copies: list[Any]) -> bool:
        if not copies or any(each != copies[0] for each in copies):
            return False
        # A replica that lacks both a write and the deletion after it looks like the primary.
        writes = self._unsettled(group)
        return len(writes) < 2 or any(copies[0] or ()) or self._stage.now > writes[-1].sent_at + _TRANSIT_SECONDS


def _is_primary(group: Workload, node: SimulatedNode | None) -> bool:
    """Return whether a node is a group's primary in its own ring."""
    if node is None:
        return False
    view = node.sharding.ring.view.of(group.store.name)
    return view.primaries_by(group.store.replicas)[slot_of(group.key.encode())] == view.own_id
