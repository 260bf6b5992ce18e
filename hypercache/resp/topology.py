"""The cluster topology as seen by the CLUSTER commands, and its single-node implementation."""

from typing import TYPE_CHECKING, Final, Protocol

import msgspec
from xxhash import xxh64_intdigest

from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from collections.abc import Iterable, MutableMapping, Sequence

    from hypercache.resp.context import ServerContext
    from hypercache.resp.session import Session

ALL_INTERFACES: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - compared, not bound
"""The hosts of a node that listens on all interfaces of this machine and has no other known address, with a loopback address."""

_ID_DIGITS: Final = 40
_HALF_DIGITS: Final = 16


class TopologyNode(msgspec.Struct, frozen=True):
    """A node that may hold slots."""

    node_id: int
    host: str = ""  # host for clients; empty if unknown
    port: int = 0  # client port; 0 if unknown
    cluster_port: int = 0  # peer port; 0 if unknown
    is_self: bool = False
    is_down: bool = False  # the cluster has declared it dead
    is_suspected: bool = False  # this node suspects it
    is_linked: bool = True  # a link to it is up; always True for this node
    replica_of: int = 0  # the primary of an unsharded store, if this node is one of its live replicas; otherwise 0


class TopologyLink(msgspec.Struct, frozen=True):
    """A link to another node."""

    node_id: int
    dialled: bool  # whether this node opened it
    waiting_bytes: int  # bytes in the send buffer


class Topology(Protocol):
    """Slot ownership. Implemented by `hypercache.cluster.clients.topology.ClusterTopology` and `StandaloneTopology`."""

    @property
    def own_id(self) -> int:
        """This node's ID."""

    @property
    def version(self) -> int:
        """The ring version."""

    @property
    def primaries(self) -> Sequence[int]:
        """The primary of each slot; 0 if it has none."""

    @property
    def reply_cache(self) -> MutableMapping[tuple[str, int], bytes]:
        """Cache of encoded replies. It is replaced whenever anything except the links changes."""

    def of(self, store: str) -> Topology:
        """Return the topology for the clients of a store. This one is that of the default store."""

    def nodes(self) -> Sequence[TopologyNode]:
        """Return the nodes, ordered by ID."""

    def links(self) -> Iterable[TopologyLink]:
        """Return the links to other nodes."""


class StandaloneTopology:
    """Topology of a standalone node, the primary of all slots. Its host is empty, so clients use the one they connected to."""

    version = 1

    def __init__(self, server: ServerContext) -> None:
        self._server = server
        self.own_id = int(server.process.run_id[:_HALF_DIGITS], 16) or 1
        self.primaries: Sequence[int] = (self.own_id,) * SLOTS

    @property
    def reply_cache(self) -> MutableMapping[tuple[str, int], bytes]:
        """Cache nothing: the port may change, and a single slot range is cheap to encode."""
        return {}

    def of(self, store: str) -> StandaloneTopology:
        """Return this topology: all stores have the same."""
        return self

    def nodes(self) -> list[TopologyNode]:
        """Return this node."""
        port = self._server.config.parameters.all().get("port")
        return [TopologyNode(self.own_id, port=int(port.read()) if port is not None else 0, is_self=True)]

    def links(self) -> list[TopologyLink]:
        """Return no links."""
        return []


def local_address(session: Session) -> tuple[str, int]:
    """Return the host and port to which a client has connected. The port is 0 unless it uses TCP."""
    client = session.server.clients.get(session.client_id)
    host, _, port = (":0" if client is None else str(client.describe()["laddr"])).rpartition(":")
    return host.strip("[]"), int(port)


def reached_host(session: Session, host: str) -> str:
    """Return a node's host for a client: one of `ALL_INTERFACES` becomes the host to which the client has connected."""
    if host not in ALL_INTERFACES:
        return host
    own, port = local_address(session)
    return own if port else ALL_INTERFACES[host]


def format_node_id(node_id: int) -> bytes:
    """Format a node ID for cluster clients: 40 hexadecimal digits that end with the ID.

    Many tools show only the first 8 digits, so the ID is prefixed with its hash.
    """
    return b"%0*x%0*x" % (_HALF_DIGITS, xxh64_intdigest(b"%d" % node_id), _ID_DIGITS - _HALF_DIGITS, node_id)


def node_of(hex_id: bytes) -> int:
    """Parse a 40-digit node ID. Returns 0 if it is invalid."""
    try:
        node_id = int(hex_id[_HALF_DIGITS:], 16)
    except ValueError:
        return 0
    return node_id if hex_id.lower() == format_node_id(node_id) else 0


def slot_ranges(primaries: Sequence[int]) -> list[tuple[int, int, int]]:
    """Return (first, last, primary) for each range of slots with the same primary. Slots without one are omitted."""
    ranges = []
    first = 0
    for slot in range(1, len(primaries) + 1):
        if slot == len(primaries) or primaries[slot] != primaries[first]:
            if primaries[first]:
                ranges.append((first, slot - 1, primaries[first]))
            first = slot
    return ranges
