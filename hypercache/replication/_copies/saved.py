"""Saves the histories with the data, and loads them."""

from typing import TYPE_CHECKING, Protocol

from hypercache.replication._copies.rule import Copy
from hypercache.replication._copies.table import EncodedCopies, SlotCopies
from hypercache.slots import ALL_SLOTS

if TYPE_CHECKING:
    from hypercache.cluster_state.state import ControlState


class CopyFiles(Protocol):
    """Keeps the histories with the data, so that a node that loses its data or gets older files back loses its claim with them."""

    def saved_copies(self) -> bytes:
        """Return the histories that were saved with the data that this boot has loaded; empty if there are none."""

    def save_copies(self, encoded: bytes) -> None:
        """Save the histories after all changes so far."""


def save_tables(files: CopyFiles, state: ControlState, encoded: bytes) -> None:
    """Save encoded tables under the cluster's lineage."""
    files.save_copies(_lineage(state) + encoded)


def load_tables(files: CopyFiles, state: ControlState, version: int) -> dict[str, SlotCopies]:
    """Return the saved tables, unless their epochs are those of another cluster, or of one that was restored since.

    ``version`` is the committed ring version.
    """
    saved, lineage = files.saved_copies(), _lineage(state)
    if not saved.startswith(lineage):
        return {}
    copies = EncodedCopies(saved.removeprefix(lineage))
    if copies.has(lambda copy: copy.history.last > version):
        return {}
    return {name: table.updated(ALL_SLOTS, Copy.loaded) for name, table in copies.stores().items()}


def _lineage(state: ControlState) -> bytes:
    return state.lineage_id.to_bytes(8)
