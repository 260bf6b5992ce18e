"""Cleans up after an import whose process has gone. It runs in the cluster (docs/internals/import.md).

The clean-up takes several Raft commits, and must not overlap the start of an import. So each side takes its client name first,
and then looks for the other's. A new leader starts the time limits again.
"""

from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet.defer import ensureDeferred
from twisted.logger import Logger

from hypercache.errors import CommandError, RequestError
from hypercache.resp.commands.cluster.continuity import Continuity
from hypercache.resp.execution.import_source import IMPORT_MODE
from hypercache.resp.state._write_watch import IMPORT_WATCH, WATCHDOG_NAME
from hypercache.transfer._limits import (
    IMPORT_ABANDONED_SECONDS,
    IMPORT_FLUSHED_SECONDS,
    IMPORT_KILLED_SECONDS,
    IMPORT_WATCH_SECONDS,
)
from hypercache.transfer.checkpoint import CHECKPOINT_KEY, CHECKPOINT_STORE, Checkpoint, ClusterReport

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from hypercache.client.connection import Connection
    from hypercache.store import Keyspace

_log = Logger()


class ImportWatchdog:
    """Ends the import mode and drops the checkpoints that `hypercache import` has left behind.

    Args:
        has_importer: returns whether an importer may be connected to any member.
        connect: opens a connection to this node, with all permissions.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        *,
        is_leader: Callable[[], bool],
        has_importer: Callable[[], Awaitable[bool]],
        connect: Callable[[], Connection],
        seconds: Callable[[], float],
    ) -> None:
        self._keyspace = keyspace
        self._is_leader = is_leader
        self._has_importer = has_importer
        self._connect = connect
        self._seconds = seconds
        self._is_checking = False
        self._checked_at = -IMPORT_WATCH_SECONDS
        self._absent_since: float | None = None
        # The cluster as this node saw it first without an importer. A checkpoint does not show flushes after a restart.
        self._first_report = ClusterReport()
        self._stored: dict[bytes, bytes] = {}  # the checkpoints at that time
        self._owns_mode = False  # False if the mode has been off since, so that someone else has turned it on

    def tick(self) -> None:
        """Start a check if one is due. Only the leader checks, and only while an import is unfinished."""
        if self._is_checking:
            return
        if CHECKPOINT_STORE not in self._keyspace.logged or not self._is_leader():
            self._absent_since = None
        elif self._seconds() >= self._checked_at + IMPORT_WATCH_SECONDS:
            self._is_checking, self._checked_at = True, self._seconds()
            ensureDeferred(self._check())

    async def _check(self) -> None:
        try:
            if await self._has_importer():
                self._absent_since = None
                return
            connection = self._connect()
            try:
                await self._clean_up(connection)
            finally:
                connection.close()
        except (CommandError, RequestError, OSError, msgspec.DecodeError) as error:
            _log.debug("an unfinished import cannot be checked now: {error}", error=error)
        finally:
            self._is_checking = False

    async def _clean_up(self, connection: Connection) -> None:
        await connection.request("SELECT", CHECKPOINT_STORE)
        stored: dict[bytes, bytes] = await connection.request("HGETALL", CHECKPOINT_KEY)
        reports: list[Any] = await connection.request("HYPERCACHE.NODE", "CONTINUITY")
        cluster = ClusterReport(tuple(msgspec.json.decode(each, type=Continuity) for each in reports if isinstance(each, bytes)))
        # An import can come and go between two checks.
        if self._absent_since is None or stored != self._stored:
            self._absent_since, self._stored, self._first_report, self._owns_mode = self._seconds(), stored, cluster, True
        self._owns_mode &= self._keyspace.importing
        absent_seconds = self._seconds() - self._absent_since
        if absent_seconds < IMPORT_FLUSHED_SECONDS:
            return
        checkpoints = [msgspec.json.decode(each, type=Checkpoint) for each in stored.values()]
        is_flushed = cluster.was_flushed_since(self._first_report) or all(
            cluster.was_flushed_since(each.cluster) for each in checkpoints
        )
        gives_up = is_flushed or absent_seconds >= IMPORT_ABANDONED_SECONDS
        is_killed = absent_seconds >= IMPORT_KILLED_SECONDS and not any(each.positions for each in checkpoints)
        if not (gives_up or (is_killed and self._owns_mode)):
            return
        # A new import also takes its name first and then looks for the other's, so at most one of the two goes on.
        await connection.request("CLIENT", "SETNAME", WATCHDOG_NAME)
        if await self._has_importer() or await connection.request("HGETALL", CHECKPOINT_KEY) != stored:
            return
        if await connection.request("DBSIZE") > bool(stored):
            return  # an application has a store of that name
        cause = "a database was flushed" if is_flushed else f"no importer has been connected for {absent_seconds:.0f} s"
        if self._keyspace.importing and (self._owns_mode or is_flushed):
            await connection.request("HYPERCACHE.CONFIG", "RESET", IMPORT_MODE)
            _log.warn("import mode has ended, because {cause}", cause=cause)
        if gives_up:
            await connection.request("HYPERCACHE.CONFIG", "RESET", IMPORT_WATCH)
            await connection.request("SELECT", 0)
            await connection.request("HYPERCACHE.STORE", "DROP", CHECKPOINT_STORE)
            _log.warn("an unfinished import was given up, because {cause}", cause=cause)
