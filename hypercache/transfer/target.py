"""The cluster that an import writes to: import mode, confirmation of writes, reconnection and the checkpoint.

docs/internals/import.md has the design.
"""

from __future__ import annotations

import re
import secrets
import select
import time
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final, TypeVar

import msgspec

from hypercache.client.servers import parse_servers
from hypercache.errors import ConfigurationError, TransferError
from hypercache.limits import IMPORT_ABANDONED_SECONDS, IMPORT_CONFIRM_BYTES, IMPORT_CONFIRM_SECONDS, IMPORT_RESTARTS_MAX_COUNT
from hypercache.net.addresses import ANYWHERE, parse_address
from hypercache.resp.commands.cluster.continuity import IMPORTER_PREFIX, Continuity
from hypercache.transfer.checkpoint import (
    CHECKPOINT_KEY,
    CHECKPOINT_STORE,
    Checkpoint,
    ClusterReport,
    ImportRunningError,
    StartOverError,
)
from hypercache.transfer.connection import Connection, ConnectionLostError, ReplyError
from hypercache.transfer.loader import Loader, databases_of
from hypercache.transfer.rdb_file import Database
from hypercache.transfer.retry import attempts, call, check_available

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from hypercache.transfer.checkpoint import Position
    from hypercache.transfer.rdb_file import Entry
    from hypercache.transfer.report import Report

_T = TypeVar("_T")

_REPLICAS_SECONDS: Final = 10.0
_PREDECESSOR_SECONDS: Final = 3.0
"""How long a node may take to run the last commands of a killed importer and close its connection."""


class Target:
    """Writes to a cluster through any of its nodes. Call `begin` first, `finish` after a success, and `close` in any case.

    A write is *confirmed* by the first `confirm` after it, unless a fault comes in between. Each fault replaces `loader` and calls
    `on_fault`. Methods raise StartOverError if confirmed writes may have been lost.
    """

    def __init__(self, connection: Connection, report: Report, on_fault: Callable[[], None] = lambda: None) -> None:
        self.loader = Loader(connection, report)
        self._given = connection  # the caller closes it
        self._report = report
        self._on_fault = on_fault
        self._name = IMPORTER_PREFIX + secrets.token_hex(8)
        self._addresses = list(parse_servers(connection.server.url).addresses)
        self._checkpoint = Checkpoint([], merges=True)
        self._saved = b""  # the checkpoint as the cluster has it; empty if it has none
        self._is_tracked = False  # whether the server reports its continuity
        self.has_mode = False  # whether this import has turned on import mode
        self._must_unregister = False  # whether the cluster may have a checkpoint of this import
        self._replays = False
        self._has_written = False
        self._has_flushed = False  # whether this import may have moved a floor since the last confirmation
        self._silent: list[Connection] = []  # connections that timed out; their commands may still run
        self._presence: Connection | None = None
        self._restarts = 0
        self._group = ""  # the common prefix of the client names of imports that stand by for each other
        self._learn_addresses()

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
        return bool(self._saved)

    def join(self, group: str) -> None:
        """Before `begin`, join the imports that stand by for each other. Only the last to `finish` ends import mode."""
        self._group = f"{IMPORTER_PREFIX}{group}-"
        self._name = self._group + secrets.token_hex(8)
        self.retry(self._introduce)

    def other_import(self) -> tuple[Checkpoint, bool]:
        """After an ImportRunningError, return the other import's checkpoint, and whether it is connected."""
        for name, each in self._of_source(self.retry(self._checkpoints)).items():
            cluster = self.retry(self._cluster_report)
            if cluster.has_data_of(each.cluster) and not cluster.was_flushed_since(each.cluster) and self.retry(self._is_mode_on):
                return each, name in self.retry(self._importers)
        raise TransferError("the other import of this source has ended or failed; see its output")

    def inherit(self, other: Checkpoint) -> None:
        """Take over the result of another import, which has turned on import mode."""
        self.has_mode = True
        self._inherit_omissions(other)

    def _inherit_omissions(self, other: Checkpoint) -> None:
        for reason, count in other.omitted.items():
            self._report.omit(reason, count=count)

    def begin(self, sources: list[str], *, merge: bool, replays: bool) -> dict[str, Position] | None:
        """Register the import. If an earlier run is unfinished, return its positions; resume from them or call `start_over`.

        Args:
            sources: names that identify the source.
            merge: whether the databases may have keys.
            replays: whether commands will follow the snapshot, so that expired keys must be written too.
        """
        self._replays = replays
        cluster = self.retry(self._first_report)
        self._is_tracked = bool(cluster.nodes)
        self._checkpoint = Checkpoint(sources, merge, cluster)
        found = self.retry(self._checkpoints)
        earlier = self._of_source(found)
        self.retry(lambda: self._require_ended(earlier if merge else found, waits=not self._group))
        # An operator who has turned the mode off or flushed a database has given up that import, and the keys may be in use.
        is_unfinished = bool(found) and not self.retry(self._was_mode_turned_off)
        previous = next((each for each in earlier.values() if is_unfinished and not cluster.was_flushed_since(each.cluster)), None)
        if previous is None and not merge:
            self.retry(lambda: self.loader.require_empty([*databases_of(self.connection)]))
        if merge and not replays:
            previous = None
            # Such imports may run in parallel.
            self.loader.part_salt = secrets.token_bytes(8)
        if previous is not None:
            self.loader.databases.update(previous.databases)
            self._checkpoint.merges |= previous.merges
            self._checkpoint.histories = previous.histories
            self._checkpoint.omitted = previous.omitted
            can_resume = cluster.has_data_of(previous.cluster) and self.retry(self._is_mode_on)
            self._checkpoint.positions = previous.positions if can_resume else {}
        self._checkpoint.databases = sorted(self.loader.databases)
        if not self.retry(lambda: self._register(found, earlier if is_unfinished and self.merges else found)):
            self.has_mode = self._must_unregister = False
            return self.begin(sources, merge=merge, replays=replays)
        if previous is not None:
            self._has_written = True
            self._count_evictions(cluster.evicted_since(previous.cluster))
            self._inherit_omissions(previous)
            # It may have reconnected just before it was replaced.
            self.retry(lambda: self._require_ended(earlier))
        return self._checkpoint.positions if self._has_written else None

    def adopt(self, histories: dict[str, set[str]]) -> None:
        """Record what is about to be copied. If the data that was copied before is not part of it, give up the import."""
        current = set().union(*histories.values())
        if self._has_written and any(map(current.isdisjoint, self._checkpoint.histories.values())):
            self._has_written = False
            raise TransferError(
                "the source has restarted or was replaced, so the target may have the only copy; "
                "its keys were kept: use them, or flush it and import again"
            )
        self._checkpoint.histories = histories

    def start_over(self, cause: StartOverError) -> None:
        """Delete what has been imported. Raises TransferError if the target may have other keys, or after too many restarts."""
        self._restarts += 1
        self._checkpoint.positions = {}
        if self._checkpoint.merges:
            raise TransferError(f"{cause}, and a merge cannot start again by itself; delete the imported keys and import again")
        if self._restarts > IMPORT_RESTARTS_MAX_COUNT:
            raise TransferError(f"{cause}; the import has already started again {IMPORT_RESTARTS_MAX_COUNT} times")
        self._report.start_over(str(cause))
        self._checkpoint.cluster = ClusterReport()
        self._reconnect(cause)
        self.retry(self._empty)

    def load(self, entries: Iterable[Entry], position: Callable[[], int], on_confirmed: Callable[[], None]) -> None:
        """Write and confirm the entries of a snapshot. ``position`` returns the number of bytes that have been read."""
        remaining, database = iter(entries), Database(0)
        self._has_written = True
        while True:
            written: list[Entry] = [database]
            is_last = self._load_part(remaining, written, position)
            on_confirmed()
            if is_last:
                self._end_presence()
                return
            database = next(each for each in reversed(written) if isinstance(each, Database))

    def will_write(self, *, flushes: bool) -> None:
        """Announce commands. ``flushes`` says whether one of them flushes or swaps databases."""
        self._has_written = True
        self._has_flushed |= flushes

    def confirm(self) -> None:
        """Wait until the replicas have all writes so far. Raises ConnectionLostError if some may have been lost."""
        before = self._checkpoint.cluster
        self.loader.flush()
        self._check_silent()
        for is_last in attempts(_REPLICAS_SECONDS):
            cluster = self._cluster_report()
            if cluster.had_failover_since(before):
                raise ConnectionLostError(f"a node in the cluster of {self.connection.name} has failed", self.connection)
            if cluster.is_replicated:
                break
            if is_last:
                raise ConnectionLostError(f"the replicas of {self.connection.name} do not confirm writes", self.connection)
        self._require_mode()
        self._accept(cluster)
        self._has_flushed = False

    def record(self, positions: dict[str, Position]) -> None:
        """Store the positions from which the next run can resume."""
        self._checkpoint.positions = positions
        for slots, position in positions.items():
            self._checkpoint.histories.setdefault(slots, set()).add(position.replication_id)
        self._checkpoint.sources = sorted({*self._checkpoint.sources, *(each.replication_id for each in positions.values())})
        self.retry(self._save)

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

    def finish(self) -> bool:
        """Remove the checkpoint and end import mode. Return whether the target is known to have exactly what was written."""
        is_exact = self.has_mode and self._is_tracked
        if self._replays and not is_exact and not self.loader.shift_ms:
            lacked = "HYPERCACHE.NODE CONTINUITY" if self.has_mode else "import mode"
            self._report.notes.append(f"{self._given.name} refused {lacked}, so keys may differ; run hypercache compare")
        for each in self._silent:
            self._report.omit(f"{each.name} stopped responding and may still run old commands; kill it, and run hypercache compare")
        self.retry(self._leave if self._group and is_exact else self._unregister)
        return is_exact and not self._report.omitted

    def close(self) -> None:
        """Close the connections. The checkpoint remains if the next run can use it, and import mode if that run can resume."""
        if self._saved and self._has_written and self._checkpoint.positions:
            self._report.advice = (
                f"run the import again within {IMPORT_ABANDONED_SECONDS / 60:.0f} minutes to continue, "
                "or give it up with CONFIG SET import-mode no"
            )
        elif self._saved and self._has_written and not self._checkpoint.merges:
            self._report.advice = "run the import again, or flush the keys that it has written"
            if self.has_mode:
                self._on_new_connection(self._suspend)
        elif self._must_unregister or self.has_mode:
            self._on_new_connection(self._unregister)
        self._end_presence()
        for each in {self.connection, *self._silent} - {self._given}:
            each.socket.close()

    def _load_part(self, entries: Iterator[Entry], written: list[Entry], position: Callable[[], int]) -> bool:
        """Load entries until a confirmation is due, and append them to ``written``. Return whether none remain."""
        counts, end = self._report.counts.copy(), position() + IMPORT_CONFIRM_BYTES
        due = time.monotonic() + IMPORT_CONFIRM_SECONDS

        def write() -> bool:
            self._report.counts.clear()
            self._report.counts.update(counts)
            # A snapshot reads no keys, and other clients are served by the compiled core.
            self._show_presence()
            self._set_source("OFF")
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
            self._set_source("ON")
            return is_last

        return self.retry(write)

    def _empty(self) -> None:
        # Both raise an error if the keys may no longer be this import's own.
        self._require_mode()
        self._save()
        for number in databases_of(self.connection):
            self.loader.select(number)
            self._has_flushed = True
            call(self.connection, "FLUSHDB")
        self.loader.databases = {0}
        self.loader.select(0)
        self._accept(self._cluster_report())
        self._save()

    # Connections

    def _on_new_connection(self, action: Callable[[], None]) -> None:
        """Try an action through any node, because the current connection may be lost or have unread replies."""
        for address in dict.fromkeys([self.connection.address, *self._addresses]):
            with suppress(TransferError):
                self._use(Connection(self._given.server, address))
                action()
                return

    def _reconnect(self, cause: TransferError) -> None:
        if isinstance(cause.__context__, TimeoutError) and not isinstance(cause, StartOverError):
            self._silent.append(self.connection)
        for is_last in attempts():
            silent = {each.address for each in self._silent}
            for address in [each for each in self._addresses if each not in silent] or self._addresses:
                try:
                    self._use(Connection(self._given.server, address))
                    is_replaced = not self._introduce()
                    cluster = self._cluster_report()
                    self._learn_addresses()
                except TransferError as error:
                    failure = error
                    continue
                if is_replaced:
                    raise self._replaced()
                if self._has_written and not self._is_tracked and not isinstance(cause, StartOverError):
                    raise StartOverError(str(cause))
                self._accept(cluster)
                return
            if is_last:
                raise TransferError(f"no node of the cluster is available: {failure}")

    def _use(self, connection: Connection) -> None:
        self._end_presence()
        databases, salt = self.loader.databases, self.loader.part_salt
        if self.connection not in self._silent:
            self.connection.socket.close()
        self.loader = Loader(connection, self._report, self.loader.shift_ms)
        self.loader.databases, self.loader.part_salt = databases, salt

    def _introduce(self) -> bool:
        """Prepare a connection. Return False if the checkpoint is gone."""
        self.loader.keeps_expired = self._replays
        if self._saved or self._group:
            call(self.connection, "CLIENT", "SETNAME", self._name)
        if self._saved:
            self.loader.selected = None
            call(self.connection, "SELECT", CHECKPOINT_STORE)
            # A node that is cut off or outdated cannot read a raft store.
            if not call(self.connection, "HEXISTS", CHECKPOINT_KEY, self._name):
                return False
            self.loader.select(0)
        self._set_source("ON")
        return True

    def _set_source(self, state: str) -> None:
        if self.has_mode and self._is_mode_on():
            call(self.connection, "CLIENT", "IMPORT-SOURCE", state)

    def _show_presence(self) -> None:
        """Keep an idle import source connected, so that `hypercache status` does not take the import for dead."""
        if not self.has_mode:
            return
        try:
            self._presence = self._presence or Connection(self._given.server, self.connection.address)
            self._presence.attempt("CLIENT", "IMPORT-SOURCE", "ON")
        except TransferError:
            self._end_presence()

    def _end_presence(self) -> None:
        if self._presence is not None:
            self._presence.socket.close()
            self._presence = None

    def _learn_addresses(self) -> None:
        members = self.connection.attempt("HYPERCACHE.NODE", "LIST")
        for flat in members if isinstance(members, list) else ():
            member = dict(zip(flat[::2], flat[1::2], strict=True))
            with suppress(ConfigurationError):
                host, port = parse_address(member[b"client-address"].decode())
                address = parse_address(member[b"address"].decode())[0] if host in ANYWHERE else host, port
                if address not in self._addresses:
                    self._addresses.append(address)

    def _check_silent(self) -> None:
        for each in self._silent:
            if select.select([each.socket], [], [], 0)[0]:
                self._silent.remove(each)
                each.socket.close()
                raise StartOverError(f"{each.name} may have run old commands after a stall")

    # Continuity

    def _first_report(self) -> ClusterReport:
        """Return an empty report if the server is Redis or an earlier release, or if the user lacks the permission."""
        try:
            return self._read_report()
        except ConnectionLostError:
            raise
        except TransferError:
            return ClusterReport()

    def _cluster_report(self) -> ClusterReport:
        return self._read_report() if self._is_tracked else ClusterReport()

    def _read_report(self) -> ClusterReport:
        replies = call(self.connection, "HYPERCACHE.NODE", "CONTINUITY")
        if not replies:
            raise ConnectionLostError(f"{self.connection.name} reaches no node", self.connection)
        for each in replies:
            if isinstance(each, ReplyError):
                text = f"a node in the cluster of {self.connection.name} gave no report: {each}"
                raise TransferError(text) if str(each).startswith("ERR") else ConnectionLostError(text, self.connection)
        return ClusterReport(tuple(msgspec.json.decode(each, type=Continuity) for each in replies))

    def _accept(self, cluster: ClusterReport) -> None:
        before, self._checkpoint.cluster = self._checkpoint.cluster, cluster
        if not before.nodes or not self._has_written:
            return
        if not cluster.has_data_of(before):
            raise StartOverError("the target may have lost all copies of some keys")
        if cluster.was_flushed_since(before) and not self._has_flushed:
            self._has_written = False
            raise TransferError("a database of the target was flushed during the import; flush the others and import again")
        self._count_evictions(cluster.evicted_since(before))

    def _count_evictions(self, count: int) -> None:
        if count:
            self._report.omit("the target evicted keys; raise memory.maxmemory", count=count)

    # Import mode and the checkpoint

    def _is_mode_on(self) -> bool:
        return bool(self.connection.attempt("CONFIG", "GET", "import-mode") == [b"import-mode", b"yes"])

    def _was_mode_turned_off(self) -> bool:
        """Return True after CONFIG SET import-mode no. An unfinished import that needs no mode removes the override instead."""
        overrides = self.connection.attempt("HYPERCACHE.CONFIG", "LIST")
        check_available(self.connection, overrides)
        if not isinstance(overrides, list):
            return not self._is_mode_on()
        return (b"import-mode", b"no") in zip(overrides[::2], overrides[1::2], strict=True)

    def _reset_mode(self) -> bool:
        """End import mode without giving up the import. Return False if the target refuses that."""
        reply = self.connection.attempt("HYPERCACHE.CONFIG", "RESET", "import-mode")
        check_available(self.connection, reply)
        return not isinstance(reply, ReplyError)

    def _require_mode(self) -> None:
        if self.has_mode and not self._is_mode_on():
            self._has_written = False
            raise TransferError("import mode was turned off at the target, so keys may have expired; flush it and import again")

    def _checkpoints(self) -> dict[str, Checkpoint]:
        if not self._is_tracked or not self._has_store():
            return {}
        self.loader.select(CHECKPOINT_STORE)
        flat = call(self.connection, "HGETALL", CHECKPOINT_KEY)
        self.loader.select(0)
        return {name.decode(): msgspec.json.decode(each, type=Checkpoint) for name, each in zip(flat[::2], flat[1::2], strict=True)}

    def _has_store(self) -> bool:
        return CHECKPOINT_STORE.encode() in call(self.connection, "HYPERCACHE.STORE", "LIST")

    def _of_source(self, found: dict[str, Checkpoint]) -> dict[str, Checkpoint]:
        return {name: each for name, each in found.items() if not set(self._checkpoint.sources).isdisjoint(each.sources)}

    def _importers(self) -> set[str]:
        # The nodes' reports do not cover the clients of a proxy.
        here = re.findall(rf" name=({IMPORTER_PREFIX}\S+)", call(self.connection, "CLIENT", "LIST").decode(errors="replace"))
        return set(here).union(*(each.importers for each in self._cluster_report().nodes)) - {self._name}

    def _require_ended(self, importers: Iterable[str], *, waits: bool = True) -> None:
        for name in importers:
            for is_last in attempts(_PREDECESSOR_SECONDS):
                if name not in self._importers():
                    break
                if is_last or not waits:
                    raise ImportRunningError(f"another import is running; stop it, or kill the target's client named {name}")

    def _register(self, found: Iterable[str], replaced: Iterable[str]) -> bool:
        """Store the checkpoint, with import mode for a replay. Return False if an import that was not ``found`` came first."""
        if self._replays:
            try:
                call(self.connection, "CONFIG", "SET", "import-mode", "yes")
                self.has_mode = True
            except ConnectionLostError:
                raise
            except TransferError:
                pass  # `finish` reports it
        if self._is_tracked and (self.has_mode or not self._checkpoint.merges) and self._create_store():
            self._must_unregister = True
            call(self.connection, "CLIENT", "SETNAME", self._name)
            self.loader.select(CHECKPOINT_STORE)
            call(self.connection, "WATCH", CHECKPOINT_KEY)
            if {each.decode() for each in call(self.connection, "HKEYS", CHECKPOINT_KEY)} - {self._name, *found}:
                call(self.connection, "UNWATCH")
                return False
            encoded = msgspec.json.encode(self._checkpoint)
            call(self.connection, "MULTI")
            for name in replaced:
                call(self.connection, "HDEL", CHECKPOINT_KEY, name)
            call(self.connection, "HSET", CHECKPOINT_KEY, self._name, encoded)
            if call(self.connection, "EXEC") is None:
                return False
            self._saved = encoded
            if not self.has_mode and (found or not self._is_mode_on()):
                self._reset_mode()
        if not self._introduce():
            raise self._replaced()
        return True

    def _create_store(self) -> bool:
        """Return whether the store exists. Without it, import mode ends, because nothing would end it if this process is killed."""
        for _ in attempts(_PREDECESSOR_SECONDS):
            reply = self.connection.attempt("HYPERCACHE.STORE", "CREATE", CHECKPOINT_STORE, "LEVEL", "raft")
            if not isinstance(reply, ReplyError) or self._has_store():
                return True
        self._report.notes.append(f"the import has no checkpoint, because {self.connection.name} cannot create its store: {reply}")
        if self.has_mode:
            call(self.connection, "CONFIG", "SET", "import-mode", "no")
            self.has_mode = False
        return False

    def _encode(self) -> bytes:
        self._checkpoint.databases = sorted(self.loader.databases)
        self._checkpoint.omitted = dict(self._report.omitted)
        self._checkpoint.has_silent_node = bool(self._silent)
        return msgspec.json.encode(self._checkpoint)

    def _save(self) -> None:
        if not self._saved:
            return
        self.loader.select(CHECKPOINT_STORE)
        if not call(self.connection, "HEXISTS", CHECKPOINT_KEY, self._name):
            raise self._replaced()
        if (encoded := self._encode()) != self._saved:
            call(self.connection, "HSET", CHECKPOINT_KEY, self._name, encoded)
            self._saved = encoded
        self.loader.select(0)

    def _replaced(self) -> TransferError:
        self._has_written = False
        return TransferError("the checkpoint was deleted, or another import has replaced this one")

    def _leave(self) -> None:
        """Leave the checkpoint to the rest of the group. The name is removed first, so that the last one sees no other."""
        self._save()
        self._saved = b""
        call(self.connection, "CLIENT", "SETNAME", "")
        try:
            running = self._importers()
            owner = next(iter(self._of_source(self._checkpoints())), self._name)
            if owner in running or any(each.startswith(self._group) for each in running):
                self._report.notes.append("another import of this cluster continues")
            else:
                self._name = owner
                self._unregister()
        except ConnectionLostError:
            raise
        except TransferError:
            # Two that leave together may both drop the store.
            if self._is_mode_on():
                raise
        self.has_mode = self._must_unregister = False

    def _has_other_import(self) -> bool:
        """Return whether another import is running or can be resumed."""
        others = {name: each for name, each in self._checkpoints().items() if name != self._name}
        return any(each.positions for each in others.values()) or bool(others and others.keys() & self._importers())

    def _suspend(self) -> None:
        """End import mode, and keep the checkpoint, so that the next run may replace the keys."""
        if not self._has_other_import() and not self._reset_mode():
            self._unregister()

    def _unregister(self) -> None:
        self._saved = b""
        if not (self.has_mode or self._must_unregister):
            return
        self.connection.attempt("CLIENT", "IMPORT-SOURCE", "OFF")
        if self._has_other_import():
            self.loader.select(CHECKPOINT_STORE)
            call(self.connection, "HDEL", CHECKPOINT_KEY, self._name)
            self.loader.select(0)
            if self._is_mode_on():
                self._report.notes.append("import mode stays on for another import; CONFIG SET import-mode no ends it")
        else:
            if self.has_mode:
                call(self.connection, "CONFIG", "SET", "import-mode", "no")
            if self._is_tracked and self._has_store():
                call(self.connection, "HYPERCACHE.STORE", "DROP", CHECKPOINT_STORE)
        self.has_mode = self._must_unregister = False
