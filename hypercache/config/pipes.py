"""Files that deliver their content only once: pipes, terminals and inherited descriptors.

A process reads a file several times: to validate it, to use it, after a change and at SIGHUP. So it keeps what such a file has
delivered. That is a fact of the process, like its descriptors, which is why this module has state.
"""

import errno
import os
import select
import stat
from pathlib import Path
from typing import Final

from hypercache.limits import MIB

_DESCRIPTORS: Final = ("/dev/stdin", "/dev/fd/", "/proc/self/fd/")
_MAX_BYTES: Final = 16 * MIB
_WAIT_SECONDS: Final = 30
"""How long a start waits for a writer that is silent."""


class Pipes:
    """The content of each such file that this process has read."""

    def __init__(self) -> None:
        self.delivered: dict[str, bytes] = {}  # by absolute path
        self.may_wait = True  # False while the reactor serves clients. Another pipe is then refused.
        self._inodes: dict[str, tuple[int, int]] = {}

    def read(self, path: str | Path) -> bytes | None:
        """Return what such a file has delivered, or None for an ordinary file. Raises OSError."""
        name = str(Path(path).absolute())
        if name in self.delivered and not (self.may_wait and self._is_replaced(name)):
            return self.delivered[name]
        status = Path(name).stat()
        is_stream = stat.S_ISFIFO(status.st_mode) or (stat.S_ISCHR(status.st_mode) and name != os.devnull)
        if not (is_stream or name.startswith(_DESCRIPTORS)):
            return None
        if not self.may_wait:
            raise OSError(errno.EAGAIN, "a pipe is read only at the start")
        self.delivered[name], self._inodes[name] = _read_to_end(name), (status.st_dev, status.st_ino)
        return self.delivered[name]

    def _is_replaced(self, name: str) -> bool:
        """Return whether a path now names another file. A deleted pipe does not count, nor the empty input of a daemon."""
        try:
            status = Path(name).stat()
        except OSError:
            return False
        return not stat.S_ISCHR(status.st_mode) and (status.st_dev, status.st_ino) != self._inodes.get(name)


def _read_to_end(name: str) -> bytes:
    # Without O_NONBLOCK, opening a FIFO waits for a writer without a limit.
    with open(os.open(name, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY), "rb", buffering=0) as file:  # noqa: PTH123 - a descriptor
        poller, data = select.poll(), bytearray()
        poller.register(file, select.POLLIN)
        while poller.poll(_WAIT_SECONDS * 1000):
            while chunk := file.read(MIB):
                data += chunk
                if len(data) > _MAX_BYTES:
                    raise OSError(errno.EFBIG, f"it has more than {_MAX_BYTES // MIB} MiB")
            if chunk is not None:
                return bytes(data)
    raise OSError(errno.ETIMEDOUT, f"it is a pipe whose writer has not finished within {_WAIT_SECONDS} s")


PIPES: Final = Pipes()
