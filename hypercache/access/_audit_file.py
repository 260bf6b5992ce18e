"""Writes audit events to ``audit.file`` in a thread, so that a slow disk delays no client."""

from __future__ import annotations

import fcntl
import json
import os
import re
import stat
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from select import PIPE_BUF
from threading import Thread
from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from hypercache.access._limits import (
    AUDIT_DELAY_SECONDS,
    AUDIT_DROPPED_SECONDS,
    AUDIT_FAILURES_BURST_COUNT,
    AUDIT_FAILURES_PER_SECOND_COUNT,
    AUDIT_OLD_FILES_COUNT,
    AUDIT_QUEUE_MAX_COUNT,
    AUDIT_STOP_SECONDS,
)
from hypercache.errors import ConfigurationError
from hypercache.net.outage_log import Outage
from hypercache.resp.acl._audit import DENIED, DROPPED, LOGIN_FAILED
from hypercache.token_bucket import TokenBucket

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.config.sections import AuditSettings
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.resp.acl._audit import Audit, AuditEvent

_log = Logger()
_DESCRIPTOR: Final = re.compile(r"/dev/std(out|err)|/(dev|proc/\w+)/fd/\d+")


class RotatedFile:
    """A file to which several processes append, and that any of them or another program may rotate.

    It is opened for each write, so a renamed or deleted file is replaced at once. Only a regular file is rotated.
    """

    def __init__(self, settings: AuditSettings) -> None:
        # twistd may change the directory.
        self._path = Path(settings.file).absolute()
        self._max_bytes = settings.max_size

    def check(self, data_dir: str) -> None:
        """Raise ConfigurationError unless the file can be written. The data directory may not exist yet."""
        path = self._path
        if 0 < self._max_bytes < PIPE_BUF:
            raise ConfigurationError(f"audit.max_size = {self._max_bytes}: must be 0 or at least {PIPE_BUF} bytes; add a unit")
        if path.is_dir():
            raise ConfigurationError(f"audit.file = {str(path)!r} is a directory")
        if not path.parent.exists() and path.parent == Path(data_dir).absolute():
            return
        if not os.access(path if path.exists() else path.parent, os.W_OK):
            cause = "permission is denied" if path.parent.is_dir() else "its directory does not exist"
            raise ConfigurationError(f"audit.file = {str(path)!r} cannot be written: {cause}")

    def append(self, lines: bytes) -> None:
        """Append whole lines, or none. This blocks. Raises OSError."""
        while not self._try_append(lines):
            pass

    def _try_append(self, lines: bytes) -> bool:
        """Return False if the file has been rotated instead."""
        descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o640)
        try:
            if not stat.S_ISREG(os.fstat(descriptor).st_mode) or _DESCRIPTOR.fullmatch(str(self._path)):
                _write_all(descriptor, lines)
                return True
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            opened, path = os.fstat(descriptor), self._path.resolve()
            if not (path.exists() and os.path.samestat(opened, path.stat())):
                return False
            if self._max_bytes and opened.st_size and opened.st_size + len(lines) > self._max_bytes:
                _rotate(path)
                return False
            try:
                _write_all(descriptor, lines)
            except OSError:
                os.ftruncate(descriptor, min(opened.st_size, os.fstat(descriptor).st_size))
                raise
            return True
        finally:
            os.close(descriptor)


def _write_all(descriptor: int, data: bytes) -> None:
    while data:
        data = data[os.write(descriptor, data) :]


def _rotate(path: Path) -> None:
    for number in range(AUDIT_OLD_FILES_COUNT - 1, 0, -1):
        with suppress(FileNotFoundError):
            Path(f"{path}.{number}").replace(f"{path}.{number + 1}")
    path.replace(f"{path}.1")


def _pieces(events: list[AuditEvent]) -> Iterator[tuple[int, bytes]]:
    """Yield the lines in pieces that a pipe does not mix with those of other processes, each with its number of events."""
    count, piece = 0, b""
    for event in events:
        # With only ASCII, no text can control a terminal or look like the end of a line.
        line = json.dumps(msgspec.to_builtins(event), separators=(",", ":")).encode() + b"\n"
        if piece and len(piece) + len(line) > PIPE_BUF:
            yield count, piece
            count, piece = 0, b""
        count, piece = count + 1, piece + line
    yield count, piece


class AuditFile:
    """The subscriber that writes events. It counts those that it drops, and reports them in a ``dropped`` event."""

    def __init__(self, file: RotatedFile, audit: Audit, reactor: IReactor) -> None:
        self._file = file
        self._audit = audit
        self._reactor = reactor
        self._failures = TokenBucket(AUDIT_FAILURES_PER_SECOND_COUNT, AUDIT_FAILURES_BURST_COUNT, reactor.seconds())
        self._outage = Outage(_log, reactor, "audit.file cannot be written", "audit.file can be written again")
        self._queued: list[AuditEvent] = []
        self._unreported = 0  # dropped events
        self._reported_at = 0.0
        # The thread is a daemon, so that a hung disk cannot keep the process from exiting. None ends it.
        self._batches: SimpleQueue[list[AuditEvent] | None] | None = None
        self._is_writing = False
        self._timer: Any = None
        self._stopped: Deferred[None] | None = None

    def add(self, event: AuditEvent) -> None:
        """Queue an event, or drop it."""
        self._failures.refill(self._reactor.seconds())
        if len(self._queued) >= AUDIT_QUEUE_MAX_COUNT or (event.event in (LOGIN_FAILED, DENIED) and not self._failures.take(1)):
            self._audit.dropped += 1
            self._unreported += 1
        else:
            self._queued.append(event)
        self._schedule()

    def stop(self) -> Deferred[None]:
        """Write the remaining events, for a limited time."""
        if not (self._is_writing or self._queued or self._unreported):
            self._end_thread()
            return succeed(None)
        self._stopped = Deferred()
        if self._timer is not None:
            self._timer.cancel()
            self._write()
        return self._stopped.addTimeout(AUDIT_STOP_SECONDS, self._reactor).addBoth(lambda _: self._end_thread())

    def _end_thread(self) -> None:
        if self._batches is not None:
            self._batches.put(None)
            self._batches = None

    def _schedule(self) -> None:
        delay = AUDIT_DELAY_SECONDS if self._queued else AUDIT_DROPPED_SECONDS
        if self._is_writing or not (self._queued or self._unreported) or self._stopped is not None:
            return
        if self._timer is None:
            self._timer = self._reactor.callLater(delay, self._write)
        elif len(self._queued) == 1 and self._timer.getTime() > self._reactor.seconds() + delay:
            self._timer.reset(delay)

    def _write(self) -> None:
        self._timer, now = None, self._reactor.seconds()
        events, self._queued = self._queued, []
        if self._unreported and (not events or self._stopped is not None or abs(now - self._reported_at) >= AUDIT_DROPPED_SECONDS):
            events.append(self._audit.event(DROPPED, count=self._unreported))
            self._unreported, self._reported_at = 0, now
        if self._batches is None:
            self._batches = SimpleQueue()
            Thread(target=self._run, args=(self._batches,), name="audit", daemon=True).start()
        self._is_writing = True
        self._batches.put(events)

    def _run(self, batches: SimpleQueue[list[AuditEvent] | None]) -> None:
        while (events := batches.get()) is not None:
            written, error = 0, None
            try:
                for count, piece in _pieces(events):
                    self._file.append(piece)
                    written += count
            except OSError as failure:
                error = failure
            self._reactor.callFromThread(self._on_written, events[written:], error)

    def _on_written(self, lost: list[AuditEvent], error: OSError | None) -> None:
        self._is_writing = False
        if error is None:
            self._outage.worked()
        else:
            self._outage.failed(error)
            self._audit.dropped += sum(each.event != DROPPED for each in lost)
            self._unreported += sum(each.count or 1 for each in lost)
        if self._stopped is None:
            self._schedule()
        elif not self._stopped.called:
            if error is None and (self._queued or self._unreported):
                self._write()
            else:
                self._stopped.callback(None)
