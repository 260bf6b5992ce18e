"""Looks into the nodes' memory, to see which copies of a store on the ring have the committed writes.

A copy is *complete* if a read of it could end the clients' history. The cluster state says who holds a slot and who claims to be in
sync. That accuses a node, and permits no loss.
"""

from math import inf
from typing import TYPE_CHECKING, Any, Final, cast

from hypercache.cluster_state.elections import awaited
from hypercache.slots import slot_of, slots_in
from hypercache.store.replica import Record
from hypercache.values.registry import decoded

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator

    from hypercache.cluster_state.state import ControlState
    from hypercache.roles.wiring.persistence import LocalPersistence
    from hypercache.storage_tier.records import StoredRecord
    from hypercache.store import Store
    from hypercache.testing._swarm.history import Command, Request, Violation
    from hypercache.testing._swarm.stage import Stage
    from hypercache.testing._swarm.workloads.base import Workload
    from hypercache.testing.cluster._whole.host import WholeHost
    from hypercache.testing.cluster.node import SimulatedNode

_SYNC_SECONDS: Final = 1.5
"""A write must be on disk after so long."""


class CopyWatch:
    """Checks the copies at each reply and whenever a node gets in sync, and finds the writes whose last copy a fault destroys."""

    def __init__(self, stage: Stage) -> None:
        self.violations: list[Violation] = []
        self._stage = stage
        self._world = world = stage.world
        self._files: dict[int, dict[Workload, Any]] = {}  # by node, what a read of its intact files would return
        self._destroyed_at: dict[int, float] = {}  # by node, when it last lost data
        self._unrestored: dict[int, set[Workload]] = {}  # by node, the copies that it has lost, until it has them again
        self._rechecks: dict[Request, list[Callable[[], None]]] = {}  # by write in flight, what to repeat if it is refused
        self._in_sync_since: dict[int, float] = {}  # by node in sync, since when it has been so with the same slots
        self._ring_changed_at = -inf
        world.committed.subscribe(self._committed)
        world.ended.subscribe(self._ended)
        stage.load.succeeded.subscribe(self._succeeded)
        stage.load.clients.refused.subscribe(self._refused)

    # Copies in sync

    def _succeeded(self, group: Workload, request: Request) -> None:
        if not self._is_watched(group):
            return
        holders = self._holders(group)
        destroyed = [each for each in holders if self._destroyed_at.get(each, -inf) >= request.sent_at]
        if 2 * len(destroyed) >= len(holders):
            # The reply was on its way when that happened.
            left = self._remaining(group)
            is_lost = not group.complete_among(left, self._stage.now)
            self._note_loss(group, left, min(self._destroyed_at[each] for each in destroyed), is_lost=is_lost)
            if is_lost:
                return
        if group.exact_until() < inf:
            return
        copies = self._copies(group)
        complete = set(group.complete_among(copies, self._stage.now))
        in_sync = {each for each in holders if self._in_sync_since.get(each, inf) < request.sent_at}
        if self._waits(group):
            # Its last primary may reply late. The nodes that have got in sync since then have done so without the slot.
            in_sync.clear()
        if self._stage.losses.may_be_async(group.store, request.sent_at):
            self._check_wait(group, request, copies, is_disturbed=bool(destroyed))
            return
        for number in sorted(filter(self._is_marked_boot, in_sync - complete)):
            detail = f"node {number} has {copies[number]!r:.100} at the reply to {request}"
            self.violations.append(group.violation("a copy in sync lacks a write", detail, request))
        counted = (complete | in_sync).intersection(holders)
        if request.value and self._ring_changed_at < request.sent_at and 2 * len(counted) < len(holders):
            detail = f"of the nodes {holders}, only {sorted(counted)} have {request}"
            self.violations.append(group.violation("too few copies", detail, request))

    def _check_wait(self, group: Workload, write: Request, copies: dict[int, Any], *, is_disturbed: bool) -> None:
        """Check that the primary and as many replicas as WAIT has counted have a write."""
        if not (write.confirmed and write.value) or is_disturbed or self._ring_changed_at >= write.sent_at:
            return
        nodes = [node for node, copy in copies.items() if node and group.has_write(copy, write, self._stage.now)]
        if len(nodes) <= write.confirmed and copies.keys() >= set(self._holders(group)):
            self.violations.append(group.violation("WAIT counts too many", f"only the nodes {nodes} have {write}", write))

    def _committed(self, before: ControlState, state: ControlState) -> None:
        now = self._stage.now
        if before.ring_version != state.ring_version:
            self._ring_changed_at = now
        earlier = self._in_sync_since
        kept = earlier if (before.ring, before.layout) == (state.ring, state.layout) else {}
        self._in_sync_since = {number: kept.get(number, now) for number, each in state.members.items() if each.may_be_primary}
        for number in sorted(filter(self._is_marked_boot, self._in_sync_since.keys() - earlier.keys())):
            self.violations += self._check_joined(number)
        for number in sorted(self._world.leaving):
            if before.in_ring(number) and not state.in_ring(number) and not before.members[number].is_alive:
                self._give_up(number)
        for number in filter(self._is_marked_boot, list(self._unrestored)):
            self._unrestored[number] = set(filter(self._waits, self._unrestored[number]))

    def _check_joined(self, number: int) -> Iterator[Violation]:
        """Yield the groups that are complete only at other nodes in sync. A node gets in sync without the slots that wait."""
        for group in self._groups_of(number):
            if self._stage.losses.may_be_async(group.store) or self._waits(group):
                continue
            copies = {node: copy for node, copy in self._copies(group).items() if self._is_marked_boot(node)}
            if any(each != copies[number] for each in copies.values()) and group.exact_until() == inf:
                complete = group.complete_among(copies, self._stage.now)
                if complete and number not in complete:
                    detail = f"node {number} has {copies[number]!r:.100} at {self._stage.now:.3f}"
                    yield group.violation("in sync too early", detail, group.writes[-1])

    def is_marked(self, number: int) -> bool:
        """Return whether the cluster state has a node as in sync."""
        member = self._world.log.state.members.get(number)
        return member is not None and member.may_be_primary

    def in_sync(self, group: Workload) -> list[int]:
        """Return the holders of a group that the cluster state has as in sync."""
        return list(filter(self.is_marked, self._holders(group)))

    def copies_in_sync(self, group: Workload, also: Collection[int], without: int = 0) -> list[Any]:
        """Return the copies in sync and those of some other nodes; none if they are too few to commit, or if one has ended."""
        in_sync = self.in_sync(group)
        numbers = sorted({*in_sync, *also} - {without})
        if 2 * len(in_sync) < len(self._holders(group)) or not all(map(self._is_marked_boot, numbers)):
            return []
        return [self.read(group, self._world.hosts[each].node) for each in numbers]

    def _is_marked_boot(self, number: int) -> bool:
        """Return whether a node is in sync, and the process that has said so is still up."""
        host = self._world.hosts.get(number)
        if host is None or not host.alive or number not in self._in_sync_since:
            return False
        return self._world.log.state.members[number].boot == host.identity.boot

    # Destroyed copies

    def _ended(self, host: WholeHost, node: SimulatedNode, has_files: bool) -> None:
        """Record what the files of a process have. Only a log or a last snapshot on a healthy disk keeps all its writes."""
        stage, number = self._stage, host.number
        if not _is_loading(node):
            self._files[number] = {group: self.read(group, node) for group in self._groups_of(number)}
        is_saved = stage.scenario.persistence == "log" or (
            stage.scenario.persistence == "snapshot" and number in stage.health.stopped
        )
        was_sick = stage.health.sick_at.get(number, -inf) >= stage.now - _SYNC_SECONDS
        if was_sick or not (has_files and is_saved):
            self._destroy(number, list(self._files.get(number, ())))

    def _give_up(self, number: int) -> None:
        """Destroy the copies of a node that an operator has taken out of the ring while it was down."""
        node = self._world.hosts[number].node
        if node is not None and not _is_loading(node):
            view, groups = node.sharding.ring.view, filter(self._is_watched, self._stage.load.groups)
            self._files[number] = {
                group: self.read(group, node)
                for group in groups
                if number in view.of(group.store.name).holders(slot_of(group.key.encode()), group.store.replicas)
            }
        self._destroy(number, list(self._files.get(number, ())))

    def lose_power(self, number: int) -> None:
        """Destroy the copies that a node which has just died may not have synced."""
        if self._stage.scenario.fsync == "always":
            return
        since, host = self._stage.now - _SYNC_SECONDS, self._world.hosts[number]
        if host.woke_at > since:
            # A frozen process syncs nothing.
            since -= host.woke_at - host.slept_at
        groups = list(self._files.get(number, ()))
        if self._in_sync_since.get(number, inf) < since:
            groups = [each for each in groups if any(since < one.ended_at for one in (*each.writes, *each.reads))]
        self._destroy(number, groups)

    def _destroy(self, number: int, groups: list[Workload]) -> None:
        now = self._destroyed_at[number] = self._stage.now
        self._unrestored.setdefault(number, set()).update(groups)
        for group in groups:
            destroyed = self._files[number].pop(group)
            if not self._is_watched(group):
                continue
            if self._stage.losses.may_be_async(group.store) and self._has_copy_in_sync(group):
                # That copy lacks only the tail.
                continue
            copies = self._remaining(group)
            if destroyed in copies.values():
                continue
            holders = self._holders(group)
            if 2 * sum(group in self._unrestored.get(each, ()) for each in holders) >= len(holders):
                self._stage.losses.half_destroyed.add(group)
            complete = [number] if group.exact_until() < inf else group.complete_among({**copies, number: destroyed}, now)
            if number in complete:
                self._note_loss(group, copies, now, is_lost=complete == [number])

    def _has_copy_in_sync(self, group: Workload) -> bool:
        """Return whether a holder is up and in sync. While the slot waits for an election, a node gets in sync without it."""
        return any(map(self._is_marked_boot, self._holders(group))) and not self._waits(group)

    def _waits(self, group: Workload) -> bool:
        slot, waits = slot_of(group.key.encode()), awaited(self._world.log.state).get(group.store.name, {})
        return any(slot in slots_in(each) for each in waits.values())

    def _remaining(self, group: Workload) -> dict[int, Any]:
        """Return the copies, except the empty ones of nodes that have lost theirs. These are no record of a deletion."""
        copies = self._copies(group)
        return {node: copy for node, copy in copies.items() if any(copy or ()) or group not in self._unrestored.get(node, ())}

    def _note_loss(self, group: Workload, copies: dict[int, Any], time: float, *, is_lost: bool) -> None:
        """Record the loss of the writes that none of the remaining copies has, if there is one.

        A deletion in flight can explain an empty copy, so the copies are judged again whenever such a write is refused.
        """
        now, writes = self._stage.now, list(group.writes)
        required = [each for each in writes if each.is_acknowledged and not any(group.losses_of(each))]

        def record(*, is_lost: bool = False) -> None:
            kept = max((group.writes_in(each, required, now) for each in copies.values()), key=len, default=[])
            if not is_lost and len(kept) == len(required):
                return
            self._world.trace(f"[{group.name}] the last complete copy is destroyed; {len(kept)} writes remain")
            for write in writes:
                if write not in kept:
                    self._stage.losses.destroyed_at.setdefault(write, time)

        if is_lost:
            record(is_lost=True)
        for write in writes:
            if write in self._stage.load.clients.pending:
                self._rechecks.setdefault(write, []).append(record)

    def _refused(self, request: Request) -> None:
        for record in self._rechecks.pop(request, ()):
            record()

    # Reading a copy

    def _is_watched(self, group: Workload) -> bool:
        return group.store.is_on_ring and group.store in self._stage.load.stores and bool(group.writes)

    def _groups_of(self, number: int) -> list[Workload]:
        return [each for each in self._stage.load.groups if self._is_watched(each) and number in self._holders(each)]

    def _holders(self, group: Workload) -> tuple[int, ...]:
        name = group.store.name
        return self._world.table(name).replicas(slot_of(group.key.encode()), self._world.log.state.replicas_of(name))

    def _copies(self, group: Workload) -> dict[int, Any]:
        """Return what a read would get from each holder's memory or intact files, and under 0 from the storage tier."""
        copies = {0: self.read(group, None)} if self._stage.scenario.has_tier else {}
        for number in self._holders(group):
            node = self._world.hosts[number].node
            if node is not None and not _is_loading(node):
                copies[number] = self.read(group, node)
            elif group in self._files.get(number, ()):
                copies[number] = self._files[number][group]
        return copies

    def read(self, group: Workload, node: SimulatedNode | None) -> Any:
        """Return the reply to a group's read, without the side effects of running it."""
        name = group.store.name
        store = None if node is None else node.keyspace.stores.get(name)

        def reply_to(command: Command) -> Any:
            value = self._value(name, store, str(command[1]).encode())
            match command[0]:
                case "MGET":
                    return [self._value(name, store, str(each).encode()) for each in command[1:]]
                case "HMGET":
                    return [value and value[str(command[2]).encode()]]
                case "LRANGE":
                    return list(value or ())
            return value

        commands = group.read().commands
        return [reply_to(each) for each in commands[1:-1]] if len(commands) > 1 else reply_to(commands[0])

    def _value(self, name: str, store: Store | None, key: bytes) -> Any:
        record: Record | StoredRecord | None = None
        if store is not None and (found := store.table.record(key)) is not None:
            record = Record(*found)
        elif store is None or not store.tombstone(key) or store.is_evicted(key):
            record = self._record_in_tier(name, key, 0 if store is None else store.floor)
        if record is None or record.value is None:
            return None
        has_expired = 0 < record.deadline <= 1000 * max(each.wall() for each in self._world.hosts.values())
        return None if has_expired else decoded(record.value)

    def _record_in_tier(self, name: str, key: bytes, floor: int) -> StoredRecord | None:
        hosts: Any = self._world.storage_nodes.values()
        records = [record for each in hosts if (record := each.backend.record(name, key)) is not None and record.stamp > floor]
        return max(records, key=lambda each: each.stamp, default=None)


def _is_loading(node: SimulatedNode) -> bool:
    return cast("LocalPersistence", node.parts.data.persistence).loading
