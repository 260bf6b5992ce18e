"""Polling file watcher that waits until a change is complete."""

import os
from typing import TYPE_CHECKING

from hypercache.net.reactor.periodic import PeriodicTask

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import IReactorTime

_State = tuple[tuple[int, int, int] | None, ...]


class FileWatch:
    """Polls a set of files for changes.

    Related files are not replaced atomically, so a change is reported only when two consecutive polls see the same state.

    Args:
        interval: the seconds between polls.
        changed: called when the files have changed and are stable. If it returns False, it is called again at each poll.
    """

    def __init__(self, paths: Iterable[str], *, clock: IReactorTime, interval: float, changed: Callable[[], bool]) -> None:
        self._paths = tuple(paths)
        self._interval = interval
        self._changed = changed
        self._seen = self._read_state()
        self._accepted: _State | None = self._seen  # None after a refusal, so that a return to the old files is a change too
        self._loop = PeriodicTask(self._check, clock)

    def start(self) -> None:
        """Start polling."""
        self._loop.start(self._interval, now=False)

    def stop(self) -> None:
        """Stop polling."""
        self._loop.stop()

    def poll(self) -> None:
        """Report a change now, without waiting for a second poll. The caller asserts that the files are stable."""
        self._seen = self._read_state()
        self._report(self._seen)

    def _check(self) -> None:
        state = self._read_state()
        is_stable = state == self._seen
        self._seen = state
        if is_stable:
            self._report(state)

    def _report(self, state: _State) -> None:
        if state != self._accepted:
            self._accepted = state if self._changed() else None

    def _read_state(self) -> _State:
        return tuple(_state_of(path) for path in self._paths)


def _state_of(path: str) -> tuple[int, int, int] | None:
    try:
        status = os.stat(path)  # noqa: PTH116 - follows symlinks, as opening the file does
    except OSError:
        return None
    return status.st_mtime_ns, status.st_size, status.st_ino
