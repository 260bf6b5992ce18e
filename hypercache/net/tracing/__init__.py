"""Distributed tracing of client commands and the node-to-node requests that they cause (docs/guide/tracing.md)."""

from hypercache.net.tracing.marking import current_trace, mark_traced
from hypercache.net.tracing.spans import Exporter, Span, make_exporter
from hypercache.net.tracing.tracer import Tracer

__all__ = ["Exporter", "Span", "Tracer", "current_trace", "make_exporter", "mark_traced"]
