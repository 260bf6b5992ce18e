"""The importer's end of a replication connection. It keeps the source from buffering for the importer or relying on it.

docs/internals/import.md lists what a server expects of a replica.

The importer acknowledges 4 times per second, so that ``repl-timeout`` does not drop it. It checks the backlog in INFO before
PSYNC, because a PSYNC outside the backlog starts a snapshot. It announces no node id, so it has no part in CLUSTER FAILOVER. Nor
does it announce dual-channel or RDB-channel replication, so a server with these settings uses one connection for it.
"""

import re
import socket
import threading
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from hypercache.errors import TransferError
from hypercache.limits import TRANSFER_BATCH_BYTES
from hypercache.transfer._limits import IMPORT_SPOOL_FILE_BYTES, IMPORT_SPOOL_MEMORY_BYTES, TRANSFER_TIMEOUT_SECONDS
from hypercache.transfer.connection import Connection, ConnectionLostError, ReplyError, pack, parse_info
from hypercache.transfer.psync.spool import Spool

if TYPE_CHECKING:
    from collections.abc import Callable

_VALKEY_RELEASE: Final = "9.1.0"
"""Valkey sends its current RDB format only to replicas that announce a release that reads it."""
_UNAWAITED_RELEASE: Final = "7.2.0"
"""Valkey's CLUSTER SETSLOT waits for each replica that has announced a later release."""
_NO_PORT: Final = "-1"
"""Sentinel ignores a replica with an invalid port. One with the default, 0, would stay in its list as a failed replica."""
_IMPORTER: Final = re.compile(r"ip=.*,port=(?:-1|0),state=(\w+)")
_TICK_SECONDS: Final = 0.25
_FULL_SECONDS: Final = 0.01
"""The time between attempts to add to a full spool."""


def _importers_online(info: dict[str, str]) -> list[bool]:
    """Return, for each importer in INFO, whether its snapshot has been sent."""
    return [found[1] == "online" for name, value in info.items() if name.startswith("slave") and (found := _IMPORTER.match(value))]


def is_shutting_down(info: dict[str, str]) -> bool:
    """Return whether a server's SHUTDOWN is waiting for its replicas."""
    return "shutdown_in_milliseconds" in info


class ReplicaMinimum:
    """A server's min-replicas-to-write. If the user may not read it, it counts as 1 whenever it is set."""

    def __init__(self) -> None:
        self._is_readable = True  # each refusal is an entry in the server's ACL LOG

    def is_missed(self, server: Connection, info: dict[str, str]) -> bool:
        """Return whether the server has too few replicas apart from importers."""
        if "min_slaves_good_slaves" not in info or info.get("role") != "master":
            return False
        reply = server.attempt("CONFIG", "GET", "min-slaves-to-write") if self._is_readable else None
        self._is_readable = isinstance(reply, list) and bool(reply)
        required = int(reply[1]) if reply and self._is_readable else 1
        return int(info["min_slaves_good_slaves"]) - sum(_importers_online(info)) < required


class StreamReader:
    """Requests a stream, and reads it into a spool in a thread, whatever the target does. Call `close` when done.

    Args:
        arrived: is set when there is more to `take`.
        follows: whether the changes after a snapshot are needed.
    """

    def __init__(self, stream: Connection, replication_id: str, offset: int, arrived: threading.Event, *, follows: bool) -> None:
        # A replica cannot send AUTH. When its token expires, the import continues the stream on a new connection.
        stream.end_renewal()
        self._stream = stream
        self._arrived = arrived
        self._spool = Spool(IMPORT_SPOOL_MEMORY_BYTES, IMPORT_SPOOL_FILE_BYTES)
        self._error: ConnectionLostError | None = None  # why the stream has ended
        self._is_closed = threading.Event()
        self._active_at = time.monotonic()  # when bytes last arrived, or waited for room in the spool
        self._is_accepted = False  # whether the server has agreed to PSYNC
        self._minimum = ReplicaMinimum()
        self._watcher: Connection | None = None
        self._acknowledgement = self._introduce(wants_snapshot=offset < 0, follows=follows)
        stream.send(pack(stream.server.psync_command, replication_id, offset + 1 if offset >= 0 else -1))
        jobs: list[Callable[[], None]] = [self._receive, self._watch] if follows else [self._receive]
        self._threads = [threading.Thread(target=each, name=f"import from {stream.name}", daemon=True) for each in jobs]
        for each in self._threads:
            each.start()

    @property
    def has_bytes(self) -> bool:
        """Whether `take` would return some."""
        return bool(self._spool)

    def take(self, size: int) -> bytes:
        """Return bytes that have arrived, without waiting. Raises ConnectionLostError after the last."""
        error, data = self._error, self._spool.take(size)
        if error is not None and size and not data:
            raise error
        return data

    def close(self) -> None:
        """End the threads, and close the connections."""
        self._is_closed.set()
        for connection in filter(None, (self._stream, self._watcher)):
            _shut_down(connection, socket.SHUT_RDWR)
        for each in self._threads:
            # One that is still connecting ends by itself.
            each.join(_TICK_SECONDS)
        self._spool.close()

    def _introduce(self, *, wants_snapshot: bool, follows: bool) -> bytes:
        """Send the options, some of which older servers refuse. Return the command that keeps the connection open."""
        options = [("capa", "eof"), ("capa", "psync2"), ("listening-port", _NO_PORT), ("rdb-only", "0" if follows else "1")]
        options += [("version", _VALKEY_RELEASE)] if wants_snapshot else []
        self._stream.send(b"".join(pack("REPLCONF", *each) for each in options))
        replies = self._stream.replies(len(options))
        if not follows:
            return b""
        # A server disconnects a replica whose command it refuses. An empty line is no command, and also resets repl-timeout.
        if str(replies[0]).startswith(("NOPERM", "ERR unknown command")):
            return b"\n"
        # Another server that accepts the option could reply to it within the stream.
        has_version = wants_snapshot and not isinstance(replies[-1], ReplyError) and "valkey_version" in self._stream.info("server")
        # With offset 0, WAIT, WAITAOF and FAILOVER never count the importer. An option before ACK gets no reply either.
        return pack("REPLCONF", *(("version", _UNAWAITED_RELEASE) if has_version else ()), "ACK", 0)

    def _receive(self) -> None:
        stream, acknowledged_at, has_reply, data = self._stream, 0.0, False, b""
        try:
            while not self._is_closed.is_set():
                if not data and stream.is_readable(_TICK_SECONDS):
                    data = stream.receive(TRANSFER_BATCH_BYTES)
                    if not has_reply and (reply := data.lstrip(b"\n")):
                        has_reply, self._is_accepted = True, not reply.startswith(b"-")
                now = time.monotonic()
                if self._is_accepted and self._acknowledgement and now >= acknowledged_at + _TICK_SECONDS:
                    acknowledged_at = now
                    with suppress(ConnectionLostError):
                        stream.send(self._acknowledgement)
                if data:
                    self._active_at, data = now, data[self._spool.put(data) :]
                    self._arrived.set()
                    if data:
                        self._is_closed.wait(_FULL_SECONDS)
                elif now > self._active_at + TRANSFER_TIMEOUT_SECONDS and not stream.is_readable(_TICK_SECONDS):
                    self._error = ConnectionLostError(
                        f"{stream.name} has sent nothing for {TRANSFER_TIMEOUT_SECONDS:.0f} s", stream
                    )
                    return
        except ConnectionLostError as error:
            self._error = error
        finally:
            self._error = self._error or ConnectionLostError(f"the connection to {stream.name} was closed", stream)
            self._is_closed.set()
            self._arrived.set()
            stream.socket.close()

    def _watch(self) -> None:
        while not self._is_closed.wait(_TICK_SECONDS):
            with suppress(TransferError), Connection(self._stream.server, self._stream.address) as self._watcher:
                while not self._is_closed.is_set() and not self._is_in_the_way(self._watcher):
                    self._is_closed.wait(_TICK_SECONDS)
                # The server closes its end, after the bytes that it has already sent.
                self._acknowledgement = b""
                _shut_down(self._stream, socket.SHUT_WR)
                return

    def _is_in_the_way(self, server: Connection) -> bool:
        """Return whether the importer delays a SHUTDOWN although it has all changes, or stands in for a missing replica."""
        info = parse_info(server.call("INFO", "replication") + server.call("INFO", "server"))
        if not self._is_accepted or not all(_importers_online(info)):
            return False
        is_idle = time.monotonic() > self._active_at + _TICK_SECONDS
        return (is_shutting_down(info) and is_idle) or self._minimum.is_missed(server, info)


def _shut_down(connection: Connection, how: int) -> None:
    # The method of a TLS socket would take its state away from the thread that is reading.
    with suppress(OSError):
        socket.socket.shutdown(connection.socket, how)
