"""Sends prepared frames from a thread while the reactor is late (`hypercache.cluster.links.busy_connections`).

This implementation needs the GIL, which Python code releases regularly. Compiled commands do not, so a node with the compiled core
uses `hypercache/core/peers/busy_sender.pxi`.
"""

from __future__ import annotations

import os
import threading
import time
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING

from hypercache.core import COMPILED

if TYPE_CHECKING:
    from hypercache.core import _compiled


class BusySender:
    """Sends one queued frame per socket every ``interval`` seconds, from the time that `arm` has set. Sockets must not block."""

    def __init__(self, interval: float) -> None:
        self._interval = interval
        self._changed = threading.Condition()  # guards the other attributes
        self._queues: dict[int, list[bytes]] = {}
        self._due = inf
        self._is_stopped = False

    def append(self, fd: int, frame: bytes) -> None:
        """Queue a frame for a socket."""
        with self._changed:
            self._queues.setdefault(fd, []).append(frame)

    def queued(self, fd: int) -> int:
        """Return the number of frames that are queued for a socket."""
        with self._changed:
            return len(self._queues.get(fd, ()))

    def remove(self, fd: int) -> None:
        """Drop a socket's queue. The socket may be closed afterwards."""
        with self._changed:
            self._queues.pop(fd, None)

    def arm(self, seconds: float) -> None:
        """Start sending after ``seconds``, unless this is called again before."""
        with self._changed:
            before, self._due = self._due, time.monotonic() + seconds
            if self._due < before:
                self._changed.notify()

    def stop(self) -> None:
        """Make `run` return."""
        with self._changed:
            self._is_stopped = True
            self._changed.notify()

    def run(self) -> None:
        """Send until `stop` is called. This is the thread's function."""
        with self._changed:
            while not self._is_stopped:
                now = time.monotonic()
                if now < self._due:
                    self._changed.wait(None if self._due == inf else self._due - now)
                    continue
                self._due = now + self._interval
                for fd, frames in self._queues.items():
                    if frames:
                        _send_first(fd, frames)


def _send_first(fd: int, frames: list[bytes]) -> None:
    with suppress(OSError):
        rest = frames[0][os.write(fd, frames[0]) :]
        frames[:1] = [rest] if rest else []


def busy_sender(interval: float) -> BusySender | _compiled.BusySender:
    """Return the compiled sender if there is one."""
    if not COMPILED:
        return BusySender(interval)
    from hypercache.core import _compiled

    return _compiled.BusySender(interval)
