"""Log of recent commands on large values. A replica or a disk log that has an earlier version needs only these commands (a delta).

The first change to a new string of up to 256 KiB is sent in full, because the compiled sender records no base for it. The logs of
all stores together are limited to 32 MiB, and do not count towards ``maxmemory``.
"""

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.core import _compiled
from hypercache.limits import OPERATION_LOG_STEP_BYTES

if TYPE_CHECKING:
    from collections.abc import Sequence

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


class OperationLog(_compiled.OperationLog):
    """The compiled log, with methods that decode its commands. Replication and persistence use the encoded commands."""

    __slots__ = ()

    def begin_at(self, key: bytes, stamp: int) -> None:
        """Log all changes after a key's current version. A new deadline is noted only for a key that is in the log."""
        if not self.leads_to(key, stamp):
            self.note(key, _NO_STAMP, stamp, ())

    def since(self, key: bytes, follows: int, stamp: int) -> list[tuple[bytes, ...]] | None:
        """Return the commands between two stamps of a key, or None if some are no longer logged."""
        commands = self.commands_since(key, follows, stamp)
        return None if commands is None else _decoded(commands)

    def steps(self, key: bytes, follows: int, stamp: int) -> list[LoggedOperation] | None:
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
