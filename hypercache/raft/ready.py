"""The output of the Raft core: what to write, send and apply, and in which order.

The driver's loop:

1. ``ready = raft.ready()``
2. Send ``ready.messages`` and apply ``ready.committed``. Both are safe immediately; committed entries are already on disk.
3. If ``ready.must_sync``: write ``chunks``, ``snapshot``, ``hard_state`` and ``entries`` in this order, sync them, and load the
snapshot into the state machine. Meanwhile the core may be stepped and further readies taken.
4. ``raft.advance(ready)``, in the order of the readies.

Messages that depend on durable state (votes, vote requests, successful responses) appear in a Ready only after that state was
advanced. The core holds them back, so a driver cannot send them too early.

A torn write is safe, because the commit hint covers only data that was already durable.
"""

from typing import Final

import msgspec

from hypercache.raft.snapshot import Chunk, SnapshotMeta
from hypercache.wire.message import Message
from hypercache.wire.messages import LogEntry, ProposeResponse


class HardState(msgspec.Struct, frozen=True):
    """The state that must survive a restart (Raft paper, figure 2: persistent state)."""

    term: int = 0
    vote: int = 0  # the node voted for in that term; 0 for none
    commit: int = 0  # a hint: the last known commit index. A change of this alone needs no fsync.


class Outbound(msgspec.Struct, frozen=True, gc=False):
    """A message to a peer."""

    to: int
    message: Message
    exchange: int  # number of this request, or of the one it answers. The driver passes it to `Raft.step` with the response.
    reply: bool


class ReadState(msgspec.Struct, frozen=True, gc=False):
    """A linearizable read that may be served."""

    context: int  # the reader's id for it
    index: int  # serve it once this index is applied; 0 if it was rejected and must be retried


class Ready(msgspec.Struct, frozen=True):
    """One batch of work for the driver (see the module docstring)."""

    number: int = 0  # sequence number of readies that must be synced; 0 if no fsync is needed and `advance` does nothing
    hard_state: HardState | None = None  # set if it changed, and in every Ready that must be synced
    chunks: tuple[Chunk, ...] = ()  # chunks of an incoming snapshot
    snapshot: SnapshotMeta | None = None  # set if `chunks` complete a snapshot, which replaces log and state machine
    first_index: int = 0  # the index of the first of `entries`; the log is replaced from there on
    entries: tuple[LogEntry, ...] = ()  # entries to write
    messages: tuple[Outbound, ...] = ()  # messages to send now
    committed_index: int = 0  # the index of the first of `committed`
    committed: tuple[LogEntry, ...] = ()  # entries to apply before the next `ready`
    reads: tuple[ReadState, ...] = ()  # reads that may be served, once their index is applied
    answers: tuple[ProposeResponse, ...] = ()  # the leader's responses to forwarded proposals
    saves_commit: bool = False  # whether `hard_state` must be written even if only its commit index has changed

    @property
    def must_sync(self) -> bool:
        """Whether something must be durable before `advance`."""
        return self.number > 0


PROBE: Final = Ready()
"""Has no work, but makes the storage test its disk with a synced write."""
