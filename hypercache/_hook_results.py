"""Checks that a plug-in's function has done its work. A coroutine, a generator and a Deferred are true, and may be iterable."""

from concurrent.futures import Future
from inspect import isasyncgen, isawaitable, iscoroutine, isgenerator
from typing import Any, Final

FAILURES: Final = (Exception, SystemExit)
"""The exceptions of a plug-in that must harm only that plug-in."""

_PLAIN: Final = frozenset((type(None), bool, int, float, str, bytes, tuple, list, range))
"""Results of these types skip the slower checks: some functions are called for each command or frame."""


def started(result: Any) -> Any:
    """Return a function's result. Raises TypeError for a coroutine or a generator, because the function's body has not run."""
    if type(result) in _PLAIN:
        return result
    if iscoroutine(result) or isgenerator(result):
        result.close()
    elif not isasyncgen(result):
        return result
    raise TypeError(f"it must be an ordinary function, but has returned a {type(result).__name__}")


def finished(result: Any, *, may_yield: bool = False) -> Any:
    """Like `started`, but also refuse a Deferred or a future. With ``may_yield``, a generator stands for a sequence."""
    if type(result) in _PLAIN or (may_yield and isgenerator(result)):
        return result
    if isawaitable(started(result)) or isinstance(result, Future):
        raise TypeError(f"it must return its result, and not a {type(result).__name__}")
    return result
