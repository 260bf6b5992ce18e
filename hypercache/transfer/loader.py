"""Writes keys into the target cluster with pipelined commands."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final

from hypercache.backoff import Backoff
from hypercache.errors import TransferError
from hypercache.limits import TRANSFER_BATCH_BYTES, TRANSFER_RETRY_SECONDS
from hypercache.transfer.connection import CommandParser, ReplyError, pack
from hypercache.transfer.rdb_file import Database, Key, Library, Strings, Unsupported

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.transfer.connection import Connection
    from hypercache.transfer.rdb_file import Entry
    from hypercache.transfer.report import Report

_TEMPORARY: Final = ("TRYAGAIN", "CLUSTERDOWN", "BUSY ", "LOADING", "UNKNOWN ")
_FATAL: Final = {
    "OOM": "raise memory.maxmemory",
    "NOPERM": "use a user with all permissions",
    "MISCONF": "free disk space",
    "MOVED": "use the plain client port of a node with cluster.routing = forward, or a proxy",
    "READONLY": "see that node's log",
}
_BACKOFF: Final = Backoff(0.05, 2.0)


def now_ms() -> int:
    """Return the Unix time in milliseconds."""
    return time.time_ns() // 1_000_000


def databases_of(server: Connection) -> range:
    """Return a server's database numbers."""
    reply = server.attempt("CONFIG", "GET", "databases")
    if isinstance(reply, list) and reply:
        return range(int(reply[1]))
    # Managed services disable CONFIG.
    return range(max((int(name[2:]) + 1 for name in server.info("keyspace") if name.startswith("db")), default=1))


def check_fatal(target: Connection, error: ReplyError) -> None:
    """Raise TransferError if an error reply means that further writes would fail too."""
    advice = _FATAL.get(str(error).partition(" ")[0])
    if advice is not None:
        raise TransferError(f"{target.name} refused a write: {error}; {advice}, then flush the cluster and run the command again")


class Loader:
    """Loads entries. One batch is in flight while the next is encoded. Call `flush` before using the connection directly.

    Args:
        shift_ms: added to each deadline.
    """

    def __init__(self, target: Connection, report: Report, shift_ms: int = 0) -> None:
        self.target = target
        self.report = report
        self.shift_ms = shift_ms
        self.keeps_expired = False  # whether `restore` writes expired keys too, for import mode
        self.selected: int | str | None = None
        self.databases: set[int] = set()  # those that have been selected
        self._batch: list[bytes] = []
        self._batch_count = self._batch_bytes = 0
        self._sent = b"", 0

    def require_empty(self, stores: list[int | str]) -> None:
        """Raise TransferError if one of the stores has keys."""
        for store in stores:
            self.target.call("SELECT", store)
            if count := self.target.call("DBSIZE"):
                name = f"database {store}" if isinstance(store, int) else f"store {store}"
                raise TransferError(
                    f"{name} of {self.target.name} has {count:,} keys; flush it, or pass --merge to overwrite keys of the same name"
                )
        self.selected = None

    def is_empty(self, store: int | str) -> bool:
        """Select a store, and return whether it has no keys."""
        self.select(store)
        return not self.target.call("DBSIZE")

    def select(self, store: int | str) -> None:
        """Send the following keys to a database or a named store."""
        if store == self.selected:
            return
        self.flush()
        reply = self.target.attempt("SELECT", store)
        if isinstance(reply, ReplyError):
            advice = f"; set resp.databases to at least {store + 1}" if isinstance(store, int) and "range" in str(reply) else ""
            raise TransferError(f"{self.target.name} cannot select {store}: {reply}{advice}")
        self.selected = store
        if isinstance(store, int):
            self.databases.add(store)

    def load(self, entry: Entry) -> None:
        """Write an entry of an RDB file. Auxiliary fields are ignored."""
        if isinstance(entry, Key):
            self.restore(entry.name, entry.deadline and entry.deadline + self.shift_ms, entry.dump(), entry.tags)
        elif isinstance(entry, Strings):
            self.report.counts.update({"keys": entry.count, "expired keys": entry.expired})
            self.add(entry.commands, entry.count)
        elif isinstance(entry, Database):
            self.select(entry.number)
        elif isinstance(entry, Unsupported):
            self.report.omit(entry.reason, entry.name)
        elif isinstance(entry, Library):
            self.flush()
            reply = self.target.attempt("FUNCTION", "LOAD", "REPLACE", entry.code)
            if isinstance(reply, ReplyError):
                self.report.omit(f"a function library was refused: {reply}", entry.code.partition(b"\n")[0])
            else:
                self.report.counts["function libraries"] += 1

    def restore(self, key: bytes, deadline: int, dump: bytes, tags: Sequence[bytes] = ()) -> None:
        """Write a key from its DUMP payload, unless it has expired."""
        if deadline and deadline <= now_ms() and not self.keeps_expired:
            self.report.counts["expired keys"] += 1
            return
        self.report.counts["keys"] += 1
        options = [*([b"ABSTTL"] if deadline else []), *([b"TAGS", b"%d" % len(tags), *tags] if tags else [])]
        self.add(pack(b"RESTORE", key, deadline, dump, b"REPLACE", *options))

    def add(self, commands: bytes, count: int = 1) -> None:
        """Queue encoded commands. Each must be safe to repeat, and have its key as the first argument."""
        self._batch.append(commands)
        self._batch_count += count
        self._batch_bytes += len(commands)
        if self._batch_bytes >= TRANSFER_BATCH_BYTES // 2:
            self._send()

    def flush(self) -> None:
        """Wait until all queued commands have run."""
        self._send()
        self._send()

    def _send(self) -> None:
        """Send the queued commands, then check the replies to the previous batch."""
        previous, count = self._sent
        self._sent = b"".join(self._batch), self._batch_count
        self._batch, self._batch_count, self._batch_bytes = [], 0, 0
        self.target.send(self._sent[0])
        failed = self._failures(previous, self.target.replies(count))
        if failed:
            (current, count), self._sent = self._sent, (b"", 0)
            self._retry(failed + self._failures(current, self.target.replies(count)))

    def _failures(self, commands: bytes, replies: list[Any]) -> list[tuple[list[bytes], ReplyError]]:
        """Report permanent errors, and return the commands that failed temporarily."""
        if ReplyError not in set(map(type, replies)):
            return []
        temporary = []
        for command, reply in zip(CommandParser().parse(commands), replies, strict=True):
            if isinstance(reply, ReplyError):
                check_fatal(self.target, reply)
                if str(reply).startswith(_TEMPORARY):
                    temporary.append((command, reply))
                else:
                    self.report.counts["keys"] -= 1
                    self.report.omit(f"refused: {reply}", command[1])
        return temporary

    def _retry(self, failed: list[tuple[list[bytes], ReplyError]]) -> None:
        give_up_at, retries = time.monotonic() + TRANSFER_RETRY_SECONDS, 0
        while failed:
            if time.monotonic() > give_up_at:
                raise TransferError(f"{self.target.name} keeps refusing writes: {failed[0][1]}; see hypercache status")
            time.sleep(_BACKOFF.delay(retries))
            retries += 1
            commands = b"".join([pack(*command) for command, _ in failed])
            self.target.send(commands)
            failed = self._failures(commands, self.target.replies(len(failed)))
