"""The outcomes of the forwarded writes that came on one link, by request number (docs/internals/routing.md, "Lost links")."""

from typing import TYPE_CHECKING, Final

from hypercache.limits import BEGUN_WINDOW_COUNT
from hypercache.net.peers._limits import KEPT_REPLIES_MAX_BYTES, KEPT_REPLIES_MAX_COUNT

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

type Outcome = bytes | None
"""The replies to a request's commands, `DID_NOT_RUN`, or None if the outcome is unknown."""

DID_NOT_RUN: Final = b""
_ENTRY_BYTES: Final = 130  # the overhead of each outcome


class KeptReplies:
    """A table without I/O. A request that is neither running nor in the table has not run, or its sender has released it.

    Attributes:
        size: the memory of the outcomes, in bytes.
    """

    __slots__ = ("_is_complete", "_outcomes", "_running", "size")

    def __init__(self) -> None:
        self.size = 0
        self._outcomes: dict[int, Outcome] = {}
        self._running: dict[int, list[Callable[[Outcome], None]]] = {}  # with the callbacks of `find`
        self._is_complete = True  # False once a request has been left out

    @property
    def reply_bytes(self) -> int:
        """The part of `size` that `discard_replies` frees."""
        return self.size - _ENTRY_BYTES * len(self._outcomes)

    def begin(self, number: int) -> None:
        """Record a request whose response is not ready."""
        self._running.setdefault(number, [])

    def keep(self, number: int, outcome: Outcome) -> None:
        """Record the outcome of a request. Beyond the limits, it becomes unknown. A single reply may exceed them."""
        if self._running:
            for done in self._running.pop(number, ()):
                done(outcome)
        outcomes = self._outcomes
        if number in outcomes:
            self.size -= _size_of(outcomes.pop(number))
        if len(outcomes) >= KEPT_REPLIES_MAX_COUNT:
            self._is_complete = False
        elif outcome and self.size <= KEPT_REPLIES_MAX_BYTES:
            outcomes[number] = outcome
            self.size += _ENTRY_BYTES + len(outcome)
        else:
            outcomes[number] = None if outcome else outcome
            self.size += _ENTRY_BYTES

    def find(self, number: int, done: Callable[[Outcome], None]) -> None:
        """Call ``done`` with the outcome of a request, once it has ended. The caller ensures that it cannot begin later."""
        if number in self._running:
            self._running[number].append(done)
        else:
            done(self._outcomes.get(number, DID_NOT_RUN if self._is_complete else None))

    def release(self, end: int, awaited: Collection[int]) -> None:
        """Drop the outcomes of the requests before ``end``, except those that the sender still awaits. Numbers wrap around."""
        self._outcomes = {
            number: outcome
            for number, outcome in self._outcomes.items()
            if (end - 1 - number) & 0xFFFFFFFF >= BEGUN_WINDOW_COUNT or number in awaited
        }
        self.size = sum(map(_size_of, self._outcomes.values()))

    def discard_replies(self) -> None:
        """Make the outcomes of the requests that have run unknown."""
        self._outcomes = {number: None if outcome else outcome for number, outcome in self._outcomes.items()}
        self.size = _ENTRY_BYTES * len(self._outcomes)


def _size_of(outcome: Outcome) -> int:
    return _ENTRY_BYTES + len(outcome or b"")
