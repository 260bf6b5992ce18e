"""Mutants of quorum stores: deliberate bugs, patched in one at a time."""

from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from msgspec.structs import replace
from twisted.internet.defer import succeed

from hypercache.cluster.control.control_plane import ControlPlane
from hypercache.cluster_state import ring_actions
from hypercache.replication.quorum import plans
from hypercache.replication.quorum import store as quorum_store
from hypercache.replication.quorum.group_writer import GroupWriter
from hypercache.replication.quorum.guard import QuorumGuard
from hypercache.replication.quorum.local_ack import LocalAcks
from hypercache.replication.quorum.manager import QuorumStores
from hypercache.replication.quorum.model import takeover
from hypercache.replication.quorum.model.leases import Grants, Lease
from hypercache.replication.quorum.model.pending_writes import PendingWrites, SlotQuorum
from hypercache.replication.quorum.model.takeover import Epoch, Phase, Pull
from hypercache.replication.quorum.model.views import SlotViews
from hypercache.replication.quorum.primary import QuorumPrimary
from hypercache.replication.quorum.replica import QuorumReplica
from hypercache.store.tombstones import Tombstones
from hypercache.testing.cluster.disk import HostDisk
from hypercache.testing.cluster.host import Host
from hypercache.testing.cluster.quorum_load import STORE

from .planting import Mutants

if TYPE_CHECKING:
    from collections.abc import Callable

    from .planting import Plant

MUTANTS = Mutants()
SCRIPT_OF: dict[str, str] = {}
NO_SYNC = "/no-sync"
"""After a script's name: replies do not wait for the disk, so the compiled core serves the steady state."""


def mutant(script: str) -> Callable[[Plant], Plant]:
    """Register a mutant with the fault script that finds it."""

    def register(plant: Plant) -> Plant:
        SCRIPT_OF[plant.__name__] = script
        return MUTANTS(plant)

    return register


# Rule 1: majorities


@mutant("unreplicated_write")
def acknowledges_writes_without_a_majority() -> list[Any]:
    real = PendingWrites.hold
    return [patch.object(PendingWrites, "hold", lambda *given, wrote: not wrote and real(*given, wrote=wrote))]


@mutant("unreplicated_write")
def reads_pending_writes() -> list[Any]:
    real = PendingWrites.hold
    return [patch.object(PendingWrites, "hold", lambda *given, wrote: wrote and real(*given, wrote=wrote))]


@mutant("minority_write")
def two_nodes_are_a_write_majority() -> list[Any]:
    def reached(self: SlotQuorum, held: dict[int, int]) -> int:
        return sorted(held.values(), reverse=True)[1] if len(held) > 1 else 0

    return [patch.object(SlotQuorum, "reached", reached)]


@mutant("duplicated_writes")
def replicas_apply_writes_as_they_arrive() -> list[Any]:
    real = QuorumReplica.write

    def write(self: QuorumReplica, node_id: int, message: Any) -> Any:
        for record in message.records:
            self._store.table.delete(record.key)
        return real(self, node_id, message)

    return [
        patch.object(QuorumReplica, "write", write),
        patch.object(QuorumReplica, "write_packed", lambda self, node_id, message: write(self, node_id, message.unpacked())),
    ]


@mutant("unsynced_replica")
def counts_unsynced_replicas() -> list[Any]:
    def reached_by(_self: SlotQuorum, nodes: tuple[int, ...], held: dict[int, int]) -> int:
        stamps = sorted((stamp for node, stamp in held.items() if node in nodes), reverse=True)
        needed = len(nodes) // 2
        return stamps[needed] if len(stamps) > needed else 0

    return [patch.object(SlotQuorum, "_reached_by", reached_by)]


@mutant("minority_write")
def serves_before_a_majority_is_in_sync() -> list[Any]:
    return [patch.object(Epoch, "_is_in_sync", True)]


@mutant("lagging_successor")
def two_nodes_are_a_takeover_majority() -> list[Any]:
    real = Epoch._gathered

    def gathered(self: Epoch) -> Any:
        with patch.object(takeover, "is_majority", lambda nodes, members: len(nodes) > 1 or len(members) < 2):
            return real(self)

    return [patch.object(Epoch, "_gathered", gathered)]


@mutant("lagging_successor")
def takeover_pulls_nothing() -> list[Any]:
    def take_next(self: Epoch) -> Any:
        self._planned_pulls.clear()
        self.phase = Phase.WAITING
        return self._settle() if self._now >= self._until else list(self._probes())

    return [patch.object(Epoch, "_pull_next", take_next)]


@mutant("unreplicated_write")
def forgets_timed_out_writes() -> list[Any]:
    """Keys are served again after a writer got an unknown outcome."""
    real = PendingWrites.overdue

    def overdue(self: PendingWrites, now: float) -> Any:
        found = real(self, now)
        if found:
            self._slots.clear()
            self.count = 0
        return found

    return [patch.object(PendingWrites, "overdue", overdue)]


@mutant("unreplicated_write")
def counts_a_failed_group_as_stored() -> list[Any]:
    real = GroupWriter._on_response
    return [patch.object(GroupWriter, "_on_response", lambda self, group, node_id, _is_stored: real(self, group, node_id, True))]


@mutant("unreplicated_write" + NO_SYNC)
def core_counts_a_failed_group_as_stored() -> list[Any]:
    return [patch.object(GroupWriter, "on_failure", lambda self, group, *_: self.on_majority(group))]


@mutant("minority_write" + NO_SYNC)
def core_needs_one_ack() -> list[Any]:
    real = plans._compiled.ReplicaSet
    return [patch.object(plans._compiled, "ReplicaSet", lambda senders, _needed: real(senders, 1))]


# Rule 2: ring versions and synced epochs


@mutant("former_primary_writes")
def accepts_writes_of_former_primaries() -> list[Any]:
    real = QuorumStores.handle

    def handle(self: QuorumStores, name: str, node_id: int, message: Any) -> Any:
        with patch.object(self, "version", min(self.version, message.view)):
            return real(self, name, node_id, message)

    return [patch.object(QuorumStores, "handle", handle)]


@mutant("lagging_replica")
def responds_before_applying_the_ring_version() -> list[Any]:
    """A message with a later ring version is answered under the node's current version."""
    return [patch.object(QuorumStores, "_is_early", lambda self, _message: not self.registered)]


@mutant("divergent_return")
def takeover_ignores_synced_epochs() -> list[Any]:
    """Treats all responding replicas as if they had the same synced epoch."""
    real = Epoch.on_probe_response

    def answered(self: Epoch, node: int, attempt: int, level: int, now: float, *, equal: bool) -> Any:
        if self.phase is Phase.GATHERING and level:
            level = self._synced_epoch or level
        return real(self, node, attempt, level, now, equal=equal)

    copy = QuorumReplica.copy

    def copied(self: QuorumReplica, message: Any) -> Any:
        levels = {each.slot: each.level for each in message.slots}
        with patch.object(SlotViews, "epoch_of", lambda _self, slot: levels[slot]):
            return copy(self, message)

    return [patch.object(Epoch, "on_probe_response", answered), patch.object(QuorumReplica, "copy", copied)]


# Rule 3: replicas that lost data


@mutant("amnesia")
def keeps_synced_epochs_without_records() -> list[Any]:
    """A restarted node keeps the synced epochs that it had before the crash."""

    def crash(self: HostDisk, *, durable: bool) -> None:
        self.images = {name: image if durable else replace(image, records={}) for name, image in self.capture().items()}

    return [patch.object(HostDisk, "crash", crash)]


@mutant("amnesia")
def participates_before_its_boot_is_committed() -> list[Any]:
    real = QuorumStores.applied

    def known(self: QuorumStores, state: Any) -> Any:
        own = state.members.get(self.own_id)
        return replace(state, members={**state.members, self.own_id: replace(own, boot=self._boot)}) if own else state

    def applied(self: QuorumStores, before: Any, state: Any) -> None:
        real(self, known(self, before), known(self, state))

    return [patch.object(QuorumStores, "applied", applied)]


@mutant("slow_replica_disk")
def replica_acknowledges_before_fsync() -> list[Any]:
    real = QuorumStores._durable
    return [patch.object(QuorumStores, "_durable", lambda self, response: (real(self, response), response)[1])]


@mutant("slow_primary_disk")
def primary_counts_itself_before_fsync() -> list[Any]:
    return [patch.object(LocalAcks, "waits", False)]


@mutant("missed_flush")
def loads_records_from_before_a_flush() -> list[Any]:
    real = Host.start

    def start(self: Host) -> None:
        if STORE in self.disk.images:
            self.disk.images[STORE] = replace(self.disk.images[STORE], created=self._world.log.state.stores[STORE].created_index)
        real(self)

    return [patch.object(Host, "start", start)]


@mutant("deletion_before_flush")
def tombstones_survive_a_flush() -> list[Any]:
    return [patch.object(Tombstones, "clear", lambda _self: None)]


# Rule 4: leases


@mutant("former_primary_reads")
def does_not_wait_for_leases() -> list[Any]:
    return [patch.object(quorum_store, "successor_wait", lambda applied, _seconds: applied)]


class _LateLease(Lease):
    __slots__ = ("now",)

    def granted(self, asked: float, seconds: float) -> None:
        super().granted(self.now(), seconds)


@mutant("late_lease")
def lease_starts_at_the_response() -> list[Any]:
    real = QuorumStores.__init__

    def init(self: QuorumStores, *arguments: Any, **options: Any) -> None:
        real(self, *arguments, **options)
        self.lease = _LateLease()
        self.lease.now = self.seconds

    return [patch.object(QuorumStores, "__init__", init)]


@mutant("former_primary_reads")
def lease_never_ends() -> list[Any]:
    return [patch.object(Lease, "is_valid", lambda self, _now: self.until > 0)]


@mutant("former_primary_reads")
def grants_leases_to_lagging_nodes() -> list[Any]:
    real = Grants.grant
    return [patch.object(Grants, "grant", lambda self, confirmed, _needed, boots: real(self, confirmed, 0, boots))]


@mutant("deposed_leader")
def grants_leases_without_read_index() -> list[Any]:
    return [patch.object(ControlPlane, "read", lambda _self, **_: succeed(None))]


@mutant("former_primary_reads")
def any_replica_ends_the_lease_wait() -> list[Any]:
    real = Epoch.on_probe_response

    def answered(self: Epoch, node: int, attempt: int, level: int, now: float, *, equal: bool) -> Any:
        self._former = (node, level)
        return real(self, node, attempt, level, now, equal=equal)

    return [patch.object(Epoch, "on_probe_response", answered)]


# Rule 9: expiry


@mutant("replica_clocks_jump")
def replicas_expire_keys() -> list[Any]:
    real = QuorumStores._open

    def opened(self: QuorumStores, name: str, *given: Any) -> bool:
        done = real(self, name, *given)
        self._keyspace.stores[name].expires_alone = True
        return done

    return [patch.object(QuorumStores, "_open", opened)]


@mutant("unreplicated_expiry")
def reveals_unreplicated_expiry() -> list[Any]:
    real = QuorumGuard.hold

    def hold(self: QuorumGuard, entries: Any, requests: Any, done: Any) -> bool:
        is_miss = requests[0][0] == b"GET" and self._primary.store.record(requests[0][1]) is None
        return not is_miss and real(self, entries, requests, done)

    return [patch.object(QuorumGuard, "hold", hold)]


# Rule 12: plans


@mutant("write_after_ready")
def planned_replicas_never_count() -> list[Any]:
    real = SlotQuorum._reached_by
    return [patch.object(SlotQuorum, "reached", lambda self, held: real(self, self.active, held))]


@mutant("write_during_copy")
def plan_is_ready_without_confirmation() -> list[Any]:
    real = Epoch._progress

    def progress(self: Epoch, node: int | None = None) -> Any:
        effects = real(self, node)
        done = [effect for effect in effects if isinstance(effect, takeover.Confirm)]
        rest = [effect for effect in effects if not isinstance(effect, takeover.Confirm)]
        return rest + [more for effect in done for more in self.confirmed(effect.node)]

    return [patch.object(Epoch, "_progress", progress)]


@mutant("unreachable_newcomer")
def plan_is_ready_without_a_synced_majority() -> list[Any]:
    real = Epoch.changed

    def changed(self: Epoch, acting: Any) -> Any:
        effects = real(self, acting)
        if acting.planned and self.phase is Phase.SERVING:
            self.ready = acting.view
        return effects

    # The wait for the new replicas would hide the bug.
    is_ready = patch.object(QuorumPrimary, "_is_ready", lambda _, epoch: epoch.ready == epoch.acting.view)
    return [patch.object(Epoch, "changed", changed), is_ready]


@mutant("outdated_reports")
def plan_ends_on_outdated_reports() -> list[Any]:
    real = ring_actions._is_ready

    def is_ready(state: Any, view: Any, node_id: int) -> bool:
        progress = {node: replace(each, view=state.ring_version) for node, each in view.progress.items()}
        return real(state, replace(view, progress=progress), node_id)

    return [patch.object(ring_actions, "_is_ready", is_ready)]


@mutant("divergent_return")
def takeover_keeps_divergent_records() -> list[Any]:
    """An out-of-sync replica takes over with its own divergent records."""
    real = Epoch._pull_next

    def take_next(self: Epoch) -> Any:
        return [Pull(each.node, each.synced_epoch, False) if isinstance(each, Pull) else each for each in real(self)]

    return [patch.object(Epoch, "_pull_next", take_next)]
