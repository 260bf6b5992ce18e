"""Records that a peer was promised: those of one slot that it lacks, sent beside all that changes meanwhile."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable


class Backfill:
    """Keys that a peer is to be sent, each once.

    It ends when each is answered. One that the peer does not take now fails the whole: whoever promised it begins again with what
    is lacking then, so nothing is kept here for later.

    Args:
        done: called once, with how many records the peer has taken, and whether these are all that there were to send.

    Attributes:
        store: as given.
        keys: those that are not sent yet.
        sent_bytes: how much was sent, in bytes.
    """

    __slots__ = ("_done", "_failed", "_taken", "_unanswered", "keys", "sent_bytes", "store")

    def __init__(self, store: str, keys: Iterable[bytes], done: Callable[[int, bool], None]) -> None:
        self.store = store
        self.keys = deque(keys)
        self.sent_bytes = 0
        self._done = done
        self._unanswered = 0
        self._taken = 0
        self._failed = False

    def sent(self, size: int) -> None:
        """Note that one was sent. ``size`` is that of the request, in bytes."""
        self._unanswered += 1
        self.sent_bytes += size

    def answered(self, *, taken: bool) -> None:
        """Note the answer to one."""
        self._unanswered -= 1
        if taken:
            self._taken += 1
        else:
            self._failed = True
            self.keys.clear()
        self.check()

    def give_up(self) -> None:
        """Send no more: the link is gone."""
        self._failed = True
        self.keys.clear()
        self.check()

    def check(self) -> None:
        """Tell whoever waits, where all is sent and answered."""
        if not self.keys and not self._unanswered:
            done, self._done = self._done, _told
            done(self._taken, not self._failed)


def _told(taken: int, complete: bool) -> None:
    """Do nothing: whoever waited was told already."""
