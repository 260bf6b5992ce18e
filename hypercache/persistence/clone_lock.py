"""Whether another process of this machine runs on a copy of the same data directory."""

from __future__ import annotations

import errno
import secrets
import socket
from typing import IO, Final

_MARK_BYTES: Final = 32


def hold_mark(file: IO[bytes], *, anew: bool) -> socket.socket | None:
    """Hold the mark that a data directory has in common with its copies, until the socket is closed or the process ends.

    ``file``: where it is kept; it is written there where it is missing. ``anew``: whether there is to be another one: the directory
    is a new node's, and has nothing in common with others. Returns what holds it; None where another process does. Raises OSError
    where the file cannot be used.
    """
    file.seek(0)
    mark = file.read(_MARK_BYTES)
    if anew or not mark:
        file.truncate(0)
        mark = secrets.token_hex(_MARK_BYTES // 2).encode()
        file.write(mark)
        file.flush()
    holder = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    try:
        # A name in no file system, which nobody has to clear away.
        holder.bind(b"\0hypercache " + mark)
    except OSError as error:
        # Where there are no such names, nothing is known of others.
        if error.errno == errno.EADDRINUSE:
            holder.close()
            return None
    return holder
