"""Persists how current this node's replica of each quorum store slot is (consistency.md, rule 3).

An *epoch* is one primary's term for a slot, and a replica's *synced epoch* is the latest one that it has caught up with. A node
that recovers all writes that it ever acknowledged can restore these epochs and join quorums immediately. The log therefore records
an epoch after the records that it covers, and the loss of an epoch before any changes that depend on that loss.
"""

from typing import TYPE_CHECKING, NamedTuple, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    class Levels(Protocol):
        """The synced epoch of each slot, as provided by `hypercache.replication.quorum.model.views.SlotViews`."""

        changed: dict[int, int] | None

        def levels(self) -> Iterator[tuple[int, int]]:
            """Yield (slot, synced epoch) for all slots that have one."""

    class WaitingLog(Protocol):
        """The subset of `hypercache.persistence.stores.log.StoreLog` used to wait for durability."""

        def wait(self, done: Callable[[str | None], None], *, during_script: bool = False) -> None:
            """Call ``done`` when all changes so far are durable, or with an error reply if the disk is full."""


class RecoveredEpochs(NamedTuple):
    """A store's synced epochs as recovered from disk."""

    created: int  # log index at which the store was created
    slots: dict[int, int]  # synced epoch by slot


class SyncedEpochs:
    """Persists the synced epochs of a node's quorum stores (`hypercache.replication.quorum.contracts.QuorumPersistence`)."""

    def __init__(self) -> None:
        # Whether acknowledgements wait for the disk, so that the next start recovers all acknowledged writes.
        self.waits = False
        self._log: WaitingLog | None = None
        self._found: Mapping[str, RecoveredEpochs] = {}
        self._tracked: dict[str, Levels] = {}

    def begin(self, found: Mapping[str, RecoveredEpochs], log: WaitingLog | None) -> None:
        """Set the recovered epochs and the log to wait for."""
        self._found, self._log = found, log
        self.waits = log is not None

    def epochs_of(self, store: str, created: int) -> Mapping[int, int]:
        """Return a store's synced epochs as of the last shutdown, or none if acknowledged writes may be missing."""
        found = self._found.get(store)
        return found.slots if found is not None and found.created == created else {}

    def keep(self, store: str, levels: Levels) -> None:
        """Start persisting a store's synced epochs."""
        levels.changed = {}
        self._tracked[store] = levels

    def wait(self, done: Callable[[bool], None]) -> bool:
        """Call ``done`` asynchronously with True when all changes so far are durable, or with False if the disk is full.

        Returns False, and never calls ``done``, if acknowledgements do not wait for the disk.
        """
        if self._log is None:
            return False
        self._log.wait(lambda error: done(error is None), during_script=True)
        return True

    # For the log and snapshot writers

    def changed(self) -> dict[str, dict[int, int]]:
        """Return the synced epochs that changed since the last call, by store and slot. 0 means no longer in sync."""
        found = {}
        for store, levels in self._tracked.items():
            if levels.changed:
                found[store], levels.changed = levels.changed, {}
        return found

    def all(self) -> dict[str, dict[int, int]]:
        """Return all synced epochs, by store and slot."""
        return {store: dict(levels.levels()) for store, levels in self._tracked.items()}
