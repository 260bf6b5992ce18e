"""Turns a plug-in's generator into a walk (`hypercache.resp.execution.incremental`) whose faults harm only its command."""

from collections.abc import Generator
from functools import partial
from operator import call
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from hypercache._hook_results import FAILURES
from hypercache.errors import CommandError
from hypercache.plugin_loader.replies import describe
from hypercache.resp.execution.call import INTERNAL_ERROR_LINE
from hypercache.resp.execution.incremental import Wait

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.session import Session

    Steps = Generator[Any, Any, Any]
    Step = Callable[[Callable[[], Any]], Any]  # calls a function that runs a plug-in's code, and returns its result


def internal_error(name: str, session: Session, failure: BaseException) -> CommandError:
    """Log the exception of a plug-in's command, and return the error for its client."""
    session.server.process.report_failure(name, failure if isinstance(failure, Exception) else RuntimeError(repr(failure)))
    return CommandError(f"{INTERNAL_ERROR_LINE} (plug-in command '{name}')")


def relayed(generator: Steps, step: Step, finish: Callable[[Any], Any]) -> Steps:
    """Like ``finish((yield from generator))``, but resume the generator through ``step``."""
    resume = partial(generator.send, None)
    try:
        while True:
            try:
                work = step(resume)
            except StopIteration as end:
                return finish(end.value)
            try:
                resume = partial(generator.send, (yield work))
            except FAILURES as failure:
                resume = partial(generator.throw, failure)
    finally:
        generator.close()


def contained_walk(name: str, session: Session, function: Callable[[], Any], step: Step = call, *, may_wait: bool = True) -> Steps:
    """Call a plug-in's function, run the generator that it may return, and return the result. Raises only CommandError.

    Without ``may_wait``, the walk yields only None.
    """
    thrown: BaseException | None = None
    try:
        result = step(function)
        if not isinstance(result, Generator):
            return result
        generator: Steps = result
        resume = partial(generator.send, None)
        try:
            while True:
                try:
                    work = step(resume)
                except StopIteration as end:
                    return end.value
                if not (work is None or callable(work) or isinstance(work, Deferred)):
                    kind = describe(work)
                    raise CommandError(f"ERR plug-in command '{name}' yielded {kind} instead of None, a function or a Deferred")
                try:
                    resume = partial(generator.send, (yield from _result_of(name, session, work, may_wait=may_wait)))
                except FAILURES as failure:
                    _drop_traceback(thrown)
                    resume, thrown = partial(generator.throw, failure), failure
        finally:
            _clean_up(name, session, generator.close)
    except CommandError as refusal:
        if refusal is thrown:
            raise CommandError(refusal.line) from None
        raise
    except FAILURES as failure:
        raise internal_error(name, session, failure) from None
    finally:
        _drop_traceback(thrown)


def _drop_traceback(thrown: BaseException | None) -> None:
    """Break the cycle between an exception that was thrown into a generator, and the frames that have passed it on."""
    if thrown is not None:
        thrown.__traceback__ = None


def _result_of(name: str, session: Session, work: Any, *, may_wait: bool) -> Steps:
    """Return the result of what a plug-in has yielded, or raise its exception."""
    if work is None or (may_wait and callable(work)):
        return (yield work)
    if callable(work):
        yield
        return work()
    outcome: list[Any] = []
    work.addBoth(outcome.append)
    try:
        if outcome:
            yield
        elif may_wait:
            yield Wait(work.addBoth)
        else:
            raise CommandError(f"ERR plug-in command '{name}' would have to wait, which a transaction or a script cannot do")
    finally:
        if not outcome:
            _clean_up(name, session, work.cancel)
    if isinstance(outcome[0], Failure):
        outcome[0].raiseException()
    return outcome[0]


def _clean_up(name: str, session: Session, function: Callable[[], object]) -> None:
    try:
        function()
    except FAILURES as failure:
        internal_error(name, session, failure)
