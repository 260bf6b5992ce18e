"""Process-wide setup: garbage collector, allocator, clock, exit codes and log helpers."""

import atexit
import gc
import time
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from twisted.logger import Logger, LogLevel

from hypercache.core._compiled import seconds_by
from hypercache.errors import BackendError, ConfigurationError, PluginError, StorageError
from hypercache.roles.process._limits import FAILED_STOP_SECONDS, GC_FULL_AFTER_COUNT
from hypercache.roles.process.log_queue import exit_at_once

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.net.reactor.interfaces import IReactor

_log = Logger()
_FREE_MEMORY_BYTES: Final = 16 << 20
_SCRIPT_LEVELS: Final = (LogLevel.debug, LogLevel.debug, LogLevel.info, LogLevel.warn)


@contextmanager
def gc_paused() -> Iterator[None]:
    """Disable the garbage collector inside the block, then freeze all existing objects.

    Imported modules are permanent, and scanning them repeatedly costs 10 % of the start-up CPU time.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def tune_garbage_collection() -> None:
    """Freeze the existing objects and keep the collections short. Full collections cannot be, so they are very rare."""
    # Streams and search indexes add millions of tracked objects, and a collection takes about 0.25 µs for each. So the young
    # generations are collected after 25,000 net allocations. The oldest, which has the loaded data, is frozen without a visit.
    gc.collect(1)
    gc.freeze()
    gc.set_threshold(5000, 3, GC_FULL_AFTER_COUNT)


def keep_free_memory() -> None:
    """Make glibc's allocator retain up to 16 MiB of free memory, instead of twice the largest allocation so far.

    A large value is copied several times on its way through a cluster. If that memory is returned to the system each time, page
    faults are a third of the cost of a 1 MB SET.
    """
    # Freeing an mmapped block raises both thresholds (mallopt(3), M_MMAP_THRESHOLD). Setting them would stop them from adapting.
    bytes(_FREE_MEMORY_BYTES // 2)


def use_monotonic_clock(reactor: IReactor) -> None:
    """Make a reactor's timers follow a monotonic clock. It includes suspended time, so that a lease ends during sleep."""
    clock = time.CLOCK_BOOTTIME
    # Existing timers were scheduled by the wall clock, so continue from its current value.
    offset = reactor.seconds() - time.clock_gettime(clock)
    reactor.seconds = partial(seconds_by, clock, offset)  # type: ignore[method-assign]


def stop_once(reactor: IReactor) -> None:
    """Make repeated calls of ``reactor.stop`` harmless. Otherwise a second Ctrl-C or signal is logged as an error."""
    stop = reactor.stop
    stopped = False

    def stop_first() -> None:
        nonlocal stopped
        if not stopped:
            stop()
            stopped = True

    reactor.stop = stop_first  # type: ignore[method-assign]


def abort_start(reactor: IReactor, failure: Any) -> str:
    """Log why the start failed and stop the process with exit code 1. Return the message."""
    if failure.check(ConfigurationError, PluginError, StorageError, BackendError):
        _log.critical("cannot start: {reason}", reason=failure.getErrorMessage())
    else:
        _log.failure("cannot start", failure)
    # reactor.stop exits with 0. Use atexit, so that twistd removes its pid file first.
    atexit.register(exit_at_once, 1)
    if reactor.running:
        reactor.stop()
    else:
        reactor.callWhenRunning(reactor.stop)
    return f"cannot start: {failure.getErrorMessage()}"


def exit_after_failure(reactor: IReactor) -> None:
    """Stop a process whose event loop has failed, with exit code 1, so that its supervisor restarts it."""
    atexit.register(exit_at_once, 1)
    reactor.callLater(FAILED_STOP_SECONDS, exit_at_once, 1)
    reactor.stop()
    _log.critical("the event loop has failed and all ports are closed; exiting")


def log_script_message(level: int, text: str) -> None:
    """Log a message from a script. ``level`` ranges from 0 (debug) to 3 (warning)."""
    _log.emit(_SCRIPT_LEVELS[level], "a script says: {text}", text=text)


def report_failure(command: str, failure: Exception) -> None:
    """Log an unexpected exception in a command."""
    _log.failure("the command {command} failed", command=command)


def log_shutdown_timeout(failure: Any) -> None:
    """Log a timeout during shutdown."""
    _log.warn("gave up waiting at shutdown: {reason}", reason=failure.getErrorMessage())
