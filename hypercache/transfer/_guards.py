"""An import's side of the cluster's two guards: the watch for other writers, and the record of what has been imported.

Redis as the target refuses their commands. The import then deletes no keys in bulk.
"""

from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

import msgspec
from msgspec.structs import replace

from hypercache.cluster_state.state import Import
from hypercache.errors import TransferError
from hypercache.resp.state._write_watch import OFF, WATCHING, WRITTEN
from hypercache.transfer._limits import SHRINKAGE_FACTOR
from hypercache.transfer.connection import ConnectionLostError
from hypercache.transfer.loader import databases_of
from hypercache.transfer.retry import check_available

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.transfer.checkpoint import Checkpoint
    from hypercache.transfer.connection import Connection
    from hypercache.transfer.registration import Registration
    from hypercache.transfer.report import Report
    from hypercache.transfer.target_connections import TargetConnections

_T = TypeVar("_T")

_WRITTEN: Final = "another client has written to the target"
_CHOICES: Final = "pass --merge to a new run to overwrite those of the same name; --replace would delete them all"
_ONLY_COPY: Final = "keep those keys, or check --from and --url for a swap; --merge would overwrite some, and --replace delete all"


class _Retry(Protocol):
    def __call__(self, action: Callable[[], _T]) -> _T: ...


def describe_server(server: Connection, keys: int, replication_ids: Iterable[str]) -> Import:
    """Return the record of a source. ``server`` is one of its nodes."""
    peer = server.socket.getpeername()
    host, port = peer[:2] if isinstance(peer, tuple) else ("127.0.0.1", 0)
    # A replica announces the port that it listens on, which may be another one behind a tunnel.
    port = int(server.info("server").get("tcp_port") or port)
    return Import(server.name, keys, dict.fromkeys(replication_ids, -1), "", "" if ip_address(host).is_loopback else host, port)


class Guards:
    """Keeps an import from deleting keys that are not its own. ``retry`` repeats an action after a fault of the target.

    The cluster closes the import's connection before the first write of another client. So it is enough to look for such a write
    on each new connection.
    """

    def __init__(self, connections: TargetConnections, registration: Registration, report: Report, retry: _Retry) -> None:
        self._connections = connections
        self._registration = registration
        self._report = report
        self._retry = retry
        self.source = Import("")
        self.replaces = False  # whether keys may be deleted although nothing shows that they are this import's
        self.has_stopped = False  # by `kept`
        self._is_only_writer = False  # whether the write of another client ends this import

    def count_source(self, keys: int) -> None:
        """Note how many keys the source has now."""
        self.source = replace(self.source, keys=keys)

    def check_target(self, previous: Checkpoint | None, *, merge: bool, size: int) -> None:
        """Raise TransferError unless an import may begin, or continue ``previous``. ``size`` is that of its files."""
        if merge:
            return
        if previous is None:
            self._require_empty()
        elif not previous.merges and self._retry(self._registration.watch_state) == WRITTEN:
            error = self.kept(f"{_WRITTEN} since an earlier run of this import")
            self._report.advice += ", after CONFIG SET import-mode no" * previous.replaces
            raise error
        elif size < previous.size:
            raise self.kept("the file has shrunk since an earlier run of this import", is_only_copy=True)

    def start(self, previous: Checkpoint | None) -> None:
        """Begin the watch and the record, once the import is registered."""
        state = self._retry(self._registration.watch_state)
        if self._registration.checkpoint.merges:
            if state == WATCHING:
                # The keys of a merge are not those of the import that watches.
                self._set_watch(WRITTEN)
        elif self._registration.saved:
            if previous is None and state == WRITTEN:
                self._set_watch(OFF)
            self._is_only_writer = True
            # After an import by an earlier release, only a surplus of keys shows that others have written.
            if previous is None or not (previous.is_guarded or 0 <= self.source.keys < self._retry(self._key_count)):
                self._set_watch(WATCHING)
            if previous is None:
                # A client may have written since the first check.
                self._require_empty()
            if self._retry(self.has_other_writer):
                raise self.stopped()
        self._record("has not finished")

    def finish(self, offsets: dict[str, int]) -> None:
        """Record the end of the import. ``offsets`` is as in `Import`."""
        self.source = replace(self.source, offsets=self.source.offsets | offsets)
        self._record("has left out data" if self._report.omitted else "")
        self._is_only_writer = False

    def has_other_writer(self) -> bool:
        """Return whether the write of another client ends this import. It survives no fault."""
        return self._is_only_writer and self._registration.watch_state() == WRITTEN

    def stopped(self) -> TransferError:
        """Return the error for `has_other_writer`."""
        return self.kept(f"{_WRITTEN}, so the import has stopped")

    def require_own_keys(self, cause: str, *, needs_source: bool = False) -> None:
        """Raise TransferError unless keys may be deleted in bulk, because all are this import's. It survives no fault.

        With ``needs_source``, the last `count_source` must not be close to 0. A merge passes: it deletes no keys of others.
        """
        if self._registration.checkpoint.merges or self.replaces or not (keys := self._key_count()):
            return
        is_watched = self._registration.watch_state() == WATCHING
        if is_watched and not (needs_source and 0 <= self.source.keys * SHRINKAGE_FACTOR < keys):
            return
        self._registration.has_written = False
        doubt = "the source was emptied" if is_watched else "the import cannot tell who has written to the target"
        raise self.kept(f"{cause}, and {doubt}", is_only_copy=is_watched)

    def kept(self, cause: str, *, is_only_copy: bool = False) -> TransferError:
        """Return the error of an import that stops, because going on could destroy keys of the target."""
        self.has_stopped, self._is_only_writer = True, False
        keys, source = self._retry(self._key_count), "" if self.source.keys < 0 else f", and the source had {self.source.keys:,}"
        if is_only_copy:
            cause += ", so the target may have the only copy"
        self._report.advice = _ONLY_COPY if is_only_copy or (keys and not self.source.keys) else _CHOICES
        return TransferError(f"{cause}; the target keeps its {keys:,} keys{source}")

    def _require_empty(self) -> None:
        if self.replaces:
            return
        connections = self._connections
        used = self._retry(lambda: next(filter(connections.loader.key_count, databases_of(connections.current)), None))
        if used is not None:
            raise self.kept(f"database {used} of {connections.current.name} has keys")
        self._retry(lambda: connections.loader.select(0))

    def _key_count(self) -> int:
        return self._connections.loader.total_key_count()

    def _set_watch(self, state: str) -> None:
        self._retry(lambda: self._registration.set_watch(state))

    def _record(self, shortfall: str) -> None:
        def send() -> None:
            target, record = self._connections.current, replace(self.source, shortfall=shortfall)
            check_available(target, target.attempt("HYPERCACHE.IMPORT", "RECORD", msgspec.json.encode(record)))

        if self._registration.saved:
            self._retry(send)
        elif self._connections.is_tracked and self._registration.checkpoint.merges and not self._registration.replays:
            # Such a merge has no checkpoint, and needs no majority. Any other import without one has found none.
            with suppress(ConnectionLostError):
                send()
