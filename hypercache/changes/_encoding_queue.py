"""Encodes the frozen records of messages (`hypercache.store._frozen_record`), with one step per iteration of the event loop."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import IReactorTime


class Encoding(Protocol):
    """Work in short steps."""

    def step(self) -> bool:
        """Do one step. Return False if nothing is left to do."""


class EncodingQueue:
    """Runs its jobs in order, with ``pause`` seconds between two steps. Its users limit the number of jobs."""

    def __init__(self, clock: IReactorTime, pause: float = 0.0) -> None:
        self._clock = clock
        self._pause = pause
        self._jobs: deque[tuple[list[Encoding], Callable[[], object]]] = deque()
        self._is_scheduled = False

    def add(self, encodings: Iterable[Encoding], done: Callable[[], object]) -> None:
        """Complete some encodings, and then call ``done``. That happens in a later iteration, even if there are none."""
        self._jobs.append((list(encodings), done))
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._clock.callLater(self._pause, self._step)

    def _step(self) -> None:
        self._is_scheduled = False
        encodings, done = self._jobs[0]
        try:
            if encodings:
                # One that raises an exception is not repeated.
                current = encodings.pop()
                if current.step():
                    encodings.append(current)
            else:
                self._jobs.popleft()
                done()
        finally:
            if self._jobs:
                self._schedule()
