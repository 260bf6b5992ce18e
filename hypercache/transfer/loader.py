"""Writes keys into the target cluster with pipelined commands."""

import hashlib
import itertools
import time
from functools import cache
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import TransferError
from hypercache.limits import TRANSFER_BATCH_BYTES, VALUE_MAX_BYTES
from hypercache.slots import SLOTS, slot_of
from hypercache.transfer._limits import RECOPY_MAX_COUNT, RESTORE_PART_BYTES, RESTORE_PART_TTL_SECONDS
from hypercache.transfer.connection import CommandParser, ReplyError, pack
from hypercache.transfer.documents import is_binary_document
from hypercache.transfer.left_out import importable, report_field
from hypercache.transfer.rdb_file import (
    Database,
    Key,
    KeyCommands,
    Library,
    Unsupported,
    unsupported_module,
)
from hypercache.transfer.retry import TEMPORARY, attempts, call
from hypercache.values import rdb
from hypercache.values.rdb_modules import encode_module_value, foreign_type

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.transfer.connection import Connection
    from hypercache.transfer.rdb_file import Entry
    from hypercache.transfer.report import Report

_FATAL: Final = {
    "OOM": "raise memory.maxmemory",
    "NOPERM": "use a user with all permissions",
    "MISCONF": "free disk space",
    "MOVED": "use the plain client port of a node, or a proxy",
    "READONLY": "see that node's log",
}
_RESTORE_PARTS: Final = b"HYPERCACHE.RESTOREPARTS"
_NO_CONVERTER: Final = "ERR Bad data format"
"""The reply to RESTORE for a module type that no plug-in converts. The error of a converter has a reason after it."""
_HEAD_BYTES: Final = 64
_UPLOADS_MAX_COUNT: Final = 3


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
    if str(error).startswith("READONLY this cluster is "):
        raise TransferError(f"{target.name} refused a write: {error}")
    advice = _FATAL.get(str(error).partition(" ")[0])
    if advice is not None:
        raise TransferError(f"{target.name} refused a write: {error}; {advice}, and run the command again")


def _argument_max(server: Connection) -> int:
    """Return the size of the largest argument that a server accepts. For a larger one it closes the connection."""
    limits = []
    for parameter, divisor in (("proto-max-bulk-len", 1), ("client-query-buffer-limit", 2)):
        reply = server.attempt("CONFIG", "GET", parameter)
        limits.append(int(reply[1]) // divisor if isinstance(reply, list) and reply else VALUE_MAX_BYTES)
    return min(limits)


@cache
def _hash_tags() -> dict[int, bytes]:
    """Return a hash tag for each slot. A key with braces could not serve as its own."""
    tags: dict[int, bytes] = {}
    numbers = itertools.count()
    while len(tags) < SLOTS:
        tag = b"{%d}" % next(numbers)
        tags.setdefault(slot_of(tag), tag)
    return tags


def _part_names(key: bytes, count: int, salt: bytes = b"") -> list[bytes]:
    """Return temporary keys in a key's slot. A second run uses the same ones, and so removes those that the first has left."""
    digest = hashlib.blake2b(key, digest_size=8, salt=salt).hexdigest().encode()
    return [b"hypercache-part:%b:%b:%d" % (_hash_tags()[slot_of(key)], digest, i) for i in range(count)]


class Loader:
    """Loads entries. One batch is in flight while the next is encoded. Call `flush` before using the connection directly.

    Args:
        shift_ms: added to each deadline.
    """

    def __init__(self, target: Connection, report: Report, shift_ms: int = 0) -> None:
        self.target = target
        self.report = report
        self.shift_ms = shift_ms
        self.part_salt = b""  # separates the temporary keys of loaders that write the same key in parallel
        self.replaces = True  # whether existing keys are overwritten
        self.keeps_expired = False  # whether `restore` writes expired keys too, for import mode
        self.selected: int | str | None = None
        self.databases: set[int] = set()  # those that have been selected
        # If it is a set, it collects the database and the name of each JSON document whose encoding the target cannot read.
        self.refused_documents: set[tuple[int, bytes]] | None = None
        self._batch: list[bytes] = []
        self._batch_count = self._batch_bytes = 0
        self._sent = b"", 0
        self._converted: dict[str, bool] = {}  # by module type: whether the target converts it
        self._argument_max = _argument_max(target)
        self._part_bytes = min(self._argument_max, RESTORE_PART_BYTES)

    def require_empty(self, stores: list[int | str]) -> None:
        """Raise TransferError if one of the stores has keys."""
        for store in stores:
            if count := self.key_count(store):
                name = f"database {store}" if isinstance(store, int) else f"store {store}"
                raise TransferError(
                    f"{name} of {self.target.name} has {count:,} keys; pass --merge to overwrite keys of the same name"
                )

    def is_empty(self, store: int | str) -> bool:
        """Select a store, and return whether it has no keys."""
        self.select(store)
        return not self.target.call("DBSIZE")

    def key_count(self, store: int | str) -> int:
        """Return the number of keys in a store. It does not count as selected."""
        self.flush()
        self.selected = None
        call(self.target, "SELECT", store)
        return int(call(self.target, "DBSIZE"))

    def total_key_count(self) -> int:
        """Return the number of keys in all databases."""
        return sum(map(self.key_count, databases_of(self.target)))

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
        """Write an entry of an RDB file. Auxiliary fields write nothing."""
        if isinstance(entry, Key):
            self.restore(entry.name, entry.deadline and entry.deadline + self.shift_ms, entry.dump(), entry.tags)
        elif isinstance(entry, KeyCommands):
            self.report.counts.update({"keys": entry.count, "expired keys": entry.expired})
            if len(entry.commands) <= self._part_bytes:
                self.add(entry.commands, entry.count)
            else:
                for command in CommandParser().parse(entry.commands):
                    self._write(*command)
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
        else:
            report_field(entry, self.report)

    def restore(self, key: bytes, deadline: int, dump: bytes, tags: Sequence[bytes] = ()) -> None:
        """Write a key from its DUMP payload, unless it has expired."""
        if deadline and deadline <= now_ms() and not self.keeps_expired:
            self.report.counts["expired keys"] += 1
            return
        if not (dump := importable(key, dump, self.report)):
            return
        if (module := foreign_type(dump)) and not self._converts(module, key):
            self.report.omit(unsupported_module(module), key)
            return
        self.report.counts["keys"] += 1
        options = [*([b"ABSTTL"] if deadline else []), *([b"TAGS", b"%d" % len(tags), *tags] if tags else [])]
        self._write(b"RESTORE", key, b"%d" % deadline, dump, *self._replacing, *options)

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

    @property
    def _replacing(self) -> list[bytes]:
        return [b"REPLACE"] if self.replaces else []

    def _write(self, name: bytes, key: bytes, *arguments: bytes) -> None:
        """Write a key with RESTORE or ``SET key value [PXAT deadline] [NX]``, in parts if it is large."""
        if len(key) > self._argument_max:
            self._omit("the key is longer than resp.value_max", key)
        elif (size := max(map(len, arguments))) > self._part_bytes and self._accepts_parts(key):
            if name == b"SET":
                value, *options = arguments
                dump = Key(key, 0, b"".join(rdb.encode_value(value)), rdb.VERSION).dump()
                arguments = options[1] if b"PXAT" in options else b"0", dump, *self._replacing, b"ABSTTL"
            self._restore_in_parts(key, *arguments)
        elif size > self._argument_max:
            self._omit("the value is larger than the target's proto-max-bulk-len", key)
        else:
            self.add(pack(name, key, *arguments))

    def _converts(self, module: str, key: bytes) -> bool:
        """Ask the target, once, whether a plug-in converts a module type. That avoids sending values that it would refuse."""
        if module not in self._converted:
            self.flush()
            # Every server refuses this, because it lacks the end tag.
            probe = Key(key, 0, b"".join(encode_module_value(module, 0, ())[:-1]), rdb.VERSION).dump()
            self._converted[module] = str(self._run(b"RESTORE", key[: self._argument_max], 0, probe, b"REPLACE")) != _NO_CONVERTER
        return self._converted[module]

    def _accepts_parts(self, key: bytes) -> bool:
        self.flush()
        # Redis lacks the command. HyperCache refuses this call, because the part is the key itself.
        return not str(self.target.attempt(_RESTORE_PARTS, key, 0, b"", 1, key)).startswith("ERR unknown")

    def _restore_in_parts(self, key: bytes, deadline: bytes, dump: bytes, *options: bytes) -> None:
        """Store a payload in temporary keys, and replace them by the key in one command."""
        offsets = range(_HEAD_BYTES, len(dump), self._part_bytes)
        names = _part_names(key, len(offsets), self.part_salt)

        def upload() -> Any:
            for name, offset in zip(names, offsets, strict=True):
                reply = self._run(b"SET", name, dump[offset : offset + self._part_bytes], b"EX", RESTORE_PART_TTL_SECONDS)
                if isinstance(reply, ReplyError):
                    return reply
            return self._run(_RESTORE_PARTS, key, deadline, dump[:_HEAD_BYTES], len(names), *names, *options)

        # Parts may be evicted, lost in a failover, or consumed by an attempt whose outcome was unknown.
        for _ in range(_UPLOADS_MAX_COUNT):
            if not str(reply := upload()).startswith("NOPART"):
                break
        if isinstance(reply, ReplyError):
            self._run(b"DEL", *names)
            check_fatal(self.target, reply)
            self._on_refusal(key, dump, reply)

    def _run(self, *command: bytes | int) -> Any:
        """Run a command until its reply is not a temporary error."""
        for _ in attempts():
            reply = self.target.attempt(*command)
            if not (isinstance(reply, ReplyError) and str(reply).startswith(TEMPORARY)):
                return reply
        raise self._still_refused(reply)

    def _still_refused(self, error: ReplyError) -> TransferError:
        return TransferError(f"{self.target.name} keeps refusing writes: {error}; see hypercache status")

    def _on_refusal(self, key: bytes, dump: bytes, error: ReplyError) -> None:
        refused = self.refused_documents
        if str(error).startswith("BUSYKEY"):
            self._count_kept(1)
        # Half of the limit remains for the keys that become stale for other reasons.
        elif refused is not None and len(refused) < RECOPY_MAX_COUNT // 2 and is_binary_document(dump):
            refused.add((int(self.selected or 0), key))
        else:
            self._omit(f"refused: {error}", key)

    def _count_kept(self, count: int) -> None:
        self.report.counts.update({"keys": -count, "newer keys kept": count})

    def _omit(self, reason: str, key: bytes) -> None:
        self.report.counts["keys"] -= 1
        self.report.omit(reason, key)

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
        if not self.replaces and (kept := replies.count(None)):
            self._count_kept(kept)
        if ReplyError not in set(map(type, replies)):
            return []
        temporary = []
        for command, reply in zip(CommandParser().parse(commands), replies, strict=True):
            if isinstance(reply, ReplyError):
                check_fatal(self.target, reply)
                if str(reply).startswith(TEMPORARY):
                    temporary.append((command, reply))
                else:
                    self._on_refusal(command[1], command[3] if command[0] == b"RESTORE" else b"", reply)
        return temporary

    def _retry(self, failed: list[tuple[list[bytes], ReplyError]]) -> None:
        for _ in attempts():
            commands = b"".join([pack(*command) for command, _ in failed])
            self.target.send(commands)
            failed = self._failures(commands, self.target.replies(len(failed)))
            if not failed:
                return
        raise self._still_refused(failed[0][1])
