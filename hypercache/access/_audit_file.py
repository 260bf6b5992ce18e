"""Writes audit events to ``audit.file`` in a thread, so that a slow disk delays no client."""

import json
from math import inf
from queue import SimpleQueue
from select import PIPE_BUF
from threading import Thread
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from hypercache.access._audit_repeats import Repeats
from hypercache.access._limits import (
    AUDIT_DELAY_SECONDS,
    AUDIT_QUEUE_MAX_BYTES,
    AUDIT_QUEUE_MAX_COUNT,
    AUDIT_RETRY_SECONDS,
    AUDIT_STOP_SECONDS,
    AUDIT_SUMMARY_SECONDS,
)
from hypercache.net.outage_log import Outage
from hypercache.resp.acl._audit import CHANGES, DROPPED

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.access._audit_destination import Descriptor, RotatedFile
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.resp.acl._audit import Audit, AuditEvent

_log = Logger()


def _line(event: AuditEvent) -> bytes:
    # With only ASCII, no text can control a terminal or look like the end of a line.
    return json.dumps(msgspec.to_builtins(event), separators=(",", ":")).encode() + b"\n"


def _pieces(lines: list[bytes]) -> Iterator[tuple[int, bytes]]:
    """Yield the lines in pieces that a pipe does not mix with the output of other processes, each with its number of lines."""
    count, piece = 0, b""
    for line in lines:
        if piece and len(piece) + len(line) > PIPE_BUF:
            yield count, piece
            count, piece = 0, b""
        count, piece = count + 1, piece + line
    yield count, piece


class AuditFile:
    """The subscriber that writes events. It keeps them while writes fail, and counts those that it drops in an event."""

    def __init__(self, file: Descriptor | RotatedFile, audit: Audit, reactor: IReactor) -> None:
        self._file = file
        self._audit = audit
        self._reactor = reactor
        self._repeats = Repeats(audit.is_user)
        self._outage = Outage(_log, reactor, "audit.file cannot be written", "audit.file can be written again")
        self._rotation = Outage(_log, reactor, "audit.file cannot be rotated, and keeps growing", "audit.file is rotated again")
        self._queued: list[bytes] = []  # the lines that are not written, including those that the thread has
        self._queued_bytes = 0
        self._unreported = 0  # dropped events
        # The thread is a daemon, so that a hung disk cannot keep the process from exiting. None ends it.
        self._batches: SimpleQueue[list[bytes] | None] | None = None
        self._is_writing = False
        self._timer: Any = None
        self._summary_timer: Any = None
        self._stopped: Deferred[None] | None = None

    def add(self, event: AuditEvent) -> None:
        """Queue an event, merge it with its repeats, or drop it."""
        if self._stopped is not None or not self._repeats.merge(event, self._reactor.seconds()):
            self._queue(event)
        self._schedule()

    def stop(self) -> Deferred[None]:
        """Write the remaining events, for a limited time."""
        self._stopped = Deferred()
        for timer in (self._timer, self._summary_timer):
            if timer is not None:
                timer.cancel()
        self._summarize(inf)
        if not (self._queued or self._unreported):
            self._end_thread()
            return succeed(None)
        if not self._is_writing:
            self._write()
        return self._stopped.addTimeout(AUDIT_STOP_SECONDS, self._reactor).addBoth(lambda _: self._end_thread())

    def _queue(self, event: AuditEvent) -> None:
        # Half of the queue is reserved for administrative events.
        share = 1 if event.event in CHANGES else 2
        if len(self._queued) * share >= AUDIT_QUEUE_MAX_COUNT or self._queued_bytes * share >= AUDIT_QUEUE_MAX_BYTES:
            self._audit.dropped += event.count or 1
            self._unreported += event.count or 1
        else:
            self._append(event)

    def _append(self, event: AuditEvent) -> None:
        self._queued.append(_line(event))
        self._queued_bytes += len(self._queued[-1])

    def _summarize(self, now: float) -> None:
        self._summary_timer = None
        for summary in self._repeats.summaries(now):
            self._queue(summary)
        self._schedule()

    def _end_thread(self) -> None:
        if self._queued:
            _log.error("{count} audit events were not written before the stop", count=len(self._queued))
        if self._batches is not None:
            self._batches.put(None)
            self._batches = None

    def _schedule(self) -> None:
        if self._stopped is not None:
            return
        if self._summary_timer is None and self._repeats:
            self._summary_timer = self._reactor.callLater(AUDIT_SUMMARY_SECONDS, lambda: self._summarize(self._reactor.seconds()))
        if self._timer is None and not self._is_writing and (self._queued or self._unreported):
            self._timer = self._reactor.callLater(AUDIT_RETRY_SECONDS if self._outage.failing else AUDIT_DELAY_SECONDS, self._write)

    def _write(self) -> None:
        self._timer = None
        if self._unreported and not (self._outage.failing and self._queued):
            self._append(self._audit.event(DROPPED, count=self._unreported))
            self._unreported = 0
        if self._batches is None:
            self._batches = SimpleQueue()
            Thread(target=self._run, args=(self._batches,), name="audit", daemon=True).start()
        self._is_writing = True
        self._batches.put(self._queued.copy())

    def _run(self, batches: SimpleQueue[list[bytes] | None]) -> None:
        while (lines := batches.get()) is not None:
            written, error, rotation_error = 0, None, None
            try:
                for count, piece in _pieces(lines):
                    rotation_error = self._file.append(piece)
                    written += count
            except OSError as failure:
                error = failure
            self._reactor.callFromThread(self._on_written, written, error, rotation_error)
        self._file.close()

    def _on_written(self, count: int, error: OSError | None, rotation_error: OSError | None) -> None:
        self._is_writing = False
        self._queued_bytes -= sum(map(len, self._queued[:count]))
        del self._queued[:count]
        for outage, failure in ((self._outage, error), (self._rotation, rotation_error)):
            if failure is not None:
                outage.failed(failure)
            elif error is None:
                outage.worked()
        if self._stopped is None:
            self._schedule()
        elif not self._stopped.called:
            if error is None and (self._queued or self._unreported):
                self._write()
            else:
                self._stopped.callback(None)
