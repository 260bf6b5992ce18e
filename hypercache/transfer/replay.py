"""Applies the commands of an AOF or a replication stream to the target."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import TransferError
from hypercache.transfer.connection import ReplyError, pack
from hypercache.transfer.loader import check_fatal

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.transfer.loader import Loader

Command = list[bytes]

_IGNORED: Final = frozenset((b"PING", b"REPLCONF", b"PUBLISH", b"SPUBLISH"))
WHOLE_DATABASES: Final = frozenset((b"FLUSHALL", b"FLUSHDB", b"SWAPDB"))
"""Commands that would also affect the keys that the target had before a merge."""
_WITHOUT_KEYS: Final = frozenset((b"FLUSHDB", b"SWAPDB", b"FUNCTION", b"SCRIPT"))


class Replayer:
    """Runs commands in order. The commands of a transaction are held back until its EXEC, and then run one by one.

    ``on_reply`` is called with the database, each command (its name in upper case) and its reply.
    """

    def __init__(self, loader: Loader, on_reply: Callable[[int, Command, Any], None]) -> None:
        self._loader = loader
        self._on_reply = on_reply
        self._batch: list[Command] = []
        self.transaction: list[Command] | None = None  # the commands after an open MULTI
        self.database = 0

    def run(self, commands: Iterable[Command]) -> None:
        """Run commands and wait for their replies."""
        for command in commands:
            name = command[0] = command[0].upper()
            if name == b"MULTI":
                self.transaction = []
            elif name == b"EXEC":
                queued, self.transaction = self.transaction or [], None
                for each in queued:
                    self._add(each)
            elif self.transaction is not None:
                self.transaction.append(command)
            else:
                self._add(command)
        self._send()

    def _add(self, command: Command) -> None:
        name = command[0]
        if name == b"SELECT":
            self._send()
            self.database = int(command[1])
        elif name == b"FLUSHALL":
            # FLUSHALL would also empty the target's named stores.
            self._send()
            for number in sorted(self._loader.databases):
                self._loader.select(number)
                self._loader.target.call("FLUSHDB")
        elif name not in _IGNORED:
            if name in (b"MOVE", b"COPY", b"SWAPDB"):
                self._loader.databases.update(other_databases(command))
            self._batch.append(command)

    def _send(self) -> None:
        batch, self._batch = self._batch, []
        if not batch:
            return
        loader, target = self._loader, self._loader.target
        loader.select(self.database)
        loader.flush()
        target.send(b"".join([pack(*command) for command in batch]))
        for command, reply in zip(batch, target.replies(len(batch)), strict=True):
            if isinstance(reply, ReplyError):
                check_fatal(target, reply)
                if command[0] in _WITHOUT_KEYS:
                    raise TransferError(f"{target.name} refused the source's {command[0].decode()}: {reply}")
            self._on_reply(self.database, command, reply)
        loader.report.counts["commands"] += len(batch)


def other_databases(command: Command) -> list[int]:
    """Return the databases that MOVE, COPY or SWAPDB names."""
    name = command[0]
    if name == b"COPY":
        return [int(command[i + 1]) for i in range(3, len(command) - 1) if command[i].upper() == b"DB"]
    return [int(each) for each in {b"MOVE": command[2:], b"SWAPDB": command[1:]}.get(name, [])]
