"""Reads the users, database mapping, plug-in metadata and members from a node's Raft log before it is replayed.

After a restart, entries are applied only as the group confirms them, but clients connect at once. A revoked permission must not
come back during that time, a mapped database must not select its former store, and a plug-in must not see an older entry.
"""

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from hypercache.cluster_state.apply import apply
from hypercache.cluster_state.commands import AddMember, FoundCluster, RaiseFeatureLevel, RemoveMember, decode_command
from hypercache.cluster_state.entries import EntryKind, split_entry
from hypercache.cluster_state.feature_level import at_level
from hypercache.cluster_state.machine import ControlMachine
from hypercache.cluster_state.state import ControlState
from hypercache.errors import MalformedMessageError
from hypercache.raft import EntryType
from hypercache.raft.sessions import proposal_of
from hypercache.raft_driver.applier import opened
from hypercache.raft_stores.snapshot_chunks import frames

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.persistence.raft.log import RaftStorage, Recovered

_WORDS: Final = (b"User", b"Store", b"Database", b"Metadata", b"Remote", b"Libraries", b"FoundCluster", b"RaiseFeatureLevel")
"""The tags of the relevant commands contain these words, so nearly all other entries are skipped without decoding."""


def last_state(storage: RaftStorage, recovered: Recovered) -> ControlState:
    """Return those parts of the state after the snapshot and all later entries, committed or not. Raises MalformedMessageError."""
    state = _snapshot_state(storage, recovered)
    seen: set[tuple[int, int]] = set()  # a retried proposal may be in the log twice
    for entry in recovered.entries:
        if entry.type == EntryType.DATA and any(word in entry.data for word in _WORDS):
            proposed = proposal_of(entry.data)
            _, _, kind, rest_of_entry = split_entry(proposed.data)
            if kind == EntryKind.CONTROL and (proposed.client_id, proposed.sequence) not in seen:
                seen.add((proposed.client_id, proposed.sequence))
                state = _applied(state, rest_of_entry)
    return state


def _applied(state: ControlState, data: bytes) -> ControlState:
    """Apply an entry to a state that lacks the members. The rules of the stores depend on the level, so each raise counts."""
    try:
        command = decode_command(data)
    except MalformedMessageError:
        return state
    if isinstance(command, FoundCluster):
        # A founder repeats the command until it is applied, and only the first one sets the level.
        return state if state.cluster_id else replace(state, cluster_id=command.cluster_id, feature_level=command.feature_level)
    if isinstance(command, RaiseFeatureLevel):
        return at_level(state, max(state.feature_level, command.level))
    return apply(state, command, 0, 0).state


def last_addresses(storage: RaftStorage, recovered: Recovered) -> dict[int, str]:
    """Return the latest cluster address of each node in the snapshot or the log, by id. Raises MalformedMessageError."""
    addresses = {node_id: each.address for node_id, each in _snapshot_state(storage, recovered).members.items()}
    return addresses | {each.node_id: each.address for each in _member_changes(recovered) if isinstance(each, AddMember)}


def last_members(storage: RaftStorage, recovered: Recovered) -> set[int]:
    """Return the ids of the members after the snapshot and all later entries, committed or not. Raises MalformedMessageError."""
    members = set(_snapshot_state(storage, recovered).members)
    for change in _member_changes(recovered):
        if isinstance(change, AddMember):
            members.add(change.node_id)
        else:
            members.discard(change.node_id)
    return members


def _member_changes(recovered: Recovered) -> Iterator[AddMember | RemoveMember]:
    for entry in recovered.entries:
        if entry.type == EntryType.DATA and any(word in entry.data for word in (b"AddMember", b"RemoveMember", b"FoundCluster")):
            _, _, kind, rest_of_entry = split_entry(proposal_of(entry.data).data)
            with suppress(MalformedMessageError):
                command = decode_command(rest_of_entry) if kind == EntryKind.CONTROL else None
                change = command.founder if isinstance(command, FoundCluster) else command
                if isinstance(change, AddMember | RemoveMember):
                    yield change


def _snapshot_state(storage: RaftStorage, recovered: Recovered) -> ControlState:
    if not recovered.snapshot.index:
        return ControlState()
    _, rest = opened(storage.load_snapshot())
    return ControlMachine.load(next(frames(rest), b""))
