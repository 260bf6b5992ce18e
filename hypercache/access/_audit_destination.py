"""The places to which ``audit.file`` can refer: an inherited descriptor, a FIFO or device, or a file that is rotated."""

import errno
import fcntl
import os
import re
import select
import stat
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from hypercache.access._limits import AUDIT_OLD_CHANGES_FILES_COUNT, AUDIT_OLD_FILES_COUNT
from hypercache.errors import ConfigurationError
from hypercache.masking import masked
from hypercache.private_files import FILE_MODE, make_directory, make_log_private
from hypercache.resp.acl._audit import CHANGES

if TYPE_CHECKING:
    from hypercache.config.sections import AuditSettings

_NAMES: Final = {"-": 1, "stdout": 1, "stderr": 2, "/dev/stdout": 1, "/dev/stderr": 2}
_LINKS_MAX_COUNT: Final = 40
_CHANGE: Final = re.compile(rb'"event":"(?:%b)"' % "|".join(CHANGES).encode())
_COPY_BYTES: Final = 1 << 16


def descriptor_of(file: str) -> int | None:
    """Return the descriptor of this process that a value of ``audit.file`` names, perhaps through symbolic links; else None."""
    own = {os.path.realpath(each) for each in ("/dev/fd", "/proc/self/fd", "/proc/thread-self/fd")}
    for _ in range(_LINKS_MAX_COUNT):
        if file in _NAMES:
            return _NAMES[file]
        path = Path(file).absolute()
        if path.name.isdecimal() and os.path.realpath(path.parent) in own:
            return int(path.name)
        try:
            file = str(path.parent / path.readlink())
        except OSError:
            break
    return None


def destination_of(settings: AuditSettings) -> Descriptor | RotatedFile:
    """Return the writer for ``audit.file``. Raises ConfigurationError for a URL."""
    if "://" in settings.file:
        raise ConfigurationError(f"audit.file = {masked(settings.file)!r} is a URL; give a path or stdout")
    descriptor = descriptor_of(settings.file)
    return RotatedFile(settings) if descriptor is None else Descriptor(settings.file, descriptor)


class Descriptor:
    """An inherited descriptor. It cannot be opened by its name if it is a socket of journald, or another user's pipe."""

    def __init__(self, name: str, descriptor: int) -> None:
        self._name = name
        self._descriptor = descriptor

    def check(self, data_dir: str) -> None:
        """Raise ConfigurationError unless the process has inherited the descriptor for writing."""
        with suppress(OSError, OverflowError):
            # Python's own descriptors, such as those of the data files, are not inheritable.
            is_writable = fcntl.fcntl(self._descriptor, fcntl.F_GETFL) & os.O_ACCMODE != os.O_RDONLY
            if is_writable and os.get_inheritable(self._descriptor):
                return
        raise ConfigurationError(f"audit.file = {self._name!r}: the process was not started with that descriptor open for writing")

    def start(self) -> None:
        """Raise ConfigurationError if the output is discarded. twistd redirects it only after `check`."""
        try:
            self.append(b"")
        except OSError as error:
            raise ConfigurationError(f"audit.file cannot be written: {error}") from None

    def append(self, lines: bytes) -> None:
        """Write lines. This blocks. Raises OSError."""
        status = os.fstat(self._descriptor)
        if os.path.samestat(status, Path(os.devnull).stat()):
            raise OSError(f"{self._name} is {os.devnull}, as it is in a daemon; give a file, or run twistd with -n")
        if stat.S_ISREG(status.st_mode):
            # Another process may write to the file too, or truncate it.
            fcntl.fcntl(self._descriptor, fcntl.F_SETFL, fcntl.fcntl(self._descriptor, fcntl.F_GETFL) | os.O_APPEND)
        # At the start, another worker may hold the lock while the reader stalls.
        if lines:
            _write_to_stream(self._descriptor, lines)

    def close(self) -> None:
        """Do nothing: the descriptor belongs to the process."""


class RotatedFile:
    """A path to which several processes append, and that any of them or another program may rotate.

    It is opened for each write, so a renamed or deleted file is replaced at once. Only a regular file is rotated.
    """

    def __init__(self, settings: AuditSettings) -> None:
        # twistd may change the directory.
        self._path = Path(settings.file).absolute()
        # Another process's output is not renamed.
        self._max_bytes = 0 if self._path.is_relative_to("/proc") else settings.max_size
        self._is_in_data_dir = False
        self._stream: int | None = None  # keeps a FIFO open between writes, because its reader would otherwise get EOF

    def check(self, data_dir: str) -> None:
        """Raise ConfigurationError unless the file can be written. Directories within the data directory are created later."""
        path = self._path
        if 0 < self._max_bytes < select.PIPE_BUF:
            raise ConfigurationError(
                f"audit.max_size = {self._max_bytes}: must be 0 or at least {select.PIPE_BUF} bytes; add a unit"
            )
        self._is_in_data_dir = path.is_relative_to(Path(data_dir).absolute())
        try:
            cause = self._fault()
        except OSError as error:
            cause = str(error.strerror).lower()
        if cause:
            raise ConfigurationError(f"audit.file = {str(path)!r} cannot be written: {cause}")

    def _fault(self) -> str:
        path = self._path
        if path.is_dir():
            return "it is a directory"
        if path.is_socket():
            return "it is a socket; to reach journald or syslog under systemd, give stdout"
        existing = path if path.exists() else path.resolve().parent
        if not existing.exists():
            return "" if self._is_in_data_dir else "its directory does not exist"
        if os.access(existing, os.W_OK):
            return ""
        if os.statvfs(existing).f_flag & os.ST_RDONLY:
            return "the file system is read-only; give stdout, or a file in node.data_dir"
        return "permission is denied"

    def start(self) -> None:
        """Create the file, as the user that the process runs as. Raises ConfigurationError if it cannot be opened."""
        # A FIFO may get its reader later.
        if self._path.is_fifo():
            return
        try:
            os.close(self._open())
        except OSError as error:
            raise ConfigurationError(f"audit.file = {str(self._path)!r} cannot be written: {str(error.strerror).lower()}") from None
        make_log_private(self._path.resolve())

    def append(self, lines: bytes) -> OSError | None:
        """Append whole lines, or none. This blocks. Raises OSError. Returns the error if only the rotation has failed."""
        while True:
            descriptor = self._open()
            if not stat.S_ISREG(os.fstat(descriptor).st_mode):
                self.close()
                self._stream = descriptor
                _write_to_stream(descriptor, lines)
                return None
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX)
                opened, path, failure = os.fstat(descriptor), self._path.resolve(), None
                if opened.st_nlink and not (path.exists() and os.path.samestat(opened, path.stat())):
                    continue
                if self._max_bytes and opened.st_size and opened.st_size + len(lines) > self._max_bytes:
                    failure = _rotate(path, self._max_bytes)
                    if failure is None:
                        continue
                _write_whole(descriptor, lines)
                return failure
            finally:
                os.close(descriptor)

    def close(self) -> None:
        """Close a FIFO."""
        if self._stream is not None:
            os.close(self._stream)
            self._stream = None

    def _open(self) -> int:
        if self._is_in_data_dir and not self._path.parent.exists():
            make_directory(self._path.parent)
        try:
            return os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK | os.O_NOCTTY, FILE_MODE)
        except OSError as error:
            if error.errno == errno.ENXIO and self._path.is_fifo():
                raise OSError(f"no process reads the FIFO {self._path}") from None
            raise


def write_all(descriptor: int, data: bytes) -> None:
    """Write all data. This blocks, even on a non-blocking descriptor. Raises OSError."""
    while data:
        try:
            data = data[os.write(descriptor, data) :]
        except BlockingIOError:
            poll = select.poll()
            poll.register(descriptor, select.POLLOUT)
            poll.poll()


def _write_whole(descriptor: int, data: bytes) -> None:
    size = os.fstat(descriptor).st_size
    try:
        write_all(descriptor, data)
    except OSError:
        with suppress(OSError):
            os.ftruncate(descriptor, min(size, os.fstat(descriptor).st_size))
        raise


def _write_to_stream(descriptor: int, data: bytes) -> None:
    """Write under a lock, because the kernel may mix a long line with those of other workers."""
    with suppress(OSError):
        fcntl.lockf(descriptor, fcntl.LOCK_EX)
    try:
        write_all(descriptor, data)
    finally:
        with suppress(OSError):
            fcntl.lockf(descriptor, fcntl.LOCK_UN)


def _numbered(path: Path, number: int) -> Path:
    return Path(f"{path}.{number}")


def _shift(path: Path, first: int, last: int) -> None:
    for number in range(last, first, -1):
        with suppress(FileNotFoundError):
            _numbered(path, number - 1).replace(_numbered(path, number))


def _rotate(path: Path, max_bytes: int) -> OSError | None:
    """Rotate a locked file, or return why that is not possible. The file is renamed last, so that other writers keep waiting."""
    if not os.access(path.parent, os.W_OK):
        return OSError("its directory is not writable")
    try:
        # A file that is mounted alone or is append-only cannot be renamed. The older files must not be shifted for it.
        if _numbered(path, 1).exists():
            _keep_changes(path, max_bytes)
            _shift(path, 1, AUDIT_OLD_FILES_COUNT)
        path.replace(_numbered(path, 1))
    except OSError as error:
        return error
    return None


def _keep_changes(path: Path, max_bytes: int) -> None:
    """Delete the oldest complete file, after copying its administrative events to the files with the next numbers."""
    oldest, kept = _numbered(path, AUDIT_OLD_FILES_COUNT), _numbered(path, AUDIT_OLD_FILES_COUNT + 1)
    with suppress(FileNotFoundError), oldest.open("rb") as file:
        while lines := file.readlines(min(_COPY_BYTES, max_bytes // 2)):
            if not (changes := b"".join(filter(_CHANGE.search, lines))):
                continue
            if kept.exists() and kept.stat().st_size + len(changes) > max_bytes:
                _shift(path, AUDIT_OLD_FILES_COUNT + 1, AUDIT_OLD_FILES_COUNT + AUDIT_OLD_CHANGES_FILES_COUNT)
            descriptor = os.open(kept, os.O_WRONLY | os.O_APPEND | os.O_CREAT, FILE_MODE)
            try:
                _write_whole(descriptor, changes)
            finally:
                os.close(descriptor)
        oldest.unlink()
