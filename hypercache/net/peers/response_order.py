"""Queue that sends responses in request order, even if a later one is ready first (wire-protocol.md, section 2)."""

from collections import deque
from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from collections.abc import Callable


class ResponseSlot(msgspec.Struct):
    """A position in the response queue. ``frame`` is None until the response is ready, and empty if there is none."""

    frame: bytes | None = None


class ResponseOrder:
    """Queues responses that follow one that is not ready.

    Args:
        put: called with each frame, in request order.
    """

    __slots__ = ("_put", "row")

    def __init__(self, put: Callable[[bytes], None]) -> None:
        self._put = put
        self.row: deque[ResponseSlot] = deque()

    def __len__(self) -> int:
        return len(self.row)

    def take(self, frame: bytes) -> None:
        """Send a ready response, or queue it if an earlier one is pending."""
        if self.row:
            self.row.append(ResponseSlot(frame))
        else:
            self._put(frame)

    def hold(self) -> ResponseSlot:
        """Reserve a slot for a deferred response."""
        slot = ResponseSlot()
        self.row.append(slot)
        return slot

    def fill(self, slot: ResponseSlot, frame: bytes) -> None:
        """Fill a reserved slot, and send the responses that it was blocking."""
        slot.frame = frame
        queue = self.row
        while queue and queue[0].frame is not None:
            ready = queue.popleft().frame
            if ready:
                self._put(ready)
