"""Mutants of quorum stores: deliberate bugs, patched in one at a time."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

from msgspec.structs import replace
from twisted.internet.defer import succeed

from hypercache.replication.quorum import store as quorum_store
from hypercache.replication.quorum.group_writer import GroupWriter
from hypercache.replication.quorum.local_ack import LocalAcks
from hypercache.replication.quorum.manager import QuorumStores
from hypercache.replication.quorum.model import takeover
from hypercache.replication.quorum.model.leases import Grants, Lease
from hypercache.replication.quorum.model.pending_writes import PendingWrites, SlotQuorum
from hypercache.replication.quorum.model.takeover import Epoch, Phase, Pull
from hypercache.replication.quorum.model.views import SlotViews
from hypercache.replication.quorum.primary import QuorumPrimary
from hypercache.replication.quorum.replica import QuorumReplica
from hypercache.store import Store
from hypercache.store.tombstones import Tombstones
from hypercache.testing.quorum import control
from hypercache.testing.quorum.disk import DataDisk, Image
from hypercache.testing.quorum.node import DataNode

from .planting import Mutants

MUTANTS = mutant = Mutants()


# Rule 1: majorities


@mutant
def answers_writes_before_a_majority_has_them() -> list[Any]:
    real = PendingWrites.hold
    return [patch.object(PendingWrites, "hold", lambda *given, wrote: not wrote and real(*given, wrote=wrote))]


@mutant
def answers_reads_of_what_no_majority_has() -> list[Any]:
    real = PendingWrites.hold
    return [patch.object(PendingWrites, "hold", lambda *given, wrote: wrote and real(*given, wrote=wrote))]


@mutant
def one_other_node_is_a_majority() -> list[Any]:
    def reached(self: SlotQuorum, held: dict[int, int]) -> int:
        return sorted(held.values(), reverse=True)[1] if len(held) > 1 else 0

    return [patch.object(SlotQuorum, "reached", reached)]


@mutant
def counts_who_is_not_level() -> list[Any]:
    def reached_by(_self: SlotQuorum, nodes: tuple[int, ...], held: dict[int, int]) -> int:
        stamps = sorted((stamp for node, stamp in held.items() if node in nodes), reverse=True)
        needed = len(nodes) // 2
        return stamps[needed] if len(stamps) > needed else 0

    return [patch.object(SlotQuorum, "_reached_by", reached_by)]


@mutant
def serves_before_a_majority_is_level() -> list[Any]:
    return [patch.object(Epoch, "_is_in_sync", True)]


@mutant
def levels_with_one_replica() -> list[Any]:
    real = Epoch._gathered

    def gathered(self: Epoch) -> Any:
        with patch.object(takeover, "is_majority", lambda nodes, members: len(nodes) > 1 or len(members) < 2):
            return real(self)

    return [patch.object(Epoch, "_gathered", gathered)]


@mutant
def takes_nothing_over() -> list[Any]:
    def take_next(self: Epoch) -> Any:
        self._planned_pulls.clear()
        self.phase = Phase.WAITING
        return self._settle() if self._now >= self._until else list(self._probes())

    return [patch.object(Epoch, "_pull_next", take_next)]


@mutant
def takes_back_a_write_that_found_no_majority() -> list[Any]:
    """Keys are served again after a writer got an unknown outcome."""
    real = PendingWrites.overdue

    def overdue(self: PendingWrites, now: float) -> Any:
        found = real(self, now)
        if found:
            self._slots.clear()
            self.count = 0
        return found

    return [patch.object(PendingWrites, "overdue", overdue)]


@mutant
def a_refused_group_counts_as_stored() -> list[Any]:
    real = GroupWriter._on_response
    return [patch.object(GroupWriter, "_on_response", lambda self, group, node_id, _is_stored: real(self, group, node_id, True))]


# Rule 2: ring versions and synced epochs


@mutant
def listens_to_former_primaries() -> list[Any]:
    real = QuorumStores.handle

    def handle(self: QuorumStores, name: str, node_id: int, message: Any) -> Any:
        with patch.object(self, "version", min(self.version, message.view)):
            return real(self, name, node_id, message)

    return [patch.object(QuorumStores, "handle", handle)]


@mutant
def answers_by_a_version_of_the_ring_that_it_has_not_applied() -> list[Any]:
    """A message with a later ring version is answered under the node's current version."""
    return [patch.object(QuorumStores, "_is_early", lambda self, _message: not self.registered)]


@mutant
def the_latest_stamp_of_any_replica_wins() -> list[Any]:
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


@mutant
def counts_who_has_forgotten() -> list[Any]:
    """A restarted node keeps the synced epochs that it had before the crash."""
    real = DataDisk.crash

    def crash(self: DataDisk, *, durable: bool, stale: bool) -> None:
        before = Image.of(self._node)
        real(self, durable=durable, stale=stale)
        self._found = replace(self._found, levels=before.levels, made=before.made)

    return [patch.object(DataDisk, "crash", crash)]


@mutant
def takes_part_before_its_start_is_known() -> list[Any]:
    real = QuorumStores.applied

    def known(self: QuorumStores, state: Any) -> Any:
        own = state.members.get(self.own_id)
        return replace(state, members={**state.members, self.own_id: replace(own, boot=self._boot)}) if own else state

    def applied(self: QuorumStores, before: Any, state: Any) -> None:
        real(self, known(self, before), known(self, state))

    return [patch.object(QuorumStores, "applied", applied)]


@mutant
def acknowledges_before_the_disk_has_it() -> list[Any]:
    real = DataDisk.wait

    def wait(self: DataDisk, _done: Any) -> bool:
        real(self, lambda _: None)
        return False

    return [patch.object(DataDisk, "wait", wait)]


@mutant
def a_primary_counts_itself_before_its_disk_has_it() -> list[Any]:
    return [patch.object(LocalAcks, "waits", False)]


@mutant
def who_was_away_takes_what_it_finds_for_the_store_that_began_anew() -> list[Any]:
    real = DataDisk.begin

    def begin(self: DataDisk, keyspace: Any) -> None:
        if self._found.made:
            self._found = replace(self._found, made=self._world.control.state.made)
        real(self, keyspace)

    return [patch.object(DataDisk, "begin", begin)]


@mutant
def deletions_outlast_the_store_that_they_were_made_in() -> list[Any]:
    return [patch.object(Tombstones, "clear", lambda _self: None)]


# Rule 4: leases


@mutant
def does_not_wait_for_leases() -> list[Any]:
    return [patch.object(quorum_store, "successor_wait", lambda applied, _seconds: applied)]


class _LateLease(Lease):
    __slots__ = ("now",)

    def granted(self, asked: float, seconds: float) -> None:
        super().granted(self.now(), seconds)


@mutant
def a_lease_runs_from_its_answer() -> list[Any]:
    real = QuorumStores.__init__

    def init(self: QuorumStores, *arguments: Any, **options: Any) -> None:
        real(self, *arguments, **options)
        self.lease = _LateLease()
        self.lease.now = self.seconds

    return [patch.object(QuorumStores, "__init__", init)]


@mutant
def a_lease_never_ends() -> list[Any]:
    return [patch.object(Lease, "is_valid", lambda self, _now: self.until > 0)]


@mutant
def grants_to_who_lacks_a_view() -> list[Any]:
    real = Grants.grant
    return [patch.object(Grants, "grant", lambda self, confirmed, _needed, boots: real(self, confirmed, 0, boots))]


@mutant
def grants_without_a_round() -> list[Any]:
    return [patch.object(control.Leader, "read", lambda _self: succeed(None))]


@mutant
def anybody_confirms_that_the_lease_is_over() -> list[Any]:
    real = Epoch.on_probe_response

    def answered(self: Epoch, node: int, attempt: int, level: int, now: float, *, equal: bool) -> Any:
        self._former = (node, level)
        return real(self, node, attempt, level, now, equal=equal)

    return [patch.object(Epoch, "on_probe_response", answered)]


# Rule 9: expiry


@mutant
def replicas_expire_alone() -> list[Any]:
    real = QuorumStores._open

    def opened(self: QuorumStores, name: str, *given: Any) -> bool:
        done = real(self, name, *given)
        self._keyspace.stores[name].expires_alone = True
        return done

    return [patch.object(QuorumStores, "_open", opened)]


@mutant
def hides_what_has_expired_before_that_is_acknowledged() -> list[Any]:
    real = DataNode.execute
    tick = QuorumPrimary.tick

    def execute(self: DataNode, call: Any, key: bytes, slot: int, done: Any) -> None:
        record = self.store.record(key)
        late = record is not None and 0 < record.deadline <= self.store.now_ms
        if call[0] == "get" and late and self.serves(slot) and self.quorum.holds_lease():
            self._world.expires(key)
            done(None, None)
            return
        real(self, call, key, slot, done)

    def tick_without_expiry(self: QuorumPrimary, now: float) -> None:
        with patch.object(Store, "due_keys", lambda _self, _limit: []):
            tick(self, now)

    return [patch.object(DataNode, "execute", execute), patch.object(QuorumPrimary, "tick", tick_without_expiry)]


# Rule 12: plans


@mutant
def planned_nodes_never_count() -> list[Any]:
    real = SlotQuorum._reached_by
    return [patch.object(SlotQuorum, "reached", lambda self, held: real(self, self.active, held))]


@mutant
def is_ready_before_planned_nodes_have_all() -> list[Any]:
    real = Epoch._progress

    def progress(self: Epoch, node: int | None = None) -> Any:
        effects = real(self, node)
        done = [effect for effect in effects if isinstance(effect, takeover.Confirm)]
        rest = [effect for effect in effects if not isinstance(effect, takeover.Confirm)]
        return rest + [more for effect in done for more in self.confirmed(effect.node)]

    return [patch.object(Epoch, "_progress", progress)]


@mutant
def a_plan_is_active_without_a_level_majority() -> list[Any]:
    real = Epoch.changed

    def changed(self: Epoch, acting: Any) -> Any:
        effects = real(self, acting)
        if acting.planned and self.phase is Phase.SERVING:
            self.ready = acting.view
        return effects

    return [patch.object(Epoch, "changed", changed)]


@mutant
def a_plan_becomes_active_by_the_word_of_a_former_view() -> list[Any]:
    def end_plan(self: Any) -> None:
        state = self.state
        said = [node for node, ready in self._ready.items() if ready.plan == state.plan]
        if state.plan and all(node in said for node, member in state.members.items() if member.is_alive):
            self._commit(active=True)

    return [patch.object(control.Control, "_end_plan", end_plan)]


@mutant
def what_is_older_here_does_not_yield() -> list[Any]:
    """An out-of-sync replica takes over with its own divergent records."""
    real = Epoch._pull_next

    def take_next(self: Epoch) -> Any:
        return [Pull(each.node, each.synced_epoch, False) if isinstance(each, Pull) else each for each in real(self)]

    return [patch.object(Epoch, "_pull_next", take_next)]
