"""Limits the time that one iteration of the event loop spends on connections that open or close, which is expensive."""

import select
from typing import TYPE_CHECKING, Any

from hypercache.net._limits import LOOP_CONNECTIONS_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping


def paced(events: Iterable[tuple[int, int]], sockets: Mapping[int, Any], now: Callable[[], float]) -> Iterator[tuple[int, int]]:
    """Yield the epoll events to handle in this iteration. epoll reports the others again, in the same order.

    Ports come last, so further connections wait in the kernel while there is not enough time for the others.
    """
    expensive, ports = [], []
    for event in events:
        selectable = sockets.get(event[0])
        if event[1] & select.EPOLLRDHUP or getattr(selectable, "is_opening", False):
            expensive.append(event)
        elif hasattr(selectable, "factory"):
            # A listening port, or the socket on which a worker receives connections.
            ports.append(event)
        else:
            yield event
    if expensive:
        end = now() + LOOP_CONNECTIONS_SECONDS
        for index, event in enumerate(expensive):
            if index and now() >= end:
                return
            yield event
    yield from ports
