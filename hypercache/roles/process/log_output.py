"""Applies ``log.level`` and ``log.format`` to the log of twistd or twist, and puts a queue before its destination."""

import fcntl
import json
import os
import re
import select
import stat
import sys
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Final, cast

from twisted.logger import (
    FileLogObserver,
    FilteringLogObserver,
    ILogObserver,
    LegacyLogObserverWrapper,
    LogLevel,
    LogLevelFilterPredicate,
    eventAsText,
    textFileLogObserver,
)
from twisted.python.logfile import LogFile
from twisted.scripts._twistd_unix import UnixAppLogger

from hypercache.access._audit_destination import write_all
from hypercache.private_files import make_log_private, private_opener
from hypercache.roles.process.log_queue import LOG, Line

if TYPE_CHECKING:
    from collections.abc import Callable, MutableMapping

    from twisted.logger import LogEvent

    from hypercache.config.sections import LogSettings

_LEVELS: Final = {"debug": LogLevel.debug, "info": LogLevel.info, "warning": LogLevel.warn, "error": LogLevel.error}
_UNPRINTABLE: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]")
"""Control characters, line separators and undecodable bytes. Tab and newline are allowed: the log indents continuation lines."""


def escaped(text: str) -> str:
    """Escape the characters with which a script or a plug-in could control a terminal, or make the log look like a binary file."""
    return _UNPRINTABLE.sub(lambda match: match[0].encode("unicode_escape").decode(), text)


def _escaping(format_event: Callable[[LogEvent], str | None]) -> Callable[[LogEvent], str]:
    return lambda event: escaped(format_event(event) or "")


def _message_of(event: LogEvent) -> str:
    return eventAsText(event, includeTimestamp=False, includeSystem=False)


def json_line(event: LogEvent) -> str:
    """Format an event as one line of JSON. A traceback is part of the message."""
    level = event.get("log_level", LogLevel.info).name
    fields: dict[str, Any] = {
        "time": datetime.fromtimestamp(event["log_time"], UTC).isoformat(timespec="milliseconds"),
        "level": "warning" if level == "warn" else level,
        "logger": event.get("log_namespace", ""),
        "message": _message_of(event),
        **{name: event[name] for name in ("trace_id", "request_id") if name in event},
    }
    return json.dumps(fields, default=str) + "\n"


def json_observer(file: IO[str], settings: LogSettings) -> ILogObserver:
    """Return an observer that writes the events of ``log.level`` to a file as JSON."""
    return _filtered(_queued(file, json_line), settings)


def _filtered(observer: ILogObserver, settings: LogSettings) -> ILogObserver:
    return FilteringLogObserver(observer, [LogLevelFilterPredicate(_LEVELS[settings.level])])


def _queued(file: IO[str], format_event: Callable[[LogEvent], str | None]) -> ILogObserver:
    # A thread that is blocked in the file object would hold its lock, which the interpreter needs in order to exit.
    return LOG.open(format_event, partial(_write_to_descriptor, file.fileno()))


def _write_to_descriptor(descriptor: int, lines: list[Line]) -> None:
    """Write whole lines, in pieces that a pipe does not mix with the audit log."""
    piece = b""
    for line in lines:
        data = line.text.encode(errors="backslashreplace")
        if len(piece) + len(data) > select.PIPE_BUF:
            write_all(descriptor, piece)
            piece = b""
        piece += data
    write_all(descriptor, piece)


def _write_to_syslog(syslog: ILogObserver, lines: list[Line]) -> None:
    for line in lines:
        syslog({**line.header, "log_format": "{text}", "text": line.text})


def _append_only(descriptor: int) -> None:
    """Make all writes to a regular file go to its end. Otherwise they would leave a hole of NUL bytes after a truncation."""
    if stat.S_ISREG(os.fstat(descriptor).st_mode):
        fcntl.fcntl(descriptor, fcntl.F_SETFL, fcntl.fcntl(descriptor, fcntl.F_GETFL) | os.O_APPEND)


class _AppendingLogFile(LogFile):
    """twistd's log file. It is private, and another program may truncate it, as logrotate's ``copytruncate`` does."""

    _must_rotate = False

    def rotate(self) -> None:
        """Have the log's thread rotate the file. twistd calls this at SIGUSR1."""
        self._must_rotate = True
        LOG.wake()

    def write_lines(self, lines: list[Line]) -> None:
        """Append lines, after a rotation if one is due. This blocks."""
        if self._must_rotate or self.shouldRotate():
            self._must_rotate = False
            super().rotate()
        _write_to_descriptor(self._file.fileno(), lines)

    def _openFile(self) -> None:
        os.close(private_opener(self.path, os.O_WRONLY | os.O_CREAT))
        super()._openFile()
        _append_only(self._file.fileno())

    def shouldRotate(self) -> bool:
        """Return whether the file has reached its size limit. The bytes that were truncated do not count."""
        self.size = os.fstat(self._file.fileno()).st_size
        return bool(super().shouldRotate())


class _AppLogger(UnixAppLogger):
    """Opens the log where twistd's options say."""

    def observer(self, settings: LogSettings) -> ILogObserver:
        observer: Any = self._getLogObserver()
        if not isinstance(observer, FileLogObserver):
            # Syslog has a format of its own.
            return LOG.open(_escaping(_message_of), partial(_write_to_syslog, LegacyLogObserverWrapper(observer)))
        file: Any = observer._outFile
        format_event = json_line if settings.format == "json" else _escaping(observer.formatEvent)
        if type(file) is not LogFile:
            return _queued(file, format_event)
        # Changed in place, because twistd's handler of SIGUSR1 refers to this object.
        file.__class__ = _AppendingLogFile
        file.defaultMode = None
        make_log_private(Path(file.path))
        _append_only(file._file.fileno())
        return LOG.open(format_event, cast("_AppendingLogFile", file).write_lines)


def _twist_observer(factory: Callable[[IO[str]], FileLogObserver], settings: LogSettings, file: IO[str]) -> ILogObserver:
    format_event = factory(file).formatEvent
    if settings.format == "json":
        format_event = json_line
    elif factory is textFileLogObserver:
        format_event = _escaping(format_event)
    observer = _queued(file, format_event)
    # twist opens its log after it has started the service, and never forks.
    LOG.start()
    return observer


def configure_log(settings: LogSettings, runner: MutableMapping[str, Any], application: Any) -> None:
    """Set up the log before it is opened. ``runner`` has the options of twistd or twist. ``twistd --logger`` takes precedence."""
    if runner:
        # A shell's ``>`` and systemd's ``StandardOutput=file:`` do not append.
        for descriptor in (1, 2):
            with suppress(OSError):
                _append_only(descriptor)
    if "fileLogObserverFactory" in runner:
        if runner["logFile"] not in (sys.stdout, sys.stderr):
            make_log_private(Path(runner["logFile"].name).absolute())
        if settings.level != "info":
            runner["logLevel"] = _LEVELS[settings.level]
        runner["fileLogObserverFactory"] = partial(_twist_observer, runner["fileLogObserverFactory"], settings)
    elif "logfile" in runner and not runner.get("logger"):
        application.setComponent(ILogObserver, _filtered(_AppLogger(runner).observer(settings), settings))
