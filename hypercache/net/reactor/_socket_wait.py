"""Reads from the kernel how long a socket's data has been waiting."""

import fcntl
import socket
import struct
import termios
from typing import Final

_TCP_INFO: Final = struct.Struct("52xI")
"""``tcpi_last_data_recv`` of Linux's ``struct tcp_info``."""


def seconds_since_data(connection: socket.socket) -> float:
    """Return the time since data last arrived, to within a tick of the kernel; 0 unless it is TCP and has unread data."""
    try:
        if not any(fcntl.ioctl(connection, termios.FIONREAD, bytes(4))):
            return 0.0
        (milliseconds,) = _TCP_INFO.unpack(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size))
    except OSError, ValueError, struct.error:
        return 0.0
    return float(milliseconds / 1000)
