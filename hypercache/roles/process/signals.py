"""Signals that come while a node starts, and those that do not end it."""

from __future__ import annotations

import signal
from collections.abc import Callable
from typing import Any, Final

_HELD: Final = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
_ENDS: Final = (signal.SIGINT, signal.SIGTERM)


def hold_signals() -> None:
    """Have signals wait as long as nobody takes them: they would end the process, or be lost as an error of what runs just then."""
    signal.pthread_sigmask(signal.SIG_BLOCK, (*_HELD, *_ENDS))


def take_signals(reactor: Any, hung_up: Callable[[], None]) -> None:
    """Handle them, pending ones included. The reactor is not `net.reactor.epoll`'s: interrupted code may hold its lock."""
    signal.signal(signal.SIGHUP, lambda number, frame: reactor.callFromThread(hung_up))
    for number in (signal.SIGUSR1, signal.SIGUSR2):
        # twistd begins a new log file on SIGUSR1, where it writes one.
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, _ignore)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _HELD)
    # The reactor takes these itself, from its first turn on.
    reactor.callWhenRunning(reactor.callLater, 0, signal.pthread_sigmask, signal.SIG_UNBLOCK, _ENDS)


def _ignore(number: int, frame: Any) -> None:
    """Do nothing; processes that are started from here do as they would."""
