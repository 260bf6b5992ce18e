"""Reports the arguments that a function receives, in whichever thread it runs.

`sys.monitoring` does that since Python 3.12. Python 3.11 has a profile function per thread instead, which follows a call into an
executor or a new thread. It cannot enter a thread that waits at another queue, or one that has a profiler. Only then is the
function's code replaced by a stub, until the function starts.

A process that has imported numba uses no stub, so such a call remains unobserved.
"""

from __future__ import annotations

import dis
import inspect
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from types import CodeType, FrameType, FunctionType
from typing import Any, Final, Protocol

from ..forking import ProcessState
from ..limits import PROFILED_EVENTS_MAX_COUNT

_TOOL: Final = "hypercache"
_TOOL_IDS: Final = (4, 3, 5)  # the others belong to debuggers, coverage tools and profilers
_START: Final = bytes((dis.opmap["RESUME"], 0))
_QUEUEING: Final = ("Queue.put", "SimpleQueue.put", "SimpleQueue.put_nowait", "BaseEventLoop.call_soon_threadsafe")
_NOT_QUEUEING: Final = ("concurrent.futures.", "asgiref.current_thread_executor", "logging.")
"""The modules whose work items are followed, or never run the function in this process."""
_STUB_MARK: Final = "hypercache stub"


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
    may_replace: bool
    needs_stub: bool = False
    events_left: int = PROFILED_EVENTS_MAX_COUNT

    def is_in(self, frame: FrameType) -> bool:
        """Return whether a frame runs the function, and not another closure with the same code."""
        if frame.f_code is not self.code and _original(frame.f_code) is not self.code:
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
                watch.events_left = 0
                self._update(watch)

    def use_stub(self, watch: _Watch, *, is_needed: bool) -> None:
        with self.lock:
            # numba would compile the stub.
            watch.needs_stub = is_needed and watch.may_replace and "numba" not in sys.modules
            watch.may_replace &= is_needed
            self._update(watch)

    def _update(self, watch: _Watch) -> None:
        peers = [each for each in list(self.pending) if each.code is watch.code]
        if sys.version_info >= (3, 12):
            monitoring, start = sys.monitoring, sys.monitoring.events.PY_START
            tools = {monitoring.get_tool(each): each for each in reversed(_TOOL_IDS)}
            if (tool := tools.get(_TOOL, tools.get(None))) is not None:
                if _TOOL not in tools:
                    monitoring.use_tool_id(tool, _TOOL)
                    monitoring.register_callback(tool, start, lambda code, offset: _report(sys._getframe(1)))
                monitoring.set_local_events(tool, watch.code, start if peers else 0)
        elif code_of(function := watch.function) is watch.code:  # otherwise it has been reloaded
            needs_stub = any(each.needs_stub and each.function is function for each in peers)
            if needs_stub == (function.__code__ is watch.code):
                function.__code__ = _stub(watch.code) if needs_stub else watch.code


_watches: Final = _Watches()


def watchable(function: Any) -> FunctionType | None:
    """Return the Python function that runs when a callable is called, if there is one."""
    function = function if type(function) is FunctionType else inspect.getattr_static(type(function), "__call__", None)
    return function if type(function) is FunctionType else None


@contextmanager
def watching(function: FunctionType, listener: Listener, *, may_replace: bool = True) -> Iterator[None]:
    """Report the calls of a function to a listener. ``may_replace`` permits a stub."""
    watch = _Watch(function, code_of(function), listener, may_replace and not inspect.isasyncgenfunction(function))
    outer = _current.get()
    try:
        _current.set(watch)
        _watches.add(watch)
        _start_profiling(watch)
        yield
    finally:
        _current.set(outer)  # unlike `reset`, this also works when the garbage collector closes a coroutine
        _watches.remove(watch)
        watch.listener = None


def _report(frame: FrameType) -> None:
    """Pass the arguments of a function that is starting to its listeners."""
    with suppress(Exception):  # a `__cache_key__` must not fail the function
        if frame.f_back is not None and _original(frame.f_back.f_code) is frame.f_code:  # a recursive call
            return
        own, watches = _current.get(), [each for each in list(_watches.pending) if each.is_in(frame)]
        if own is not None and own.is_in(frame):
            watches = [own] if own in watches else []
            _watches.remove(own)
        elif waiting := [each for each in watches if each.needs_stub]:
            _watches.use_stub(waiting[0], is_needed=False)
        names, rest, more, variables = inspect.getargvalues(frame)
        received: dict[object, Any] = {name: variables[name] for name in names}
        received.update(enumerate(variables[rest] if rest else ()))
        received.update(variables[more] if more else ())
        for watch in watches:
            if watch.listener is not None:
                watch.listener(received, is_own=watch is own)


# Python 3.11


def _start_profiling(watch: _Watch) -> None:
    if sys.version_info < (3, 12):
        profile: Any = sys.getprofile()
        if profile is None or (type(profile) is partial and profile.func is _on_event):
            others = [each for each in (profile.args[0] if profile else ()) if each.events_left > 0]
            sys.setprofile(partial(_on_event, [*others, watch]))
        else:
            _watches.use_stub(watch, is_needed=True)


def _on_event(watches: list[_Watch], frame: FrameType, event: str, argument: Any) -> None:
    """Profile a thread until the functions of its watches have started."""
    while watches and watches[-1].events_left <= 0:
        watches.pop()
    if not watches:
        sys.setprofile(None)
        return
    code, own = frame.f_code, _current.get() or watches[-1]
    name = argument.__qualname__ if event == "c_call" else code.co_qualname
    watches[-1].events_left -= 1
    if event == "call" and code is own.code and code.co_code.startswith(_START, frame.f_lasti):
        if own.is_in(frame):
            own.events_left = 0
            _report(frame)
        frame.f_locals  # noqa: B018 - Python writes these variables back, and another thread may have assigned a shared one
    elif (event, name) in (("return", "_WorkItem.__init__"), ("call", "Thread.start")):
        work, attribute = frame.f_locals.get("self"), "run" if event == "call" else "fn"
        if hasattr(work, attribute) and "process" not in type(work).__module__:
            setattr(work, attribute, partial(_run_profiled, own, getattr(work, attribute)))
    elif event in ("call", "c_call") and name in _QUEUEING:
        caller = frame
        while caller.f_back is not None and caller.f_code.co_qualname.startswith("Queue."):
            caller = caller.f_back
        if not caller.f_globals.get("__name__", "").startswith(_NOT_QUEUEING):
            _watches.use_stub(own, is_needed=True)


def _run_profiled(watch: _Watch, work: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    _start_profiling(watch)
    return work(*args, **kwargs)


def code_of(function: FunctionType) -> CodeType:
    """Return a function's own code, even while a stub replaces it."""
    return _original(function.__code__)


def _original(code: CodeType) -> CodeType:
    constants = code.co_consts
    return constants[-2] if constants and constants[-1] is _STUB_MARK else code


def _stub(code: CodeType) -> CodeType:
    """Return code of the same kind, name and parameters, which reports its frame and runs ``code``. It works in any process."""
    names, varargs, varkw = inspect.getargs(code)
    positional, named = names[: code.co_argcount], names[code.co_argcount :]
    rest, more = [f"*{varargs}"] if varargs else [], [f"**{varkw}"] if varkw else []
    parameters = [*positional, *(rest or ["*"] * bool(named)), *named, *more]
    if code.co_posonlyargcount:
        parameters.insert(code.co_posonlyargcount, "/")
    arguments, free = ", ".join([*positional, *rest, *(f"{each}={each}" for each in named), *more]), ", ".join(code.co_freevars)
    is_coroutine, is_generator = (code.co_flags & flag for flag in (inspect.CO_COROUTINE, inspect.CO_GENERATOR))
    source = f"""def outer({free}):
        {"async " * bool(is_coroutine)}def __stub({", ".join(parameters)}):
            __sys, __inner = __import__("sys"), lambda: ({free})
            if {__name__!r} in __sys.modules:
                __sys.modules[{__name__!r}]._report(__sys._getframe())
            __inner.__code__ = {_STUB_MARK!r}
            return ({"await" if is_coroutine else "yield from" if is_generator else ""} __inner({arguments}))"""
    stub = compile(source, code.co_filename, "exec")
    for _ in range(2):
        stub = next(each for each in stub.co_consts if type(each) is CodeType)
    return stub.replace(
        co_consts=(*(code if each == _STUB_MARK else each for each in stub.co_consts), code, _STUB_MARK),
        co_name=code.co_name,
        co_qualname=code.co_qualname,
        co_firstlineno=code.co_firstlineno,
        co_flags=stub.co_flags | code.co_flags & inspect.CO_ITERABLE_COROUTINE,
    )
