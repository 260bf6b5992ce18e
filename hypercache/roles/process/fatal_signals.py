"""Writes the Python traceback of every thread to the log when a signal such as SIGSEGV or SIGABRT ends the process."""

import faulthandler
import os
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from hypercache.roles.process.log_queue import LOG

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

_STDOUT: Final = 1
_STDERR: Final = 2


def log_fatal_signals(twistd: Mapping[str, Any], directory: Path) -> None:
    """Install the handlers. ``twistd`` has twistd's options, and ``directory`` is where it was started.

    A signal handler can only write to a file descriptor, so with syslog or a custom logger the traceback goes to standard error.
    """
    name = twistd.get("logfile") or ("-" if twistd.get("nodaemon") else "twistd.log")
    if not twistd or twistd.get("syslog") or twistd.get("logger"):
        faulthandler.enable(_STDERR)
    elif name == "-":
        faulthandler.enable(_STDOUT)
    else:
        LOG.written.subscribe(_LogFile(directory / name).follow)


class _LogFile:
    """Keeps the handlers on the current log file."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._descriptor = os.dup(_STDERR)
        faulthandler.enable(self._descriptor)
        self.follow()

    def follow(self) -> None:
        """Check for a rotation."""
        # If the file cannot be opened (after a chroot, for example), the previous one stays in use.
        with suppress(OSError):
            if not os.path.samestat(self._path.stat(), os.fstat(self._descriptor)):
                opened = os.open(self._path, os.O_WRONLY | os.O_APPEND)
                os.dup2(opened, self._descriptor, inheritable=False)
                os.close(opened)
