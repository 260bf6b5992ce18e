"""Finds a reactor's output gate (docs/internals/durability.md). Links need it without the event loop's imports."""

from hypercache.core._compiled import EventLoop, OutputGate


def output_gate_of(reactor: object) -> OutputGate:
    """Return the gate of a reactor's sockets. Without a compiled event loop, it is a new one that no socket shares."""
    event_loop: EventLoop | None = getattr(reactor, "event_loop", None)
    return OutputGate() if event_loop is None else event_loop.gate
