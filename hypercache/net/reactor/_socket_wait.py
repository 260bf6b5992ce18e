"""Reads from the kernel how long a socket's data has been waiting."""

import socket
import struct
from typing import Final

_TCP_INFO: Final = struct.Struct("B51xI")
"""``tcpi_state`` and ``tcpi_last_data_recv`` of Linux's ``struct tcp_info``."""

_ESTABLISHED: Final = 1


def seconds_since_data(connection: socket.socket) -> float:
    """Return the time since data last arrived, to within a tick of the kernel; 0 unless it is an open TCP connection."""
    try:
        state, milliseconds = _TCP_INFO.unpack(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size))
    except OSError, struct.error:
        return 0.0
    return milliseconds / 1000 if state == _ESTABLISHED else 0.0
