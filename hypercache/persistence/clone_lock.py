"""Detects another process on this machine that runs on a copy of the same data directory."""

import errno
import secrets
import socket
from typing import IO, Final

_MARK_BYTES: Final = 32


def lock_clone_token(file: IO[bytes], *, anew: bool, site: int = 0) -> socket.socket | None:
    """Lock a random token that a data directory shares with its copies, until the socket closes or the process ends.

    ``file`` stores the token, which is created if missing. ``anew`` forces a new token, for the directory of a new node. Each
    ``site`` has its own lock. Returns the socket that holds the lock, or None if another process holds it. Raises OSError if
    the file is unusable.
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
        # An abstract socket name needs no cleanup.
        holder.bind(b"\0hypercache " + mark + (b" %d" % site if site else b""))
    except OSError as error:
        # Other errors mean that abstract sockets are unsupported, so copies go undetected.
        if error.errno == errno.EADDRINUSE:
            holder.close()
            return None
    return holder
