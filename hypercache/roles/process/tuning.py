"""What a node asks of the process that it runs in."""

from __future__ import annotations

import atexit
import gc
import os
import time
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from twisted.logger import Logger, LogLevel

from hypercache.core import COMPILED
from hypercache.errors import BackendError, ConfigurationError, PluginError, StorageError
from hypercache.limits import FAILED_STOP_SECONDS

if TYPE_CHECKING:
    from collections.abc import Iterator

_log = Logger()
_FREE_MEMORY_BYTES: Final = 16 << 20
_SCRIPT_LEVELS: Final = (LogLevel.debug, LogLevel.debug, LogLevel.info, LogLevel.warn)


@contextmanager
def garbage_left() -> Iterator[None]:
    """Have the collector do nothing meanwhile, and never look at what there is by then.

    What is imported stays: to look at it again and again costs a tenth of a start's processor time.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def tune_garbage_collection() -> None:
    """Have the collector look seldom, and never at what is there now."""
    # What exists now stays for good: it need never be looked at again. Stores hold nothing that the collector tracks, so what
    # is left to it is short-lived, and looking often only costs.
    gc.collect()
    gc.freeze()
    gc.set_threshold(20_000, 20, 50)


def keep_free_memory() -> None:
    """Have glibc's allocator keep up to 16 MiB that are free, in place of twice the longest piece so far.

    A long value is copied several times on its way through a cluster. Where that memory goes back to the system each time, page
    faults are a third of what a SET of a megabyte costs.
    """
    # Freeing a mapped piece raises both bounds (mallopt(3), M_MMAP_THRESHOLD); to set them would keep them from rising further.
    bytes(_FREE_MEMORY_BYTES // 2)


def make_time_steady(reactor: Any) -> None:
    """Make a reactor's timers follow a monotonic clock. It includes suspended time, so that a lease ends during sleep."""
    clock = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
    read = time.clock_gettime
    # What is scheduled already was so by the wall clock; from now on it goes on at the same pace.
    offset = reactor.seconds() - read(clock)
    if COMPILED:
        from hypercache.core._compiled import seconds_by

        reactor.seconds = partial(seconds_by, clock, offset)
    else:
        reactor.seconds = lambda: offset + read(clock)


def stop_once(reactor: Any) -> None:
    """Have a reactor that is being stopped take no notice of another Ctrl-C or signal; by itself it logs them as errors."""
    stop = reactor.stop
    stopped = False

    def stop_first() -> None:
        nonlocal stopped
        if not stopped:
            stop()
            stopped = True

    reactor.stop = stop_first


def end_start(reactor: Any, failure: Any) -> str:
    """Stop a process that cannot start, with a clear line and an exit code of 1; return that line."""
    if failure.check(ConfigurationError, PluginError, StorageError, BackendError):
        _log.critical("cannot start: {reason}", reason=failure.getErrorMessage())
    else:
        _log.failure("cannot start", failure)
    # Twisted's own stop leaves the exit code at 0. Not before twistd has taken its pid file away.
    atexit.register(os._exit, 1)
    if reactor.running:
        reactor.stop()
    else:
        reactor.callWhenRunning(reactor.stop)
    return f"cannot start: {failure.getErrorMessage()}"


def exit_after_failure(reactor: Any) -> None:
    """Stop a process whose event loop has failed, with exit code 1, so that its supervisor restarts it."""
    atexit.register(os._exit, 1)
    reactor.callLater(FAILED_STOP_SECONDS, os._exit, 1)
    reactor.stop()
    _log.critical("the event loop has failed and all ports are closed; exiting")


def log_of_scripts(level: int, text: str) -> None:
    """Log what a script says: 0 for debug to 3 for a warning."""
    _log.emit(_SCRIPT_LEVELS[level], "a script says: {text}", text=text)


def report_failure(command: str, failure: Exception) -> None:
    """Log a command that failed by a bug."""
    _log.failure("the command {command} failed", command=command)


def too_slow(failure: Any) -> None:
    """Log what a stop did not wait for any longer."""
    _log.warn("gave up waiting at shutdown: {reason}", reason=failure.getErrorMessage())
