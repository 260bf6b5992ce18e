"""A node's key file: strict reading, reloading on change and atomic replacement."""

import contextlib
import os
import stat
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from twisted.logger import Logger

from hypercache.config.pipes import PIPES
from hypercache.config.saved_text import decoded, did_you_mean_file
from hypercache.errors import ConfigurationError
from hypercache.limits import CREDENTIALS_CHECK_SECONDS, MIB
from hypercache.net._limits import CREDENTIALS_FILE_MAX_BYTES
from hypercache.net.auth.credentials import Keyring, NodeCredential, key_line, parse_keys
from hypercache.private_files import make_directory

_log = Logger()
_WORLD_ACCESS: Final = stat.S_IROTH | stat.S_IWOTH
_GROUP_ACCESS: Final = stat.S_IRGRP | stat.S_IWGRP


class KeyFile:
    """A node's keys, reloaded when the file changes, so that keys rotate without a restart.

    If the file becomes invalid or disappears while the node runs, the previous keys stay in use, so a typo disconnects no peer. The
    error is logged once per change of the file. Raises ConfigurationError if the file is unusable at start-up.
    """

    def __init__(self, path: Path, wall: Callable[[], float]) -> None:
        self.path = path
        self._wall = wall
        self._checked = wall()
        self._state = _state(path)
        self._reported: tuple[object, str] | None = None
        self._keys = self._read()

    def current(self) -> Keyring:
        """Return the keys. The file is checked at most once per second."""
        now = self._wall()
        # The lower limit handles a clock that was set back.
        if not 0 <= now - self._checked < CREDENTIALS_CHECK_SECONDS:
            self._checked = now
            state = _state(self.path)
            if state != self._state:
                self._reread(state)
        return self._keys

    def _reread(self, state: object) -> None:
        try:
            self._keys = self._read()
        except ConfigurationError as error:
            # Retry at each check, because the error may be transient, such as a lack of file descriptors.
            if self._reported != (state, str(error)):
                self._reported = state, str(error)
                _log.error("keeping the current keys: {reason}", reason=str(error))
        else:
            self._state = state
            _log.info("reloaded {count} keys from {path}", count=len(self._keys), path=self.path)

    def _read(self) -> Keyring:
        keys, mode = read_keys(self.path)
        if mode & _GROUP_ACCESS:
            _log.warn("{path} is accessible to its group; unless that is intended: chmod 600 {path}", path=self.path)
        return keys


def _state(path: Path) -> object:
    """Return a value that changes if the file is replaced or written to, or its permissions change."""
    try:
        status = path.stat()
    except OSError as error:
        return error.errno
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def read_keys(path: Path) -> tuple[Keyring, int]:
    """Return a file's keys and mode. Raises ConfigurationError if it has no keys or is world-readable or world-writable."""
    data, mode = _delivered(path)
    keys = parse_keys(data, str(path))
    if not len(keys):
        raise ConfigurationError(f"{path} holds no key; make one with: hypercache keygen {path}")
    return keys, mode


def _delivered(path: Path) -> tuple[bytes, int]:
    """Return the content and the mode of a file. A pipe stores nothing, so its mode counts as 0."""
    try:
        piped = PIPES.read(path)
    except OSError as error:
        if path.exists():
            raise ConfigurationError(f"{path} cannot be read: {error.strerror}") from None
        piped = None
    if piped is not None:
        return piped, 0
    data, status = _contents(path)
    return data, status.st_mode


def read_keyring_or_empty(path: Path) -> Keyring:
    """Like `read_keys`, but return only the keys, and allow the file to be empty or missing."""
    return parse_keys(_contents(path)[0], str(path)) if path.exists() else Keyring(())


def _contents(path: Path) -> tuple[bytes, os.stat_result]:
    try:
        # O_NONBLOCK: a FIFO at this path must not block the node.
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        try:
            status = os.fstat(descriptor)
            if not stat.S_ISREG(status.st_mode):
                raise ConfigurationError(f"{path} is no file")
            if status.st_mode & _WORLD_ACCESS:
                raise ConfigurationError(
                    f"{path} is accessible to all users of this machine; keep the keys secret: chmod 600 {path}"
                )
            with open(descriptor, "rb", closefd=False) as file:
                data = file.read(CREDENTIALS_FILE_MAX_BYTES + 1)
        finally:
            os.close(descriptor)
    except FileNotFoundError:
        hint = did_you_mean_file(str(path))
        raise ConfigurationError(f"{path} is missing{hint}; make it with: hypercache keygen {path}") from None
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be read: {error.strerror}") from None
    if len(data) > CREDENTIALS_FILE_MAX_BYTES:
        limit_mib = CREDENTIALS_FILE_MAX_BYTES // MIB
        raise ConfigurationError(f"{path} is longer than {limit_mib} MiB; remove expired keys")
    return data, status


def add_key(path: Path, credential: NodeCredential) -> Keyring:
    """Append a key to a file. A missing file is created, accessible only to its owner, along with its directory.

    The file is replaced atomically, and keeps its other content, owner and permissions. Returns all keys. Raises ConfigurationError
    if the file is invalid or full, already has a key with that id, or cannot be written.
    """
    try:
        # Replace the target of a symbolic link, not the link.
        path = path.resolve()
        old, status = _contents(path) if path.exists() else (b"", None)
        old = decoded(old, str(path)).encode()
        end = b"\n" if old and not old.endswith(b"\n") else b""
        data = old + end + key_line(credential)
        keys = parse_keys(data, str(path))
        make_directory(path.parent)
        replace_file(path, data, status)
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be written: {error.strerror}") from None
    return keys


def replace_file(path: Path, data: bytes, status: os.stat_result | None) -> None:
    """Replace a file atomically, keeping its owner and permissions.

    ``path`` must not be a symbolic link. ``status`` describes the old file; if it is None, only the owner can access the new file.
    Raises OSError if it cannot be written.
    """
    descriptor, name = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    temporary = Path(name)
    try:
        with open(descriptor, "wb") as file:  # noqa: PTH123 - opened by descriptor
            if status is not None:
                if (status.st_uid, status.st_gid) != (os.getuid(), os.getgid()):
                    os.fchown(descriptor, status.st_uid, status.st_gid)
                os.fchmod(descriptor, stat.S_IMODE(status.st_mode))
            file.write(data)
            file.flush()
            os.fsync(descriptor)
        temporary.replace(path)
    except OSError:
        with contextlib.suppress(FileNotFoundError):
            temporary.unlink()
        raise
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)
