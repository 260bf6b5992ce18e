"""Membership types: a cluster member, the properties that a node advertises, and the interface for admitting nodes."""

from typing import TYPE_CHECKING, Final, Protocol

import msgspec
import xxhash

from hypercache.cluster_state.feature_level import Announcement
from hypercache.cluster_state.state import MemberState
from hypercache.net.peers.factory import PeerLink
from hypercache.releases import FEATURE_LEVEL
from hypercache.wire import Capability, NodeType

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hypercache.cluster_state.state import ControlState
    from hypercache.wire.messages import Hello, HelloReply, NodeJoinRequest, NodeJoinResponse

TYPES_BIT: Final = 1 << 7
"""A storage node of release 0.7.0 lacks this bit if its backend holds only strings."""

_FEATURE_BITS: Final = 0x4F80
"""Bits 7 to 11 and 14. Release 0.7.0 disables features if a member lacks one, and so do the rules for old log entries."""

CAPABILITIES: Final = (
    Capability.STAMPS | Capability.MULTIPLEXING | Capability.TRACING | Capability.SIGNING | Capability.SEALS | _FEATURE_BITS
)
"""The capabilities of every node of this release. Compression and TLS depend on settings."""


class Member(msgspec.Struct):
    """One node of the cluster."""

    node_id: int  # stable, unlike the address
    address: str  # address of its cluster port; empty if it cannot be dialled
    node_type: int
    link: PeerLink | None = None
    extended: bool = False  # it has sent Hello, so it is never treated as a base peer
    was_cut_off: bool = False  # its last link ended without its Goodbye
    is_port_closed: bool = False  # its address has refused a connection since then, and it has had no link
    has_stopped: bool = False  # its last link ended with its graceful stop, and it has had none since

    @property
    def may_have_failed(self) -> bool:
        """Whether its silence is a fault. It is not after a graceful stop, or before this process' first link to it."""
        return self.was_cut_off if self.link is None else not self.link.shutdown.is_received

    @property
    def has_direct_link(self) -> bool:
        """Whether the member is linked without a relay."""
        return self.link is not None and not self.link.relay


class NodeFacts(msgspec.Struct, frozen=True):
    """The facts that a node advertises to its peers."""

    name: str
    client_address: str
    cluster_address: str
    max_frame: int
    schema_hash: int
    capabilities: int = CAPABILITIES
    node_type: int = NodeType.CACHE
    cluster_client_address: str = ""
    zone: str = ""
    feature_level: int = FEATURE_LEVEL
    max_feature_level: int = 0  # its `cluster.max_feature_level`


def hello_clock(now_ms: int, facts: NodeFacts) -> int:
    """Return the ``clock`` field of Hello. Its layout is frozen, so the low 16 bits, 0 in earlier releases, carry the levels."""
    return now_ms << 16 | facts.feature_level << 8 | facts.max_feature_level


def announcement_of(greeting: Hello | HelloReply) -> Announcement:
    """Return what a Hello says about the node's release."""
    level, hold = divmod(greeting.clock & 0xFFFF, 1 << 8)
    return Announcement(greeting.boot, int(greeting.capabilities), level, hold)


def node_hash(node_id: int) -> int:
    """Return a node's ring position: xxh64 of its id as u64, seed 0 (wire-protocol.md, section 4)."""
    return xxhash.xxh64_intdigest(node_id.to_bytes(8, "big"))


def is_intact_member(state: ControlState, link: PeerLink, node_id: int) -> bool:
    """Return True if a joining node is already a member and has not lost its data."""
    member, greeting = state.members.get(node_id), link.greeting
    if member is None or member.state is MemberState.REJOINING:
        return False
    if greeting is None:
        return not member.extended
    # A node with an earlier boot number, or with no cluster id, has lost the entries that it acknowledged (rule 14).
    return bool(greeting.cluster_id) and greeting.boot >= member.boot


class LinkWatcher(Protocol):
    """An observer of the links to members."""

    def link_up(self, link: PeerLink, /) -> None:
        """Handle a new link to a member."""

    def link_down(self, link: PeerLink, /) -> None:
        """Handle the loss of a member's link."""

    def link_moved(self, old: PeerLink, new: PeerLink, /) -> None:
        """Handle the replacement of a live link by another one to the same member."""


class MembershipAuthority(Protocol):
    """The authority on membership, backed by the committed cluster state (see `hypercache.cluster.nodes.admission`)."""

    @property
    def state(self) -> ControlState:
        """The latest committed state known to this node."""

    def knows(self, link: PeerLink, node_id: int) -> bool:
        """Return True if the joining node is already a member and has not lost its data."""

    def admit(self, link: PeerLink, request: NodeJoinRequest, address: str) -> Deferred[NodeJoinResponse]:
        """Propose a node as a member. The Deferred fires with the join response and never fails."""

    def expelled(self) -> None:
        """Handle a member's report that this node was removed."""
