"""Persistent node identity: node id, boot number and cluster id, stored in the data directory."""

from __future__ import annotations

import fcntl
import os
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
from twisted.logger import Logger

from hypercache.errors import ConfigurationError
from hypercache.persistence.clone_lock import lock_clone_token
from hypercache.persistence.directory_probe import owner_of

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterator
    from io import BufferedRandom

_log = Logger()
FILE_NAME: Final = "identity.json"
_COPY_SUFFIX: Final = ".copy"
"""Suffix of the backup copy, which is used if the file is corrupt."""

_LOCK_NAME: Final = "lock"
_UINT64_MAX: Final = (1 << 64) - 1
REPLACED: Final = "another process is running with this node id: writes here would not be replicated"
FORKED: Final = "this node founded a second cluster with the id of an existing one"
_HIGH_BOOT: Final = 1_000_000
"""Boot number suggested for a rebuilt identity. It must exceed that of every earlier start."""


_Id = Annotated[int, msgspec.Meta(ge=1)]


class _Stored(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    node_id: _Id
    boot: _Id
    cluster_id: Annotated[int, msgspec.Meta(ge=0)]
    clustered: bool = False


class Identity:
    """A node's identity, locked by one process at a time.

    ``directory`` is the data directory, created if missing. Raises ConfigurationError if it is unusable or in use, or if its
    identity is corrupt or does not match the settings.
    """

    def __init__(self, directory: Path, rng: random.Random, *, node_id: int = 0, expected_cluster: int = 0) -> None:
        self._path = directory / FILE_NAME
        self._lock = _lock(directory, "give this one its own with --data-dir")
        try:
            stored = _read(self._path, node_id, expected_cluster, warn=_log.warn)
            self._mark = lock_clone_token(self._lock, anew=stored is None)
        except OSError as error:
            self._lock.close()
            raise ConfigurationError(f"{self._lock.name} cannot be written: {error.strerror}") from None
        except ConfigurationError:
            self._lock.close()
            raise
        self.is_new = stored is None  # whether the directory had no identity
        # Whether the manifests (`hypercache.persistence.manifest`) are valid. They are not if an older version, which does not
        # maintain them, has run since.
        self.manifests_count = stored is None or _has_current_manifests(self._path, stored)
        self.node_id = stored.node_id if stored else node_id or rng.randrange(1, _UINT64_MAX)  # assigned once, never 0
        self.expected_cluster = expected_cluster
        self.boot = stored.boot + 1 if stored else 1  # incremented at each start
        self.cluster_id = stored.cluster_id if stored else 0  # 0 while the node belongs to no cluster
        self.clustered = stored.clustered if stored else False  # whether the cluster has ever had another member
        # If a duplicate of this node runs on a copy of the directory and takes precedence, where that was detected; else empty.
        self.duplicate = ""
        self.forked = False  # whether this node's own cluster has turned out to be a duplicate of an existing one
        if self._mark is None:
            self.yield_to_duplicate("this machine")
        try:
            self._write()
        except ConfigurationError:
            self.close()
            raise

    def adopt_cluster(self, cluster_id: int, *, joined: bool = False) -> None:
        """Durably record membership of a cluster.

        ``joined`` means that other members admitted this node, so it must never bootstrap that cluster again. Raises
        ConfigurationError if the write fails.
        """
        self.cluster_id = cluster_id
        self.clustered = self.clustered or joined
        self._write()

    def leave_cluster(self) -> None:
        """Durably leave the cluster, expecting to rejoin the same one.

        Raises ConfigurationError if the write fails.
        """
        self.expected_cluster = self.cluster_id
        self.cluster_id = 0
        self._write()

    def record_clustered(self) -> None:
        """Durably record that the cluster has other members. Raises ConfigurationError if the write fails."""
        self.clustered = True
        self._write()

    @property
    def write_refusal(self) -> str:
        """The error reply for client writes; empty if writes are accepted."""
        if self.forked:
            return f"CLUSTERDOWN {FORKED}"
        return f"READONLY {REPLACED}" if self.duplicate else ""

    def note_fork(self, member: str) -> None:
        """Serve nothing from now on: the node at address ``member`` is in an existing cluster with the same id."""
        if not self.forked:
            self.forked = True
            _log.critical(
                "{reason} (cluster {id}, known from {member}), and serves nothing. Stop it, remove {directory}, and start it with "
                "--join HOST:PORT of a member",
                reason=FORKED,
                id=self.cluster_id,
                member=member,
                directory=self._path.parent,
            )

    def yield_to_duplicate(self, rival: str) -> None:
        """Become read-only because a duplicate of this node is running: writes here would not be replicated."""
        if not self.duplicate:
            self.duplicate = rival
            _log.critical(
                "another process runs as node {id} (known from {rival}), on a copy of one data directory: this one refuses "
                "writes. Stop one of them; with an empty data directory it can start as a node of its own",
                id=self.node_id,
                rival=rival,
            )

    def close(self) -> None:
        """Release the locks on the directory and its copies."""
        self._lock.close()
        if self._mark is not None:
            self._mark.close()

    def _write(self) -> None:
        # Write a temporary file, sync and rename it, so that a crash leaves either the old or the new content.
        data = msgspec.json.encode(_Stored(self.node_id, self.boot, self.cluster_id, self.clustered))
        temporary = self._path.with_suffix(".new")
        try:
            for path in (self._path.with_suffix(_COPY_SUFFIX), self._path):
                with temporary.open("wb") as file:
                    file.write(data)
                    file.flush()
                    os.fsync(file.fileno())
                temporary.replace(path)
            directory = os.open(self._path.parent, os.O_RDONLY)
            try:
                os.fsync(directory)
            finally:
                os.close(directory)
        except OSError as error:
            raise ConfigurationError(f"{self._path} cannot be written: {error.strerror}") from None


@contextmanager
def stopped_node(directory: Path) -> Iterator[tuple[int, int, bool]]:
    """Lock a data directory without counting a boot. Yields the node id, the cluster id and `Identity.manifests_count`.

    Raises ConfigurationError if the directory is in use or has no valid identity.
    """
    path = directory / FILE_NAME
    if not path.exists():
        raise ConfigurationError(f"{directory} is not the data directory of a node: it has no {FILE_NAME}")
    with _lock(directory, "stop that node first"):
        stored = _read(path, 0, 0)
        assert stored is not None
        yield stored.node_id, stored.cluster_id, _has_current_manifests(path, stored)


def _lock(directory: Path, advice: str) -> BufferedRandom:
    """Create and lock a data directory. ``advice`` ends the error if it is in use."""
    try:
        directory.mkdir(parents=True, exist_ok=True)
        file = (directory / _LOCK_NAME).open("a+b")
    except OSError as error:
        raise ConfigurationError(f"the data directory {directory} cannot be used: {error.strerror}") from None
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        file.close()
        raise ConfigurationError(f"the data directory {directory} is in use by another node; {advice}") from None
    return file


def _has_current_manifests(path: Path, stored: _Stored) -> bool:
    # Each start writes the copy first; older versions do not write it.
    copied = _copied(path)
    return copied is not None and copied.boot >= stored.boot


def check_directory(directory: Path, node_id: int = 0, expected_cluster: int = 0) -> int:
    """Validate a data directory without changing it. A node may be running on it.

    ``node_id`` and ``expected_cluster`` are the configured ids; 0 for any. Returns the directory's cluster id, 0 for none. Raises
    ConfigurationError if the directory is not writable, or its identity is corrupt or does not match.
    """
    there = next(path for path in (directory, *directory.absolute().parents) if path.exists())
    if not there.is_dir() or not os.access(there, os.W_OK | os.X_OK):
        reason = "may not be written to" if there.is_dir() else "is not a directory"
        raise ConfigurationError(f"node.data_dir: the data directory {directory} cannot be used: {there} {reason}")
    stored = _read(directory / FILE_NAME, node_id, expected_cluster)
    return stored.cluster_id if stored else 0


def _read(path: Path, node_id: int, expected_cluster: int, *, warn: Callable[..., None] | None = None) -> _Stored | None:
    """Return the stored identity, or None, after checking it against the settings."""
    try:
        stored = msgspec.json.decode(path.read_bytes(), type=_Stored)
    except FileNotFoundError:
        _require_no_data(path)
        stored = None
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be read: {error.strerror}") from None
    except msgspec.DecodeError as error:
        stored = _copied(path)
        if stored is None:
            raise ConfigurationError(f"{path} is damaged ({error}); {_recovery_advice(path)}") from None
        if warn is not None:
            warn("{path} is damaged ({reason}): using its backup copy", path=path, reason=str(error))
    _compare("node.id", node_id, stored.node_id if stored else 0, path.parent)
    _compare("cluster.id", expected_cluster, stored.cluster_id if stored else 0, path.parent)
    return stored


def _require_no_data(path: Path) -> None:
    """Raise if the identity file is missing although the directory holds a node's data."""
    owner = _owner(path.parent)
    if owner is not None:
        raise ConfigurationError(f"{path} is missing, but the directory has data of node {owner[0]}; {_recovery_advice(path)}")


def _recovery_advice(path: Path) -> str:
    """Return advice for the operator on a lost identity."""
    owner = _owner(path.parent)
    if _copied(path) is not None:
        return f"copy {path.with_suffix(_COPY_SUFFIX)} to it"
    if owner is None:
        return "restore it, or remove it to start as a new node"
    # Assuming that the cluster has other members is the safe choice.
    return f"restore it, or have it hold {msgspec.json.encode(_Stored(owner[0], _HIGH_BOOT, owner[1], True)).decode()}"


def _copied(path: Path) -> _Stored | None:
    """Return the identity in the backup copy, or None if that is unreadable."""
    try:
        return msgspec.json.decode(path.with_suffix(_COPY_SUFFIX).read_bytes(), type=_Stored)
    except (OSError, msgspec.DecodeError):
        return None


def _owner(directory: Path) -> tuple[int, int] | None:
    try:
        return owner_of(directory)
    except OSError as error:
        raise ConfigurationError(f"{directory} cannot be read: {error.strerror}") from None


def _compare(setting: str, wanted: int, stored: int, directory: Path) -> None:
    """Check a setting against the stored value. 0 matches anything."""
    if not 0 <= wanted <= _UINT64_MAX:
        raise ConfigurationError(f"{setting} = {wanted} is not a valid id: it must be below 2**64")
    if wanted and stored and wanted != stored:
        raise ConfigurationError(
            f"{setting} = {wanted}, but {directory} belongs to {stored}; correct the setting, or give the node another --data-dir"
        )
