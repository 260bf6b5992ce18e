"""Two processes that are one node to the others: they run on copies of one data directory (consistency.md, rule 14).

The one that was there stays as long as it answers. The other is told so, and takes no writes: nobody else would see them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hypercache.limits import INCUMBENT_SILENCE_SECONDS
from hypercache.wire import ErrorCode, Status
from hypercache.wire.messages import Heartbeat, Hello, HelloReply, NodeJoinResponse

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hypercache.net.peers.factory import PeerLink
    from hypercache.persistence.identity import Identity

_REPLACED: Final = NodeJoinResponse(Status.ERROR, ErrorCode.REPLACED & 0xFF, 0)


def are_two(link: PeerLink, other: PeerLink) -> bool:
    """Say whether two links to one node lead to two places: where it only started again the later start is the node."""
    one, two = _greeting(link), _greeting(other)
    return one is not None and two is not None and one.cluster_address != two.cluster_address


def answer_second(incumbent: PeerLink, heartbeat: Heartbeat) -> Deferred[NodeJoinResponse]:
    """Ask the process that is a member whether it lives; fires with what the other one is answered."""
    return incumbent.request(heartbeat, timeout=INCUMBENT_SILENCE_SECONDS).addCallbacks(
        lambda _: _REPLACED, lambda _: NodeJoinResponse(Status.RETRY_LATER, 0, 0)
    )


def is_told(identity: Identity, link: PeerLink, answer: NodeJoinResponse) -> bool:
    """Say whether a member answers that another process is this node, and take note of it."""
    if (answer.status, answer.error_code) != (_REPLACED.status, _REPLACED.error_code):
        return False
    identity.yield_to_duplicate(link.address)
    return True


def meet_itself(identity: Identity, address: str, link: PeerLink) -> str:
    """Return why a link to this node's own id is dropped. Without other members the later start is the copy; else they decide."""
    greeting, own = _greeting(link), (identity.boot, address)
    if greeting is None or (greeting.boot, greeting.cluster_address) == own:
        return "this is the node itself"
    if not identity.clustered and own > (greeting.boot, greeting.cluster_address):
        identity.yield_to_duplicate(link.address)
    return "another process runs as this node"


def _greeting(link: PeerLink) -> Hello | HelloReply | None:
    """Return what the peer said of itself, though the link may not be established yet."""
    return link.greeting if link.negotiation is None else link.negotiation.greeting
