"""Limits the time that one iteration of the event loop spends on the TLS handshakes of accepted connections."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.protocols.tls import TLSMemoryBIOFactory

from hypercache.net._limits import LOOP_HANDSHAKES_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping


def paced(events: Iterable[tuple[int, int]], sockets: Mapping[int, Any], now: Callable[[], float]) -> Iterator[tuple[int, int]]:
    """Yield the epoll events to handle in this iteration. epoll reports the others again, in the same order.

    TLS ports come last, so new connections wait in the kernel while there are more handshakes than time.
    """
    handshakes, ports = [], []
    for event in events:
        selectable = sockets.get(event[0])
        if getattr(selectable, "is_in_handshake", False):
            handshakes.append(event)
        elif isinstance(getattr(selectable, "factory", None), TLSMemoryBIOFactory):
            ports.append(event)
        else:
            yield event
    if handshakes:
        end = now() + LOOP_HANDSHAKES_SECONDS
        for event in handshakes:
            yield event
            if now() >= end:
                return
    yield from ports
