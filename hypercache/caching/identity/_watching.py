"""Reports the arguments that a function receives, in whichever thread it runs, with `sys.monitoring`."""

from __future__ import annotations

import inspect
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from types import CodeType, FrameType, FunctionType
from typing import Any, Final, Protocol

from ..forking import ProcessState

_TOOL: Final = "hypercache"
_TOOL_IDS: Final = (4, 3, 5)  # the others belong to debuggers, coverage tools and profilers


class Listener(Protocol):
    """Receives the calls of a watched function."""

    def __call__(self, received: dict[object, Any], *, is_own: bool) -> None:
        """``received`` has the arguments by name, and those in ``*args`` by index.

        ``is_own`` is false if the call may be another's, because context variables have not reached it. An own call is the last.
        """


@dataclass(eq=False)
class _Watch:
    function: FunctionType
    code: CodeType
    listener: Listener | None  # None at the end, because threads and contexts may keep the watch

    def is_in(self, frame: FrameType) -> bool:
        """Return whether a frame runs the function, and not another closure with the same code."""
        if frame.f_code is not self.code:
            return False
        cells = zip(self.code.co_freevars, self.function.__closure__ or (), strict=True)
        variables = frame.f_locals
        return all(variables[name] is cell.cell_contents for name, cell in cells if callable(variables.get(name)))


_current: Final[ContextVar[_Watch | None]] = ContextVar("hypercache_watch", default=None)


class _Watches(ProcessState):
    """The watches whose function has not started yet."""

    def __init__(self) -> None:
        self.pending: dict[_Watch, None] = {}
        super().__init__()

    def _reset(self) -> None:
        self.lock = threading.RLock()
        for watch in list(self.pending):  # their threads do not exist in a forked process
            self.remove(watch)

    def add(self, watch: _Watch) -> None:
        with self.lock:
            self.pending[watch] = None
            self._update(watch)

    def remove(self, watch: _Watch) -> None:
        with self.lock:
            if watch in self.pending:
                del self.pending[watch]
                self._update(watch)

    def _update(self, watch: _Watch) -> None:
        is_watched = any(each.code is watch.code for each in list(self.pending))
        monitoring, start = sys.monitoring, sys.monitoring.events.PY_START
        tools = {monitoring.get_tool(each): each for each in reversed(_TOOL_IDS)}
        if (tool := tools.get(_TOOL, tools.get(None))) is not None:
            if _TOOL not in tools:
                monitoring.use_tool_id(tool, _TOOL)
                monitoring.register_callback(tool, start, lambda code, offset: _report(sys._getframe(1)))
            monitoring.set_local_events(tool, watch.code, start if is_watched else 0)


_watches: Final = _Watches()


def watchable(function: Any) -> FunctionType | None:
    """Return the Python function that runs when a callable is called, if there is one."""
    function = function if type(function) is FunctionType else inspect.getattr_static(type(function), "__call__", None)
    return function if type(function) is FunctionType else None


@contextmanager
def watching(function: FunctionType, listener: Listener) -> Iterator[None]:
    """Report the calls of a function to a listener."""
    watch = _Watch(function, function.__code__, listener)
    outer = _current.get()
    try:
        _current.set(watch)
        _watches.add(watch)
        yield
    finally:
        _current.set(outer)  # unlike `reset`, this also works when the garbage collector closes a coroutine
        _watches.remove(watch)
        watch.listener = None


def _report(frame: FrameType) -> None:
    """Pass the arguments of a function that is starting to its listeners."""
    with suppress(Exception):  # a `__cache_key__` must not fail the function
        if frame.f_back is not None and frame.f_back.f_code is frame.f_code:  # a recursive call
            return
        own, watches = _current.get(), [each for each in list(_watches.pending) if each.is_in(frame)]
        if own is not None and own.is_in(frame):
            watches = [own] if own in watches else []
            _watches.remove(own)
        names, rest, more, variables = inspect.getargvalues(frame)
        received: dict[object, Any] = {name: variables[name] for name in names}
        received.update(enumerate(variables[rest] if rest else ()))
        received.update(variables[more] if more else ())
        for watch in watches:
            if watch.listener is not None:
                watch.listener(received, is_own=watch is own)
