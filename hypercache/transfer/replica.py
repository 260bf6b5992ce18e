"""Import from a running Redis or Valkey server, by acting as its replica (PSYNC)."""

from __future__ import annotations

import select
import ssl
import time
from typing import TYPE_CHECKING, Final

from hypercache.backoff import Backoff
from hypercache.errors import TransferError
from hypercache.limits import TRANSFER_BATCH_BYTES, TRANSFER_RETRY_SECONDS, TRANSFER_TIMEOUT_SECONDS
from hypercache.transfer.connection import CommandParser, Connection, ConnectionLostError, ReplyError, pack
from hypercache.transfer.loader import Loader, databases_of, now_ms
from hypercache.transfer.rdb_file import Field, Library, RdbReader
from hypercache.transfer.recopy import Recopier
from hypercache.transfer.replay import WHOLE_DATABASES, Replayer
from hypercache.transfer.scan import scan_dumps
from hypercache.values.rdb import restore_libraries

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.transfer.connection import Server
    from hypercache.transfer.report import Report

_VALKEY_RELEASE: Final = "9.1.0"
"""Valkey sends its current RDB format only to replicas that announce a release that reads it."""

_LINE_MAX_BYTES: Final = 1024
_TICK_SECONDS: Final = 0.5
_POLL_SECONDS: Final = 0.1
_BACKOFF: Final = Backoff(0.1, 2.0)


class Replica:
    """Copies a server's data, and optionally follows its changes. Call `close` when done."""

    def __init__(self, server: Server, target: Connection, report: Report) -> None:
        self._server = server
        self._report = report
        self._loader = Loader(target, report)
        self._source = Connection(server)  # for ordinary commands
        self._stream = self._source  # the replication connection, once there is one
        self._recopier = Recopier(self._loader)
        self._replayer = Replayer(self._loader, self._recopier.observe)
        self._parser = CommandParser()
        self._replication_id = b"?"
        self._received_at = 0.0
        self._is_merging = False
        self.offset = -1  # the replication offset up to which the stream has been received

    def close(self) -> None:
        """Close the connections to the source."""
        self._source.socket.close()
        self._stream.socket.close()

    def copy(self, *, merge: bool, follows: bool) -> None:
        """Load a snapshot. If the server refuses replicas and ``follows`` is false, read its keys one by one instead."""
        source, self._is_merging = self._source, merge
        if source.database is not None:
            raise TransferError("all databases are imported; remove the database number from the source's URL")
        self._require_other_data_set()
        if source.info("cluster").get("cluster_enabled") == "1":
            self._report.notes.append("the source is one shard of a Redis Cluster; import the other primaries with --merge")
        if not merge:
            self._loader.require_empty([*databases_of(self._loader.target)])
        self._report.progress("waiting for a snapshot", 0, 0)
        answer = self._request_sync()
        if answer.startswith(b"+FULLRESYNC "):
            _, self._replication_id, offset = answer.split()
            self.offset = int(offset)
            self._load_snapshot(follows=follows)
            return
        refusal = f"{source.name} refused PSYNC ({answer[1:].decode(errors='replace').partition(', with args')[0]})"
        if follows:
            raise TransferError(f"{refusal}; use a user with +psync and +replconf, or stop the writers and import without --follow")
        self._report.notes.append(f"{refusal}, so each key was copied as it was when it was read")
        self._copy_keys()

    def follow(self, on_lag: Callable[[int, int], None], is_stopping: Callable[[], bool]) -> None:
        """Apply the source's changes until ``is_stopping``, and then all that it has made so far.

        ``on_lag`` is called twice per second with the lag in bytes and the number of keys that must still be copied again.
        """
        final_offset, next_tick = None, 0.0
        self._received_at = time.monotonic()
        while final_offset is None or self.offset < final_offset or self._recopier.count:
            try:
                if time.monotonic() >= next_tick:
                    next_tick = time.monotonic() + _TICK_SECONDS
                    self._acknowledge()
                    source_offset = self._source_offset()
                    self._recopier.source_is_at(source_offset)
                    on_lag(max(0, source_offset - self.offset), self._recopier.count)
                if final_offset is None and is_stopping():
                    final_offset = self._source_offset()
                self._recopier.step(self._source, self.offset)
                self._apply(self._receive())
            except ConnectionLostError as error:
                if error.connection is self._loader.target:
                    raise
                self._reconnect(error, is_stopping)
        self._report.notes.append(f"in sync with {self._source.name} at replication offset {self.offset}")

    def _require_other_data_set(self) -> None:
        """Refuse an import into its own source, which would apply each change again and again."""
        source, target = self._source, self._loader.target
        if source.shares("server", "run_id", target):
            raise TransferError(f"{source.name} and {target.name} are the same server; give the new cluster as --url")
        if source.shares("replication", "master_replid", target):
            raise TransferError(f"{source.name} and {target.name} replicate the same data; give the new cluster as --url")

    def _request_sync(self) -> bytes:
        """Open the replication connection, and return the first line of the reply to PSYNC."""
        self._stream = stream = Connection(self._server)
        # Older servers refuse some of these.
        for option in (("capa", "eof"), ("capa", "psync2"), ("version", _VALKEY_RELEASE)):
            stream.attempt("REPLCONF", *option)
        stream.send(pack("PSYNC", self._replication_id, self.offset + 1 if self.offset >= 0 else -1))
        return self._read_line()

    def _read_line(self) -> bytes:
        """Read a line without reading beyond it. Empty lines are keep-alives."""
        line = b""
        while not line.endswith(b"\n") and len(line) < _LINE_MAX_BYTES:
            line = (line + self._stream.receive(1)).lstrip(b"\n")
        return line.rstrip()

    def _load_snapshot(self, *, follows: bool) -> None:
        head, loader = self._read_line(), self._loader
        if not head.startswith(b"$"):
            raise TransferError(f"{self._source.name} sent no snapshot: {head.decode(errors='replace')}")
        # A diskless transfer has no length, and ends with a random mark.
        mark, size = (head[5:], 0) if head.startswith(b"$EOF:") else (b"", int(head[1:]))
        reader = RdbReader(self._stream.receive, f"the snapshot of {self._source.name}")
        loader.select(0)
        for entry in reader.entries(now_ms=now_ms()):
            if isinstance(entry, Field) and entry.name == b"repl-stream-db":
                self._replayer.database = max(0, int(entry.value))
            loader.load(entry)
            self._report.progress("copying", reader.position, size)
        reader.take(len(mark))
        loader.flush()
        if follows:
            self._apply(reader.unparsed())

    def _copy_keys(self) -> None:
        source, loader = self._source, self._loader
        libraries = source.attempt("FUNCTION", "DUMP")
        if isinstance(libraries, ReplyError) and "unknown" not in str(libraries):
            self._report.omit(f"the functions could not be read: {libraries}", b"FUNCTION DUMP")
        for code in [] if isinstance(libraries, ReplyError) else restore_libraries(libraries):
            loader.load(Library(code))
        in_use = source.info("keyspace")
        for number in databases_of(source):
            # A source with only database 0 may refuse SELECT.
            if number and isinstance(refusal := source.attempt("SELECT", number), ReplyError):
                if f"db{number}" in in_use:
                    raise TransferError(f"{source.name} refused SELECT {number}: {refusal}")
                continue
            for key, deadline, dump in scan_dumps(source):
                loader.select(number)
                loader.restore(key, deadline, dump)
                self._report.progress("copying", self._report.counts["keys"], 0)
        loader.flush()

    def _receive(self) -> bytes:
        """Return the next bytes of the stream, but none beyond the offset at which copied keys are due; empty if it is idle."""
        connection = self._stream.socket
        is_buffered = isinstance(connection, ssl.SSLSocket) and connection.pending()
        if not is_buffered and not select.select([connection], [], [], _POLL_SECONDS)[0]:
            if time.monotonic() > self._received_at + TRANSFER_TIMEOUT_SECONDS:
                raise ConnectionLostError(f"{self._stream.name} sent nothing for {TRANSFER_TIMEOUT_SECONDS:g} s", self._stream)
            return b""
        self._received_at = time.monotonic()
        due = self._recopier.due_offset
        return self._stream.receive(TRANSFER_BATCH_BYTES if due is None else min(TRANSFER_BATCH_BYTES, due - self.offset))

    def _apply(self, data: bytes) -> None:
        commands = self._parser.parse(data)
        if self._is_merging and (names := WHOLE_DATABASES.intersection(command[0].upper() for command in commands)):
            raise TransferError(f"the source ran {min(names).decode()}, which --merge cannot apply to its keys alone; import again")
        self._replayer.run(commands)
        self.offset += len(data)
        # WAIT at the source asks for an acknowledgement.
        if any(command[0] == b"REPLCONF" for command in commands):
            self._acknowledge()

    def _acknowledge(self) -> None:
        self._stream.send(pack("REPLCONF", "ACK", self.offset))

    def _source_offset(self) -> int:
        return int(self._source.info("replication")["master_repl_offset"])

    def _reconnect(self, cause: ConnectionLostError, is_stopping: Callable[[], bool]) -> None:
        """Continue the stream on new connections. The parser keeps any partial command."""
        give_up_at, retries = time.monotonic() + TRANSFER_RETRY_SECONDS, 0
        while True:
            self.close()
            try:
                self._source = Connection(self._server)
                answer = self._request_sync()
                break
            except ConnectionLostError:
                if time.monotonic() > give_up_at or is_stopping():
                    raise TransferError(f"{cause}; changes after replication offset {self.offset} were not copied") from None
                time.sleep(_BACKOFF.delay(retries))
                retries += 1
        if not answer.startswith(b"+CONTINUE"):
            raise TransferError(
                f"{cause}, and the changes after offset {self.offset} are no longer available; raise repl-backlog-size and "
                "client-output-buffer-limit replica at the source, flush the target, and import again"
            )
        self._replication_id = answer[len(b"+CONTINUE ") :] or self._replication_id
        self._received_at = time.monotonic()
