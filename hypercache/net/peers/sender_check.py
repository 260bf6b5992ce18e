"""Check that a message's claimed sender matches the identity of its link (wire-protocol.md, section 2)."""

from typing import TYPE_CHECKING

from hypercache.wire import ErrorCode
from hypercache.wire.messages import GenericError

if TYPE_CHECKING:
    from hypercache.net.peers.factory import PeerLink


def check_sender(link: PeerLink, node_id: int) -> GenericError | None:
    """If ``node_id`` is not the link's peer, close the link and return the error to send. Otherwise return None.

    Base peers are not checked, because they send no Hello.
    """
    if not link.extended or link.node_id == node_id:
        return None
    link.factory.clock.callLater(0, link.lose, f"it claims to be node {node_id}")
    return GenericError(ErrorCode.NOT_AUTHORIZED, 0, f"this link belongs to node {link.node_id}")
