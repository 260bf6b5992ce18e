"""Distributed tracing of client commands and the node-to-node requests that they cause (docs/guide/tracing.md)."""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from hypercache.net.tracing.marking import current_trace, mark_traced
from hypercache.net.tracing.spans import Exporter, Span, make_exporter

if TYPE_CHECKING:
    from hypercache.net.tracing.tracer import Tracer

__all__ = ["Exporter", "Span", "Tracer", "current_trace", "make_exporter", "mark_traced"]


def __getattr__(name: str) -> Any:
    """Import `Tracer` on first use. It needs the commands, which `hypercache.framework` must not import."""
    if name != "Tracer":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return import_module(f"{__name__}.tracer").Tracer
