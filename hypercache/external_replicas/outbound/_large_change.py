"""The change of one large value in a unit. The value is frozen when the unit is cut, and encoded in steps afterwards."""

from typing import TYPE_CHECKING, Final

from hypercache.external_replicas.outbound._limits import FEED_PAGE_BYTES, FEED_STEP_PIECES_COUNT, FEED_STEP_SECONDS
from hypercache.external_replicas.outbound.failures import ending_on_error
from hypercache.external_replicas.outbound.messages import Section
from hypercache.limits import TRANSFER_PART_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hypercache.values._pieces import Piece


class LargeChange:
    """Keeps its place in a feed's queue until `sections` is complete. ``fail`` gets the reason if the encoder raises an error."""

    def __init__(self, store: str, pieces: Iterator[Piece], timer: Callable[[], float], fail: Callable[[str], None]) -> None:
        self.sections: Final[list[Section]] = []
        self.is_queued = False  # whether the feed has counted the sections, and may send them
        self._store = store
        self._pieces = pieces
        self._timer = timer
        self._fail = fail

    def step(self) -> bool:
        """Encode some pieces. Return False if nothing is left to do."""
        end, taken, size, has_more = self._timer() + FEED_STEP_SECONDS, [], 0, False
        with ending_on_error(self._fail):
            for piece in self._pieces:
                taken.append(piece)
                size += len(piece)
                if has_more := len(taken) == FEED_STEP_PIECES_COUNT or size >= FEED_PAGE_BYTES or self._timer() >= end:
                    break
        self.sections.extend(sections_of(self._store, b"".join(taken)))
        return has_more

    def cancel(self) -> None:
        """Release the value."""
        self._pieces = iter(())


def sections_of(store: str, data: bytes) -> Iterator[Section]:
    """Split encoded changes."""
    return (Section(store, data[start : start + TRANSFER_PART_BYTES]) for start in range(0, len(data), TRANSFER_PART_BYTES))
