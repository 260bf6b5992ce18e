"""Copies keys again whose changes the target may not have, while following a server.

That happens if the target lacks a command, refuses it, or fails before it has confirmed it. Such a key is *stale*, and so is every
key that a later command names together with it. Stale keys are read from the source in one transaction with its replication offset,
and written to the target when the stream has reached exactly that offset.

Pipelines of DUMP commands are limited in size, because the source counts its output buffers toward ``maxmemory``.
"""

import time
from collections import deque
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from hypercache.errors import TransferError
from hypercache.slots import slot_of
from hypercache.transfer._limits import RECOPY_MAX_COUNT
from hypercache.transfer.checkpoint import StartOverError
from hypercache.transfer.connection import ConnectionLostError, ReplyError, pack, parse_info
from hypercache.transfer.documents import TextReads
from hypercache.transfer.psync.slot_filter import slot_of_command
from hypercache.transfer.replay import WITHOUT_KEYS, other_databases
from hypercache.transfer.retry import check_available
from hypercache.transfer.scan import BatchLimit, DeadlineReader

if TYPE_CHECKING:
    from collections.abc import Collection, Container, Iterable

    from hypercache.transfer.connection import Connection
    from hypercache.transfer.loader import Loader
    from hypercache.transfer.replay import Change, Command

_SCRIPTS: Final = frozenset((b"EVAL", b"EVALSHA"))
"""Before version 5, Redis replicates scripts instead of their effects. They may use keys that they do not name."""
_MOVING: Final = ("MOVED", "ASK", "TRYAGAIN")
_PAUSE_SECONDS: Final = 0.1
"""The time between attempts to read keys, if none of them could be read."""


class _Copy(NamedTuple):
    offset: int  # the source's replication offset when the key was read
    database: int
    key: bytes
    deadline: int
    dump: bytes | None  # None if the key did not exist


class Recopier:
    """Tracks stale keys. Call `read` and `write` whenever the stream has advanced, and never let it pass `due_offset`."""

    def __init__(self, loader: Loader, *, in_cluster: bool = False) -> None:
        self._loader = loader
        self._in_cluster = in_cluster
        self._suspects: list[Change] = []  # commands whose keys are stale, until the source has named those keys
        self._names: set[bytes] = set()  # a superset of the stale keys' names
        self._stale: dict[tuple[int, bytes], None] = {}
        self._copies: deque[_Copy] = deque()  # ordered by offset
        self._unconfirmed: list[tuple[int, bytes]] = []  # keys whose copies have been written
        self._limit = BatchLimit()
        self._paused_until = 0.0
        self.text_reads = TextReads()

    @property
    def count(self) -> int:
        """About how many keys are stale."""
        return len(self._suspects) + len(self._stale)

    @property
    def due_offset(self) -> int | None:
        """The offset at which the next copy must be written."""
        return self._copies[0].offset if self._copies else None

    def observe(self, database: int, command: Command, reply: Any) -> None:
        """Check the target's reply to a command that succeeded at the source."""
        if isinstance(reply, ReplyError) or (self._names and self._may_read_stale_key(command)):
            self.distrust([(database, command)])

    def distrust(self, changes: Iterable[Change]) -> None:
        """Mark the keys of commands as stale. Raises StartOverError for a command that does not name what it changes."""
        for database, command in changes:
            if command[0] in WITHOUT_KEYS or command[0] in _SCRIPTS:
                raise StartOverError(f"the result of the source's {command[0].decode()} at the target is unknown")
            self._suspects.append((database, command))
            self._names.update(command[1:])

    def mark(self, keys: Collection[tuple[int, bytes]]) -> None:
        """Mark keys, each with its database, as stale. Raises StartOverError if there are too many."""
        self._stale.update(dict.fromkeys(keys))
        self._names.update(key for _, key in keys)
        self._check_count()

    def remove(self, slots: Container[int]) -> tuple[list[tuple[int, bytes]], list[Change]]:
        """Stop copying the keys of some slots. Return those that may be stale, and the commands whose keys are."""
        keys = [each for each in (*self._stale, *self._unconfirmed) if slot_of(each[1]) in slots]
        suspects = [each for each in self._suspects if slot_of_command(each[1]) in slots]
        for each in keys:
            self._stale.pop(each, None)
        self._unconfirmed = [each for each in self._unconfirmed if slot_of(each[1]) not in slots]
        self._suspects = [each for each in self._suspects if slot_of_command(each[1]) not in slots]
        self._copies = deque(each for each in self._copies if slot_of(each.key) not in slots)
        return keys, suspects

    def on_fault(self, loader: Loader) -> None:
        """Treat the unconfirmed copies as lost, and continue with a new loader."""
        self._loader = loader
        self._stale.update(dict.fromkeys(self._unconfirmed))
        self._names.update(key for _, key in self._unconfirmed)
        self._unconfirmed = []

    def on_confirmed(self) -> None:
        """Record that the target has all copies that were written."""
        self._unconfirmed = []

    def drop_copies(self) -> None:
        """Forget the copies that are not written yet, because the source's history has changed."""
        self._copies.clear()

    def step(self, source: Connection, offset: int) -> None:
        """Read and write copies until none is due at ``offset``."""
        self.read(source)
        while self.due_offset == offset:
            self.write(offset)
            self.read(source)

    def read(self, source: Connection, replication_id: str | None = None) -> None:
        """Read the next stale keys, unless copies are waiting. Copies from another history than the given one are dropped."""
        self._find_keys(source)
        if self._copies or not self._stale or time.monotonic() < self._paused_until:
            return
        # A transaction of a Redis Cluster is limited to one slot and one database.
        groups: dict[tuple[int, int], list[bytes]] = {}
        for database, key in islice(self._stale, self._limit.count):
            groups.setdefault((database, slot_of(key) if self._in_cluster else 0), []).append(key)
        self.text_reads.prepare(source)
        deadlines, requests = DeadlineReader(source), []
        for (database, _), keys in groups.items():
            reads = [pack(self.text_reads.command((database, key)), key) + deadlines.request(key) for key in keys]
            requests += [pack(b"SELECT", database), pack(b"MULTI"), pack(b"INFO", b"replication"), *reads, pack(b"EXEC")]
        source.send(b"".join(requests))
        for (database, _), keys in groups.items():
            replies = source.replies(2 * len(keys) + 4)
            if self._in_cluster and any(isinstance(each, ReplyError) and str(each).startswith(_MOVING) for each in replies):
                self._postpone(database, keys)
                continue
            results = _checked(source, replies)[-1]
            _checked(source, results[::2])
            info = parse_info(results[0])
            if replication_id in (None, info.get("master_replid", replication_id)):
                for key, reply, ttl in zip(keys, results[1::2], results[2::2], strict=True):
                    is_final, dump = self.text_reads.take((database, key), reply)
                    if not is_final:
                        continue
                    _checked(source, [dump])
                    self._copies.append(_Copy(int(info["master_repl_offset"]), database, key, deadlines.deadline(ttl), dump))
        self._limit.record(each.dump for each in self._copies)
        if not self._copies:
            self._paused_until = time.monotonic() + _PAUSE_SECONDS

    def write(self, offset: int) -> None:
        """Write the copies that are due at ``offset``. It is safe to repeat after a fault."""
        # Each change of the database takes a round trip.
        due = sorted(takewhile(lambda copy: copy.offset == offset, self._copies), key=lambda copy: copy.database)
        loader, counts = self._loader, self._loader.report.counts
        keys_before = counts["keys"]
        try:
            for copy in due:
                loader.select(copy.database)
                if copy.dump is None:
                    # Only an existing key leaves a tombstone, without which a failed node could bring its version back.
                    loader.add(pack(b"SET", copy.key, b"", b"PXAT", 1))
                else:
                    loader.restore(copy.key, copy.deadline, copy.dump)
            loader.flush()
            for copy in due:
                if copy.dump is None:
                    loader.select(copy.database)
                    loader.add(pack(b"DEL", copy.key))
            loader.flush()
        finally:
            counts["keys"] = keys_before
        for copy in due:
            self._copies.popleft()
            del self._stale[copy.database, copy.key]
            self._unconfirmed.append((copy.database, copy.key))
        counts["keys copied again"] += len(due)
        self._trim_names()

    def _postpone(self, database: int, keys: list[bytes]) -> None:
        """Let the other keys go first. These can be read when their slot has stopped moving."""
        for key in keys:
            self._stale[database, key] = self._stale.pop((database, key))

    def _may_read_stale_key(self, command: Command) -> bool:
        return command[0] in (b"SORT", b"SWAPDB", *_SCRIPTS) or (
            command[0] not in WITHOUT_KEYS and not self._names.isdisjoint(command[1:])
        )

    def _find_keys(self, source: Connection) -> None:
        suspects = self._suspects
        if not suspects:
            return
        source.send(b"".join([pack(b"COMMAND", b"GETKEYS", *command) for _, command in suspects]))
        for (database, command), keys in zip(suspects, source.replies(len(suspects)), strict=True):
            if isinstance(keys, ReplyError) and str(keys).startswith("ERR"):
                self._loader.report.omit("a command with unknown keys may not have been applied", command[0])
                continue
            _checked(source, [keys])
            self._stale.update(((number, key), None) for number in (database, *other_databases(command)) for key in keys)
        self._suspects = []
        self._trim_names()
        self._check_count()

    def _check_count(self) -> None:
        if len(self._stale) > RECOPY_MAX_COUNT:
            raise StartOverError(f"over {RECOPY_MAX_COUNT:,} keys must be copied again")

    def _trim_names(self) -> None:
        if not self._suspects and len(self._names) > 2 * len(self._stale):
            self._names = {key for _, key in self._stale}


def _checked(source: Connection, replies: list[Any]) -> list[Any]:
    """Return the replies, unless one is an error."""
    for reply in replies:
        if isinstance(reply, ReplyError):
            check_available(source, reply)
            text = f"{source.name} refused to read a key that must be copied again: {reply}"
            raise ConnectionLostError(text, source) if str(reply).startswith(("MOVED", "ASK")) else TransferError(text)
    return replies
