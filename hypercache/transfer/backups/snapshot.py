"""Reads the stores of a cluster with HYPERCACHE.SNAPSHOT."""

import time
from typing import TYPE_CHECKING, Any, Final

from hypercache.backoff import Backoff
from hypercache.errors import TransferError
from hypercache.limits import BACKUP_IDLE_SECONDS
from hypercache.transfer._limits import BACKUP_ATTEMPTS_COUNT, BACKUP_RETRY_SECONDS
from hypercache.transfer.backups.locations import STANDARD_STREAM
from hypercache.transfer.connection import ReplyError
from hypercache.transfer.retry import TEMPORARY

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from hypercache.transfer.backups.locations import Location
    from hypercache.transfer.connection import Connection
    from hypercache.transfer.report import Report

_COMMAND: Final = "HYPERCACHE.SNAPSHOT"
_BACKOFF: Final = Backoff(0.02, 0.5)


class SnapshotLostError(TransferError):
    """A node has failed before its snapshot was read. New snapshots may succeed."""


class ClusterSnapshot:
    """Snapshots of some stores. With ``local``, of the copies on the connected node. ``total`` is the expected number of keys."""

    def __init__(self, source: Connection, stores: Iterable[int | str], report: Report, total: int, *, local: bool = False) -> None:
        self._source = source
        self._report = report
        self._total = total
        self.close()
        for store in stores:
            self.open(store, local=local)

    def open(self, store: int | str, *, local: bool = False) -> None:
        """Take a snapshot of a store. It can be read once."""
        self._source.call("SELECT", store)
        self._check(self._attempt("OPEN", *(["LOCAL"] if local else [])))

    def read(self, store: int | str) -> Iterator[bytes]:
        """Yield a store's keys as entries of an RDB file. A piece is not empty, and may end within an entry."""
        self._source.call("SELECT", store)
        while (page := self._attempt("READ")) is not None:
            self._check(page)
            count, data = page
            self._report.counts["keys"] += count
            self._report.progress("reading", self._report.counts["keys"], self._total)
            if data:
                yield data

    def close(self) -> None:
        """Release the connection's snapshots. Closing the connection does so too."""
        self._source.attempt(_COMMAND, "CLOSE")

    def _attempt(self, *arguments: str) -> Any:
        """Run a subcommand, and repeat it for a while after temporary errors."""
        began, retries = time.monotonic(), 0
        while isinstance(reply := self._source.attempt(_COMMAND, *arguments), ReplyError):
            is_saving = str(reply).startswith("SAVING")
            timeout = BACKUP_IDLE_SECONDS if is_saving else BACKUP_RETRY_SECONDS if str(reply).startswith(TEMPORARY) else 0
            if time.monotonic() - began >= timeout:
                break
            self._report.progress("waiting for a save to end" if is_saving else "waiting for a node", 0, 0)
            time.sleep(_BACKOFF.delay(retries))
            retries += 1
        return reply

    def _check(self, reply: Any) -> None:
        if isinstance(reply, ReplyError):
            kind = SnapshotLostError if str(reply).startswith(("NOSNAPSHOT", *TEMPORARY)) else TransferError
            raise kind(f"{self._source.name} cannot read the store: {reply}")


def with_restarts(write: Callable[[], None], path: Location, report: Report) -> None:
    """Start again if a node fails while it is read. What went to standard output cannot be taken back."""
    for _ in range(0 if path == STANDARD_STREAM else BACKUP_ATTEMPTS_COUNT - 1):
        try:
            return write()
        except SnapshotLostError as error:
            report.notes.clear()
            report.start_over(str(error))
    return write()


def store_name(server: Connection) -> str:
    """Return the name of the selected store; empty if the server does not say."""
    reply = server.attempt(_COMMAND, "STORE")
    if not isinstance(reply, ReplyError):
        return str(reply.decode())
    # The user of `hypercache compare` may have only @read, which includes this command.
    reply = server.attempt("HYPERCACHE.DUMPSLOTS", 0, 1)
    return "" if isinstance(reply, ReplyError) else str(reply[0].decode())


def has_local_copies(server: Connection) -> bool:
    """Return whether a server can provide its own copies. A proxy cannot."""
    reply = server.attempt(_COMMAND, "OPEN", "LOCAL")
    return not isinstance(reply, ReplyError) or str(reply).startswith("SAVING")
