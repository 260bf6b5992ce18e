"""Applies control plane entries. The same entries give every member the same state and the same results.

Nothing here raises: an invalid command yields a refusal, and all members refuse a malformed entry.
"""

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.cluster_state import (
    _imports,
    definitions,
    elections,
    feature_level,
    libraries,
    losses,
    members,
    metadata,
    remotes,
    rings,
    sharding,
    users,
)
from hypercache.cluster_state.commands import (
    AcceptLoss,
    AddMember,
    BeginPlan,
    ChangeLibraries,
    ChangeMetadata,
    ChangeRemote,
    ChangeUsers,
    Code,
    ConfirmFailover,
    ConfirmFence,
    CopyFromRemote,
    CreateStore,
    DropStore,
    DropUser,
    EmptyStore,
    EndPlan,
    FlushMetadata,
    ForgetRings,
    FoundCluster,
    MapDatabase,
    MemberLevel,
    Outcome,
    RaiseFeatureLevel,
    RecordImport,
    RecordUse,
    RemoveMember,
    ReportAnySlot,
    ReportCopies,
    ReportDatabases,
    ReportKeys,
    ReportPlugins,
    ReportStored,
    ReportTimeouts,
    ReportUnsaved,
    SetAnchor,
    SetDefaultSharding,
    SetLevel,
    SetMemberState,
    SetSharding,
    SetStoreLimits,
    SetUser,
    SetWeight,
    UpdateMember,
    decode_command,
)
from hypercache.cluster_state.effects import Effect, refused
from hypercache.cluster_state.old_logs import auto_sharding, failovers, fences, former_rings, old_quorum
from hypercache.cluster_state.state import ControlState
from hypercache.errors import MalformedMessageError
from hypercache.releases import COMMITS_LEVEL, COPY_HISTORIES_LEVEL

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

    from hypercache.cluster_state.commands import Command


class Applied(msgspec.Struct, frozen=True):
    """The result of applying an entry."""

    state: ControlState  # the new state; the same object if nothing changed
    outcome: Outcome  # the result for the proposer
    forget: tuple[int, ...] = ()  # clients whose cached results must be dropped (`hypercache.raft.sessions.Sessions.forget`)


def apply(state: ControlState, command: Command, index: int, when_ms: int) -> Applied:
    """Apply a command. ``index`` is the entry's log index, and ``when_ms`` the leader's timestamp in Unix milliseconds."""
    refusal = remotes.standby_refusal(state, command) or auto_sharding.refusal(state, command) or old_quorum.refusal(state, command)
    effect = refusal or _RULES[type(command)](state, command, index, when_ms)
    applied = _versioned(state, msgspec.structs.replace(effect, state=elections.decide(state, effect.state)), index)
    after = failovers.track(state, former_rings.track(state, rings.track_sync(state, applied.state), command), command)
    after = old_quorum.track(state, after, command)
    return msgspec.structs.replace(applied, state=losses.track(state, after, command, when_ms, index))


def apply_encoded(state: ControlState, data: bytes, index: int, when_ms: int) -> Applied:
    """Decode a command (`hypercache.cluster_state.commands.encode_command`) and `apply` it."""
    try:
        command = decode_command(data)
    except MalformedMessageError as error:
        return _versioned(state, refused(state, Code.MALFORMED, str(error)), index)
    return apply(state, command, index, when_ms)


def apply_configuration(state: ControlState, voters: tuple[int, ...], learners: tuple[int, ...]) -> ControlState:
    """Record a committed, non-joint Raft configuration."""
    if (voters, learners) == (state.voters, state.learners):
        return state
    if voters != state.voters:
        state = fences.count_voter_change(state)
    return msgspec.structs.replace(state, voters=voters, learners=learners, version=state.version + 1)


def _versioned(before: ControlState, effect: Effect, index: int) -> Applied:
    state = effect.state
    if state is not before:
        ring = before.ring_version + (_ring(before, before.feature_level) != _ring(state, before.feature_level))
        state = msgspec.structs.replace(state, version=before.version + 1, ring_version=max(ring, state.ring_version))
    return Applied(state, Outcome(effect.code, effect.text, index, state.version), effect.forget)


def _ring(state: ControlState, level: int) -> tuple[object, ...]:
    """Return the inputs of ``ring_version``: all that slot placement, primaries, epochs and HashRingUpdate depend on."""
    members = {node_id: (member.address, member.state, member.gone, member.is_in_sync) for node_id, member in state.members.items()}
    quorum = {name: (each.created_index, each.accepted_index) for name, each in old_quorum.stores(state).items()}
    # A restart ends a primary's epoch, even if the node becomes the primary again.
    has_epochs = quorum or level >= COPY_HISTORIES_LEVEL
    boots = {node_id: member.boot for node_id, member in state.members.items()} if has_epochs else {}
    # The primaries of a new store do not wait for a replica that is joining, so its mark must become void.
    stores = {name for name in state.stores if sharding.is_ring_store(state, name)} if level >= COMMITS_LEVEL else set()
    return state.ring, state.layout, state.plan, state.longest_list(), members, quorum, boots, stores


_RULES: Final[Mapping[type, Callable[[ControlState, Any, int, int], Effect]]] = {
    AddMember: members.add,
    FoundCluster: members.found,
    RaiseFeatureLevel: lambda state, command, index, when_ms: feature_level.raise_level(state, command),
    UpdateMember: lambda state, command, index, when_ms: members.update(state, command),
    SetMemberState: lambda state, command, index, when_ms: members.set_state(state, command, when_ms),
    ConfirmFence: lambda state, command, index, when_ms: fences.confirm(state, command),
    ReportTimeouts: lambda state, command, index, when_ms: members.report_timeouts(state, command),
    RemoveMember: lambda state, command, index, when_ms: members.remove(state, command),
    MemberLevel: lambda state, command, index, when_ms: rings.mark_in_sync(state, command),
    ConfirmFailover: lambda state, command, index, when_ms: failovers.confirm(state, command),
    ReportUnsaved: lambda state, command, index, when_ms: former_rings.report_unsaved(state, command),
    SetWeight: lambda state, command, index, when_ms: rings.set_weight(state, command),
    CreateStore: lambda state, command, index, when_ms: definitions.create_store(state, command, index),
    AcceptLoss: lambda state, command, index, when_ms: (
        elections.end_wait(state, command.name)
        or losses.dismiss(state, command)
        or old_quorum.accept_loss(state, command, index)
        or definitions.refuse_accept_loss(state, command)
    ),
    EmptyStore: lambda state, command, index, when_ms: old_quorum.empty_store(state, command, index),
    DropStore: lambda state, command, index, when_ms: definitions.drop_store(state, command),
    SetStoreLimits: lambda state, command, index, when_ms: definitions.set_limits(state, command),
    SetLevel: lambda state, command, index, when_ms: definitions.set_level(state, command),
    SetSharding: lambda state, command, index, when_ms: sharding.set_sharding(state, command),
    SetDefaultSharding: lambda state, command, index, when_ms: sharding.set_default_sharding(state, command),
    ReportDatabases: lambda state, command, index, when_ms: sharding.report_databases(state, command),
    RecordUse: lambda state, command, index, when_ms: auto_sharding.record_use(state, command),
    SetAnchor: lambda state, command, index, when_ms: sharding.set_anchor(state, command),
    MapDatabase: lambda state, command, index, when_ms: definitions.map_database(state, command),
    SetUser: lambda state, command, index, when_ms: users.set_user(state, command),
    DropUser: lambda state, command, index, when_ms: users.drop_user(state, command),
    ChangeUsers: lambda state, command, index, when_ms: users.change_users(state, command),
    ChangeLibraries: lambda state, command, index, when_ms: libraries.change_libraries(state, command),
    ChangeMetadata: lambda state, command, index, when_ms: metadata.change(state, command),
    FlushMetadata: lambda state, command, index, when_ms: metadata.flush(state, command),
    ReportPlugins: lambda state, command, index, when_ms: metadata.report_plugins(state, command),
    ChangeRemote: lambda state, command, index, when_ms: remotes.change(state, command),
    CopyFromRemote: lambda state, command, index, when_ms: remotes.copy_definitions(state, command, index),
    BeginPlan: lambda state, command, index, when_ms: rings.begin_plan(state, command, index),
    EndPlan: lambda state, command, index, when_ms: rings.end_plan(state, command),
    ForgetRings: lambda state, command, index, when_ms: former_rings.forget(state, command),
    ReportAnySlot: lambda state, command, index, when_ms: former_rings.report_any_slot(state, command),
    ReportKeys: lambda state, command, index, when_ms: losses.report_keys(state, command),
    ReportCopies: lambda state, command, index, when_ms: elections.report(state, command),
    ReportStored: lambda state, command, index, when_ms: elections.report_stored(state, command),
    RecordImport: _imports.record,
}
