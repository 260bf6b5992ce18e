"""How level a node's records are with the primaries of their slots, kept with them over a restart (consistency.md, rule 3).

A start that finds all that the node ever acknowledged may say so of each slot, and takes part in majorities at once. Therefore the
log has levels behind the records that they tell of, and that nothing is proved of a slot any more before what follows from that.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    class Levels(Protocol):
        """How level each slot is; `hypercache.replication.quorum.model.views.SlotViews` says so."""

        changed: dict[int, int] | None

        def levels(self) -> Iterator[tuple[int, int]]:
            """Yield slot and level of all slots that have one."""

    class WaitingLog(Protocol):
        """A log that can be waited for; `hypercache.persistence.stores.log.StoreLog` is the one."""

        def wait(self, done: Callable[[str | None], None]) -> None:
            """Call ``done`` when all that has changed by now is durable, or with the error line where the disk is full."""


class FoundLevels(NamedTuple):
    """How level a store was when it was last written."""

    created: int  # the entry that made the store
    slots: dict[int, int]  # its level by slot


class StoreLevels:
    """How level a node's stores of level `quorum` are (`hypercache.replication.quorum.contracts.Keeping`)."""

    def __init__(self) -> None:
        # Whether all that was acknowledged must be found by the next start: nothing is acknowledged before the disk has it.
        self.waits = False
        self._log: WaitingLog | None = None
        self._found: Mapping[str, FoundLevels] = {}
        self._kept: dict[str, Levels] = {}

    def begin(self, found: Mapping[str, FoundLevels], log: WaitingLog | None) -> None:
        """Take what was read back."""
        self._found, self._log = found, log
        self.waits = log is not None

    def levels_of(self, store: str, created: int) -> Mapping[int, int]:
        """Return a store's synced epochs by slot as of this node's stop; nothing where not all is there that it acknowledged."""
        found = self._found.get(store)
        return found.slots if found is not None and found.created == created else {}

    def keep(self, store: str, levels: Levels) -> None:
        """Keep the synced epochs of a store from now on."""
        levels.changed = {}
        self._kept[store] = levels

    def wait(self, done: Callable[[bool], None]) -> bool:
        """Have ``done`` called once, later, when all that has changed by now is durable; with False where the disk is full.

        Returns False where nobody waits for the disk; then ``done`` is not called.
        """
        if self._log is None:
            return False
        self._log.wait(lambda fault: done(fault is None))
        return True

    # What is written

    def changed(self) -> dict[str, dict[int, int]]:
        """Return the slots whose level has changed since the last call, by store; 0 where nothing is proved any more."""
        found = {}
        for store, levels in self._kept.items():
            if levels.changed:
                found[store], levels.changed = levels.changed, {}
        return found

    def all(self) -> dict[str, dict[int, int]]:
        """Return all levels that there are, by store."""
        return {store: dict(levels.levels()) for store, levels in self._kept.items()}
