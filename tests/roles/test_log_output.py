"""The text log has no control characters."""

import io
import os
import sys
from typing import TYPE_CHECKING, Any

import pytest
from twisted.logger import ILogObserver, Logger, textFileLogObserver
from twisted.python.components import Componentized
from twisted.python.log import textFromEventDict
from twisted.python.logfile import LogFile

from hypercache.config.sections import LogSettings
from hypercache.roles.process import log_output

if TYPE_CHECKING:
    from pathlib import Path


@pytest.mark.parametrize("runner", ["twist", "twistd", "syslog"])
def test_control_characters_are_escaped(runner: str, monkeypatch: pytest.MonkeyPatch) -> None:
    file, application = io.StringIO(), Componentized()
    opened = (lambda event: file.write(textFromEventDict(event) or "")) if runner == "syslog" else textFileLogObserver(file)
    monkeypatch.setattr(log_output._AppLogger, "_getLogObserver", lambda _: opened)
    options: Any = {"fileLogObserverFactory": textFileLogObserver, "logFile": sys.stdout} if runner == "twist" else {"logfile": "-"}
    log_output.configure_log(LogSettings(), options, application)
    log = Logger(observer=options["fileLogObserverFactory"](file) if runner == "twist" else application.getComponent(ILogObserver))
    try:
        raise ValueError("in\x1b[2Ja traceback")  # noqa: TRY301
    except ValueError:
        log.failure("a script says: {text}", text="a\0b\x1b[31m\r\x9b\udcff é")
    assert r"a script says: a\x00b\x1b[31m\r\x9b\udcff é" in file.getvalue()
    assert r"in\x1b[2Ja traceback" in file.getvalue()


@pytest.mark.parametrize("is_rotated", [False, True])
def test_log_file_has_no_hole_after_a_truncation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_rotated: bool) -> None:
    path, application = tmp_path / "node.log", Componentized()
    file = LogFile.fromFullPath(str(path), rotateLength=1000)
    monkeypatch.setattr(log_output._AppLogger, "_getLogObserver", lambda _: textFileLogObserver(file))
    log_output.configure_log(LogSettings(), {"logfile": str(path)}, application)
    log = Logger(observer=application.getComponent(ILogObserver))
    if is_rotated:
        file.rotate()
    for _ in range(3):
        log.info("before " * 100)
        os.truncate(path, 0)
    log.info("after")
    file.close()
    assert b"\0" not in path.read_bytes()
    assert path.read_text().endswith(" after\n")
    assert len(list(tmp_path.iterdir())) == 1 + is_rotated


@pytest.mark.process
@pytest.mark.slow
def test_redirected_output_has_no_hole_after_a_truncation(start_node: Any) -> None:
    node = start_node().wait_ready()
    os.truncate(node.log, 0)
    node.terminate()
    assert node.log.read_bytes()
    assert b"\0" not in node.log.read_bytes()
