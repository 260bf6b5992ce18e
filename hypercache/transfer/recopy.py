"""Copies keys again whose changes the target could not reproduce while following a server.

That happens if the target lacks a command, refuses it, or has expired a key before the command that extends its TTL arrived. Such
a key is *stale*, and so is every key that a later command names together with it. Stale keys are read from the source in one
transaction with its replication offset, and written to the target when the stream has reached exactly that offset.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import TransferError
from hypercache.limits import RECOPY_BATCH_COUNT, RECOPY_MAX_COUNT
from hypercache.transfer.connection import ReplyError, pack, parse_info
from hypercache.transfer.replay import other_databases
from hypercache.transfer.scan import DeadlineReader

if TYPE_CHECKING:
    from hypercache.transfer.connection import Connection
    from hypercache.transfer.loader import Loader
    from hypercache.transfer.replay import Command

_KEY_TTL: Final = frozenset((b"PEXPIREAT", b"PERSIST"))
_FIELD_TTL: Final = frozenset((b"HPEXPIREAT", b"HPERSIST"))
_NEEDS_KEY: Final = frozenset((b"SET", b"LMOVE", b"RPOPLPUSH", b"SMOVE", b"COPY", b"MOVE"))
"""Commands that reply with nil or 0, and write nothing, if a key is missing. The source sends them only if they did write."""


class Recopier:
    """Tracks stale keys. `step` must be called whenever the stream has advanced."""

    def __init__(self, loader: Loader) -> None:
        self._loader = loader
        self._suspects: list[tuple[int, Command]] = []  # commands whose keys are stale, until the source has named those keys
        self._names: set[bytes] = set()  # a superset of the stale keys' names
        self._stale: dict[tuple[int, bytes], None] = {}
        self._copies: list[tuple[int, bytes, int, bytes | None]] = []  # database, key, deadline, dump
        self._backlog_end: int | None = None  # the source's offset when the snapshot had been loaded
        self._is_in_backlog = True
        self.due_offset: int | None = None  # the offset at which the copies were read

    @property
    def count(self) -> int:
        """About how many keys are stale."""
        return len(self._suspects) + len(self._stale)

    def source_is_at(self, offset: int) -> None:
        """Record the source's current offset."""
        if self._backlog_end is None:
            self._backlog_end = offset

    def observe(self, database: int, command: Command, reply: Any) -> None:
        """Check the target's reply to a command that succeeded at the source."""
        name = command[0]
        if (
            isinstance(reply, ReplyError)
            # In the backlog, a key may have expired here and been partly recreated before its TTL is extended.
            or (name in _KEY_TTL and (reply == 0 or self._is_in_backlog))
            or (name in _NEEDS_KEY and not reply)
            or (name in _FIELD_TTL and -2 in reply)
            or (self._names and not self._names.isdisjoint(command[1:]))
        ):
            self._suspects.append((database, command))
            self._names.update(command[1:])
        elif name == b"SWAPDB" and self.count:
            raise TransferError("the source ran SWAPDB while keys were being copied again; flush the target and import again")

    def step(self, source: Connection, offset: int) -> None:
        """Write the copies if they are due at ``offset``, and read the next ones."""
        self._is_in_backlog = self._backlog_end is None or offset < self._backlog_end
        self._find_keys(source)
        while self.due_offset == offset or (self.due_offset is None and self._stale):
            if self.due_offset is None:
                self._read(source)
            else:
                self._write()

    def _find_keys(self, source: Connection) -> None:
        suspects = self._suspects
        if not suspects:
            return
        source.send(b"".join([pack(b"COMMAND", b"GETKEYS", *command) for _, command in suspects]))
        for (database, command), keys in zip(suspects, source.replies(len(suspects)), strict=True):
            if isinstance(keys, ReplyError):
                self._loader.report.omit("a command without keys was refused", command[0])
                continue
            self._stale.update(((number, key), None) for number in (database, *other_databases(command)) for key in keys)
        self._suspects = []
        if len(self._names) > 2 * len(self._stale):
            self._names = {key for _, key in self._stale}
        if len(self._stale) > RECOPY_MAX_COUNT:
            raise TransferError(f"over {RECOPY_MAX_COUNT:,} keys must be copied again; import when the source is less busy")

    def _read(self, source: Connection) -> None:
        keys, deadlines = list(islice(self._stale, RECOPY_BATCH_COUNT)), DeadlineReader(source)
        reads = [pack(b"SELECT", database) + pack(b"DUMP", key) + deadlines.request(key) for database, key in keys]
        source.send(b"".join([pack(b"MULTI"), pack(b"INFO", b"replication"), *reads, pack(b"EXEC")]))
        replies = source.replies(3 * len(keys) + 3)
        results = replies[-1]
        refusal = next(
            (each for each in (*replies, *(results if isinstance(results, list) else ())) if isinstance(each, ReplyError)), None
        )
        if refusal is not None:
            raise TransferError(f"{source.name} refused to read a key that must be copied again: {refusal}")
        self.due_offset = int(parse_info(results[0])["master_repl_offset"])
        for (database, key), dump, ttl in zip(keys, results[2::3], results[3::3], strict=True):
            self._copies.append((database, key, deadlines.deadline(ttl), dump))

    def _write(self) -> None:
        loader, counts = self._loader, self._loader.report.counts
        keys_before = counts["keys"]
        for database, key, deadline, dump in sorted(self._copies, key=lambda copy: copy[0]):
            loader.select(database)
            loader.add(pack(b"DEL", key) if dump is None else pack(b"RESTORE", key, deadline, dump, b"REPLACE", b"ABSTTL"))
            del self._stale[database, key]
        loader.flush()
        counts["keys"] = keys_before
        counts["keys copied again"] += len(self._copies)
        self._copies, self.due_offset = [], None
        if not self._stale:
            self._names.clear()
