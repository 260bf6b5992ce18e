"""Log of recent commands on large values. A replica or a disk log that has an earlier version needs only these commands (a delta).

This is the reference implementation of the class in `hypercache.core`.

The first change to a new string of up to 256 KiB is sent in full, because the compiled sender records no base for it. The logs of
all stores together are limited to 32 MiB, and do not count towards ``maxmemory``.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.core import COMPILED
from hypercache.limits import (
    OPERATION_LOG_KEY_MAX_BYTES,
    OPERATION_LOG_KEY_MAX_COUNT,
    OPERATION_LOG_MAX_BYTES,
    OPERATION_LOG_STEP_BYTES,
)
from hypercache.store.table import ORIGIN_BITS

if TYPE_CHECKING:
    from collections.abc import KeysView, Sequence

_NO_STAMP: Final = 1
"""Precedes every real stamp."""

Delta = tuple[int, int, bytes]
"""A record's stamps before and after a change, and the commands that repeat it, in RESP."""


class LoggedOperation(msgspec.Struct, frozen=True, gc=False):
    """One change of a large value, decoded."""

    follows: int  # the record's stamp before the change
    stamp: int  # its stamp after the change
    command: tuple[bytes, ...]  # reproduces the change on any replica; empty if only the deadline changed
    size: int  # approximate size in bytes


class _Decoding:
    """What both implementations of the log share. Replication and persistence use the encoded commands."""

    __slots__ = ()

    def begin_at(self: Any, key: bytes, stamp: int) -> None:
        """Log all changes after a key's current version. A new deadline is noted only for a key that is in the log."""
        if not self.leads_to(key, stamp):
            self.note(key, _NO_STAMP, stamp, ())

    def since(self: Any, key: bytes, follows: int, stamp: int) -> list[tuple[bytes, ...]] | None:
        """Return the commands between two stamps of a key, or None if some are no longer logged."""
        commands = self.commands_since(key, follows, stamp)
        return None if commands is None else _decoded(commands)

    def steps(self: Any, key: bytes, follows: int, stamp: int) -> list[LoggedOperation] | None:
        """Return the changes between two stamps of a key, or None if some are no longer logged.

        The commands of a delta from another node all have the stamps of that delta.
        """
        deltas = self.deltas(key, follows, stamp, merged=False)
        if deltas is None:
            return None
        return [
            LoggedOperation(before, after, command, sum(map(len, command)) + OPERATION_LOG_STEP_BYTES)
            for before, after, commands in deltas
            for command in _decoded(commands) or [()]
        ]


class OperationLog(_Decoding):
    """For each key, the *chain* of steps that led to its current record. At the size limits the oldest steps are dropped.

    Overwriting a key needs no notification: the chain then simply no longer ends at the key's stamp.
    """

    __slots__ = ("_by_key", "_sizes", "_snapshot_clock", "_used_bytes")

    def __init__(self) -> None:
        # The most recently changed key is last.
        self._by_key: OrderedDict[bytes, deque[Delta]] = OrderedDict()
        self._sizes: dict[bytes, int] = {}
        self._used_bytes = self._snapshot_clock = 0

    def __len__(self) -> int:
        return len(self._by_key)

    def __sizeof__(self) -> int:
        return self._used_bytes

    def note(self, key: bytes, follows: int, stamp: int, command: Sequence[bytes]) -> None:
        """Append a change.

        ``follows`` is the key's previous stamp. ``command`` reproduces the change on any replica; it is empty if only the deadline
        changed.
        """
        self.note_encoded(key, follows, stamp, encoded_command(command))

    def note_encoded(self, key: bytes, follows: int, stamp: int, commands: bytes) -> None:
        """Like `note`, for any number of commands in RESP."""
        chain = self._by_key.get(key)
        if chain is not None and chain[-1][1] != follows:
            self._drop(key, len(chain))
        chain = self._by_key.setdefault(key, deque())
        self._by_key.move_to_end(key)
        chain.append((follows, stamp, commands))
        self._sizes[key] = self._sizes.get(key, 0) + len(commands) + OPERATION_LOG_STEP_BYTES
        self._used_bytes += len(commands) + OPERATION_LOG_STEP_BYTES
        while chain and (self._sizes[key] > OPERATION_LOG_KEY_MAX_BYTES or len(chain) > OPERATION_LOG_KEY_MAX_COUNT):
            self._drop(key, 1)
        while self._used_bytes > OPERATION_LOG_MAX_BYTES:
            self.trim()

    def trim(self) -> None:
        """Drop the older half of the steps of the least recently changed key. The log must not be empty."""
        # Only half: if many keys are busy, even the least recent one has steps that were not sent yet.
        oldest, chain = next(iter(self._by_key.items()))
        self._drop(oldest, (len(chain) + 1) // 2)

    def note_snapshot(self, stamp: int) -> None:
        """Record that a snapshot was taken, whose records have at most the clock of this stamp."""
        self._snapshot_clock = stamp >> ORIGIN_BITS

    def leads_to(self, key: bytes, stamp: int) -> bool:
        """Return True if the key's last logged change has this stamp."""
        chain = self._by_key.get(key)
        return chain is not None and chain[-1][1] == stamp

    def keys(self) -> KeysView[bytes]:
        """Return the keys that have a chain."""
        return self._by_key.keys()

    def versions(self, key: bytes, stamp: int) -> list[int]:
        """Return the stamps from which logged steps lead to this one, oldest first."""
        return [before for before, _, _ in self._by_key[key]] if self.leads_to(key, stamp) else []

    def commands_since(self, key: bytes, follows: int, stamp: int) -> bytes | None:
        """Return the commands between two stamps of a key in RESP, or None if some are no longer logged."""
        steps = self.deltas(key, follows, stamp, merged=False)
        return None if steps is None else b"".join([commands for _, _, commands in steps])

    def deltas(self, key: bytes, follows: int, stamp: int, *, merged: bool) -> list[Delta] | None:
        """Return the steps between two stamps of a key, or None if some are no longer logged.

        With ``merged``, consecutive steps become one, unless a snapshot may have the value as it was between them.
        """
        if not self.leads_to(key, stamp):
            return None
        steps: list[Delta] = []
        for each in reversed(self._by_key[key]):
            steps.append(each)
            if each[0] == follows:
                break
        else:
            return None
        steps.reverse()
        for index, (before, after, _) in enumerate(steps) if merged else ():
            if after >> ORIGIN_BITS > self._snapshot_clock:
                return [*steps[:index], (before, stamp, b"".join([commands for _, _, commands in steps[index:]]))]
        return steps

    def clear(self) -> None:
        """Drop all entries."""
        self._by_key.clear()
        self._sizes.clear()
        self._used_bytes = 0

    def _drop(self, key: bytes, count: int) -> None:
        """Drop a key's oldest steps."""
        chain = self._by_key[key]
        size = sum([len(chain.popleft()[2]) + OPERATION_LOG_STEP_BYTES for _ in range(count)])
        self._sizes[key] -= size
        self._used_bytes -= size
        if not chain:
            del self._by_key[key], self._sizes[key]


if COMPILED:
    from hypercache.core import _compiled

    class _CompiledOperationLog(_compiled.OperationLog, _Decoding):
        __slots__ = ()


def new_operation_log() -> OperationLog:
    """Return an empty operation log, compiled if the core is available."""
    log: Any = _CompiledOperationLog() if COMPILED else OperationLog()
    return log  # type: ignore[no-any-return]


def encoded_command(command: Sequence[bytes]) -> bytes:
    """Encode a command in RESP. An empty one has no bytes."""
    if not command:
        return b""
    return b"*%d\r\n" % len(command) + b"".join([b"$%d\r\n%b\r\n" % (len(argument), argument) for argument in command])


def _decoded(commands: bytes) -> list[tuple[bytes, ...]]:
    """Split valid RESP into its commands."""
    found: list[list[bytes]] = []
    pos = 0
    while pos < len(commands):
        end = commands.index(b"\n", pos) + 1
        if commands.startswith(b"*", pos):
            found.append([])
            pos = end
        else:
            pos = end + int(commands[pos + 1 : end]) + 2
            found[-1].append(commands[end : pos - 2])
    return [tuple(each) for each in found if each]
