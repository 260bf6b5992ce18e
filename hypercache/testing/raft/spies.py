"""Wrappers that report the calls to a node's state machine and storage."""

import struct
import zlib
from itertools import chain
from typing import TYPE_CHECKING, Any, Final, Protocol

from hypercache.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from hypercache.raft import Ready, SnapshotMeta
    from hypercache.raft_driver.contracts import StateMachine, Storage
    from hypercache.testing.sim.crashes import CrashPoints

_HEAD: Final = struct.Struct(">QB")
_DIGEST: Final = struct.Struct(">I")
_PREPARED: Final = 1


class Watcher(Protocol):
    """The receiver of the reports (`hypercache.testing.raft.invariants`)."""

    def prepared(self, node: int, number: int, already: bool) -> None:
        """A node prepares a proposal."""

    def applied(self, node: int, index: int, number: int, prepared: bool) -> None:
        """A node applies a proposal."""

    def adopted(self, node: int) -> None:
        """A node loads a snapshot's state."""

    def writing(self, node: int, readies: Sequence[Ready]) -> None:
        """A node's storage is about to write."""

    def unwritten(self, node: int, readies: Sequence[Ready]) -> None:
        """A node's storage could not write."""

    def written(self, node: int, readies: Sequence[Ready]) -> None:
        """A node's storage has completed a write and claims that it is durable."""


def numbered(number: int, data: bytes) -> bytes:
    """Return a proposal's data for a `WatchedMachine`. ``number`` must be unique."""
    return _HEAD.pack(number, 0) + data


class WatchedMachine:
    """State machine wrapper, used to check that each proposal is applied once, in order and after `prepare`."""

    def __init__(self, machine: StateMachine, node: int, watcher: Watcher, points: CrashPoints) -> None:
        self.machine = machine
        self.digest = 0  # of all applied entries in order; equal digests mean equal states
        self._node = node
        self._watcher = watcher
        self._points = points  # crash points around `apply`, `freeze` and `adopt`

    def prepare(self, data: bytes) -> bytes:
        """Prepare a proposal and mark it as prepared."""
        number, marks = _HEAD.unpack_from(data)
        self._watcher.prepared(self._node, number, bool(marks & _PREPARED))
        return _HEAD.pack(number, marks | _PREPARED) + self.machine.prepare(data[_HEAD.size :])

    def apply(self, index: int, client_id: int, data: bytes) -> bytes:
        """Report and apply a proposal."""
        self._points.reach("apply")
        number, marks = _HEAD.unpack_from(data)
        self._watcher.applied(self._node, index, number, bool(marks & _PREPARED))
        self.digest = zlib.crc32(data, self.digest + index & 0xFFFFFFFF)
        answer = self.machine.apply(index, client_id, data[_HEAD.size :])
        self._points.reach("apply done")
        return answer

    def membership_changed(self, index: int, voters: tuple[int, ...], learners: tuple[int, ...]) -> None:
        """Delegate to the wrapped machine."""
        self.machine.membership_changed(index, voters, learners)

    def knows(self, client_id: int) -> bool:
        """Delegate to the wrapped machine."""
        return self.machine.knows(client_id)

    def take_forgotten(self) -> tuple[int, ...]:
        """Delegate to the wrapped machine."""
        return self.machine.take_forgotten()

    def freeze(self) -> Iterable[bytes]:
        """Return the digest, then the machine's pieces."""
        self._points.reach("freeze")
        return chain((_DIGEST.pack(self.digest),), self.machine.freeze())

    def load(self, stream: Iterable[bytes]) -> tuple[int, Any]:
        """Return digest and state."""
        self._points.reach("load")
        pieces = iter(stream)
        head = b""
        while len(head) < _DIGEST.size:
            head += next(pieces)
        (digest,) = _DIGEST.unpack_from(head)
        return digest, self.machine.load(chain((head[_DIGEST.size :],), pieces))

    def adopt(self, loaded: tuple[int, Any]) -> None:
        """Adopt a loaded digest and state."""
        self._points.reach("adopt")
        self._watcher.adopted(self._node)
        self.digest = loaded[0]
        self.machine.adopt(loaded[1])
        self._points.reach("adopt done")


class WatchedStorage:
    """Storage wrapper that reports writes and passes crash points around each call."""

    def __init__(self, storage: Storage, node: int, watcher: Watcher, points: CrashPoints) -> None:
        self._storage = storage
        self._node = node
        self._watcher = watcher
        self._points = points
        self.read = storage.read

    def write(self, readies: Sequence[Ready]) -> None:
        """Write readies."""
        self._points.reach("write")
        self._watcher.writing(self._node, readies)
        try:
            self._storage.write(readies)
        except StorageError:
            self._watcher.unwritten(self._node, readies)
            raise
        self._watcher.written(self._node, readies)
        self._points.reach("write done")

    def append(self, readies: Sequence[Ready]) -> None:
        """Return None, so that `write` is used: the simulated journal has no asynchronous fsync."""

    def synced(self, error: BaseException | None) -> None:
        """Do nothing: `append` never writes."""

    def save_snapshot(self, snapshot: SnapshotMeta, stream: Iterable[bytes]) -> None:
        """Save a snapshot."""
        self._points.reach("save snapshot")
        self._storage.save_snapshot(snapshot, stream)
        self._points.reach("save snapshot done")

    def load_snapshot(self) -> Iterator[bytes]:
        """Return the newest snapshot's pieces."""
        self._points.reach("load snapshot")
        return self._storage.load_snapshot()

    def compact(self, index: int) -> None:
        """Drop the log segments that a snapshot covers."""
        self._points.reach("compact")
        self._storage.compact(index)
        self._points.reach("compact done")
