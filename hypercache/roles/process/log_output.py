"""Applies ``log.level`` and ``log.format`` to the log that twistd or twist writes."""

import fcntl
import json
import os
import re
import stat
import sys
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Final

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
from zope.interface import provider

from hypercache.private_files import make_log_private, private_opener

if TYPE_CHECKING:
    from collections.abc import MutableMapping

    from twisted.logger import LogEvent

    from hypercache.config.sections import LogSettings

_LEVELS: Final = {"debug": LogLevel.debug, "info": LogLevel.info, "warning": LogLevel.warn, "error": LogLevel.error}
_UNPRINTABLE: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]")
"""Control characters, line separators and undecodable bytes. Tab and newline are allowed: the log indents continuation lines."""


def escaped(text: str) -> str:
    """Escape the characters with which a script or a plug-in could control a terminal, or make the log look like a binary file."""
    return _UNPRINTABLE.sub(lambda match: match[0].encode("unicode_escape").decode(), text)


def _escaping(observer: FileLogObserver) -> FileLogObserver:
    format_event = observer.formatEvent
    observer.formatEvent = lambda event: escaped(format_event(event) or "")
    return observer


def _escaped_event(event: LogEvent) -> LogEvent:
    text = escaped(eventAsText(event, includeTimestamp=False, includeSystem=False))
    kept: LogEvent = {name: event[name] for name in ("log_time", "log_level", "log_namespace", "log_system") if name in event}
    return {**kept, "log_format": "{text}", "text": text}


def json_line(event: LogEvent) -> str:
    """Format an event as one line of JSON. A traceback is part of the message."""
    level = event.get("log_level", LogLevel.info).name
    fields: dict[str, Any] = {
        "time": datetime.fromtimestamp(event["log_time"], UTC).isoformat(timespec="milliseconds"),
        "level": "warning" if level == "warn" else level,
        "logger": event.get("log_namespace", ""),
        "message": eventAsText(event, includeTimestamp=False, includeSystem=False),
        **{name: event[name] for name in ("trace_id", "request_id") if name in event},
    }
    return json.dumps(fields, default=str) + "\n"


def json_observer(file: IO[str], settings: LogSettings) -> ILogObserver:
    """Return an observer that writes the events of ``log.level`` to a file as JSON."""
    return FilteringLogObserver(FileLogObserver(file, json_line), [LogLevelFilterPredicate(_LEVELS[settings.level])])


def _append_only(descriptor: int) -> None:
    """Make all writes to a regular file go to its end. Otherwise they would leave a hole of NUL bytes after a truncation."""
    if stat.S_ISREG(os.fstat(descriptor).st_mode):
        fcntl.fcntl(descriptor, fcntl.F_SETFL, fcntl.fcntl(descriptor, fcntl.F_GETFL) | os.O_APPEND)


class _AppendingLogFile(LogFile):
    """twistd's log file. It is private, and another program may truncate it, as logrotate's ``copytruncate`` does."""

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
        file = getattr(observer, "_outFile", None)
        if type(file) is LogFile:
            # Changed in place, because twistd's handler of SIGUSR1 refers to this object.
            file.__class__ = _AppendingLogFile
            file.defaultMode = None
            make_log_private(Path(file.path))
            _append_only(file._file.fileno())
        if not isinstance(observer, FileLogObserver):
            # Syslog has a format of its own.
            syslog = LegacyLogObserverWrapper(observer)
            observer = provider(ILogObserver)(lambda event: syslog(_escaped_event(event)))
        elif settings.format == "json":
            observer.formatEvent = json_line
        else:
            observer = _escaping(observer)
        return FilteringLogObserver(observer, [LogLevelFilterPredicate(_LEVELS[settings.level])])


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
        if settings.format == "json":
            runner["fileLogObserverFactory"] = lambda file: FileLogObserver(file, json_line)
        elif runner["fileLogObserverFactory"] is textFileLogObserver:
            runner["fileLogObserverFactory"] = lambda file: _escaping(textFileLogObserver(file))
    elif "logfile" in runner and not runner.get("logger"):
        application.setComponent(ILogObserver, _AppLogger(runner).observer(settings))
