"""Reading ACL users from the Raft log before it is replayed."""

from __future__ import annotations

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from hypercache.cluster.control.recovered_users import last_users
from hypercache.cluster_state.commands import ChangeUsers, CreateStore, UserChange, proposal
from hypercache.cluster_state.state import ControlState, encode_state
from hypercache.persistence.raft.log import Recovered
from hypercache.raft import Configuration, EntryType, HardState, SnapshotMeta
from hypercache.raft.sessions import Sessions
from hypercache.raft_stores.snapshot_chunks import frame
from hypercache.wire.messages import LogEntry

if TYPE_CHECKING:
    from hypercache.cluster_state.commands import Command

CLIENT = bytes(24)
"""The proposer's session header."""


def entry(command: Command) -> LogEntry:
    return LogEntry(1, EntryType.DATA, CLIENT + proposal(command))


def test_users_come_from_the_snapshot_and_later_entries() -> None:
    state = replace(ControlState(), users={"old": b"on", "gone": b"on"})
    pieces = [Sessions().encode(), frame(encode_state(state)), b"the stores, which nobody reads"]
    storage: Any = SimpleNamespace(load_snapshot=lambda: iter(pieces))
    entries = [
        entry(CreateStore("User", "async")),
        entry(ChangeUsers((UserChange("new", None, b"off"),), ("gone",))),
        LogEntry(1, EntryType.NO_OP, b""),
        entry(ChangeUsers((UserChange("new", b"off", b"on"),))),
    ]
    found = Recovered(HardState(), SnapshotMeta(7, 1, Configuration((1,))), entries)
    assert last_users(storage, found) == {"old": b"on", "new": b"on"}
    assert last_users(storage, replace(found, snapshot=SnapshotMeta(0, 0, Configuration((1,))))) == {"new": b"on"}
