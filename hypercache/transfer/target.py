"""The cluster that an import writes to: confirmation of writes, and what follows from a fault.

docs/internals/import.md has the design.
"""

import secrets
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, TypeVar

from hypercache.cluster_state.state import Import
from hypercache.errors import TransferError
from hypercache.releases import LOWEST_LEVEL, describe_level
from hypercache.transfer._guards import Guards
from hypercache.transfer._limits import (
    IMPORT_ABANDONED_SECONDS,
    IMPORT_CONFIRM_BYTES,
    IMPORT_CONFIRM_SECONDS,
    IMPORT_RESTARTS_MAX_COUNT,
)
from hypercache.transfer.checkpoint import Checkpoint, ClusterReport, StartOverError
from hypercache.transfer.connection import Connection, ConnectionLostError, TokenExpiredError
from hypercache.transfer.loader import Loader, databases_of
from hypercache.transfer.rdb_file import Database
from hypercache.transfer.registration import Registration
from hypercache.transfer.retry import attempts, call
from hypercache.transfer.target_connections import TargetConnections

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from hypercache.transfer.checkpoint import Position
    from hypercache.transfer.rdb_file import Entry
    from hypercache.transfer.report import Report

_T = TypeVar("_T")

_REPLICAS_SECONDS: Final = 10.0

_PARTIAL: Final = "the target has only part of the data"


class Target:
    """Writes to a cluster through any of its nodes. Call `begin` first, `finish` after a success, and `close` in any case.

    A write is *confirmed* by the first `confirm` after it, unless a fault comes in between. Each fault replaces `loader` and calls
    `on_fault`. Methods raise StartOverError if confirmed writes may have been lost.

    Unless the import is a merge, it stops at the first write of another client, and deletes keys only if it knows of no such write.
    """

    def __init__(self, connection: Connection, report: Report, on_fault: Callable[[], None] = lambda: None) -> None:
        self._connections = TargetConnections(connection, report)
        self._registration = Registration(self._connections, report)
        self._report = report
        self._on_fault = on_fault
        self._has_flushed = False  # whether this import may have moved a floor since the last confirmation
        self._restarts = 0
        self._is_emptying_due = False
        self.guards = Guards(self._connections, self._registration, report, self.retry)

    @property
    def loader(self) -> Loader:
        """The loader of the current connection."""
        return self._connections.loader

    @property
    def has_mode(self) -> bool:
        """Whether this import has turned on import mode."""
        return self._registration.has_mode

    @property
    def _checkpoint(self) -> Checkpoint:
        return self._registration.checkpoint

    @property
    def connection(self) -> Connection:
        """The current connection."""
        return self.loader.target

    @property
    def merges(self) -> bool:
        """Whether the databases may have keys of their own."""
        return self._checkpoint.merges

    @property
    def is_registered(self) -> bool:
        """Whether the cluster has a checkpoint, which excludes other imports of the source."""
        return bool(self._registration.saved)

    def join(self, group: str) -> None:
        """Before `begin`, join the imports that stand by for each other. Only the last to `finish` ends import mode."""
        self._registration.join(group)
        self.retry(self._registration.introduce)

    def insist_on_mode(self) -> None:
        """Make `begin` raise TransferError if the cluster cannot stay in import mode."""
        self._registration.needs_mode = True

    def other_import(self) -> tuple[Checkpoint, bool]:
        """After an ImportRunningError, return the other import's checkpoint, and whether it is connected."""
        for name, each in self._registration.of_source(self.retry(self._registration.checkpoints)).items():
            cluster = self.retry(self._connections.cluster_report)
            if (
                cluster.has_data_of(each.cluster)
                and not cluster.was_flushed_since(each.cluster)
                and self.retry(self._registration.is_mode_on)
            ):
                return each, name in self.retry(self._registration.importers)
        raise TransferError("the other import of this source has ended or failed; see its output")

    def inherit(self, other: Checkpoint) -> None:
        """Take over the result of another import, which has turned on import mode."""
        self._registration.has_mode = True
        self._inherit_omissions(other)

    def _inherit_omissions(self, other: Checkpoint) -> None:
        for reason, count in other.omitted.items():
            self._report.omit(reason, count=count)

    def begin(
        self, sources: list[str], *, merge: bool, replays: bool, replaces: bool = False, source: Import | None = None, size: int = 0
    ) -> dict[str, Position] | None:
        """Register the import. If an earlier run is unfinished, return its positions; resume from them or call `start_over`.

        Args:
            sources: names that identify the source.
            merge: whether the databases may have keys.
            replays: whether commands will follow the snapshot, so that expired keys must be written too.
            replaces: whether the keys of the databases are to be deleted. Call `empty_if_due` before the first write.
            source: what the cluster is to know of the source.
            size: that of its files.
        """
        self.guards.source, self.guards.replaces = source or Import(sources[0]), replaces
        self._registration.replays = replays
        cluster = self.retry(self._connections.first_report)
        # Older nodes may hide expired keys from an import, or not watch for other writers.
        if cluster.nodes and max(each.feature_level for each in cluster.nodes) < LOWEST_LEVEL:
            raise TransferError(f"the cluster of {self.connection.name} is below {describe_level(LOWEST_LEVEL)}; upgrade it")
        self._connections.is_tracked = bool(cluster.nodes)
        self._registration.checkpoint = Checkpoint(sources, merge, cluster, size=size, is_guarded=True)
        found = self.retry(self._registration.earlier_checkpoints)
        earlier = self._registration.of_source(found)
        self.retry(lambda: self._registration.require_ended(earlier if merge else found, waits=not self._registration.group))
        # An operator who has turned the mode off or flushed a database has given up that import, and the keys may be in use.
        is_unfinished = bool(found) and not self.retry(self._registration.was_mode_turned_off)
        previous = next((each for each in earlier.values() if is_unfinished and not cluster.was_flushed_since(each.cluster)), None)
        if previous is not None and previous.replaces:
            # The same command is repeated. Its option has been used.
            self.guards.replaces = replaces = False
            self._checkpoint.replaces = True
        if replaces or (previous is not None and merge and not (replays and (previous.merges or previous.positions))):
            previous = None
        self.guards.check_target(previous, merge=merge, size=size)
        if merge and not replays:
            # Such imports may run in parallel.
            self.loader.part_salt = secrets.token_bytes(8)
        if previous is not None:
            self._take_over(previous)
        self._checkpoint.databases = sorted(self.loader.databases)
        if not self.retry(lambda: self._registration.register(found, earlier if is_unfinished and self.merges else found)):
            self._registration.has_mode = self._registration.must_unregister = False
            return self.begin(sources, merge=merge, replays=replays, replaces=replaces, source=source, size=size)
        if previous is not None:
            self._registration.has_written = True
            self._count_evictions(cluster.evicted_since(previous.cluster))
            self._inherit_omissions(previous)
            # It may have reconnected just before it was replaced.
            self.retry(lambda: self._registration.require_ended(earlier))
        self.guards.start(previous)
        self._is_emptying_due = replaces
        return self._checkpoint.positions if self._registration.has_written else None

    def _take_over(self, previous: Checkpoint) -> None:
        self.loader.databases.update(previous.databases)
        self._checkpoint.merges |= previous.merges
        self._checkpoint.histories = previous.histories
        self._checkpoint.omitted = previous.omitted
        can_resume = self._checkpoint.cluster.has_data_of(previous.cluster) and self.retry(self._registration.is_mode_on)
        self._checkpoint.positions = previous.positions if can_resume else {}

    def adopt(self, histories: dict[str, set[str]]) -> None:
        """Record what is about to be copied. If the data that was copied before is not part of it, give up the import."""
        current = set().union(*histories.values())
        if self._registration.has_written and any(map(current.isdisjoint, self._checkpoint.histories.values())):
            self._registration.has_written = False
            raise self.guards.kept("the source has restarted, or lost a server", is_only_copy=True)
        self.set_histories(histories)

    def set_histories(self, histories: dict[str, set[str]]) -> None:
        """Record which data is being copied, after it has moved between the source's servers."""
        self._checkpoint.histories = histories

    def start_over(self, cause: StartOverError, *, empties: bool = True) -> None:
        """Delete what has been imported: now or, without ``empties``, in `empty_if_due`, and only for a source that has keys.

        Raises TransferError as `require_own_keys` does, for a merge, or after too many restarts.
        """
        self._restarts += 1
        self._checkpoint.positions = {}
        if self._checkpoint.merges:
            raise self.guards.kept(f"{cause}, and a merge cannot start again by itself")
        if self._restarts > IMPORT_RESTARTS_MAX_COUNT:
            raise TransferError(f"{cause}; the import has already started again {IMPORT_RESTARTS_MAX_COUNT} times")
        self._checkpoint.cluster = ClusterReport()
        self._reconnect(cause)
        self.retry(lambda: self.guards.require_own_keys(str(cause), needs_source=not empties))
        self._report.start_over(str(cause))
        self._is_emptying_due = True
        if empties:
            self.empty_if_due()

    def empty_if_due(self) -> None:
        """Delete the keys that `begin` or `start_over` has left for the time when the source delivers."""
        if self._is_emptying_due:
            self.retry(self._empty)
            self._is_emptying_due, self._checkpoint.replaces = False, self._checkpoint.replaces or self.guards.replaces
            self.retry(self._registration.save)

    def load(
        self,
        entries: Iterable[Entry],
        position: Callable[[], int],
        on_confirmed: Callable[[], None],
        refused_documents: set[tuple[int, bytes]] | None = None,
    ) -> None:
        """Write and confirm the entries of a snapshot. ``position`` returns the number of bytes that have been read.

        JSON documents that the target cannot read go to ``refused_documents``, if it is given, instead of being left out.
        """
        remaining, database = iter(entries), Database(0)
        self._registration.has_written = True
        self._report.advice = _PARTIAL
        while True:
            written: list[Entry] = [database]
            is_last = self._load_part(remaining, written, position, refused_documents)
            on_confirmed()
            if is_last:
                self._connections.end_presence()
                self._report.advice = ""
                return
            database = next(each for each in reversed(written) if isinstance(each, Database))

    def will_write(self, *, flushes: bool) -> None:
        """Announce commands. ``flushes`` says whether one of them flushes or swaps databases."""
        self._registration.has_written = True
        self._has_flushed |= flushes

    def confirm(self) -> None:
        """Wait until the replicas have all writes so far. Raises ConnectionLostError if some may have been lost."""
        before = self._checkpoint.cluster
        self.loader.flush()
        self._connections.check_silent()
        for is_last in attempts(_REPLICAS_SECONDS):
            cluster = self._connections.cluster_report()
            if cluster.had_failover_since(before):
                raise ConnectionLostError(f"a node in the cluster of {self.connection.name} has failed", self.connection)
            if cluster.is_replicated:
                break
            if is_last:
                raise ConnectionLostError(f"the replicas of {self.connection.name} do not confirm writes", self.connection)
        self._registration.require_mode()
        self._accept(cluster)
        self._has_flushed = False

    def record(self, positions: dict[str, Position]) -> None:
        """Store the positions from which the next run can resume."""
        self._checkpoint.positions = positions
        for slots, position in positions.items():
            self._checkpoint.histories.setdefault(slots, set()).add(position.replication_id)
        self._checkpoint.sources = sorted({*self._checkpoint.sources, *(each.replication_id for each in positions.values())})
        self.retry(self._registration.save)

    def retry(self, action: Callable[[], _T]) -> _T:
        """Call a function that is safe to repeat, until no fault of the target interrupts it."""
        for is_last in attempts():
            with self.surviving(gives_up=is_last):
                return action()
        raise AssertionError("the last attempt returns or raises")

    @contextmanager
    def surviving(self, *, gives_up: bool = False) -> Iterator[None]:
        """End the block at a fault of the target, and reconnect."""
        try:
            yield
        except ConnectionLostError as error:
            if error.connection is not self.connection:
                raise
            if gives_up:
                raise TransferError(f"{error}; see hypercache status") from None
            self._reconnect(error)
            self._on_fault()

    def finish(self, offsets: dict[str, int] | None = None) -> bool:
        """Remove the checkpoint and end import mode. Return whether the target is known to have exactly what was written.

        ``offsets`` has, by replication id, the offset up to which the source's streams were applied.
        """
        is_exact = self.has_mode and self._connections.is_tracked
        if self._registration.replays and not is_exact and not self.loader.shift_ms:
            lacked = "HYPERCACHE.NODE CONTINUITY" if self.has_mode else "import mode"
            self._report.notes.append(
                f"{self._connections.given.name} refused {lacked}, so keys may differ; run hypercache compare"
            )
        for each in self._connections.silent:
            self._report.omit(f"{each.name} stopped responding and may still run old commands; kill it, and run hypercache compare")
        self.guards.finish(offsets or {})
        self.retry(self._registration.leave if self._registration.group and is_exact else self._registration.unregister)
        return is_exact and not self._report.omitted

    def close(self) -> None:
        """Close the connections. The checkpoint remains if the next run can use it, and import mode if that run can resume."""
        is_kept = bool(self._registration.saved) and self._registration.has_written
        if is_kept and self._checkpoint.positions:
            how, effect = (" with --merge", ", which overwrites keys of the same name") if self.guards.has_stopped else ("", "")
            self._report.advice = (
                f"run the import again{how} within {IMPORT_ABANDONED_SECONDS / 60:.0f} minutes to continue{effect}, "
                "or give it up with CONFIG SET import-mode no"
            )
        elif is_kept and not (self._checkpoint.merges or self.guards.has_stopped):
            self._report.advice = f"{_PARTIAL}; run the import again"
            if self.has_mode:
                self._connections.on_new_connection(self._registration.suspend)
        elif self._registration.must_unregister or self.has_mode:
            self._connections.on_new_connection(self._registration.unregister)
        self._connections.close()

    def _load_part(
        self, entries: Iterator[Entry], written: list[Entry], position: Callable[[], int], refused: set[tuple[int, bytes]] | None
    ) -> bool:
        """Load entries until a confirmation is due, and append them to ``written``. Return whether none remain."""
        counts, end = self._report.counts.copy(), position() + IMPORT_CONFIRM_BYTES
        due = time.monotonic() + IMPORT_CONFIRM_SECONDS

        def write() -> bool:
            self._report.counts.clear()
            self._report.counts.update(counts)
            # A snapshot reads no keys, and other clients are served by the compiled core.
            if self.has_mode:
                self._connections.show_presence()
            self._registration.set_source("OFF")
            self.loader.refused_documents = refused
            for entry in written:
                self.loader.load(entry)
            is_last = True
            for entry in entries:
                written.append(entry)
                self.loader.load(entry)
                if position() >= end or time.monotonic() >= due:
                    is_last = False
                    break
            self.confirm()
            self.loader.refused_documents = None
            self._registration.set_source("ON")
            return is_last

        return self.retry(write)

    def _empty(self) -> None:
        # Both raise an error if the keys may no longer be this import's own.
        self._registration.require_mode()
        self._registration.save()
        for number in databases_of(self.connection):
            self.loader.select(number)
            self._has_flushed = True
            call(self.connection, "FLUSHDB")
        self.loader.databases = {0}
        self.loader.select(0)
        self._accept(self._connections.cluster_report())
        self._registration.save()

    def _reconnect(self, cause: TransferError) -> None:
        if isinstance(cause.__context__, TimeoutError) and not isinstance(cause, StartOverError):
            self._connections.silent.append(self.connection)
        for is_last in attempts():
            for address in self._connections.candidates():
                try:
                    self._connections.connect(address)
                    is_replaced = not self._registration.introduce()
                    cluster = self._connections.cluster_report()
                    self._connections.learn_addresses()
                    is_written = self.guards.has_other_writer()
                except TokenExpiredError:
                    raise
                except TransferError as error:
                    failure = error
                    continue
                if is_replaced:
                    raise self._registration.replaced()
                if self._registration.has_written and not self._connections.is_tracked and not isinstance(cause, StartOverError):
                    raise StartOverError(str(cause))
                self._accept(cluster)
                if is_written:
                    raise self.guards.stopped()
                return
            if is_last:
                raise TransferError(f"no node of the cluster is available: {failure}")

    def _accept(self, cluster: ClusterReport) -> None:
        before, self._checkpoint.cluster = self._checkpoint.cluster, cluster
        if not before.nodes or not self._registration.has_written:
            return
        if not cluster.has_data_of(before):
            raise StartOverError("the target may have lost all copies of some keys")
        if cluster.was_flushed_since(before) and not self._has_flushed:
            self._registration.has_written = False
            raise self.guards.kept("a database of the target was flushed during the import")
        self._count_evictions(cluster.evicted_since(before))

    def _count_evictions(self, count: int) -> None:
        if count:
            self._report.omit("the target evicted keys; raise memory.maxmemory", count=count)
