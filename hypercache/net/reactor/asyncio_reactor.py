"""Runs links in a program that uses asyncio, and has no Twisted reactor running."""

import asyncio
import sys
from inspect import iscoroutine
from typing import TYPE_CHECKING, Any, cast

from twisted.internet._resolver import GAIResolver
from twisted.internet.asyncioreactor import AsyncioSelectorReactor
from twisted.internet.defer import CancelledError, Deferred, ensureDeferred, maybeDeferred
from twisted.python.failure import Failure

from hypercache.net.reactor.interfaces import installed_reactor

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Generator

    from hypercache.net.reactor.interfaces import IReactor


class LoopReactor(AsyncioSelectorReactor):
    """A reactor on a running asyncio loop. It is neither installed nor run, and owns no descriptor or thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        self.loop = loop
        self.installNameResolver(GAIResolver(self))

    def installWaker(self) -> None:
        """Install none: `callFromThread` wakes the loop."""

    def getThreadPool(self) -> Any:
        """Return what runs a function in the loop's executor."""
        return self

    def callInThreadWithCallback(self, done: Callable[[bool, Any], object], function: Callable[..., Any], *arguments: Any) -> None:
        """Do as the method of Twisted's thread pool."""

        def run() -> None:
            try:
                result = function(*arguments)
            except Exception:  # noqa: BLE001 - it is passed on
                done(False, Failure())
            else:
                done(True, result)

        self.loop.run_in_executor(None, run)


class AsyncioDeferred(Deferred[Any]):
    """A Deferred for an asyncio task to await."""

    def __await__(self) -> Generator[Any, None, Any]:
        return self.asFuture(asyncio.get_running_loop()).__await__()


def current_reactor() -> IReactor:
    """Return the installed reactor, unless the caller runs on an asyncio loop without it."""
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        return installed_reactor()
    if getattr(sys.modules.get("twisted.internet.reactor"), "running", False):
        return installed_reactor()
    return cast("IReactor", LoopReactor(loop))


def deferred_class(clock: object) -> type[Deferred[Any]]:
    """Return the class of the Deferreds that the program's own coroutines await."""
    return AsyncioDeferred if isinstance(clock, LoopReactor) else Deferred


def for_program[T](clock: object, deferred: Deferred[T]) -> Deferred[T]:
    """Return a Deferred with the same result, which the program's own coroutines can await."""
    if not isinstance(clock, LoopReactor):
        return deferred
    result = AsyncioDeferred(lambda _: deferred.cancel())
    deferred.chainDeferred(result)
    return result


def run_coroutine[T](clock: object, coroutine: Coroutine[Any, Any, T]) -> Deferred[T]:
    """Start one of the program's own coroutines at once. Cancelling the Deferred cancels it."""
    if not isinstance(clock, LoopReactor):
        return ensureDeferred(coroutine)

    def cancel(_: object) -> None:
        # The task may still handle that, so the result waits for its outcome.
        task.cancel()
        result.callback(None)

    def ended(_: object) -> None:
        error = CancelledError() if task.cancelled() else task.exception()
        if error is None:
            outcome.callback(task.result())
        else:
            outcome.errback(error)
        if not result.called:
            result.callback(None)

    task = asyncio.Task(coroutine, loop=clock.loop, eager_start=True)
    task.add_done_callback(ended)
    outcome: Deferred[T] = Deferred()
    result: Deferred[None] = Deferred(cancel)
    return result.addCallback(lambda _: outcome)


def call_hook(clock: object, hook: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
    """Like `maybeDeferred`, for a function of the program."""

    def call() -> Any:
        result = hook(*arguments)
        return run_coroutine(clock, result) if iscoroutine(result) else result

    return maybeDeferred(call)
