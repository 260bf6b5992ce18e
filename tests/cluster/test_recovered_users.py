"""Reading ACL users from the Raft log before it is replayed."""

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from hypercache.cluster.control.recovered_users import last_state
from hypercache.cluster_state.commands import (
    ChangeLibraries,
    ChangeMetadata,
    ChangeUsers,
    CopyFromRemote,
    CreateStore,
    FoundCluster,
    RaiseFeatureLevel,
    UserChange,
    proposal,
)
from hypercache.cluster_state.state import ControlState, Definitions, Remote, Role, encode_state
from hypercache.persistence.raft.log import Recovered
from hypercache.raft import Configuration, EntryType, HardState, SnapshotMeta
from hypercache.raft.sessions import Sessions
from hypercache.raft_stores.snapshot_chunks import frame
from hypercache.scripting.libraries import Library
from hypercache.wire.messages import LogEntry, Propose
from tests.cluster_state.plane import node

if TYPE_CHECKING:
    from hypercache.cluster_state.commands import Command


def entry(sequence: int, command: Command) -> LogEntry:
    return LogEntry(1, EntryType.DATA, Propose(1, sequence, 0, proposal(command)).encode_payload())


def test_users_come_from_the_snapshot_and_later_entries() -> None:
    state = replace(ControlState(), users={"old": b"on", "gone": b"on"})
    pieces = [Sessions().encode(), frame(encode_state(state)), b"the stores, which nobody reads"]
    storage: Any = SimpleNamespace(load_snapshot=lambda: iter(pieces))
    entries = [
        entry(1, CreateStore("User", "async")),
        entry(2, ChangeUsers((UserChange("new", None, b"off"),), ("gone",))),
        LogEntry(1, EntryType.NO_OP, b""),
        entry(3, ChangeUsers((UserChange("new", b"off", b"on"),))),
    ]
    found = Recovered(HardState(), SnapshotMeta(7, 1, Configuration((1,))), entries)
    assert last_state(storage, found).users == {"old": b"on", "new": b"on"}
    assert last_state(storage, replace(found, snapshot=SnapshotMeta(0, 0, Configuration((1,))))).users == {"new": b"on"}


def test_a_retried_proposal_counts_once() -> None:
    created = entry(1, ChangeMetadata("default", "p", b"deleted", None, b"v"))
    deleted = entry(2, ChangeMetadata("default", "p", b"deleted", b"v", None))
    entries = [created, deleted, created, entry(3, ChangeMetadata("default", "p", b"kept", None, b"v"))]
    storage: Any = None
    state = last_state(storage, Recovered(HardState(), SnapshotMeta(0, 0, Configuration((1,))), entries))
    assert state.metadata["default", "p"].entries == {b"kept": b"v"}


def test_definitions_of_a_standby_follow_the_deletion_of_its_own_library() -> None:
    state = ControlState(libraries={"lib": Library("lib", b"own", ())}, remotes={"dr": Remote("dr", 1, Role.STANDBY, ())})
    storage: Any = SimpleNamespace(load_snapshot=lambda: iter([Sessions().encode(), frame(encode_state(state))]))
    copy = CopyFromRemote("dr", 1, Definitions(libraries=(Library("lib", b"copy", ()),)))
    entries = [entry(1, ChangeLibraries(drop=("lib",))), entry(2, copy)]
    state = last_state(storage, Recovered(HardState(), SnapshotMeta(7, 1, Configuration((1,))), entries))
    assert state.remotes["dr"].copied_libraries == ("lib",)


def test_stores_follow_the_rules_of_the_level_at_their_place_in_the_log() -> None:
    def stores_after(*commands: Command) -> set[str]:
        entries = [entry(number, each) for number, each in enumerate((*commands, CreateStore("cache", "quorum", eviction="lru")))]
        storage: Any = None
        return set(last_state(storage, Recovered(HardState(), SnapshotMeta(0, 0, Configuration((1,))), entries)).stores)

    old, new = (FoundCluster(1, node(1), feature_level=level) for level in (7, 8))
    assert stores_after(old) == stores_after(old, new) == set()
    assert stores_after(new) == stores_after(old, RaiseFeatureLevel(8, ((1, 1, 0),))) == {"cache"}
