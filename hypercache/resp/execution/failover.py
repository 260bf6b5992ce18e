"""The errors of a failover, which clients of a single Redis server do not know (docs/reference/errors.md).

Inside the cluster, and on the Redis Cluster port, they are ordinary error replies. Other clients never get them: the command is
retried, or the connection is closed after the earlier replies. That is how such a client learns that a Redis server has failed.

Stores with version vectors keep the error replies: their applications are written to continue through a partition, and repeat the
write on the same connection.

Queue workers end at ``-READONLY``, but reconnect after a lost connection. So a standby closes their connections in the same way.
"""

from typing import TYPE_CHECKING, Final

from hypercache.resp.replies import error

if TYPE_CHECKING:
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

NO_PRIMARY: Final = "CLUSTERDOWN this node cannot reach the store's primary"
"""A command did not run, because its unsharded store has no primary or this node is cut off. The client should try another node."""

NO_LEASE: Final = "CLUSTERDOWN this node's lease has ended: another one may serve the key; try again"
SLOT_LOST: Final = "TRYAGAIN another node serves the key by now"
STALE_READS: Final = frozenset((error(NO_LEASE), error(SLOT_LOST)))
"""The replies to reads that ran on a node which was no longer the primary. Such a read is routed again."""

REPLACED_MEANWHILE: Final = "a failover may have replaced this node during a slow command or a stall, so the outcome is unknown"
"""Why the replies that `hypercache.resp.contracts.ReplyFence` cannot confirm are withheld."""

DISCONNECTED: Final = "ERR the client has disconnected"
"""A command did not run, because its connection is closing."""

RECONNECT: Final = ", over a new connection"
"""Ends the error of a read-only store if the client must not get it. Only the key's primary may have parsed the command."""

_RECONNECT: Final = RECONNECT.encode() + b"\r\n"
_STANDBY: Final = b"READONLY this cluster is "
_NO_PRIMARY: Final = error(NO_PRIMARY)
_UNKNOWN: Final = b"-UNKNOWN "
_MAYBE: Final = b"may or may not"
"""Part of every error about an unknown outcome, in all releases. It distinguishes them from the errors of scripts and plug-ins."""


def closes_connection(session: Session, reply: bytes, *, blocks: bool = False) -> bool:
    """Return whether a client's connection is closed instead of sending it an error reply. If so, mark the session as closing.

    ``blocks`` means that the command may block. Redis too closes blocked clients when it becomes a replica.
    """
    if session.is_finishing and reply == error(DISCONNECTED):
        session.closing = True
        return True
    if session.forwarded or session.clustered or session.store.has_vectors:
        return False
    if _STANDBY in reply:
        read_only = session.server.admission.read_only
        # The key's primary can be ahead of this node.
        is_earlier = read_only.is_earlier_client(session) or not session.store.write_refusal
        if not (reply.endswith(_RECONNECT) or (blocks and is_earlier)):
            read_only.note_refusal(session)
            return False
        session.server.sentinel.note_writer(session)
    elif reply != _NO_PRIMARY and not (reply.startswith(_UNKNOWN) and _MAYBE in reply):
        return False
    session.closing, session.withheld_error = True, reply[1:-2].decode(errors="replace")
    return True


def may_block(entry: Command, request: list[bytes]) -> bool:
    """Return whether a request waits if there is no data."""
    return entry.blocks is not None and not (entry.blocks.optional and entry.blocks.seconds(request) is None)
