"""Import from a running Redis or Valkey server, or from all primaries of a Redis Cluster, by acting as a replica (PSYNC)."""

import hashlib
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from hypercache.client.servers import display_address
from hypercache.errors import TransferError
from hypercache.transfer._guards import describe_server
from hypercache.transfer._limits import IMPORT_CONFIRM_BYTES, IMPORT_CONFIRM_SECONDS, TRANSFER_RETRY_SECONDS
from hypercache.transfer.checkpoint import ImportRunningError, StartOverError
from hypercache.transfer.connection import Connection, ConnectionLostError, ReplyError
from hypercache.transfer.left_out import report_server
from hypercache.transfer.loader import databases_of, now_ms
from hypercache.transfer.notifications.activity import key_counts
from hypercache.transfer.psync.document_fallback import copy_as_text
from hypercache.transfer.psync.follower import Follower
from hypercache.transfer.psync.resharding import move_slots, other_owners
from hypercache.transfer.psync.slot_filter import SlotFilter, parse_slots
from hypercache.transfer.psync.source import SLOTS_MOVED, SlotsLostError
from hypercache.transfer.psync.topology import Topology
from hypercache.transfer.rdb_file import Database, Field, RdbReader
from hypercache.transfer.scan import key_entry, read_libraries, scan_dumps
from hypercache.transfer.source_checks import check_source, is_hypercache
from hypercache.transfer.target import Target

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hypercache.transfer.checkpoint import Position
    from hypercache.transfer.connection import Server
    from hypercache.transfer.psync.source import Source
    from hypercache.transfer.rdb_file import Entry
    from hypercache.transfer.report import Report

_POLL_SECONDS: Final = 0.1
_TAKEOVER_SECONDS: Final = 3.0
"""How long a standby lets the working import reconnect."""


class Replica:
    """Copies a server's data, and optionally follows its changes. Call `close` when done.

    ``on_note`` is called when the import starts again. The report has these notes too.
    """

    def __init__(self, server: Server, target: Connection, report: Report, on_note: Callable[[str], None] = lambda _: None) -> None:
        self._report = report
        self._on_note = on_note
        self._target = Target(target, report, self._on_fault)
        self._first = Connection(server)
        self._topology = Topology(server, self._first.address)
        self._followers: list[Follower] = []
        self._follows = False
        self._copied_slots: set[int] = set()  # those in which the target may have keys of the source
        self.is_standby = False  # whether another process follows the same Redis Cluster

    @property
    def offset(self) -> int:
        """The replication offset up to which the stream has been received; for a cluster, the sum over its primaries."""
        return sum(each.offset for each in self._sources) if self._sources else -1

    @property
    def _sources(self) -> list[Source]:
        return self._topology.sources

    def close(self) -> None:
        """Close the connections that this object has opened."""
        self._first.socket.close()
        self._topology.close()
        self._target.close()

    def copy(self, *, merge: bool, follows: bool, replaces: bool = False) -> None:
        """Load a snapshot, or resume an earlier run. Without ``follows``, a server that refuses replicas is read key by key."""
        self._follows = follows
        with self._first as first:
            check_source(first, self._target.connection, follows=follows)
            self._topology.find(first, allows_open_slots=follows)
        may_stand_by = merge and follows and bool(self._sources[0].slots)
        if may_stand_by:
            run_ids = sorted(each.connection.info("server").get("run_id", "") for each in self._sources)
            self._target.join(hashlib.blake2b("".join(run_ids).encode(), digest_size=8).hexdigest())
        self._begin(merge=merge, may_stand_by=may_stand_by, replaces=replaces)
        if not follows:
            self._finish()

    def _key_count(self) -> int:
        return sum(key_counts(each.query(lambda server: server.info("keyspace"))).total() for each in self._sources)

    def _finish(self) -> bool:
        return self._target.finish({each.replication_id: each.offset for each in self._sources if each.offset >= 0})

    def _begin(self, *, merge: bool, may_stand_by: bool, replaces: bool = False) -> None:
        histories = [each.connection.info("replication").get("master_replid", "") for each in self._sources]
        ids = [each for each in histories if each.strip("0")]
        names = [*map(display_address, self._topology.addresses), *ids]
        source = describe_server(self._sources[0].connection, self._key_count(), ids)
        try:
            if self._follows:
                self._target.insist_on_mode()
            positions = self._target.begin(names, merge=merge, replays=self._follows, replaces=replaces, source=source)
        except ImportRunningError:
            if not may_stand_by or self._target.is_registered:
                raise
            self.is_standby = True
            return
        self.is_standby = False
        if may_stand_by and not self._target.is_registered:
            # Nothing would keep parallel imports from applying the same commands.
            self._topology.keep_only(self._first.address)
            self._report.notes.append(f"without import mode, --merge follows only {self._first.name}; run one import per primary")
        try:
            if positions is None:
                self._target.adopt(self._topology.histories())
                self._target.record({})
                self._copy_all()
            else:
                self._resume(positions)
        except StartOverError as cause:
            self._start_over(cause)

    def follow(self, on_lag: Callable[[int, int], None], is_stopping: Callable[[], bool]) -> None:
        """Apply the source's changes until ``is_stopping``, and then all that it has made so far.

        ``on_lag`` is called twice per second with the lag in bytes and the number of keys that must still be copied again.
        """
        while True:
            try:
                self._stand_by(on_lag, is_stopping)
                if not self.is_standby:
                    self._follow(on_lag, is_stopping)
                break
            except StartOverError as cause:
                self._start_over(cause)
        verb = "in sync with" if self._finish() else "stopped following"
        self._report.notes += [f"{verb} {each.name} at replication offset {each.offset}" for each in self._sources]

    def _resume(self, positions: dict[str, Position]) -> None:
        if not self._follows or positions.keys() != {each.slots for each in self._sources}:
            raise StartOverError("an earlier import of this source cannot be resumed")
        for source in self._sources:
            position = positions[source.slots]
            slot_filter = self._new_filter(source, position.foreign_slots)
            source.replication_id, source.offset = position.replication_id, position.offset
            source.continue_stream()
            sent_until = source.latest_offset()
            # The earlier run may have applied changes that the new primary never got.
            if source.replication_id != position.replication_id:
                raise StartOverError("the source has had a failover or a REPLICAOF since the earlier import")
            self._add_follower(source, position.database, slot_filter, sent_until)
        self._report.notes.append(f"resumed at replication offset {self.offset}")

    def _start_over(self, cause: StartOverError) -> None:
        while True:
            try:
                self._followers, self._copied_slots = [], set()
                # The target keeps its keys for as long as the source is unreachable.
                self._topology.find_again(allows_open_slots=self._follows)
                self._target.guards.count_source(self._key_count())
                self._target.adopt(self._topology.histories())
                # It also keeps them until the source sends a snapshot.
                self._target.start_over(cause, empties=False)
                self._on_note(self._report.notes[-1])
                self._copy_all()
                return
            except StartOverError as error:
                cause = error

    def _copy_all(self) -> None:
        slots = [each.slots for each in self._sources]
        for source in self._sources:
            self._copy(source)
        if self._follows:
            return
        for source, before in zip(self._sources, slots, strict=True):
            source.check_slots()
            if source.slots != before or source.has_open_slots:
                raise StartOverError(SLOTS_MOVED)

    def _copy(self, source: Source) -> None:
        try:
            self._request_snapshot(source)
        except ConnectionLostError as error:
            raise StartOverError(str(error)) from None

    def _request_snapshot(self, source: Source) -> None:
        if source.query(is_hypercache):
            self._scan(source, f"{source.name} is HyperCache")
            return
        self._report.progress(f"waiting for a snapshot of {source.name}", 0, 0)
        answer = source.query(lambda _: source.request_sync(self._keep_up, follows=self._follows))
        if answer.startswith("+FULLRESYNC "):
            _, source.replication_id, offset = answer.split()
            source.offset = int(offset)
            self._load_snapshot(source, source.read_line(self._keep_up))
            return
        if answer.startswith("$"):
            # Redis runs a renamed PSYNC as SYNC. Only the snapshot then has the id and the offset.
            self._load_snapshot(source, answer.encode())
            return
        refusal = f"{source.name} refused PSYNC ({answer[1:].partition(', with args')[0]})"
        if self._follows:
            raise TransferError(f"{refusal}; use a user with +psync and +replconf, or pass --changes tracking")
        self._scan(source, refusal)

    def _scan(self, source: Source, cause: str) -> None:
        self._report.notes.append(f"{cause}, so each key was copied as it was when it was read")
        report_server(source.connection, self._report, sends_snapshot=False)
        scan = _KeyScan(source.connection, self._report)
        self._target.empty_if_due()
        self._target.load(scan.entries(), lambda: scan.size, lambda: self._report.progress(f"copying {source.name}", scan.size, 0))

    def _load_snapshot(self, source: Source, head: bytes) -> None:
        database = 0
        if not head.startswith(b"$"):
            raise TransferError(f"{source.name} sent no snapshot: {head.decode(errors='replace')}")
        # A diskless transfer has no length, and ends with a random mark.
        mark = head[5:] if head.startswith(b"$EOF:") else b""
        reader = RdbReader(source.read, f"the snapshot of {source.name}", reads_modules=True, skips_slot_imports=True)
        slot_filter = self._new_filter(source)
        key_count = key_counts(source.query(lambda connection: connection.info("keyspace"))).total()
        keys_before = self._report.counts["keys"]
        source.query(lambda connection: report_server(connection, self._report, sends_snapshot=True))
        refused: set[tuple[int, bytes]] = set()

        def entries() -> Iterator[Entry]:
            nonlocal database
            for entry in reader.entries(now_ms=0 if self._follows else now_ms()):
                if isinstance(entry, Field) and entry.name == b"repl-stream-db":
                    database = max(0, int(entry.value))
                elif isinstance(entry, Field) and entry.name == b"repl-id" and source.offset < 0:
                    source.replication_id = entry.value.decode()
                elif isinstance(entry, Field) and entry.name == b"repl-offset" and source.offset < 0:
                    source.offset = int(entry.value)
                yield entry

        def on_confirmed() -> None:
            keys = max(1, self._report.counts["keys"] - keys_before)
            size = reader.position * max(keys, key_count) // keys if mark else int(head[1:])
            self._report.progress(f"copying {source.name}", reader.position, size)
            self._keep_up()

        own = slot_filter.own_entries(entries()) if source.slots else entries()
        self._target.empty_if_due()
        self._target.load(own, lambda: reader.position, on_confirmed, refused)
        reader.take(len(mark))
        if self._follows:
            follower = self._add_follower(source, database, slot_filter)
            if refused:
                follower.copy_as_text(refused)
            follower.apply(reader.unparsed())
        else:
            source.close_stream()
            if refused:
                copy_as_text(source.connection, refused, self._target, self._report)

    def _new_filter(self, source: Source, foreign_slots: str = "") -> SlotFilter:
        """Give a primary those of its slots that are still empty in the target. `move_slots` gives it the others."""
        slots = parse_slots(source.slots) - self._copied_slots
        self._copied_slots |= slots
        return SlotFilter(slots, parse_slots(foreign_slots))

    def _add_follower(self, source: Source, database: int, slot_filter: SlotFilter, sent_until: int = -1) -> Follower:
        shares = self._target.merges or len(self._sources) > 1
        self._followers.append(
            Follower(source, self._target, database, shares=shares, sent_until=sent_until, slot_filter=slot_filter)
        )
        return self._followers[-1]

    def _keep_up(self) -> None:
        """Follow the primaries that have been copied, so that their changes do not pile up during the other snapshots."""
        if self._followers:
            self._apply(until=lambda: True)
            self._confirm()

    def _stand_by(self, on_lag: Callable[[int, int], None], is_stopping: Callable[[], bool]) -> None:
        """Wait until the other import has applied all changes before the stop, or resume its work if it ends first."""
        final: dict[str, int] = {}  # by replication id: the offset when the stop was requested
        seen_at = time.monotonic()
        while self.is_standby:
            stops = is_stopping()
            other, is_connected = self._target.other_import()
            lag, is_done = 0, stops and not other.has_silent_node
            for source in self._sources:
                replication_id, latest = source.latest()
                position = other.positions.get(source.slots)
                source.offset = position.offset if position and position.replication_id == replication_id else -1
                lag += max(0, latest - source.offset)
                if stops:
                    is_done &= source.offset >= final.setdefault(replication_id, latest)
            on_lag(lag, 0)
            if is_done:
                self._target.inherit(other)
                return
            if is_connected:
                seen_at = time.monotonic()
            if time.monotonic() > seen_at + _TAKEOVER_SECONDS:
                self._begin(merge=True, may_stand_by=True)
            else:
                time.sleep(IMPORT_CONFIRM_SECONDS)

    def _follow(self, on_lag: Callable[[int, int], None], is_stopping: Callable[[], bool]) -> None:
        final: dict[Source, int] = {}  # each primary's offset after the stop was requested, and after its last change of slots
        state, changed_at = None, 0.0

        def is_done() -> bool:
            has_reached = bool(final) and all(source.offset >= end for source, end in final.items())
            return has_reached and not any(each.stale_count for each in self._followers)

        while True:
            self._confirm()
            stops = is_stopping()
            latest = self._topology.latest_offsets(must_reach=stops)
            is_settled = self._follow_slots()
            foreign = 0 if is_settled else sum(each.slot_filter.foreign_count for each in self._followers)
            lag = sum(max(0, latest.get(each, 0) - each.offset) for each in self._sources)
            on_lag(lag, foreign + sum(each.stale_count for each in self._followers))
            previous, state = state, (stops, foreign, [(each.slots, each.replication_id) for each in self._sources])
            if state != previous or not is_settled:
                final.clear()
            if state != previous or is_settled:
                changed_at = time.monotonic()
            if stops and is_settled:
                final = final or latest
                if is_done():
                    return
            elif stops and time.monotonic() > changed_at + TRANSFER_RETRY_SECONDS:
                raise TransferError("a resharding of the source is unfinished; complete it with redis-cli --cluster fix")
            self._apply(until=is_done if stops else is_stopping)

    def _follow_slots(self) -> bool:
        """Follow the slots that have moved. Return whether none are moving, and each stream is that of the current primary."""
        if not self._sources[0].slots:
            return self._sources[0].is_current
        has_moved = move_slots(self._followers, self._target)
        owners = [] if self._target.merges else other_owners(self._followers)
        for follower in [each for each in self._followers if each.source.has_lost_slots]:
            self._followers.remove(follower)
            self._topology.remove(follower.source)
            has_moved = True
        if has_moved:
            self._remember_histories()
        for node in owners:
            if source := self._topology.join(node):
                for each in self._followers:
                    each.shares = True
                self._copy(source)
                self._remember_histories()
        if not self._sources:
            raise StartOverError(SLOTS_MOVED)
        return not (has_moved or owners) and all(
            each.source.is_current and not each.source.has_open_slots and each.source.slots == each.slot_filter.text
            for each in self._followers
        )

    def _remember_histories(self) -> None:
        with suppress(SlotsLostError):
            self._target.set_histories(self._topology.histories())

    def _apply(self, until: Callable[[], bool]) -> None:
        """Apply changes until a confirmation is due, or until the streams are idle and ``until`` returns true."""
        due, size = time.monotonic() + IMPORT_CONFIRM_SECONDS, 0
        while time.monotonic() < due and size < IMPORT_CONFIRM_BYTES:
            self._topology.arrived.clear()
            stale = sum(each.stale_count for each in self._followers)
            received = sum(each.step() for each in self._followers)
            size += received
            if not received and stale == sum(each.stale_count for each in self._followers):
                if until():
                    return
                self._topology.arrived.wait(_POLL_SECONDS)

    def _confirm(self) -> None:
        self._target.retry(self._target.confirm)
        for each in self._followers:
            each.on_confirmed()
        can_resume = all(each.can_resume for each in self._followers)
        self._target.record({each.slot_filter.text: each.position for each in self._followers if can_resume})

    def _on_fault(self) -> None:
        for each in self._followers:
            each.on_fault()


class _KeyScan:
    """Reads a server with SCAN and DUMP."""

    def __init__(self, source: Connection, report: Report) -> None:
        self._source = source
        self._report = report
        self.size = 0  # bytes read so far

    def entries(self) -> Iterator[Entry]:
        source = self._source
        yield from read_libraries(source, self._report)
        in_use = source.info("keyspace")
        for number in databases_of(source):
            # A source with only database 0 may refuse SELECT.
            if number and isinstance(refusal := source.attempt("SELECT", number), ReplyError):
                if f"db{number}" in in_use:
                    raise TransferError(f"{source.name} refused SELECT {number}: {refusal}")
                continue
            for index, (key, deadline, dump) in enumerate(scan_dumps(source)):
                if not index:
                    yield Database(number)
                self.size += len(dump)
                yield key_entry(key, deadline, dump)
