"""Check, used by all providers, that a peer's certificate and its Hello name the same node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hypercache.cluster_state.worker_ids import worker_number
from hypercache.wire import NodeType

if TYPE_CHECKING:
    from hypercache.net.auth.handshake import Handshake
    from hypercache.wire.messages import Hello, HelloReply


def is_valid_for(node_id: int, greeting: Hello | HelloReply) -> bool:
    """Return whether a node's credentials cover the sender of a greeting: that node, or a proxy that is one of its workers."""
    return node_id == greeting.node_id or (greeting.node_type == NodeType.PROXY and worker_number(node_id, greeting.node_id) > 0)


def mismatch(handshake: Handshake, cluster_id: int = 0) -> str | None:
    """Describe how the peer's certificate contradicts its Hello; None if they agree.

    A certificate that names no node always passes. Its cluster id must equal every known one: the peer's, this node's and the
    configured one. If none is known, neither side is a member yet or can make the other a member, so only the node id is compared.

    ``cluster_id`` is the configured cluster id, or 0.
    """
    certificate = handshake.certificate
    if certificate is None:
        return None
    peer = handshake.peer
    if not is_valid_for(certificate.node_id, peer):
        return f"its certificate names node {certificate.node_id}, but it claims to be node {peer.node_id}"
    for known in (peer.cluster_id, handshake.own.cluster_id, cluster_id):
        if known and certificate.cluster_id != known:
            return f"its certificate is for cluster {certificate.cluster_id}, not {known}"
    return None
