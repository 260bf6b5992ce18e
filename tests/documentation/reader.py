"""Runs the ``console`` blocks of the given pages, in order and in one folder.

    python -m tests.documentation.reader FOLDER PAGE …

Lines after ``$`` run in a shell, and lines after a redis-cli or Python prompt are that program's input. Other lines are the
expected output, in which any number matches a number and ``…`` matches anything. A block that follows a file name is written to
that file. Servers run until the text says Ctrl-C or the page ends. Each page starts without data. The first failure ends the run.
"""

import contextlib
import fcntl
import os
import re
import shutil
import signal
import socket
import struct
import subprocess
import sys
import time
from pathlib import Path
from typing import Any, Final

import msgspec

from tests.documentation.pages import Block, blocks_of

TIMEOUT_SECONDS: Final = 1800.0
"""Per command; some commands install and compile."""
NOT_TYPED: Final = {"make test"}
"""Skipped, because it would run this test recursively."""
_SERVES: Final = re.compile(r"make run|(\.venv/bin/)?hypercache dev|twistd .*hypercache (node|proxy|storage)")
_PROMPT: Final = re.compile(r"(127\.0\.0\.1:\d+|>>)> ?")
_ERROR: Final = re.compile(r"#(error|critical)\]|Traceback")
_FILE: Final = re.compile(r"^`(\S+)`:\n\n\Z", re.MULTILINE)
_CRASH: Final = re.compile(r"#critical\]|Traceback")
_SET_FLAGS: Final = 0x8914
_UP_AND_RUNNING: Final = 0x41
"""SIOCSIFFLAGS, IFF_UP | IFF_RUNNING."""
_BEFORE: Final = 'cd "$(cat "$SHELL_STATE/folder")" && . "$SHELL_STATE/variables"\n'
_AFTER: Final = '\nstatus=$?; pwd >"$SHELL_STATE/folder"; export -p >"$SHELL_STATE/variables"; exit $status'
"""Each shell inherits the directory and variables of the previous one."""


class Typed(msgspec.Struct):
    """A command with its input and expected output."""

    command: str
    given: list[str] = msgspec.field(default_factory=list)
    printed: list[str] = msgspec.field(default_factory=list)


def commands_of(block: Block) -> list[Typed]:
    """Return the commands of a block."""
    found: list[Typed] = []
    for line in block.text.splitlines():
        if line.startswith("$ "):
            found.append(Typed(line[2:]))
        elif not found[-1].given and found[-1].command.endswith("\\"):
            found[-1].command += f"\n{line}"
        elif prompt := _PROMPT.match(line):
            found[-1].given.append(line[prompt.end() :])
        else:
            found[-1].printed.append(line)
    return found


def pattern_of(lines: list[str]) -> re.Pattern[str]:
    """Return a pattern for the expected output."""
    shown = re.escape("\n".join(lines)).replace("…", ".*")
    return re.compile(re.sub(r"\d+", r"\\d+", shown), re.DOTALL)


class Reader:
    """Runs commands as a user with several terminals would.

    Args:
        checkout: the folder in which the commands run.
    """

    def __init__(self, checkout: Path) -> None:
        self._checkout = checkout
        self._state = checkout.parent / "shell"
        self._started: list[subprocess.Popen[str]] = []
        self._serving: list[tuple[subprocess.Popen[str], Path]] = []
        self._forbidden = _ERROR
        own = self._state / "bin"
        own.mkdir(parents=True)
        # Without a terminal, redis-cli omits the reply type.
        (own / "redis-cli").write_text(f'#!/bin/sh\nexec {shutil.which("redis-cli")} --no-raw "$@"\n')
        (own / "redis-cli").chmod(0o755)
        # Hide the test's own virtual environment from the commands.
        path = [each for each in os.environ["PATH"].split(":") if Path(each) != Path(sys.executable).parent]
        variables = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "VIRTUAL_ENV"))}
        self._environment = {**variables, "SHELL_STATE": str(self._state), "PATH": ":".join([str(own), *path])}
        (self._state / "variables").touch()

    @property
    def _folder(self) -> Path:
        return Path((self._state / "folder").read_text().strip())

    def read(self, page: Path) -> None:
        """Run all commands of a page."""
        shutil.rmtree(self._checkout / "hypercache-data", ignore_errors=True)
        (self._state / "folder").write_text(str(self._checkout))
        for block in blocks_of(page):
            if "Ctrl-C" in block.before:
                self.stop()
            if file := _FILE.search(block.before):
                (self._folder / file[1]).write_text(f"{block.text}\n")
            elif block.language == "console":
                for typed in commands_of(block):
                    print(f"{block.place}: {typed.command}", flush=True)
                    self._type(typed)
        self.stop()

    def stop(self) -> None:
        """Send SIGINT to all servers and check their logs."""
        self._check_logs()
        for process, _ in self._serving:
            os.killpg(process.pid, signal.SIGINT)
        for process, log in self._serving:
            process.wait(TIMEOUT_SECONDS)
            assert not _CRASH.search(log.read_text()), log.read_text()
        self._serving.clear()
        self._forbidden = _ERROR

    def _check_logs(self) -> None:
        """Fail if an error was logged so far. A node is about to stop, so after this only crashes count."""
        for _, log in self._serving:
            assert not self._forbidden.search(log.read_text()), log.read_text()
        self._forbidden = _CRASH

    def kill_all(self) -> None:
        """Kill all remaining processes."""
        for process in self._started:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

    def _type(self, typed: Typed) -> None:
        command = typed.command.partition("  #")[0].strip()
        if command in NOT_TYPED:
            return
        if _SERVES.match(command):
            self._serve(typed.command)
            return
        if command.endswith(" SHUTDOWN") or command.startswith("kill "):
            self._check_logs()
        # Without a terminal, Python echoes values only with -i.
        interactive = " -i" if command == "python" else ""
        process = self._start(typed.command + interactive + _AFTER, subprocess.PIPE)
        printed, complaints = process.communicate("".join(f"{line}\n" for line in typed.given), TIMEOUT_SECONDS)
        assert process.returncode == 0, printed + complaints
        if typed.printed:
            assert pattern_of(typed.printed).fullmatch(printed.strip()), printed + complaints

    def _serve(self, command: str) -> None:
        log = self._state / f"log{len(self._started)}"
        with log.open("w") as output:
            process = self._start(command, output)
        self._serving.append((process, log))
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while " ready: " not in log.read_text():
            assert process.poll() is None, log.read_text()
            assert time.monotonic() < deadline, log.read_text()
            time.sleep(0.05)

    def _start(self, command: str, output: Any) -> subprocess.Popen[str]:
        """Run a command in a terminal of its own."""
        process = subprocess.Popen(
            ["bash", "-c", _BEFORE + command],
            env=self._environment,
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
            text=True,
            start_new_session=True,
        )
        self._started.append(process)
        return process


def raise_loopback() -> None:
    """Bring up the loopback interface, which is down in a new network namespace."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket, contextlib.suppress(PermissionError):
        fcntl.ioctl(any_socket, _SET_FLAGS, struct.pack("16sH14x", b"lo", _UP_AND_RUNNING))


def main() -> None:
    """Run the pages given on the command line."""
    checkout, *pages = map(Path, sys.argv[1:])
    raise_loopback()
    # A background process ignores SIGINT, and its children would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    reader = Reader(checkout)
    try:
        for page in pages:
            reader.read(page)
    finally:
        reader.kill_all()


if __name__ == "__main__":
    main()
