"""Send window: limits the number and size of the requests in flight to one replica."""

import sys
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from hypercache.replication.stream.request_writer import Sent


class _Sized(Protocol):
    @property
    def size(self) -> int: ...


class SendWindow[RequestT: _Sized]:
    """The requests that await a response. A request may be added while the window is open, so the last one can exceed the limits.

    The compiled core calls `stays_open`, `add_unit` and `confirm_unit` for every unit, so these make no further calls.

    Attributes:
        requests: the requests by number, oldest first; read-only.
        size: their total size in bytes.
        last_sent: the position of the last unit (`hypercache.changes.units`) sent; 0 if the next one must not build on it.
        last_confirmed: the position of the last unit acknowledged.
        replies_sent: `RecentReplies.end` at the unit of `last_sent`; 0 without one.
    """

    __slots__ = ("last_confirmed", "last_sent", "max_bytes", "max_count", "replies_sent", "requests", "size")

    def __init__(self, max_count: int, max_bytes: int = sys.maxsize) -> None:
        self.max_count = max_count
        self.max_bytes = max_bytes
        self.requests: dict[int, RequestT] = {}
        self.size = self.last_sent = self.last_confirmed = self.replies_sent = 0

    def __len__(self) -> int:
        """Return the number of requests in flight."""
        return len(self.requests)

    @property
    def is_open(self) -> bool:
        """Whether another request may be sent."""
        return len(self.requests) < self.max_count and self.size < self.max_bytes

    def stays_open(self, size: int) -> bool:
        """Return whether the window would still be open after a request of ``size`` bytes."""
        return len(self.requests) + 1 < self.max_count and self.size + size < self.max_bytes

    def add(self, number: int, request: RequestT) -> None:
        """Record that a request was sent."""
        self.requests[number] = request
        self.size += request.size

    def pop(self, number: int) -> RequestT:
        """Remove and return a request that has completed or failed."""
        request = self.requests.pop(number)
        self.size -= request.size
        return request

    def add_unit(self: SendWindow[Sent], number: int, unit: Sent) -> None:
        """Like `add`, for a request that is a whole unit."""
        self.requests[number] = unit
        self.size += unit.size
        self.last_sent = unit.stamp

    def confirm_unit(self: SendWindow[Sent], number: int) -> None:
        """Remove a request of `add_unit` that the replica has acknowledged."""
        unit = self.requests.pop(number)
        self.size -= unit.size
        # A replica batches the acks of the compiled core apart from the others, so they can overtake earlier ones.
        if unit.stamp > self.last_confirmed:
            self.last_confirmed = unit.stamp
