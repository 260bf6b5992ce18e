"""Interfaces that the driver requires: storage, journal, transport and state machine.

`hypercache.persistence` and `hypercache.net` implement them for a real node, `hypercache.testing` for a simulated one.
"""

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from hypercache.raft import Outbound, Ready, SnapshotMeta


class Storage(Protocol):
    """A node's durable Raft state.

    `write` and `compact` block, and run one at a time in one `Journal`. `save_snapshot` and `load_snapshot` use a second journal,
    so that a large snapshot does not delay entries. `read` is called on the event loop.
    """

    def write(self, readies: Sequence[Ready]) -> None:
        """Write the readies in order, and make them durable with one fsync. `hypercache.raft.ready.PROBE` needs one too.

        Raises DiskFullError if the disk is full; the log is then unchanged. Raises StorageError if the disk failed; its contents
        are then unknown, and the process must exit.
        """

    def append(self, readies: Sequence[Ready]) -> int | None:
        """Write like `write`, but without fsync and without blocking. Called on the event loop.

        Returns the descriptor to fsync. The caller must call `synced` before any other operation. Returns None, having written
        nothing, if one fsync would not suffice or the write would be slow; the caller must then use `write`.
        """

    def synced(self, error: BaseException | None) -> None:
        """Record the result of the fsync after `append`. Raises StorageError if it failed."""

    def save_snapshot(self, snapshot: SnapshotMeta, stream: Iterable[bytes]) -> None:
        """Write a local snapshot durably, through a temporary file and a rename. Then delete older snapshots."""

    def load_snapshot(self) -> Iterator[bytes]:
        """Return the chunks of the newest snapshot, without its header."""

    def compact(self, index: int) -> None:
        """Delete the files that hold only entries up to ``index``."""

    def read(self, index: int, offset: int, max_bytes: int) -> tuple[bytes, bool] | None:
        """Return one snapshot chunk for a follower (`hypercache.raft.SnapshotReader`). Called on the event loop."""


class Journal(Protocol):
    """Runs blocking work in order, off the event loop."""

    def run(self, work: Callable[[], Any], done: Callable[[Any, BaseException | None], None]) -> None:
        """Queue ``work``. Afterwards, call ``done`` on the event loop with its result or exception."""

    def write(self, storage: Storage, readies: Sequence[Ready], done: Callable[[Any, BaseException | None], None]) -> None:
        """Queue ``storage.write(readies)``, or an equivalent, as `run` does."""

    def stop(self) -> None:
        """Wait for the running work, and drop the queued work and all callbacks."""


class Transport(Protocol):
    """Sends messages to peers."""

    def send(self, outbound: Outbound) -> None:
        """Send a message. It may be lost, and arrives at most once.

        The core chooses a request's ``exchange``, and the response must be passed to `Consensus.step` with the same value. A
        response has the ``exchange`` that `Consensus.step` was given with the request.
        """

    def flush(self) -> None:
        """Write out the buffered messages. No more follow in this turn."""


class StateMachine(Protocol):
    """The replicated state machine. It is deterministic and runs on the event loop."""

    def prepare(self, data: bytes) -> bytes:
        """Add non-deterministic inputs, such as the time, to a proposal. The leader calls this before proposing."""

    def apply(self, index: int, client_id: int, data: bytes) -> bytes:
        """Apply a committed proposal and return its result. Must not read clocks, memory use or other node-local state."""

    def membership_changed(self, index: int, voters: tuple[int, ...], learners: tuple[int, ...]) -> None:
        """Handle a committed, non-joint configuration."""

    def knows(self, client_id: int) -> bool:
        """Return whether a client is a member. Only members' proposals are applied."""

    def take_forgotten(self) -> tuple[int, ...]:
        """Return the clients that the last applied entry removed. Their sessions must be dropped."""

    def freeze(self) -> Iterable[bytes]:
        """Return the current state as chunks that another thread can read later. Later entries do not affect them."""

    def load(self, stream: Iterable[bytes]) -> Any:
        """Decode a snapshot's chunks for `adopt`. Called off the event loop, so it must not touch live state.

        Raises MalformedMessageError if they are corrupt.
        """

    def adopt(self, loaded: Any) -> None:
        """Replace the state with the result of `load`. Called on the event loop."""
