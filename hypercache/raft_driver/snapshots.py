"""State machine snapshots: saved when the log has grown, loaded when the leader sends one. Both run off the event loop."""

from typing import TYPE_CHECKING

from twisted.logger import Logger

from hypercache.errors import DiskFullError
from hypercache.limits import UNLIMITED_BYTES
from hypercache.raft import Raft, SnapshotMeta

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.raft_driver.applier import EntryApplier, Loaded
    from hypercache.raft_driver.contracts import Journal, Storage
    from hypercache.raft_driver.driver import ConsensusLimits

_log = Logger()


class Snapshots:
    """Saves and loads snapshots in ``own_journal``, in parallel with log writes. ``failed`` is called on a fatal error."""

    def __init__(
        self,
        raft: Raft,
        applying: EntryApplier,
        storage: Storage,
        journal: Journal,
        own_journal: Journal,
        limits: ConsensusLimits,
        failed: Callable[[BaseException], None],
        prepare_freeze: Callable[[], bool] = lambda: True,
    ) -> None:
        self._raft = raft
        self._applying = applying
        self._storage = storage
        self._journal = journal
        self._own_journal = own_journal
        self._limits = limits
        self._failed = failed
        self._prepare_freeze = prepare_freeze
        self._saving_index = 0  # the last entry in the snapshot that is being saved; 0 if there is none
        self._frozen: tuple[SnapshotMeta, Iterable[bytes]] | None = None  # a snapshot that waits for its last entry to be durable
        # Log growth that triggers the next snapshot. It is raised after an attempt fails on a full disk.
        self._wanted_bytes = limits.snapshot_after
        self._kept_max_bytes = UNLIMITED_BYTES

    @property
    def is_saving(self) -> bool:
        """Whether a snapshot of this node's state machine is in progress."""
        return bool(self._saving_index)

    def shrink(self, max_bytes: int) -> None:
        """Start a snapshot if the applied entries take more memory than a size, and from now on keep fewer than that."""
        self._kept_max_bytes = max_bytes // 4
        if self.shrinkable_bytes(max_bytes):
            self.make_if_due(1)

    def shrinkable_bytes(self, max_bytes: int) -> int:
        """Return the memory of the entries that the running snapshot frees, or else the one that `shrink` would start."""
        log = self._raft.log
        if self._wanted_bytes != self._limits.snapshot_after or log.bytes_between(0, log.last_index) <= max_bytes:
            return 0
        return log.bytes_between(0, max(log.first_index - 1, self._saving_index or self._applying.applied))

    def make_if_due(self, wanted_bytes: int = 0) -> None:
        """Start a snapshot if enough log bytes have been applied and none is in progress."""
        if self._saving_index:
            return
        log = self._raft.log
        applied = self._applying.applied
        # While the leader's snapshot is being installed, the applied index precedes the log.
        if applied <= log.snapshot.index or log.bytes_between(log.snapshot.index, applied) < (wanted_bytes or self._wanted_bytes):
            return
        meta = SnapshotMeta(applied, log.term_of(applied), log.configuration_at(applied))
        if not meta.configuration.voters:
            # The initial configuration is not in the log, so a new node can apply entries before it knows any configuration.
            return
        if not self._prepare_freeze():
            return
        self._saving_index = applied
        self._frozen = meta, self._applying.freeze()
        self.save_if_durable()

    def save_if_durable(self) -> None:
        """Save the snapshot that was started, unless it is ahead of the log on disk. The core may not compact that far yet."""
        if self._frozen is not None and self._frozen[0].index <= self._raft.log.durable:
            (meta, stream), self._frozen = self._frozen, None
            self._own_journal.run(lambda: self._storage.save_snapshot(meta, stream), lambda _, error: self._saved(meta, error))

    def _saved(self, meta: SnapshotMeta, error: BaseException | None) -> None:
        self._saving_index = 0
        if isinstance(error, DiskFullError):
            self._wanted_bytes += self._limits.snapshot_after
            _log.error("cannot write a Raft snapshot: {reason}", reason=error)
            return
        if error is not None:
            self._failed(error)
            return
        self._wanted_bytes = self._limits.snapshot_after
        log = self._raft.log
        if meta.index <= log.snapshot.index:
            return
        keep = self._limits.keep
        while keep and log.bytes_between(meta.index - keep, meta.index) > self._kept_max_bytes:
            keep //= 2
        self._raft.compact(meta.index, keep)
        compact_index = log.first_index - 1
        self._journal.run(lambda: self._storage.compact(compact_index), self._compacted)

    def _compacted(self, _: object, error: BaseException | None) -> None:
        if error is not None:
            self._failed(error)

    def load(self, adopt: Callable[[Loaded], None]) -> None:
        """Load the newest snapshot from disk, then call ``adopt`` with it on the event loop."""

        def loaded(result: Loaded, error: BaseException | None) -> None:
            if error is not None:
                self._failed(error)
            else:
                adopt(result)

        self._own_journal.run(lambda: self._applying.load(iter(self._storage.load_snapshot())), loaded)
