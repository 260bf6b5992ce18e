"""Reports the arguments that a function receives, in whichever thread it runs.

A decorator may keep its function anywhere, and Python 3.11 cannot monitor the threads that are already running. So while a function
is watched, its code is replaced by a stub with the same parameters, which reports them and calls the original code.
"""

from __future__ import annotations

import inspect
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from types import CodeType, FunctionType
from typing import Any, Final, Protocol

from ..forking import ProcessState

_PLACEHOLDER: Final = "hypercache hook"


class Listener(Protocol):
    """Is told of each call of a watched function."""

    def __call__(self, args: tuple[Any, ...], kwargs: dict[str, Any], *, is_own: bool) -> None:
        """``is_own`` is false if the call may be another's, because context variables have not reached it."""


_current: Final[ContextVar[Listener | None]] = ContextVar("hypercache_listener", default=None)


class _Hook:
    """The constant that a stub calls."""

    def __init__(self, function: FunctionType) -> None:
        self.listeners: dict[Listener, None] = {}
        self.original = FunctionType(function.__code__, function.__globals__, function.__name__, None, function.__closure__)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        own = _current.get()
        for listener in [own] if own is not None and own in self.listeners else list(self.listeners):
            listener(args, kwargs, is_own=listener is own)
        return self.original(*args, **kwargs)

    def __reduce__(self) -> tuple[Any, ...]:
        return partial, (self.original,)  # for a decorator that sends the function's code to another process


class _Hooks(ProcessState):
    """The hooks of the watched functions."""

    def __init__(self) -> None:
        self.of: dict[FunctionType, _Hook] = {}
        super().__init__()

    def _reset(self) -> None:
        self.lock = threading.RLock()
        for function in list(self.of):  # the threads that watch them do not exist in a forked process
            self.remove(function)

    def remove(self, function: FunctionType) -> None:
        function.__code__ = self.of.pop(function).original.__code__


_hooks: Final = _Hooks()


def watchable(function: Any) -> FunctionType | None:
    """Return the Python function that runs when a callable is called, if there is one that can be watched."""
    function = function if type(function) is FunctionType else inspect.getattr_static(type(function), "__call__", None)
    return function if type(function) is FunctionType and not inspect.isasyncgenfunction(function) else None


def code_of(function: FunctionType) -> CodeType:
    """Return a function's own code, even while it is watched."""
    code = function.__code__
    return next((each.original.__code__ for each in code.co_consts if type(each) is _Hook), code)


@contextmanager
def watching(function: FunctionType, listener: Listener) -> Iterator[None]:
    """Report the calls of a function to a listener."""
    with _hooks.lock:
        if (hook := _hooks.of.get(function)) is None:
            hook = _Hook(function)
            function.__code__ = _stub(function.__code__, hook)
            _hooks.of[function] = hook
        hook.listeners[listener] = None
    outer = _current.get()
    _current.set(listener)
    try:
        yield
    finally:
        _current.set(outer)  # unlike `reset`, this also works when the garbage collector closes a coroutine
        with _hooks.lock:
            del hook.listeners[listener]
            if not hook.listeners and _hooks.of.get(function) is hook:
                _hooks.remove(function)


def _stub(code: CodeType, hook: Callable[..., Any]) -> CodeType:
    """Return code of the same kind, name, parameters and free variables, which passes all its arguments to a hook."""
    names, varargs, varkw = inspect.getargs(code)
    positional, named = names[: code.co_argcount], names[code.co_argcount :]
    rest, more = [f"*{varargs}"] if varargs else [], [f"**{varkw}"] if varkw else []
    parameters = [*positional, *(rest or ["*"] * bool(named)), *named, *more]
    if code.co_posonlyargcount:
        parameters.insert(code.co_posonlyargcount, "/")
    call = f"{_PLACEHOLDER!r}.__call__({', '.join([*positional, *rest, *(f'{each}={each}' for each in named), *more])})"
    is_coroutine, is_generator = (code.co_flags & flag for flag in (inspect.CO_COROUTINE, inspect.CO_GENERATOR))
    free = ", ".join(code.co_freevars)
    body = f"{f'nonlocal {free}; ' * bool(free)}return ({'await' if is_coroutine else 'yield from' if is_generator else ''} {call})"
    source = f"def outer({free}):\n {'async ' * bool(is_coroutine)}def _hypercache_stub({', '.join(parameters)}): {body}"
    stub = compile(source, code.co_filename, "exec")
    for _ in range(2):
        stub = next(each for each in stub.co_consts if type(each) is CodeType)
    return stub.replace(
        co_consts=tuple(hook if each == _PLACEHOLDER else each for each in stub.co_consts),
        co_name=code.co_name,
        co_qualname=code.co_qualname,
        co_firstlineno=code.co_firstlineno,
        co_flags=stub.co_flags | code.co_flags & inspect.CO_ITERABLE_COROUTINE,
    )
