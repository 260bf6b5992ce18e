"""Backfill: sends a peer the existing records that it lacks, alongside the live replication traffic."""

from collections import deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable


class Backfill:
    """A set of keys to send to a peer, each once.

    It completes when all are answered. One refused record fails the whole backfill. The caller then starts again with whatever is
    still missing, so nothing is retried here.

    Args:
        done: called once, with the number of records that the peer accepted and whether that was all of them.

    Attributes:
        keys: the keys not sent yet.
        sent_bytes: the total size sent.
    """

    __slots__ = ("_accepted", "_done", "_failed", "_in_flight", "keys", "sent_bytes", "store")

    def __init__(self, store: str, keys: Iterable[bytes], done: Callable[[int, bool], None]) -> None:
        self.store = store
        self.keys = deque(keys)
        self.sent_bytes = 0
        self._done = done
        self._in_flight = 0
        self._accepted = 0
        self._failed = False

    def sent(self, size: int) -> None:
        """Record that a request of ``size`` bytes was sent."""
        self._in_flight += 1
        self.sent_bytes += size

    def on_response(self, *, accepted: bool) -> None:
        """Record the response to one request."""
        self._in_flight -= 1
        if accepted:
            self._accepted += 1
        else:
            self._failed = True
            self.keys.clear()
        self.check()

    def abort(self) -> None:
        """Fail the backfill because the link is lost."""
        self._failed = True
        self.keys.clear()
        self.check()

    def check(self) -> None:
        """Call ``done`` if all keys are sent and answered."""
        if not self.keys and not self._in_flight:
            done, self._done = self._done, _noop
            done(self._accepted, not self._failed)


def _noop(accepted: int, complete: bool) -> None:
    """Replaces ``done`` after its first call."""
