"""Detection of two clusters that were founded separately under one configured id (consistency.md, rule 13).

Their Raft logs have different entries at the same index and term, so Raft itself cannot tell them apart. Nodes therefore compare an
identifier of their cluster's founding (`ControlState.history`) in the handshake. It is sent at the start of the handshake nonce:
earlier releases treat the nonce as opaque, and authentication covers it.
"""

import struct
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.cluster._limits import FOUNDING_WAIT_SECONDS
from hypercache.wire.messages import NONCE_BYTES

if TYPE_CHECKING:
    import random

    from hypercache.config import Settings
    from hypercache.persistence.identity import Identity

_MARK: Final = b"HIST\0\1"
_PREFIX: Final = struct.Struct(f">{len(_MARK)}sBQ")
"""The byte is 0 at site 0 if the cluster has never had a second member, and otherwise 1 more than the site number."""


class History(NamedTuple):
    """A node's record of its cluster's origin."""

    clustered: bool  # whether the cluster has ever had a second member
    # Identifies the founding; 0 if unknown. A node without a cluster sends its roster here (`hypercache.cluster.nodes.bootstrap`).
    founding: int

    @classmethod
    def from_nonce(cls, nonce: bytes) -> History:
        """Return the history in a peer's nonce. An earlier release sends none, and is assumed to have other members."""
        mark, clustered, founding = _PREFIX.unpack_from(nonce)
        return cls(bool(clustered), founding) if mark == _MARK else cls(clustered=True, founding=0)

    def nonce(self, rng: random.Random, site: int = 0) -> bytes:
        """Return a new nonce that carries this history, and a site number (`hypercache.cluster.nodes._site`)."""
        return (
            _PREFIX.pack(_MARK, 1 + site if self.clustered or site else 0, self.founding)
            + rng.randbytes(NONCE_BYTES)[_PREFIX.size :]
        )

    def differs_from(self, other: History) -> bool:
        """Return whether both foundings are known and are not the same."""
        return 0 != self.founding != other.founding != 0


def site_in(nonce: bytes) -> int:
    """Return the site number in a peer's nonce. Releases up to 0.6.0 are at site 0."""
    mark, byte, _ = _PREFIX.unpack_from(nonce)
    return max(int(byte) - 1, 0) if mark == _MARK else 0


def founding_wait(settings: Settings, identity: Identity) -> float:
    """Return how many seconds a node listens for members of its cluster before it founds that cluster; 0 for no wait.

    A node with a configured cluster id and an empty data directory may replace a member. The other members then dial its address.
    """
    cluster = settings.cluster
    founds = not (identity.cluster_id or identity.clustered or cluster.join)
    has_known_address = cluster.listen.rpartition(":")[2] not in ("off", "0")
    return min(cluster.reconnect_max + 1, FOUNDING_WAIT_SECONDS) if founds and cluster.id and has_known_address else 0.0
