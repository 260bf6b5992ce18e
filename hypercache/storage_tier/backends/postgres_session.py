"""A thread's own connection to PostgreSQL: as long as anything answers there, its statements are answered or fail in time.

Between it and the server there may be a pooler that gives each transaction another one of its connections. So a session leaves
nothing behind that a later statement relies on, or that somebody else's would suffer from: prepared statements, settings, tables.
"""

from __future__ import annotations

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
"""How long a server may take to give a statement up, before its connection is cut."""

_CHECKED_SECONDS: Final = 1.0
"""For how long a server that took writes is believed to still be the one that does."""

_SETTLED: Final = (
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
"""Words of a server that refuses a connection for good; libpq hands no code on. What says it in another language is tried again."""


class Session:
    """A connection that is made when it is needed, and made anew when it was lost."""

    def __init__(self, url: str, timeout_seconds: float) -> None:
        self._url = url
        self._timeout_seconds = timeout_seconds
        self._connection: Any = None
        self._checked_at = 0.0
        self._watch = _Watch(timeout_seconds)

    def run(self, work: Callable[[], Done], *, reads: bool = False) -> Done:
        """Do work that may be done twice: where the connection was lost since it was last used, it is done over a new one.

        Raises BackendError where the server did not do it.
        """
        import psycopg

        self._watch.ended = False
        with self._faults():
            if self._connection is not None and not self._connection.closed:
                try:
                    return self._checked(work) if reads else work()
                except psycopg.Error as error:
                    if self._watch.ended or not (
                        self._connection.closed or isinstance(error, psycopg.errors.ReadOnlySqlTransaction)
                    ):
                        raise
                self.close()
            self._connection = self._connect()
            return work()

    def execute(self, query: str, *parameters: Any) -> Any:
        """Execute one statement and return its cursor; within `run` alone."""
        with self._watch.over(self._connection):
            return self._connection.execute(query, parameters or None, binary=True)

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Have statements take effect together, or not at all."""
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
        """Disconnect for good."""
        self.close()
        self._watch.stop()

    def close(self) -> None:
        """Disconnect."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    @property
    def server_version(self) -> int:
        """The server's version, as libpq tells it."""
        version: int = self._connection.info.server_version
        return version

    # Inside

    def _checked(self, work: Callable[[], Done]) -> Done:
        import psycopg

        now = time.monotonic()
        if now >= self._checked_at + _CHECKED_SECONDS:
            if self.execute("SHOW transaction_read_only").fetchone() != ("off",):
                raise psycopg.errors.ReadOnlySqlTransaction("the server takes no writes any more")
            self._checked_at = now
        return work()

    def _connect(self) -> Any:
        import psycopg

        seconds = self._timeout_seconds
        own = {
            # Of several servers the one that takes writes; the others may be behind.
            "target_session_attrs": os.environ.get("PGTARGETSESSIONATTRS", "read-write"),
            "connect_timeout": max(int(seconds), 2),
            "keepalives_idle": max(int(seconds), 1),
            "tcp_user_timeout": int(seconds * 1000),
        }
        given = psycopg.conninfo.conninfo_to_dict(self._url)
        # Whatever the database is encoded in, what comes from there is text.
        options: Any = own | given | {"client_encoding": "UTF8"}
        self._checked_at = time.monotonic()
        return psycopg.connect(**options, autocommit=True, prepare_threshold=None)

    @contextmanager
    def _faults(self) -> Iterator[None]:
        """Raise what psycopg raises as errors of a backend."""
        import psycopg

        try:
            yield
        except psycopg.Error as error:
            if self._watch.ended:
                self.close()
                raise BackendUnavailableError(f"postgres: no answer within {self._timeout_seconds:g} seconds") from None
            if isinstance(error, psycopg.errors.ReadOnlySqlTransaction):
                self.close()
                raise BackendUnavailableError(f"postgres: {error}") from None
            # Lost or refused connections, deadlocks, a full disk, a server that starts or stops.
            passes = isinstance(error, psycopg.OperationalError) and (self._connection is not None or not _is_settled(error))
            raise (BackendUnavailableError if passes else BackendRefusedError)(f"postgres: {error}") from None


def _is_settled(error: Exception) -> bool:
    """Say whether a server refuses a connection for a reason that an operator must see to."""
    return any(words in str(error) for words in _SETTLED)


class _Watch:
    """Ends statements that take too long, from a thread of its own: a server that has stopped never tells."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        # What is under way: until when it may take, and on which connection.
        self._under_way: tuple[float, Any] | None = None
        self._changed = threading.Condition()
        self._begun = threading.Event()
        self._thread: threading.Thread | None = None
        self._stopped = False
        self.ended = False

    @contextmanager
    def over(self, connection: Any) -> Iterator[None]:
        """Watch over a statement."""
        if self._thread is None:
            self._thread = threading.Thread(target=self._look, name="postgres-watch", daemon=True)
            self._thread.start()
        self._under_way = (time.monotonic() + self._seconds, connection)
        self._begun.set()
        try:
            yield
        finally:
            with self._changed:
                self._under_way = None
                self._changed.notify()

    def stop(self) -> None:
        """Watch over nothing any more."""
        self._stopped = True
        self._begun.set()

    def _look(self) -> None:
        while not self._stopped:
            self._begun.wait()
            self._begun.clear()
            while (under_way := self._under_way) is not None:
                left = under_way[0] - time.monotonic()
                if left > 0:
                    # It may be over long before: then the next one is looked at.
                    time.sleep(left)
                else:
                    self._end(under_way)

    def _end(self, under_way: tuple[float, Any]) -> None:
        """Ask the server to give a statement up, so that it holds no locks; cut the connection where that does not help."""
        import psycopg

        connection = under_way[1]
        with self._changed:
            if self._under_way is not under_way:
                return
            self.ended = True
            with suppress(psycopg.Error):
                if psycopg.capabilities.has_cancel_safe():
                    connection.cancel_safe(timeout=_CANCELLING_SECONDS)
            if not self._changed.wait_for(lambda: self._under_way is not under_way, _CANCELLING_SECONDS):
                with suppress(psycopg.Error, OSError), socket.socket(fileno=os.dup(connection.fileno())) as wire:
                    wire.shutdown(socket.SHUT_RDWR)
                self._changed.wait_for(lambda: self._under_way is not under_way, _CANCELLING_SECONDS)
