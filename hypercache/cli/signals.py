"""Lets a subcommand clean up before a signal ends it."""

import signal
import threading
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

_DEFAULT_HANDLERS: Final[dict[int, Any]] = {
    signal.SIGTERM: signal.SIG_DFL,
    signal.SIGHUP: signal.SIG_DFL,
    signal.SIGINT: signal.default_int_handler,
}


class _Terminated(BaseException):
    """A signal has asked the process to end."""


@contextmanager
def cleaning_up_at_signals(*, ignores_further: bool = False) -> Iterator[None]:
    """Leave the block before SIGTERM or SIGHUP ends the process, as at Ctrl-C. A signal that the caller ignores stays ignored.

    Args:
        ignores_further: whether the cleanup continues at further signals. ``timeout`` and a closing terminal each send two.
    """

    def terminate(number: int, _: object) -> None:
        for each in handled if ignores_further else [number]:
            signal.signal(each, signal.SIG_IGN if ignores_further else handled[each])
        raise KeyboardInterrupt if number == signal.SIGINT else _Terminated(number)

    is_main = threading.current_thread() is threading.main_thread()
    handled = {each: handler for each, handler in _DEFAULT_HANDLERS.items() if is_main and signal.getsignal(each) == handler}
    try:
        for number in handled:
            signal.signal(number, terminate)
        yield
    except _Terminated as terminated:
        signal.signal(terminated.args[0], signal.SIG_DFL)
        signal.raise_signal(*terminated.args)
        # The first process of a container is immune to the signal.
        raise SystemExit(128 + terminated.args[0]) from None
    finally:
        for number, handler in handled.items():
            signal.signal(number, handler)
