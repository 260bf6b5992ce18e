"""The current trace context, and a log observer that adds it to log lines."""

from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

from twisted.logger import ILogObserver
from zope.interface import provider

from hypercache.wire.tracing import label, trace_id

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hypercache.wire.extension import Trace

# Set only for traced requests. Twisted's coroutines and inlineCallbacks preserve it across waits.
_CURRENT: Final[ContextVar[Trace | None]] = ContextVar("hypercache_trace", default=None)


current_trace: Final[Callable[[], Trace | None]] = _CURRENT.get
"""Returns the trace context of the request being handled; None if it is not traced. It is called for each custom message."""


@contextmanager
def handling(trace: Trace) -> Iterator[None]:
    """Make ``trace`` the current trace, so that log lines inside the block carry its id."""
    token = _CURRENT.set(trace)
    try:
        yield
    finally:
        _CURRENT.reset(token)


@provider(ILogObserver)
def mark_traced(event: dict[str, Any]) -> None:
    """Add the current trace to a log event.

    This is an observer for ``twisted.logger.globalLogPublisher``. Add it before the observers that write, because all of them share
    the event. It appends ``[trace ID]`` to the text, and sets ``request_id`` and ``trace_id`` for structured logs.
    """
    trace = _CURRENT.get()
    if trace is None or "request_id" in event:
        return
    event["request_id"] = trace.request_id.hex()
    event["trace_id"] = trace_id(trace).hex()
    text = event.get("log_format")
    if text is not None:
        event["log_format"] = f"{text} {label(trace)}"
