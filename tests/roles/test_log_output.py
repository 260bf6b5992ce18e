"""The text log has no control characters, and its destination blocks nobody."""

import os
import sys
import threading
from typing import TYPE_CHECKING, Any

import pytest
from twisted.logger import ILogObserver, Logger, textFileLogObserver
from twisted.python.components import Componentized
from twisted.python.log import textFromEventDict
from twisted.python.logfile import LogFile

from hypercache.config.sections import LogSettings
from hypercache.roles.process import log_output
from hypercache.roles.process._limits import LOG_QUEUE_MAX_BYTES
from hypercache.roles.process.log_queue import LogQueue

if TYPE_CHECKING:
    from pathlib import Path


@pytest.fixture(autouse=True)
def queue(monkeypatch: pytest.MonkeyPatch) -> LogQueue:
    monkeypatch.setattr(log_output, "LOG", LogQueue())
    return log_output.LOG


@pytest.mark.parametrize("runner", ["twist", "twistd", "syslog"])
def test_control_characters_are_escaped(runner: str, tmp_path: Path, queue: LogQueue, monkeypatch: pytest.MonkeyPatch) -> None:
    path, application = tmp_path / "log", Componentized()
    file = path.open("w")
    opened = (lambda event: file.write(textFromEventDict(event) or "")) if runner == "syslog" else textFileLogObserver(file)
    monkeypatch.setattr(log_output._AppLogger, "_getLogObserver", lambda _: opened)
    options: Any = {"fileLogObserverFactory": textFileLogObserver, "logFile": sys.stdout} if runner == "twist" else {"logfile": "-"}
    log_output.configure_log(LogSettings(), options, application)
    log = Logger(observer=options["fileLogObserverFactory"](file) if runner == "twist" else application.getComponent(ILogObserver))
    try:
        raise ValueError("in\x1b[2Ja traceback")  # noqa: TRY301
    except ValueError:
        log.failure("a script says: {text}", text="a\0b\x1b[31m\r\x9b\udcff é")
    queue.flush()
    file.close()
    assert r"a script says: a\x00b\x1b[31m\r\x9b\udcff é" in path.read_text()
    assert r"in\x1b[2Ja traceback" in path.read_text()


@pytest.mark.parametrize("is_rotated", [False, True])
def test_log_file_has_no_hole_after_a_truncation(
    tmp_path: Path, queue: LogQueue, monkeypatch: pytest.MonkeyPatch, is_rotated: bool
) -> None:
    path, application = tmp_path / "node.log", Componentized()
    file = LogFile.fromFullPath(str(path), rotateLength=1000)
    monkeypatch.setattr(log_output._AppLogger, "_getLogObserver", lambda _: textFileLogObserver(file))
    log_output.configure_log(LogSettings(), {"logfile": str(path)}, application)
    log = Logger(observer=application.getComponent(ILogObserver))
    if is_rotated:
        file.rotate()
    for _ in range(3):
        log.info("before " * 100)
        queue.flush()
        os.truncate(path, 0)
    log.info("after")
    queue.flush()
    file.close()
    assert b"\0" not in path.read_bytes()
    assert path.read_text().endswith(" after\n")
    assert len(list(tmp_path.iterdir())) == 1 + is_rotated


def test_stalled_syslog_blocks_nobody_and_learns_how_many_lines_were_dropped(
    queue: LogQueue, monkeypatch: pytest.MonkeyPatch
) -> None:
    application, resumed, texts = Componentized(), threading.Event(), []
    monkeypatch.setattr(
        log_output._AppLogger, "_getLogObserver", lambda _: lambda event: resumed.wait() and texts.append(event["text"])
    )
    log_output.configure_log(LogSettings(), {"logfile": ""}, application)
    queue.start()
    for _ in range(7):
        Logger(observer=application.getComponent(ILogObserver)).info("{text}", text="x" * (LOG_QUEUE_MAX_BYTES // 4))
    resumed.set()
    queue.flush()
    assert [text[:11] for text in texts] == ["x" * 11] * 4 + ["3 log lines"]


@pytest.mark.process
@pytest.mark.slow
def test_redirected_output_has_no_hole_after_a_truncation(start_node: Any) -> None:
    node = start_node().wait_ready()
    os.truncate(node.log, 0)
    node.terminate()
    assert node.log.read_bytes()
    assert b"\0" not in node.log.read_bytes()
