"""Local persistence of a node's stores: recovery, append-only log and snapshots (docs/internals/durability.md)."""

import time
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.logger import Logger

from hypercache.changes.stamps import ORIGIN_BITS
from hypercache.errors import StorageError
from hypercache.net.reactor.output_gate import output_gate_of
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.persistence._disk_watch import WatchedDisk
from hypercache.persistence.directory_probe import STORES_DIRECTORY
from hypercache.persistence.disk import DirectoryDisk, Disk
from hypercache.persistence.io_worker import JournalThread, KernelJournal, make_journal
from hypercache.persistence.manifest import Manifest
from hypercache.persistence.stores._high_water_mark import HighWaterMark, Position
from hypercache.persistence.stores.fsync_guard import DiskFullPressure, LogGuard
from hypercache.persistence.stores.log import StoreLog
from hypercache.persistence.stores.recovery import StoreRecovery
from hypercache.persistence.stores.saved_boots import SavedBoots
from hypercache.persistence.stores.saver import Saver, save_points
from hypercache.persistence.stores.segments import ALWAYS, FSYNC, StoreSegments
from hypercache.raft_stores.command_replay import Replayer
from hypercache.resp.commands.server.save import LOADING
from hypercache.resp.execution.refusing_log import RefusingLog
from hypercache.roles._limits import PERSIST_CHECK_SECONDS, PERSIST_LOAD_SLICE_SECONDS
from hypercache.roles.process.tuning import report_failure
from hypercache.store.replica import MS_SHIFT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from pathlib import Path

    from hypercache.changes.dispatcher import Changes
    from hypercache.config import PersistenceSettings
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.persistence.identity import Identity
    from hypercache.store import Keyspace, Store

_log = Logger()
_MANIFEST_NAME: Final = f"{STORES_DIRECTORY}.json"
_MEMBER_ADVICE: Final = (
    f"move {STORES_DIRECTORY} and {_MANIFEST_NAME} out of the data directory, and start the node again; it copies its keys from "
    "their other replicas, and loses those that have none"
)
"""A member that continued with some of its files would claim to have every write that it has acknowledged."""

_PROGRESS_SECONDS: Final = 5.0
_REDIS_FILES: Final = ("dump.rdb", "appendonly.aof", "appendonlydir")
_PERSISTENT_MODES: Final = ("snapshot", "log")


def _journals(reactor: IReactor) -> tuple[JournalThread | KernelJournal, JournalThread]:
    return make_journal(reactor), JournalThread(reactor, "stores")


def unused_directory(data_dir: Path, boot: int) -> Path:
    """Return where a boot without persistence moves the files of earlier ones."""
    return data_dir / f"{STORES_DIRECTORY}.unused-{boot}"


class LocalPersistence:
    """Loads a node's stores, then persists their changes (`hypercache.resp.commands.server.save.Persistence`).

    ``failed`` is called when the disk has failed and the process must exit. ``wall`` returns Unix seconds, ``timer`` monotonic
    seconds. ``make_disk`` opens the data directory and the stores directory. ``make_journals`` returns the journals that write the
    log and the snapshots. Raises ConfigurationError for a malformed setting, and StorageError if saved data cannot be read.
    """

    def __init__(
        self,
        settings: PersistenceSettings,
        identity: Identity,
        keyspace: Keyspace,
        changes: Changes,
        *,
        data_dir: Path,
        reactor: IReactor,
        failed: Callable[[BaseException], None],
        stop: Callable[[], None],
        machine_boot: str,  # as in `SavedBoots`
        before_writing: Callable[[], None] = lambda: None,  # called once the stores are read
        wall: Callable[[], float] = time.time,
        timer: Callable[[], float] = time.perf_counter,
        make_disk: Callable[[Path], Disk] = DirectoryDisk,
        make_journals: Callable[[Any], tuple[JournalThread | KernelJournal, JournalThread]] = _journals,
    ) -> None:
        self._settings = settings
        self._identity = identity
        self._keyspace = keyspace
        self._changes = changes
        self._directory = data_dir / STORES_DIRECTORY
        self._reactor = reactor
        self._gate = output_gate_of(reactor)
        self._failed = failed
        self._stop = stop
        self._before_writing = before_writing
        self._wall = wall
        self._timer = timer
        self._make_disk = make_disk
        self._make_journals = make_journals
        self._points = save_points(settings.snapshot_after)
        self.mode = settings.mode  # ``none``, ``snapshot``, ``log``, or ``storage`` (see `StorageTier`)
        advice, is_current = _MEMBER_ADVICE if identity.clustered else None, identity.manifests_count
        self._manifest = _as_storage_error(lambda: Manifest(make_disk(data_dir), _MANIFEST_NAME, advice, current=is_current))
        self._boots = _as_storage_error(lambda: SavedBoots(make_disk(data_dir), self._manifest, identity.boot, machine_boot))
        self._high_water = _as_storage_error(lambda: HighWaterMark(make_disk(data_dir)))
        self.loading = self.mode in _PERSISTENT_MODES  # whether the stores are still loading
        # Whether every write that this node ever acknowledged is certain to be recovered, for INFO. Valid after loading.
        self.complete = False
        self._recovery: StoreRecovery | None = None
        self._log: StoreLog | None = None
        self._segments: StoreSegments | None = None
        self._saver: Saver | None = None
        self._journals: tuple[JournalThread | KernelJournal, ...] = ()
        self._check = PeriodicTask(self._save_if_due, reactor)
        self._started_ms = int(wall() * 1000)
        self._load_began = self._load_logged_at = 0.0
        self._load_seconds = 0.0
        self._save_at_stop: bool | None = None
        self._steps: Iterator[None] = iter(())
        self._is_stopped = False
        self._make_room: Callable[[int], int] = lambda _: 0
        self._evicted = 0  # keys evicted while loading

    # Start

    def limit_loading(self, make_room: Callable[[int], int]) -> None:
        """Call a function after each step of loading, with the time of the latest record. It returns its number of evictions."""
        self._make_room = make_room

    @property
    def saver(self) -> Saver | None:
        """What writes the snapshots; None without persistence, or while loading."""
        return self._saver

    def begin_loading(self) -> None:
        """Reply `LOADING` to clients until `start` has loaded the stores. An earlier write would never reach the disk."""
        if self.loading:
            self._keyspace.begin_loading(RefusingLog(LOADING))

    def start(self) -> Deferred[None]:
        """Load the saved data. Clients get `LOADING` meanwhile.

        The Deferred fires when the stores are loaded and changes are being persisted, or after `stop`. It fails with
        StorageError if the data is corrupt, and with ConfigurationError if it belongs to another node.
        """
        for path in map(self._directory.with_name, _REDIS_FILES):
            if path.exists():
                _log.warn("{path} is a file of Redis, and is not loaded. To load it, run: hypercache import {path}", path=path)
        if self.mode not in _PERSISTENT_MODES:
            return maybeDeferred(_as_storage_error, self._move_unused_files)
        loaded: Deferred[None] = Deferred()
        self._load_began = self._load_logged_at = self._timer()
        self.begin_loading()

        def begin() -> None:
            disk = self._make_disk(self._directory)
            identity, replay = self._identity, Replayer(report_failure, self._keyspace.packing).replay
            self._recovery = StoreRecovery(disk, identity.node_id, identity.boot, self._keyspace, replay, self._manifest)
            self._steps = self._recovery.steps()
            self._load(disk, loaded)

        maybeDeferred(_as_storage_error, begin).addErrback(loaded.errback)
        return loaded

    def _move_unused_files(self) -> None:
        """Rename the files of an earlier run with persistence, so that their stale keys never return if it is turned on again."""
        # The manifest goes first: after a crash in between, it would name files that are missing.
        self._manifest.forget()
        directory = self._directory
        if not directory.is_dir() or not self._make_disk(directory).names():
            return
        aside = unused_directory(directory.parent, self._identity.boot)
        directory.rename(aside)
        self._make_disk(directory.parent).sync()
        _log.warn(
            "persistence.mode is {mode}, so the keys saved in {directory} are not loaded; the files were moved to {aside}. Delete "
            "them, or, to restore them, stop the node, move them back and set persistence.mode to log or snapshot",
            mode=self.mode,
            directory=directory,
            aside=aside,
        )

    def _load(self, disk: Disk, loaded: Deferred[None]) -> None:
        """Load for one time slice, then reschedule or finish."""
        if self._is_stopped:
            # An incomplete recovery must not repair the files or begin a segment.
            loaded.callback(None)
            return
        try:
            if _as_storage_error(self._load_slice):
                self._reactor.callLater(0, self._load, disk, loaded)
                return
            _as_storage_error(lambda: self._begin_persisting(disk))
        except Exception:  # noqa: BLE001 - passed to the caller of `start`
            loaded.errback()
        else:
            self._save_evictions(lambda *_: loaded.callback(None))

    def _save_evictions(self, done: Callable[..., None]) -> None:
        """Replace the files if they have keys that were evicted while loading. The log would not get a deletion of such a key."""
        if not self._evicted or self._saver is None:
            done()
            return
        _log.warn("evicted {count} keys while loading, because they exceed the memory limits", count=self._evicted)
        self._saver.drops += 1
        self._saver.save(done, hurried=True)

    def _load_slice(self) -> bool:
        """Load for one time slice. Return False when loading is complete."""
        end, recovery = self._timer() + PERSIST_LOAD_SLICE_SECONDS, self._recovery
        assert recovery is not None, "it is being read"
        for _ in self._steps:
            self._keyspace.limit_loaded_tombstones()
            self._evicted += self._make_room(recovery.stamp >> MS_SHIFT)
            now = self._timer()
            if now >= self._load_logged_at + _PROGRESS_SECONDS:
                self._load_logged_at = now
                _log.info(
                    "reading the stores: {percent:.0f} %, {records} records",
                    percent=100 * recovery.bytes_read / max(1, recovery.bytes_total),
                    records=recovery.records,
                )
            if now >= end:
                return True
        self._keyspace.limit_loaded_tombstones()
        return False

    def _begin_persisting(self, disk: Disk) -> None:
        """Finish the recovery and begin to persist changes."""
        recovery, settings, keyspace = self._recovery, self._settings, self._keyspace
        assert recovery is not None, "it is read first"
        recovery.repair()
        self._before_writing()
        node_id, boot = self._identity.node_id, self._identity.boot
        is_damaged = recovery.cuts_whole_batch and self._boots.is_same_machine_boot
        if is_damaged or recovery.position < self._high_water.position:
            _log.warn("{directory} lacks changes that this node had saved there", directory=self._directory)
            self._boots.first = boot
        self.complete = recovery.complete and not is_damaged
        for store in keyspace.kept():
            store.observe(recovery.stamp)
        journal, snapshot_journal = self._journals = self._make_journals(self._reactor)
        if self.mode == "log":
            fsync = FSYNC[settings.fsync]
            self._segments = StoreSegments(
                disk,
                node_id,
                boot,
                fsync=fsync,
                segment_bytes=settings.segment,
                found=recovery.segments,
                next_number=recovery.next_number,
                manifest=self._manifest,
            )
            self._segments.begin(self._clock_hlc())
            self._log = StoreLog(
                self._segments,
                journal,
                self._changes,
                gate=self._gate,
                stores=keyspace.kept,
                fsync=fsync,
                clock=self._reactor,
                now_hlc=self._clock_hlc,
                failed=self._failed,
            )
            self._record_boot()
            self._log.on_full_changed.subscribe(self._withdraw_boot)
            self._changes.on_suspension_changed.subscribe(self._withdraw_boot)
            keyspace.guard_stores(partial(self._guard, self._log, DiskFullPressure(self._log, self._reactor)))
            if fsync != ALWAYS:
                self._log.on_full_changed.subscribe(keyspace.refresh_guards, self._changes.on_stall_changed)
                self._changes.on_suspension_changed.subscribe(self._changes.on_stall_changed)
        self._saver = Saver(
            disk,
            node_id,
            boot,
            stores=keyspace.kept,
            journal=snapshot_journal,
            clock=self._reactor,
            wall=self._wall,
            timer=self._timer,
            now_hlc=self._clock_hlc,
            number=recovery.next_number,
            in_script=lambda: self._changes.script_suspended(),
            feature_level=lambda: self._identity.feature_level,
            log=self._log,
            segments=self._segments,
            manifest=self._manifest,
        )
        self._saver.saved_ms, self._saver.size = recovery.saved_ms, recovery.snapshot_bytes
        self._saver.standings, self._saver.position = recovery.standings, recovery.position
        self._high_water.record(self._position())
        keyspace.end_loading()
        # Subscribe only now, so that loaded records do not count as changes.
        if self._log is not None:
            self._log.note_loaded(recovery.large_keys)
            self._changes.add(self._log)
            self._gate.attach(self._log, keyspace.stores, self._changes.floors)
        self._changes.add(self._saver)
        self.loading = False
        self._load_seconds = self._timer() - self._load_began
        self._check.start(PERSIST_CHECK_SECONDS, now=False)
        self._log_loaded(recovery)

    def _guard(self, log: StoreLog, full: DiskFullPressure, store: Store) -> LogGuard | None:
        """Refuse a store's writes while the disk is full, and make them wait for fsync if the settings say so."""
        if not (self._must_wait or log.full):
            # A guard slows every command.
            store.pressure = None
            return None
        store.pressure = full
        return LogGuard(log, self._keyspace.kept, store)

    def _log_loaded(self, recovery: StoreRecovery) -> None:
        _log.info(
            "loaded the stores: {records} records of {bytes} bytes in {seconds:.3f} seconds{cut}{orphans}{homeless}",
            records=recovery.records,
            bytes=recovery.snapshot_bytes + sum(size for _, size in recovery.segments),
            seconds=self._load_seconds,
            cut=f"; {recovery.cut_bytes} incomplete bytes at the end were discarded" if recovery.cut_bytes else "",
            orphans=f"; {recovery.orphans} changes referred to missing records" if recovery.orphans else "",
            homeless=f"; {recovery.dropped} records were dropped because there are too many stores" if recovery.dropped else "",
        )

    # Stop

    @property
    def discards_at_stop(self) -> bool:
        """Whether the node stops by SHUTDOWN NOSAVE."""
        return self._save_at_stop is False

    def stop(self) -> Deferred[None]:
        """Write the remaining changes and close the files. The stores must not change after this call."""
        stopped: Deferred[None] = Deferred()
        self._is_stopped = True
        self._check.stop()
        saver, wanted = self._saver, self._save_at_stop
        if saver is None:
            self._steps = iter(())
            stopped.callback(None)
            return stopped
        self._changes.drain()
        if wanted is None:
            wanted = self.mode == "snapshot" and bool(self._points) and saver.changes > 0
        if wanted and not self._changes.script_suspended():
            saver.hurry()
            saver.save(lambda failure: self._end(stopped, has_snapshot=failure is None), hurried=True)
        else:
            self._end(stopped, has_snapshot=not saver.changes)
        return stopped

    def _end(self, stopped: Deferred[None], *, has_snapshot: bool) -> None:
        """Close the files. ``has_snapshot`` is whether no change has followed the last snapshot."""

        def ended() -> None:
            if self._log is not None and not (self._log.fault or self._may_lack_acknowledged):
                self._boots.update(is_saved=True)
            self._gate.attach(None, {}, {})
            # A journal cannot be stopped from its own callback.
            self._reactor.callLater(0, self._stop_journals, stopped)

        if self._log is not None:
            self._log.stop(ended)
        else:
            self._boots.update(is_saved=has_snapshot)
            ended()

    def _stop_journals(self, stopped: Deferred[None]) -> None:
        for journal in self._journals:
            journal.stop()
        self._high_water.record(self._position())
        stopped.callback(None)

    # `hypercache.resp.commands.server.save.Persistence`

    @property
    def saving(self) -> bool:
        """Whether a snapshot is in progress."""
        return self._saver is not None and self._saver.running

    @property
    def fault(self) -> str:
        """Why a snapshot cannot start now: the stores are loading, or the disk is full. Otherwise empty."""
        if self.loading:
            return LOADING
        return self._log.fault if self._log is not None and self._log.full else ""

    @property
    def last_save_ms(self) -> int:
        """Start time of the last snapshot, or else of the node, in Unix milliseconds."""
        return (self._saver.saved_ms if self._saver is not None else 0) or self._started_ms

    def save(self, done: Callable[[str | None], None] | None = None, *, hurried: bool = False) -> None:
        """Start a snapshot, or schedule one after the running one."""
        self._changes.drain()
        assert self._saver is not None, "the stores are read first"
        self._saver.save(done, hurried=hurried)

    def data_since(self) -> int:
        """Return the first boot whose data this node has kept through all restarts, with each write that it has acknowledged."""
        return self._boots.first if self.mode in _PERSISTENT_MODES else self._identity.boot

    @property
    def _may_lack_acknowledged(self) -> bool:
        """Whether the log is stalled, while acks to other members may leave without it."""
        assert self._log is not None, "only a log can be stalled"
        return self._log.full or (self._log.is_stalled() and self._identity.clustered and not self._must_wait)

    def _withdraw_boot(self) -> None:
        """Record at once that the log lacks data. The next check notices when that has ended, and the backlog is written."""
        if self._may_lack_acknowledged:
            self._record_boot()

    def _record_boot(self) -> None:
        self._boots.update(is_saved=not self._may_lack_acknowledged, is_synced=self._must_wait)

    def saved_standings(self) -> bytes:
        """Return the standings that were loaded with the stores; empty for none."""
        return b"" if self._recovery is None else self._recovery.standings

    def last_loaded_change(self) -> int:
        """Return the highest stamp that was loaded; 0 for none."""
        return 0 if self._recovery is None else self._recovery.last_change

    def has_replayed_log(self) -> bool:
        """Return whether the stores were loaded from a log."""
        return self._recovery is not None and bool(self._recovery.segments)

    def save_standings(self, encoded: bytes) -> None:
        """Save the standings after all changes so far."""
        if self._saver is not None and encoded != self._saver.standings and not self._is_stopped:
            self._saver.standings = encoded
            if self._log is not None:
                self._log.add_standings(encoded)

    def sync(self, done: Callable[[bool], None]) -> None:
        """Make all changes so far durable. ``done`` gets False if there is no log, or the disk is full."""
        log = self._log
        if log is None:
            done(False)
        else:
            log.sync(lambda error: done(error is None))

    def watched_disk(self) -> WatchedDisk | None:
        """Return the disk of the log; None without a log."""
        return None if self._log is None else WatchedDisk(str(self._directory), self._log.disk_watch, self._log.abandon_waiters)

    def shutdown(self, save: bool | None) -> None:
        """Stop the node."""
        self._save_at_stop = save
        self._reactor.callLater(0, self._stop)

    def stats(self) -> Mapping[str, str | int | float]:
        """Return the persistence section of INFO."""
        saver, log, segments = self._saver, self._log, self._segments
        stats: dict[str, str | int | float] = {
            "loading": int(self.loading),
            "async_loading": 0,
            "hypercache_persistence_mode": self.mode,
            "hypercache_persistence_complete": int(self.complete),
            "hypercache_stores_aside": len(self._keyspace.undefined),
        }
        if self.loading:
            return stats | self._load_stats()
        unflushed = sum(len(store.dirty or ()) for store in self._keyspace.stores.values())
        stats |= {
            "rdb_changes_since_last_save": saver.changes + unflushed if saver else 0,
            "rdb_bgsave_in_progress": int(self.saving),
            "rdb_last_save_time": self.last_save_ms // 1000,
            "rdb_last_bgsave_status": "err" if saver and saver.last_error is not None else "ok",
            "rdb_last_bgsave_time_sec": int(saver.last_seconds) if saver else -1,
            "rdb_current_bgsave_time_sec": int(saver.seconds_running) if saver else -1,
            "rdb_saves": saver.saves if saver else 0,
            "rdb_last_load_keys_loaded": self._recovery.records if self._recovery else 0,
            "aof_enabled": int(log is not None),
            "aof_rewrite_in_progress": int(log is not None and self.saving),
            "aof_rewrite_scheduled": int(saver is not None and saver.scheduled),
            "aof_last_write_status": "err" if log is not None and log.fault else "ok",
            "hypercache_log_fault": log.fault if log is not None else "",
        }
        if saver is not None and log is not None and segments is not None:
            stats |= {
                "aof_last_bgrewrite_status": stats["rdb_last_bgsave_status"],
                "aof_last_rewrite_time_sec": stats["rdb_last_bgsave_time_sec"],
                "aof_current_rewrite_time_sec": stats["rdb_current_bgsave_time_sec"],
                "aof_rewrites": saver.saves,
                "aof_current_size": segments.size + saver.size,
                "aof_base_size": saver.size,
                "aof_pending_bio_fsync": int(log.is_syncing),
                "aof_delayed_fsync": 0,
                "hypercache_log_segments": segments.count,
                "hypercache_log_batches": log.batches,
                "hypercache_log_pending_keys": log.pending_keys,
            }
        return stats

    def _load_stats(self) -> dict[str, str | int | float]:
        recovery = self._recovery
        done, total = (recovery.bytes_read, recovery.bytes_total) if recovery is not None else (0, 0)
        elapsed = self._timer() - self._load_began
        return {
            "loading_start_time": self._started_ms // 1000,
            "loading_total_bytes": total,
            "loading_loaded_bytes": done,
            "loading_loaded_perc": f"{100 * done / max(1, total):.2f}",
            "loading_eta_seconds": int(elapsed * (total - done) / done) if done else 1,
        }

    # Internals

    @property
    def _must_wait(self) -> bool:
        """Whether writes are acknowledged only after fsync."""
        return self.mode == "log" and FSYNC[self._settings.fsync] == ALWAYS

    def _position(self) -> Position:
        assert self._saver is not None, "the stores are read first"
        return self._saver.position if self._segments is None else self._segments.position

    def _clock_hlc(self) -> int:
        return max(store.stamp for store in self._keyspace.kept()) >> ORIGIN_BITS

    def _save_if_due(self) -> None:
        saver, settings = self._saver, self._settings
        assert saver is not None, "it is checked only then"
        if self._log is not None:
            self._log.write_changes()
            self._record_boot()
            self._high_water.record_on(self._journals[-1], self._position())
        if self._changes.script_suspended():
            return
        self._changes.drain()
        if self.mode == "snapshot":
            due = saver.is_due(self._points, self._started_ms)
        else:
            due = saver.has_outgrown(settings.rewrite_after, settings.rewrite_growth)
        if due:
            saver.save()


def _as_storage_error[Result](work: Callable[[], Result]) -> Result:
    """Call ``work``, converting OSError to StorageError."""
    try:
        return work()
    except OSError as error:
        raise StorageError(f"the persisted stores cannot be used: {error}") from error
