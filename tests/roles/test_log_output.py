"""The text log has no control characters."""

from __future__ import annotations

import io
from typing import Any

import pytest
from twisted.logger import ILogObserver, Logger, textFileLogObserver
from twisted.python.components import Componentized
from twisted.python.log import textFromEventDict

from hypercache.config.sections import LogSettings
from hypercache.roles.process import log_output


@pytest.mark.parametrize("runner", ["twist", "twistd", "syslog"])
def test_control_characters_are_escaped(runner: str, monkeypatch: pytest.MonkeyPatch) -> None:
    file, application = io.StringIO(), Componentized()
    opened = (lambda event: file.write(textFromEventDict(event) or "")) if runner == "syslog" else textFileLogObserver(file)
    monkeypatch.setattr(log_output._AppLogger, "_getLogObserver", lambda _: opened)
    options: Any = {"fileLogObserverFactory": textFileLogObserver} if runner == "twist" else {"logfile": "-"}
    log_output.configure_log(LogSettings(), options, application)
    log = Logger(observer=options["fileLogObserverFactory"](file) if runner == "twist" else application.getComponent(ILogObserver))
    try:
        raise ValueError("in\x1b[2Ja traceback")  # noqa: TRY301
    except ValueError:
        log.failure("a script says: {text}", text="a\0b\x1b[31m\r\x9b\udcff é")
    assert r"a script says: a\x00b\x1b[31m\r\x9b\udcff é" in file.getvalue()
    assert r"in\x1b[2Ja traceback" in file.getvalue()
