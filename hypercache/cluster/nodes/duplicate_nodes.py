"""Detection of two processes with the same node id, started from copies of one data directory (consistency.md, rule 14).

The incumbent remains the member as long as it responds. The duplicate is notified and rejects writes, because no other node would
see them.

The duplicate sets ``hypercache_replaced`` in INFO. It refuses writes with ``-READONLY``, or all data commands with
``-CLUSTERDOWN`` if there are other members.
"""

from typing import TYPE_CHECKING, Final

from hypercache.cluster._limits import INCUMBENT_SILENCE_SECONDS
from hypercache.wire import ErrorCode, Status
from hypercache.wire.messages import Heartbeat, Hello, HelloReply, NodeJoinResponse

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hypercache.net.peers.factory import PeerLink
    from hypercache.persistence.identity import Identity

_REPLACED: Final = NodeJoinResponse(Status.ERROR, ErrorCode.REPLACED & 0xFF, 0)


def are_duplicates(link: PeerLink, other: PeerLink) -> bool:
    """Return True if two links with one node id have different cluster addresses. A restart keeps the address."""
    one, two = _greeting(link), _greeting(other)
    return one is not None and two is not None and one.cluster_address != two.cluster_address


def probe_incumbent(incumbent: PeerLink, heartbeat: Heartbeat) -> Deferred[NodeJoinResponse]:
    """Probe the incumbent with a heartbeat. The Deferred fires with the join response for the duplicate."""
    return incumbent.request(heartbeat, timeout=INCUMBENT_SILENCE_SECONDS).addCallbacks(
        lambda _: _REPLACED, lambda _: NodeJoinResponse(Status.RETRY_LATER, 0, 0)
    )


def handle_duplicate_response(identity: Identity, link: PeerLink, response: NodeJoinResponse) -> bool:
    """Return True if a join response says that another process has this node's id, and record that in ``identity``."""
    if (response.status, response.error_code) != (_REPLACED.status, _REPLACED.error_code):
        return False
    identity.yield_to_duplicate(link.address)
    return True


def reject_own_id(identity: Identity, address: str, link: PeerLink) -> str:
    """Return the reason for dropping a link to this node's own id.

    Without other members, the process with the later boot is the duplicate. Otherwise the members decide.
    """
    greeting, own = _greeting(link), (identity.boot, address)
    if greeting is None or (greeting.boot, greeting.cluster_address) == own:
        return "this is the node itself"
    if not identity.clustered and own > (greeting.boot, greeting.cluster_address):
        identity.yield_to_duplicate(link.address)
    return "another process is running with this node id"


def _greeting(link: PeerLink) -> Hello | HelloReply | None:
    """Return the peer's Hello, even if the handshake is not complete."""
    return link.greeting if link.negotiation is None else link.negotiation.greeting
