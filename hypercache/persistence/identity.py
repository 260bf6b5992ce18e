"""Who a node is: its id, its boot number, its cluster; kept in the data directory."""

from __future__ import annotations

import fcntl
import os
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
from twisted.logger import Logger

from hypercache.errors import ConfigurationError
from hypercache.persistence.clone_lock import hold_mark
from hypercache.persistence.directory_probe import owner_of

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

_log = Logger()
FILE_NAME: Final = "identity.json"
_COPY_SUFFIX: Final = ".copy"
"""Of what stands in for it where it is damaged."""

_LOCK_NAME: Final = "lock"
_UINT64_MAX: Final = (1 << 64) - 1
REPLACED: Final = "another process runs as this node: nobody else would see what is written here"
_HIGH_BOOT: Final = 1_000_000
"""No node has started so often, and each start must have a higher number than those before."""


_Id = Annotated[int, msgspec.Meta(ge=1)]


class _Stored(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    node_id: _Id
    boot: _Id
    cluster_id: Annotated[int, msgspec.Meta(ge=0)]
    clustered: bool = False


class Identity:
    """A node's identity, held open by one process at a time.

    ``directory``: the data directory; made where it is missing. Raises ConfigurationError: the directory cannot be used, is in use,
    or holds a damaged identity or another one than the node is set up for; the text says what to do.
    """

    def __init__(self, directory: Path, rng: random.Random, *, node_id: int = 0, expected_cluster: int = 0) -> None:
        self._path = directory / FILE_NAME
        try:
            directory.mkdir(parents=True, exist_ok=True)
            self._lock = (directory / _LOCK_NAME).open("a+b")
        except OSError as error:
            raise ConfigurationError(f"the data directory {directory} cannot be used: {error.strerror}") from None
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            self._lock.close()
            raise ConfigurationError(
                f"the data directory {directory} is in use by another node; give this one its own with --data-dir"
            ) from None
        try:
            stored = _read(self._path, node_id, expected_cluster, warn=_log.warn)
            self._mark = hold_mark(self._lock, anew=stored is None)
        except OSError as error:
            self._lock.close()
            raise ConfigurationError(f"{self._lock.name} cannot be written: {error.strerror}") from None
        except ConfigurationError:
            self._lock.close()
            raise
        self.is_new = stored is None  # whether the directory was empty of an identity
        # Each start writes the copy first.
        copied = _copied(self._path)
        # Whether every start since the last one that wrote them has known manifests (`hypercache.persistence.manifest`): an older
        # version may have changed the files that they name.
        self.manifests_count = stored is None or (copied is not None and copied.boot >= stored.boot)
        self.node_id = stored.node_id if stored else node_id or rng.randrange(1, _UINT64_MAX)  # given once, never 0
        self.expected_cluster = expected_cluster
        self.boot = stored.boot + 1 if stored else 1  # one more at each start
        self.cluster_id = stored.cluster_id if stored else 0  # 0 while the node belongs to no cluster
        self.clustered = stored.clustered if stored else False  # whether the cluster has ever had another member
        # From where it is known that another process runs as this node, on a copy of the directory, and stays; else empty.
        self.rival = ""
        if self._mark is None:
            self.give_way("this machine")
        try:
            self._write()
        except ConfigurationError:
            self.close()
            raise

    def adopt_cluster(self, cluster_id: int, *, joined: bool = False) -> None:
        """Belong to a cluster from now on, durably.

        ``joined``: whether others let this node in: it never founds that cluster again. Raises ConfigurationError where it cannot
        be written.
        """
        self.cluster_id = cluster_id
        self.clustered = self.clustered or joined
        self._write()

    def leave_cluster(self) -> None:
        """Belong to no cluster from now on, durably, but expect to be let into the same one again.

        Raises ConfigurationError where it cannot be written.
        """
        self.expected_cluster = self.cluster_id
        self.cluster_id = 0
        self._write()

    def note_members(self) -> None:
        """Know from now on that the cluster has other members, durably. Raises ConfigurationError where it cannot be written."""
        self.clustered = True
        self._write()

    @property
    def write_refusal(self) -> str:
        """The error line to writes of clients; empty where they are taken."""
        return f"READONLY {REPLACED}" if self.rival else ""

    def give_way(self, rival: str) -> None:
        """Take note that another process runs as this node, and stays: nobody else would see what is written here."""
        if not self.rival:
            self.rival = rival
            _log.critical(
                "another process runs as node {id} (known from {rival}), on a copy of one data directory: this one takes no "
                "writes. Stop one of them; with an empty data directory it can start as a node of its own",
                id=self.node_id,
                rival=rival,
            )

    def close(self) -> None:
        """Let another process have the directory, or a copy of it."""
        self._lock.close()
        if self._mark is not None:
            self._mark.close()

    def _write(self) -> None:
        # Beside and renamed, all durable, so that a crash leaves the old or the new one, whole.
        data = msgspec.json.encode(_Stored(self.node_id, self.boot, self.cluster_id, self.clustered))
        beside = self._path.with_suffix(".new")
        try:
            for path in (self._path.with_suffix(_COPY_SUFFIX), self._path):
                with beside.open("wb") as file:
                    file.write(data)
                    file.flush()
                    os.fsync(file.fileno())
                beside.replace(path)
            directory = os.open(self._path.parent, os.O_RDONLY)
            try:
                os.fsync(directory)
            finally:
                os.close(directory)
        except OSError as error:
            raise ConfigurationError(f"{self._path} cannot be written: {error.strerror}") from None


def check_directory(directory: Path, node_id: int = 0, expected_cluster: int = 0) -> int:
    """Look whether a data directory can be a node's; nothing is changed, and a node may be using it.

    ``node_id``: the id that the node is set up for; 0 for any. ``expected_cluster``: the cluster that it is set up for; 0 for any.
    Returns the cluster that it belongs to; 0 for none. Raises ConfigurationError where it cannot be written to, or holds a damaged
    identity or another one.
    """
    there = next(path for path in (directory, *directory.absolute().parents) if path.exists())
    if not there.is_dir() or not os.access(there, os.W_OK | os.X_OK):
        reason = "may not be written to" if there.is_dir() else "is no directory"
        raise ConfigurationError(f"node.data_dir: the data directory {directory} cannot be used: {there} {reason}")
    stored = _read(directory / FILE_NAME, node_id, expected_cluster)
    return stored.cluster_id if stored else 0


def _read(path: Path, node_id: int, expected_cluster: int, *, warn: Callable[..., None] | None = None) -> _Stored | None:
    """Return the identity that is stored, None where there is none, and hold the settings against it."""
    try:
        stored = msgspec.json.decode(path.read_bytes(), type=_Stored)
    except FileNotFoundError:
        _require_nobody(path)
        stored = None
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be read: {error.strerror}") from None
    except msgspec.DecodeError as error:
        stored = _copied(path)
        if stored is None:
            raise ConfigurationError(f"{path} is damaged ({error}); {_way_out(path)}") from None
        if warn is not None:
            warn("{path} is damaged ({reason}): what its copy says is taken", path=path, reason=str(error))
    _compare("node.id", node_id, stored.node_id if stored else 0, path.parent)
    _compare("cluster.id", expected_cluster, stored.cluster_id if stored else 0, path.parent)
    return stored


def _require_nobody(path: Path) -> None:
    """See that nothing beside an identity that is missing is a node's."""
    owner = _owner(path.parent)
    if owner is not None:
        raise ConfigurationError(f"{path} is missing, and what is kept beside it is node {owner[0]}'s; {_way_out(path)}")


def _way_out(path: Path) -> str:
    """Return what an operator can do whose identity is lost."""
    owner = _owner(path.parent)
    if _copied(path) is not None:
        return f"copy {path.with_suffix(_COPY_SUFFIX)} to it"
    if owner is None:
        return "restore it, or remove it to start as a new node"
    # That the cluster has others is the careful guess.
    return f"restore it, or have it hold {msgspec.json.encode(_Stored(owner[0], _HIGH_BOOT, owner[1], True)).decode()}"


def _copied(path: Path) -> _Stored | None:
    """Return what the copy of an identity says; None where it says nothing."""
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
    """Hold a setting against what the data directory says; 0 says nothing."""
    if not 0 <= wanted <= _UINT64_MAX:
        raise ConfigurationError(f"{setting} = {wanted} is no id: it must be below 2 to the 64th")
    if wanted and stored and wanted != stored:
        raise ConfigurationError(
            f"{setting} = {wanted}, but {directory} belongs to {stored}; correct the setting, or give the node another --data-dir"
        )
