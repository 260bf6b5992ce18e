"""How recent this node's copy of each slot is. An election compares these standings (docs/internals/replication.md, "Elections").

They are saved in the log and the snapshot after the data, so a node that loses its files, or gets older ones, loses its claim too.
"""

from functools import cache
from typing import TYPE_CHECKING, Final, Protocol

import msgspec
from msgspec.structs import replace

from hypercache.changes.stamps import hlc_of
from hypercache.cluster_state.old_logs.reported_losses import failed_over
from hypercache.cluster_state.state import Claim, Rank
from hypercache.releases import WAITING_SLOTS_LEVEL
from hypercache.slots import from_bitmap, to_bitmap, without

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hypercache.cluster_state.state import ControlState
    from hypercache.ring import View
    from hypercache.store import Keyspace

NOTHING_LOST: Final = (1 << 64) - 1
"""The position of a copy that has all that its node ever got."""

_DECODER: Final = msgspec.msgpack.Decoder(tuple[int, Rank, dict[str, list[tuple[Rank, bytes]]]])


class StandingFiles(Protocol):
    """Keeps the standings with the data."""

    def saved_standings(self) -> bytes:
        """Return the standings that were saved with the data that this boot has loaded; empty if there are none."""

    def last_loaded_change(self) -> int:
        """Return the highest stamp that this boot has loaded. A store's own stamp follows the clock."""

    def has_replayed_log(self) -> bool:
        """Return whether this boot has loaded a log, and not only a snapshot of any age."""

    def save_standings(self, encoded: bytes) -> None:
        """Save the standings with the changes so far."""


class Standings:
    """The rank of each copy, before an election decides whether it is intact. Slots are slot sets (`hypercache.slots.slots_in`)."""

    def __init__(self, keyspace: Keyspace, state: Callable[[], ControlState]) -> None:
        self._keyspace = keyspace
        self._state = state
        self.files: StandingFiles | None = None
        self._loaded = b""
        self._position = 0
        self._default = Rank()
        self._exceptions: dict[str, dict[Rank, int]] = {}  # by store

    def load(self, files: StandingFiles) -> None:
        """Note the data that the stores have loaded."""
        stores = (self._keyspace.undefined | self._keyspace.stores).values()
        self.files, self._loaded = files, files.saved_standings()
        self._position = hlc_of(files.last_loaded_change())
        if self._loaded or any(store.nonempty_slots() for store in stores):
            self._default = Rank(Claim.UNDATED)

    def superseded_members(self, own_id: int) -> set[int]:
        """Return the members of an earlier release whose copies add no valid write to this node's."""
        if self.files is None or not self.files.has_replayed_log() or self._default.claim is Claim.EMPTY:
            return set()
        members = failed_over(self._state())
        return set() if own_id in members else members

    def of(self, name: str, slots: int) -> Iterator[tuple[Rank, int]]:
        """Split some slots of a store by their standings."""
        for rank, some in self._exceptions.get(name, {}).items():
            if some & slots:
                yield replace(rank, position=self._position), some & slots
                slots = without(slots, some)
        if slots:
            yield replace(self._default, position=self._position), slots

    def follow_ring(self, view: View, *, is_torn: bool) -> None:
        """Follow a ring that has this boot of the node. If the node is in sync, all its copies are, unless their slots wait.

        ``is_torn`` is whether it has only a part of a unit.
        """
        self._adopt_loaded(view.version)
        if view.own_id in view.live:
            for name in view.waits:
                self.spoil(name, view.awaiting_slots(name), save=False)
            waiting = {name: view.awaiting_slots(name) for name in view.waits}
            self._exceptions = {
                name: {rank: some & slots for rank, some in self._exceptions[name].items() if some & slots}
                for name, slots in waiting.items()
                if slots
            }
            self._default, self._position = Rank(Claim.DATED, view.version, is_whole=not is_torn), NOTHING_LOST
        self.save()

    def follow_raise(self, view: View) -> None:
        """Follow the raise to level 8. Unless this node is in sync, later copies may be in files without a standing."""
        if view.own_id not in view.live:
            self._default, self._exceptions = Rank(min(self._default.claim, Claim.UNDATED)), {}
        self.save()

    def follow_primary(self, slots_by_store: dict[str, int], version: int) -> None:
        """Record that some copies have all writes up to a ring version, and get whole units."""
        for name, slots in slots_by_store.items():
            self._set(name, slots, Rank(Claim.DATED, version, is_whole=True))
        self.save()

    def spoil(self, name: str, slots: int, *, save: bool = True) -> None:
        """Record that some copies may now have a part of a transaction, or lack keys. Call it before they change."""
        for rank, some in list(self.of(name, slots)):
            self._set(name, some, replace(rank, is_whole=False, position=0))
        if save:
            self.save()

    def _set(self, name: str, slots: int, rank: Rank) -> None:
        ranks = {each: rest for each, some in self._exceptions.get(name, {}).items() if (rest := without(some, slots))}
        ranks[rank] = ranks.get(rank, 0) | slots
        self._exceptions[name] = ranks

    def save(self) -> None:
        """Save the standings. Below feature level 8, the files must stay readable for 0.7.0."""
        state = self._state()
        if self.files is not None and state.feature_level >= WAITING_SLOTS_LEVEL:
            # Most stores have the same slots.
            packed = cache(to_bitmap)
            exceptions = {
                name: [(rank, packed(slots)) for rank, slots in ranks.items()] for name, ranks in self._exceptions.items()
            }
            self.files.save_standings(msgspec.msgpack.encode((state.lineage_id, self._default, exceptions)))

    def _adopt_loaded(self, version: int) -> None:
        """Use the saved standings, unless their epochs are those of another cluster, or of one that was restored since."""
        loaded, self._loaded = self._loaded, b""
        try:
            lineage, default, exceptions = _DECODER.decode(loaded)
        except msgspec.MsgspecError, UnicodeDecodeError:
            # The files have none, or have the histories of an earlier release.
            return
        if lineage == self._state().lineage_id and default.epoch <= version:
            self._default = default
            self._exceptions = {name: {rank: from_bitmap(slots) for rank, slots in ranks} for name, ranks in exceptions.items()}
