"""Applies committed entries to the state machine, each proposal exactly once even if the log has duplicates.

A snapshot consists of the session table (`hypercache.raft.sessions`) followed by the state machine's chunks.
"""

from itertools import chain
from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.listeners import Listeners
from hypercache.raft import Configuration, EntryType, SnapshotMeta
from hypercache.raft.configuration import decode_configuration
from hypercache.raft.sessions import Sessions, Verdict, proposal_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from hypercache.raft_driver.contracts import StateMachine
    from hypercache.wire.messages import LogEntry


class Loaded(msgspec.Struct, frozen=True):
    """A decoded snapshot, ready to be installed on the event loop."""

    sessions: Sessions
    machine: Any


def opened(stream: Iterator[bytes]) -> tuple[Sessions, Iterable[bytes]]:
    """Split a snapshot into its sessions and the state machine's chunks. Raises MalformedMessageError if it is corrupt."""
    head = next(stream, b"")
    # Chunk boundaries are those of the file, so the session table can span several chunks.
    while len(head) < 4 or len(head) < 4 + int.from_bytes(head[:4], "big"):
        chunk = next(stream, None)
        if chunk is None:
            break
        head += chunk
    sessions, end = Sessions.decode(head)
    return sessions, chain((head[end:],), stream)


class EntryApplier:
    """A node's state machine and the client sessions that deduplicate proposals."""

    def __init__(self, machine: StateMachine, node_id: int, answered: Callable[[int, bytes], None]) -> None:
        self.applied = 0  # index of the last applied entry
        self.sessions = Sessions()
        self.is_in_batch = False  # whether `apply` is running with several entries
        self.batch_applied: Listeners[[]] = Listeners()  # called at the end of such a call
        self.advanced: Listeners[[]] = Listeners()  # called at the end of each call of `apply`
        self._machine = machine
        self._node_id = node_id
        self._answered = answered  # called with the sequence number and result of a local proposal

    def apply(self, first_index: int, entries: Sequence[LogEntry]) -> None:
        """Apply committed entries. Raises MalformedMessageError if an entry is corrupt."""
        index, self.is_in_batch = first_index, len(entries) > 1
        for entry in entries:
            if entry.type == EntryType.DATA:
                self._apply_proposal(index, entry.data)
            elif entry.type == EntryType.CONFIGURATION:
                self._apply_configuration(index, decode_configuration(entry.data))
            self.applied = index
            index += 1
        if self.is_in_batch:
            self.is_in_batch = False
            self.batch_applied()
        self.advanced()

    def _apply_proposal(self, index: int, data: bytes) -> None:
        proposal = proposal_of(data)
        client_id = proposal.client_id
        # A removed client has no session, so a late duplicate of its proposal would look new.
        if client_id and not self._machine.knows(client_id):
            return
        verdict, result = self.sessions.judge(proposal)
        if verdict is Verdict.NEW:
            result = self._machine.apply(index, client_id, proposal.data)
            self.sessions.answered(proposal, result)
            forgotten = self._machine.take_forgotten()
            if forgotten:
                self.sessions.forget(forgotten)
        elif verdict is Verdict.STALE:
            return
        if client_id == self._node_id:
            self._answered(proposal.sequence, result)

    def _apply_configuration(self, index: int, configuration: Configuration) -> None:
        if not configuration.joint:
            self._machine.membership_changed(index, configuration.voters, configuration.learners)

    # Snapshots

    def freeze(self) -> Iterable[bytes]:
        """Return the current state as chunks that can be read later, off the event loop."""
        return chain((self.sessions.encode(),), self._machine.freeze())

    def load(self, stream: Iterator[bytes]) -> Loaded:
        """Decode a snapshot, off the event loop. Raises MalformedMessageError if it is corrupt."""
        sessions, rest = opened(stream)
        return Loaded(sessions, self._machine.load(rest))

    def adopt(self, loaded: Loaded, snapshot: SnapshotMeta) -> None:
        """Replace the state with a decoded snapshot."""
        self.sessions = loaded.sessions
        self._machine.adopt(loaded.machine)
        self.applied = snapshot.index
        self._apply_configuration(snapshot.index, snapshot.configuration)
