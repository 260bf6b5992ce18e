"""Combines several reply guards into one.

A guard (`hypercache.resp.contracts.Guard`) delays a store's replies until its writes are safe: synced to disk, or acknowledged by a
majority of replicas. With several guards, a reply waits for all of them.
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


class Guards:
    """Holds replies until all guards have released them."""

    __slots__ = ("guards",)

    def __init__(self, guards: Sequence[Any]) -> None:
        self.guards = tuple(guards)

    def hold(self, entries: Sequence[Any], requests: Sequence[list[bytes]], done: Callable[[str | None], None]) -> bool:
        """Hold replies. ``done`` is called once all guards have released them, with the first error, if any."""
        countdown = _Countdown(done)
        for guard in self.guards:
            countdown.count += 1
            if not guard.hold(entries, requests, countdown.released):
                countdown.count -= 1
        countdown.count -= 1
        return countdown.count > 0


class _Countdown:
    """Counts the guards that still hold the replies, plus one while `Guards.hold` is running."""

    __slots__ = ("_done", "_error", "count")

    def __init__(self, done: Callable[[str | None], None]) -> None:
        self._done = done
        self._error: str | None = None
        self.count = 1

    def released(self, error: str | None) -> None:
        if self._error is None:
            self._error = error
        self.count -= 1
        if not self.count:
            self._done(self._error)


def guarded_by(guards: Sequence[Any]) -> Any:
    """Return a single guard for the given guards, or None if there are none."""
    if len(guards) > 1:
        return Guards(guards)
    return guards[0] if guards else None
