"""Blocks signals during start-up, and installs the handlers for SIGHUP, SIGUSR1 and SIGUSR2."""

import signal
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from hypercache.net.reactor.interfaces import IReactor

_USER_SIGNALS: Final = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)


def block_signals() -> None:
    """Block signals until handlers are installed. Otherwise they would kill the process, or raise in arbitrary code and be lost."""
    signal.pthread_sigmask(signal.SIG_BLOCK, (*_USER_SIGNALS, *_STOP_SIGNALS))


def install_signal_handlers(reactor: IReactor, on_sighup: Callable[[], None]) -> None:
    """Install the handlers and unblock the signals. Do not pass the `EpollReactor`: interrupted code may hold its lock."""
    signal.signal(signal.SIGHUP, lambda number, frame: reactor.callFromThread(on_sighup))
    for number in (signal.SIGUSR1, signal.SIGUSR2):
        # twistd handles SIGUSR1 by rotating its log file, if it has one.
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, _ignore)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _USER_SIGNALS)
    # The reactor handles these itself, from its first iteration on.
    reactor.callWhenRunning(reactor.callLater, 0, signal.pthread_sigmask, signal.SIG_UNBLOCK, _STOP_SIGNALS)


def _ignore(number: int, frame: Any) -> None:
    """Do nothing. Unlike SIG_IGN, a handler is not inherited by child processes."""
