"""Per-thread PostgreSQL connection with reconnects and a statement timeout.

A transaction pooler may give each transaction a different server connection. A session therefore keeps no server-side state: no
prepared statements, settings or temporary tables.
"""

import os
import socket
import threading
import time
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final, TypeVar

from hypercache.errors import BackendRefusedError, BackendUnavailableError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    Done = TypeVar("Done")

_CANCELLING_SECONDS: Final = 1.0
"""How long the server may take to cancel a statement before the connection is aborted."""

_CHECKED_SECONDS: Final = 1.0
"""Interval between checks that the server is still the writable primary."""

_PERMANENT_ERRORS: Final = (
    "does not exist",
    "no such database",
    "no such user",
    "authentication failed",
    "no pg_hba.conf entry",
    "not permitted to log in",
    "permission denied",
    "no password supplied",
    "invalid connection option",
)
"""Messages of permanent connection failures; libpq exposes no error code. Localized messages count as retryable."""


class Session:
    """A connection that is opened on demand and reopened after a loss."""

    def __init__(self, url: str, timeout_seconds: float) -> None:
        self._url = url
        self._timeout_seconds = timeout_seconds
        self._connection: Any = None
        self._checked_at = 0.0
        self._watchdog = _Watchdog(timeout_seconds)

    def run(self, work: Callable[[], Done], *, reads: bool = False) -> Done:
        """Run idempotent ``work``. If the connection has been lost since its last use, retry once on a new one.

        Raises BackendError on failure.
        """
        import psycopg

        self._watchdog.ended = False
        with self._translate_errors():
            if self._connection is not None and not self._connection.closed:
                try:
                    return self._checked(work) if reads else work()
                except psycopg.Error as error:
                    if self._watchdog.ended or not (
                        self._connection.closed or isinstance(error, psycopg.errors.ReadOnlySqlTransaction)
                    ):
                        raise
                self.close()
            self._connection = self._connect()
            return work()

    def execute(self, query: str, *parameters: Any) -> Any:
        """Execute one statement and return its cursor. Call this only inside `run`."""
        with self._watchdog.watch(self._connection):
            return self._connection.execute(query, parameters or None, binary=True)

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Run the enclosed statements in one transaction."""
        import psycopg

        self.execute("BEGIN")
        try:
            yield
            self.execute("COMMIT")
        except BaseException:
            if not self._connection.closed:
                with suppress(psycopg.Error):
                    self.execute("ROLLBACK")
            raise

    def stop(self) -> None:
        """Disconnect and stop the watchdog thread."""
        self.close()
        self._watchdog.stop()

    def close(self) -> None:
        """Disconnect."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    @property
    def server_version(self) -> int:
        """The server version, as reported by libpq."""
        version: int = self._connection.info.server_version
        return version

    # Internals

    def _checked(self, work: Callable[[], Done]) -> Done:
        import psycopg

        now = time.monotonic()
        if now >= self._checked_at + _CHECKED_SECONDS:
            if self.execute("SHOW transaction_read_only").fetchone() != ("off",):
                raise psycopg.errors.ReadOnlySqlTransaction("the server has become read-only")
            self._checked_at = now
        return work()

    def _connect(self) -> Any:
        import psycopg

        seconds = self._timeout_seconds
        defaults = {
            # With several hosts, pick the primary: standbys may lag.
            "target_session_attrs": os.environ.get("PGTARGETSESSIONATTRS", "read-write"),
            "connect_timeout": max(int(seconds), 2),
            "keepalives_idle": max(int(seconds), 1),
            "tcp_user_timeout": int(seconds * 1000),
        }
        try:
            given = psycopg.conninfo.conninfo_to_dict(self._url)
        except psycopg.ProgrammingError as error:
            # libpq quotes the URL or a part of it, which may be the password. The name of an unknown option is safe.
            reason = str(error).strip()
            reason = reason if reason.startswith("invalid URI query parameter") else reason.partition(': "')[0]
            raise BackendRefusedError(f"postgres: storage.url is invalid: {reason}") from None
        if "sslrootcert" in given or "PGSSLROOTCERT" in os.environ:
            # By default, libpq ignores the host name, and falls back to plain text if the CA does not match.
            defaults["sslmode"] = os.environ.get("PGSSLMODE", "verify-full")
        # Receive text as str whatever the database encoding is.
        options: Any = defaults | given | {"client_encoding": "UTF8"}
        self._checked_at = time.monotonic()
        return psycopg.connect(**options, autocommit=True, prepare_threshold=None)

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        """Translate psycopg errors to backend errors."""
        import psycopg

        try:
            yield
        except psycopg.Error as error:
            if self._watchdog.ended:
                self.close()
                raise BackendUnavailableError(f"postgres: no answer within {self._timeout_seconds:g} seconds") from None
            if isinstance(error, psycopg.errors.ReadOnlySqlTransaction):
                self.close()
                raise BackendUnavailableError(f"postgres: {error}") from None
            # Retryable: lost or refused connections, deadlocks, a full disk, a server that is starting or stopping.
            retryable = isinstance(error, psycopg.OperationalError) and (self._connection is not None or not _is_permanent(error))
            raise (BackendUnavailableError if retryable else BackendRefusedError)(f"postgres: {error}") from None


def _is_permanent(error: Exception) -> bool:
    """Return whether a connection failure is permanent and needs an operator."""
    return any(words in str(error) for words in _PERMANENT_ERRORS)


class _Watchdog:
    """Watchdog thread that ends slow statements. A server-side timeout would not work on a hung server."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        # Deadline and connection of the running statement.
        self._running: tuple[float, Any] | None = None
        self._changed = threading.Condition()
        self._begun = threading.Event()
        self._thread: threading.Thread | None = None
        self._stopped = False
        self.ended = False

    @contextmanager
    def watch(self, connection: Any) -> Iterator[None]:
        """Apply the timeout to the enclosed statement."""
        if self._thread is None:
            self._thread = threading.Thread(target=self._monitor, name="postgres-watch", daemon=True)
            self._thread.start()
        self._running = (time.monotonic() + self._seconds, connection)
        self._begun.set()
        try:
            yield
        finally:
            with self._changed:
                self._running = None
                self._changed.notify()

    def stop(self) -> None:
        """Stop the thread."""
        self._stopped = True
        self._begun.set()

    def _monitor(self) -> None:
        while not self._stopped:
            self._begun.wait()
            self._begun.clear()
            while (running := self._running) is not None:
                remaining = running[0] - time.monotonic()
                if remaining > 0:
                    # The statement usually ends much earlier; the loop then checks whichever one is running.
                    time.sleep(remaining)
                else:
                    self._cancel(running)

    def _cancel(self, running: tuple[float, Any]) -> None:
        """Cancel the statement so that it releases its locks. If that fails, shut the socket down."""
        import psycopg

        connection = running[1]
        with self._changed:
            if self._running is not running:
                return
            self.ended = True
            with suppress(psycopg.Error):
                if psycopg.capabilities.has_cancel_safe():
                    connection.cancel_safe(timeout=_CANCELLING_SECONDS)
            if not self._changed.wait_for(lambda: self._running is not running, _CANCELLING_SECONDS):
                with suppress(psycopg.Error, OSError), socket.socket(fileno=os.dup(connection.fileno())) as sock:
                    sock.shutdown(socket.SHUT_RDWR)
                self._changed.wait_for(lambda: self._running is not running, _CANCELLING_SECONDS)
