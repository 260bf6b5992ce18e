"""Detection of disconnected clients: TCP keep-alive, and polling a socket for a close by the peer."""

import select
import socket
from typing import Final

_KEEPALIVE_PROBES_COUNT: Final = 3
_KEEPALIVE_MAX_SECONDS: Final = 32767
"""Linux refuses longer times."""


def set_keepalive(handle: socket.socket, idle_seconds: int) -> None:
    """Probe a TCP peer after ``idle_seconds`` of silence, and close after twice that time without an answer. 0 does nothing."""
    if not idle_seconds or handle.family == socket.AF_UNIX:
        return
    idle_seconds = min(idle_seconds, _KEEPALIVE_MAX_SECONDS)
    handle.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    handle.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, idle_seconds)
    handle.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, max(1, idle_seconds // _KEEPALIVE_PROBES_COUNT))
    handle.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, _KEEPALIVE_PROBES_COUNT)


def is_closed_by_peer(handle: socket.socket) -> bool:
    """Return whether the peer has closed or reset the connection, even if unread data comes first."""
    if handle.fileno() < 0:
        return True
    poll = select.poll()
    poll.register(handle, select.POLLRDHUP)
    return bool(poll.poll(0))
