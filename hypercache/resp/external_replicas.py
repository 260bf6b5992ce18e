"""What commands know of the Redis and Valkey servers that follow this node's cluster (`hypercache.external_replicas`)."""

from typing import TYPE_CHECKING, Final, Protocol

import msgspec

if TYPE_CHECKING:
    from hypercache.resp.session import Session

REPLICATION_ID_PREFIX: Final = "4ca7c4e5"
"""A replication id has this prefix, 16 digits of the cluster's lineage and 16 random ones. The ids of Redis are all random."""


class Handshake(msgspec.Struct):
    """What a connection has announced with REPLCONF."""

    host: str = ""  # empty for the connection's address
    port: int = 0
    capabilities: set[str] = set()
    valkey_version: tuple[int, ...] = ()  # Redis announces none
    is_snapshot_only: bool = False
    has_keys: bool = True  # whether the snapshot has them
    has_functions: bool = True
    is_attached: bool = False  # whether the connection carries the stream


class ExternalReplicaReport(msgspec.Struct, frozen=True):
    """The state of one replica."""

    ip: str
    port: int
    state: str  # snapshot, online, disconnected, or refused because it would lack data. A refused replica has no figures
    offset: int = 0  # that it has acknowledged
    lag: int = -1  # `lag_ms` in seconds, rounded up. So it is 0 only if the replica has every change
    lag_bytes: int = 0  # of the changes at the gateway that it has not acknowledged
    lag_ms: int = 0  # the age of the oldest change that it has not acknowledged
    pending_keys: int = 0  # the changed keys that it has not acknowledged
    left_out: int = 0  # the keys and libraries that resp.replica_exclude keeps from it
    full_copies: int = 0  # begun for its address in the last hour


class ExternalReplicas(Protocol):
    """A node's gateway."""

    def attach(self, session: Session, handshake: Handshake, position: tuple[str, int] | None) -> None:
        """Start the stream. ``position`` has the arguments of PSYNC; None for SYNC. Raises CommandError."""

    def acknowledge(self, session: Session, offset: int) -> None:
        """Handle REPLCONF ACK."""

    def reports(self) -> list[ExternalReplicaReport]:
        """Describe the replicas, oldest first."""

    def position(self) -> tuple[str, int] | None:
        """Return the replication id and the offset of the latest replica's stream; None if there is none."""
