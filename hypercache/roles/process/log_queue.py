"""Writes the log in a thread, so that a destination that is slow or stalls never blocks the process.

While nothing else is queued, a caller waits briefly for its line. A crash therefore loses no line if the destination keeps up.
"""

import atexit
import os
import time
from collections import deque
from threading import Condition, Thread
from typing import TYPE_CHECKING, NoReturn

import msgspec
from twisted.logger import (
    ILogObserver,
    LogEvent,
    LogLevel,
)
from zope.interface import implementer

from hypercache.listeners import Listeners
from hypercache.roles.process._limits import LOG_EXIT_SECONDS, LOG_LINE_SECONDS, LOG_QUEUE_MAX_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

_HEADER = ("log_time", "log_level", "log_namespace", "log_system")
_LINE_OVERHEAD_BYTES = 400
_BATCH_MAX_COUNT = 256


class Line(msgspec.Struct, frozen=True):
    """A formatted event. ``header`` has only the event's time, level and source."""

    header: LogEvent
    text: str

    @property
    def size(self) -> int:
        """The memory that it takes, in bytes."""
        return _LINE_OVERHEAD_BYTES + len(self.text)


@implementer(ILogObserver)
class LogQueue:
    """The log of a process. It keeps its lines until `start`, because a thread does not survive the fork of a daemon.

    Attributes:
        written: called in the thread after each write.
    """

    def __init__(self) -> None:
        self.written: Listeners[[]] = Listeners()
        self._format: Callable[[LogEvent], str | None] = lambda _: None
        self._write: Callable[[list[Line]], None] | None = None
        # Its lock is reentrant, as a signal handler that logs requires.
        self._changed = Condition()
        self._lines: deque[Line] = deque()  # including those that the thread is writing
        self._size = 0
        self._dropped = 0  # the lines that are neither written nor reported
        self._is_started = False

    def open(self, format_event: Callable[[LogEvent], str | None], write: Callable[[list[Line]], None]) -> LogQueue:
        """Set the format and the destination, and return the queue. ``write`` may block and raise."""
        self._format, self._write = format_event, write
        atexit.register(self.flush)
        return self

    def start(self) -> None:
        """Begin to write, if there is a destination."""
        if self._write is not None and not self._is_started:
            self._is_started = True
            Thread(target=self._run, name="log", daemon=True).start()

    def __call__(self, event: LogEvent) -> None:
        """Queue an event. At `LOG_QUEUE_MAX_BYTES`, drop it."""
        line = self._line_of(event)
        if not line.text:
            return
        with self._changed:
            was_idle = self._is_started and not self._lines
            if self._size >= LOG_QUEUE_MAX_BYTES:
                self._dropped += 1
                return
            self._append(line)
            if was_idle:
                self._changed.wait_for(lambda: not self._lines, LOG_LINE_SECONDS)

    def wake(self) -> None:
        """Have the thread call the destination, even without a line."""
        with self._changed:
            if not self._lines:
                self._append(Line({}, ""))

    def flush(self) -> None:
        """Wait until everything is written, for at most `LOG_EXIT_SECONDS`."""
        self.start()
        with self._changed:
            self._changed.wait_for(lambda: not self._lines, LOG_EXIT_SECONDS)

    def _line_of(self, event: LogEvent) -> Line:
        return Line({name: event[name] for name in _HEADER if name in event}, self._format(event) or "")

    def _append(self, line: Line) -> None:
        self._lines.append(line)
        self._size += line.size
        self._changed.notify_all()

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._lines)
                batch = [self._lines[index] for index in range(min(len(self._lines), _BATCH_MAX_COUNT))]
            is_written = self._try_write(batch)
            with self._changed:
                for _ in batch:
                    self._size -= self._lines.popleft().size
                if not is_written:
                    self._dropped += len(batch)
                elif self._dropped:
                    self._report_dropped()
                self._changed.notify_all()

    def _try_write(self, batch: list[Line]) -> bool:
        assert self._write is not None, "the thread starts only with a destination"
        try:
            self._write(batch)
            self.written()
        except Exception:  # noqa: BLE001 - the log is the only place to report it
            return False
        return True

    def _report_dropped(self) -> None:
        count, self._dropped = self._dropped, 0
        text = f"{count} log lines were dropped, because the destination of the log was too slow or failed"
        self._append(
            self._line_of({"log_time": time.time(), "log_level": LogLevel.warn, "log_namespace": __name__, "log_format": text})
        )


LOG = LogQueue()
"""The queue of this process."""


def exit_at_once(status: int) -> NoReturn:
    """End the process without any cleanup, after its last log lines."""
    LOG.flush()
    os._exit(status)
