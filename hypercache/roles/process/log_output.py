"""Applies ``log.level`` and ``log.format`` to the log that twistd or twist writes."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

from twisted.logger import (
    FileLogObserver,
    FilteringLogObserver,
    ILogObserver,
    LegacyLogObserverWrapper,
    LogLevel,
    LogLevelFilterPredicate,
    eventAsText,
)
from twisted.scripts._twistd_unix import UnixAppLogger

if TYPE_CHECKING:
    from collections.abc import MutableMapping

    from twisted.logger import LogEvent

    from hypercache.config.sections import LogSettings

_LEVELS: Final = {"debug": LogLevel.debug, "info": LogLevel.info, "warning": LogLevel.warn, "error": LogLevel.error}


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


class _AppLogger(UnixAppLogger):
    """Opens the log where twistd's options say."""

    def observer(self, settings: LogSettings) -> ILogObserver:
        observer: Any = self._getLogObserver()
        if not isinstance(observer, FileLogObserver):
            # Syslog has a format of its own.
            observer = LegacyLogObserverWrapper(observer)
        elif settings.format == "json":
            observer.formatEvent = json_line
        return FilteringLogObserver(observer, [LogLevelFilterPredicate(_LEVELS[settings.level])])


def configure_log(settings: LogSettings, runner: MutableMapping[str, Any], application: Any) -> None:
    """Set up the log before it is opened. ``runner`` has the options of twistd or twist. ``twistd --logger`` takes precedence."""
    if "fileLogObserverFactory" in runner:
        if settings.level != "info":
            runner["logLevel"] = _LEVELS[settings.level]
        if settings.format == "json":
            runner["fileLogObserverFactory"] = lambda file: FileLogObserver(file, json_line)
    elif "logfile" in runner and not runner.get("logger"):
        application.setComponent(ILogObserver, _AppLogger(runner).observer(settings))
