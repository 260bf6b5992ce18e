"""What a plug-in needs for messages with fixed parts, frame layers and tracing."""

from hypercache.net.layers.stack import Frame, FrameLayer, LinkView, RefusedFrame
from hypercache.net.tracing import Exporter, Span, Tracer, mark_traced
from hypercache.wire import Extension
from hypercache.wire.extension import Trace, TraceLoopError
from hypercache.wire.kinds import (
    Part,
    blob,
    count,
    entries,
    fixed,
    flag,
    length,
    reserved,
    rest,
    short_text,
    text,
    trailing_flag,
    u8,
    u16,
    u32,
    u64,
)

__all__ = [
    "Exporter",
    "Extension",
    "Frame",
    "FrameLayer",
    "LinkView",
    "Part",
    "RefusedFrame",
    "Span",
    "Trace",
    "TraceLoopError",
    "Tracer",
    "blob",
    "count",
    "entries",
    "fixed",
    "flag",
    "length",
    "mark_traced",
    "reserved",
    "rest",
    "short_text",
    "text",
    "trailing_flag",
    "u8",
    "u16",
    "u32",
    "u64",
]
