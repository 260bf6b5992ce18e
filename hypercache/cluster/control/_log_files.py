"""Opens a node's Raft log at startup: recovers it, creates it for a new cluster, or finds that it is lost."""

from typing import TYPE_CHECKING

from twisted.logger import Logger

from hypercache.cluster.control.recovered_users import last_addresses, last_members, last_state
from hypercache.errors import ConfigurationError, LogDamagedError
from hypercache.persistence.raft.log import RaftStorage, Recovered, open_raft_storage
from hypercache.persistence.raft.records import for_single_node
from hypercache.raft import Configuration, HardState, SnapshotMeta

if TYPE_CHECKING:
    from hypercache.cluster_state.state import ControlState
    from hypercache.config import Settings
    from hypercache.persistence.disk import Disk
    from hypercache.persistence.identity import Identity
    from hypercache.persistence.manifest import Manifest

_log = Logger()


class LogFiles:
    """The log's storage, and its content until the Raft group takes that. ``manifest`` is as in `ControlPlane`."""

    def __init__(self, settings: Settings, identity: Identity, disk: Disk, manifest: Manifest | None) -> None:
        self._settings = settings
        self._identity = identity
        self._disk = disk
        self._manifest = manifest
        self._storage: RaftStorage | None = None
        self._recovered: Recovered | None = None

    @property
    def error(self) -> str:
        """A non-fatal error of the storage; empty if there is none."""
        return "" if self._storage is None else self._storage.denied

    def recover(self) -> int | None:
        """Open the log of a node that has a cluster id. Return its last index, or None if there was no log.

        A member that has lost its log leaves its cluster in order to rejoin. Raises ConfigurationError if it has no seed address.
        """
        identity = self._identity
        if self._manifest is not None and identity.clustered and not self._disk.names():
            # The whole log is missing. That case is handled below.
            self._manifest.forget()
        storage, last_index = self._open(), None
        if not storage.is_empty:
            assert self._recovered is not None, "it is opened"
            last_index = self._recovered.snapshot.index + len(self._recovered.entries)
        if not identity.clustered:
            self._found(storage)
        elif storage.is_empty and self._settings.cluster.join:
            # The node lost entries that it may have acknowledged (consistency.md, rule 14), so it must be admitted again.
            _log.warn("{path} is empty: this node has lost its Raft log and rejoins its cluster", path=self._disk.path)
            identity.leave_cluster()
        elif storage.is_empty:
            raise must_rejoin(f"belongs to cluster {identity.cluster_id}, and its log is gone")
        return last_index

    def last_state(self) -> ControlState | None:
        """Return `recovered_users.last_state`; None without a log, and after `take`."""
        if self._storage is None or self._recovered is None:
            return None
        return last_state(self._storage, self._recovered)

    def last_addresses(self) -> dict[int, str]:
        """Return `recovered_users.last_addresses`; empty without a log, and after `take`."""
        if self._storage is None or self._recovered is None:
            return {}
        return last_addresses(self._storage, self._recovered)

    def last_members(self) -> set[int]:
        """Return `recovered_users.last_members`; empty without a log, and after `take`."""
        if self._storage is None or self._recovered is None:
            return set()
        return last_members(self._storage, self._recovered)

    def take(self) -> tuple[RaftStorage, Recovered]:
        """Return the storage and its content, once. A node that has just joined opens its storage only now."""
        storage = self._open()
        recovered, self._recovered = self._recovered, None
        assert recovered is not None
        return storage, recovered

    def close(self) -> None:
        """Close the storage if it is open."""
        if self._storage is not None:
            self._storage.close()

    def _open(self) -> RaftStorage:
        if self._storage is None:
            identity, segment = self._identity, self._settings.raft.segment
            try:
                self._storage, self._recovered = open_raft_storage(
                    self._disk, identity.cluster_id, identity.node_id, segment_bytes=segment, manifest=self._manifest
                )
            except LogDamagedError as error:
                raise error if identity.clustered else for_single_node(error) from None
        return self._storage

    def _found(self, storage: RaftStorage) -> None:
        """Bootstrap a cluster that never had a second member, if not done yet. This node is the only initial voter."""
        first = SnapshotMeta(0, 0, Configuration((self._identity.node_id,)))
        if storage.is_empty:
            self._recovered = Recovered(HardState(), storage.found(first.configuration), [])
            return
        recovered = self._recovered
        assert recovered is not None, "it is opened"
        if not recovered.snapshot.configuration.voters:
            _log.warn("{path} has no snapshot: recreating the cluster's initial snapshot", path=self._disk.path)
            storage.save_snapshot(first, ())
            self._recovered = Recovered(recovered.hard_state, first, recovered.entries)


def must_rejoin(reason: str) -> ConfigurationError:
    """Return the error for a former member that has no seed address."""
    return ConfigurationError(
        f"this node {reason}; give --join HOST:PORT of a member, or start with an empty data directory to found another cluster"
    )
