"""Collects the replies to a batch of commands that run on several nodes or at different times."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.table import Command

    Call = Callable[[Command, list[bytes]], bytes]
    Done = Callable[[list[bytes]], None]


class PendingBatch:
    """Collects the replies to one batch of commands.

    Args:
        done: called with the replies, unless they are all available immediately.
        deadline: the reactor time after which commands are not retried.

    Attributes:
        count, call, deadline: see the arguments.
    """

    __slots__ = ("_done", "_missing", "_replies", "_settled", "call", "count", "deadline")

    def __init__(self, count: int, call: Call, done: Done, deadline: float) -> None:
        self._replies: list[bytes] = [b""] * count
        self._missing = self.count = count
        self._done = done
        self._settled = False
        self.call = call
        self.deadline = deadline

    def put(self, index: int, reply: bytes) -> None:
        """Store one reply."""
        self._replies[index] = reply
        self._missing -= 1
        if not self._missing and self._settled:
            self._done(self._replies)

    def settle(self) -> list[bytes] | None:
        """Return the replies if all have arrived. Otherwise return None; they then go to ``done``."""
        self._settled = True
        return None if self._missing else self._replies


def _never_local(entry: Command, request: list[bytes]) -> bytes:
    raise AssertionError(f"{entry.name} is for other nodes")


def collect_replies(count: int, done: Done, deadline: float, call: Call = _never_local) -> PendingBatch:
    """Return a reply sink that calls ``done`` when it has ``count`` replies, even if they are all available immediately."""
    pending = PendingBatch(count, call, done, deadline)
    pending.settle()
    return pending
