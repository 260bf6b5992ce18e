"""A small state machine for Raft simulations: versioned registers ("cells") and the set of allowed proposers."""

import struct
from collections.abc import Iterable
from enum import IntEnum
from typing import Any, Final

import msgspec

from hypercache.errors import MalformedMessageError

_COMMAND: Final = struct.Struct(">BHQQ")
_ANSWER: Final = struct.Struct(">?QQ")


class CellOperation(IntEnum):
    """An operation on a cell."""

    SET = 1
    """Write the value."""
    CAS = 2
    """Write the value if the cell has the expected one."""
    GET = 3
    """Read through the log."""


class CellResult(msgspec.Struct, frozen=True):
    """The result of a command or a read."""

    done: bool  # False for a failed CAS
    value: int  # the cell's value afterwards
    version: int  # index of the entry that wrote the value; 0 for none


def cell_command(operation: CellOperation, key: int, value: int = 0, expected: int = 0) -> bytes:
    """Return a command for `Cells`."""
    return _COMMAND.pack(operation, key, value, expected)


def cell_result(data: bytes) -> CellResult:
    """Decode a result of `Cells.apply`."""
    return CellResult(*_ANSWER.unpack(data))


class _State(msgspec.Struct, array_like=True):
    # In order of first write, which the log determines, so that the encoding is equal on all nodes.
    cells: dict[int, tuple[int, int]]
    members: tuple[int, ...]
    gone: tuple[int, ...]
    forgotten: tuple[int, ...]


class Cells:
    """The state machine (`hypercache.raft_driver.contracts.StateMachine`)."""

    def __init__(self, members: Iterable[int]) -> None:
        self._state = _State({}, tuple(sorted(members)), (), ())

    def get(self, key: int) -> CellResult:
        """Return a cell's value and version."""
        value, version = self._state.cells.get(key, (0, 0))
        return CellResult(True, value, version)

    def prepare(self, data: bytes) -> bytes:
        """Return the data unchanged."""
        return data

    def apply(self, index: int, client_id: int, data: bytes) -> bytes:
        """Apply a command."""
        operation, key, value, expected = _COMMAND.unpack(data)
        held, version = self._state.cells.get(key, (0, 0))
        done = operation != CellOperation.CAS or held == expected
        if done and operation != CellOperation.GET:
            self._state.cells[key] = held, version = value, index
        return _ANSWER.pack(done, held, version)

    def membership_changed(self, index: int, voters: tuple[int, ...], learners: tuple[int, ...]) -> None:
        """Track the members, so that removed ones are rejected."""
        state = self._state
        members = {*voters, *learners}
        gone = {*state.gone, *state.members} - members
        state.forgotten = tuple(sorted({*state.forgotten, *(gone - {*state.gone})} - members))
        state.gone = tuple(sorted(gone))
        state.members = tuple(sorted(members))

    def knows(self, client_id: int) -> bool:
        """Return whether a client has not been removed."""
        return client_id not in self._state.gone

    def take_forgotten(self) -> tuple[int, ...]:
        """Return the members removed since the last call."""
        forgotten, self._state.forgotten = self._state.forgotten, ()
        return forgotten

    def freeze(self) -> Iterable[bytes]:
        """Return the state in small pieces."""
        encoded = msgspec.msgpack.encode(self._state)
        return [encoded[at : at + 64] for at in range(0, len(encoded), 64)]

    def load(self, stream: Iterable[bytes]) -> _State:
        """Decode a snapshot. Raises MalformedMessageError if it is corrupt."""
        try:
            return msgspec.msgpack.decode(b"".join(stream), type=_State)
        except msgspec.MsgspecError as error:
            raise MalformedMessageError(f"the cells of a snapshot are damaged: {error}") from None

    def adopt(self, loaded: Any) -> None:
        """Replace the state with a loaded one."""
        self._state = loaded
