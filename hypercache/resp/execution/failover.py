"""The errors of a failover, which clients of a single Redis server do not know (docs/reference/errors.md).

Inside the cluster, and on the Redis Cluster port, they are ordinary error replies. Other clients learn from a closed connection
that they must find another server. So a node that cannot serve closes the connection after the earlier replies. Queue workers end
at ``-READONLY``, but reconnect after a lost connection, so a standby closes their connections in the same way.

Clients resend their whole pipeline on a new connection. So a connection is closed only if no write of its pipeline may have run.
Otherwise it stays open, and gets the error.

A blocking pop with an unknown outcome is the exception. Celery and RQ workers exit at its error, and would pop again anyway.
"""

from typing import TYPE_CHECKING, Final

from hypercache.resp.metadata.traits import RUNS_TRANSACTION
from hypercache.resp.replies import error
from hypercache.resp.reply_scanner import split_all_replies

if TYPE_CHECKING:
    from hypercache.core._compiled import CommitWait
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

NO_PRIMARY: Final = "CLUSTERDOWN this node cannot reach the store's primary"
"""A command did not run, because its unsharded store has no primary or this node is cut off. The client should try another node."""

SLOT_LOST: Final = "TRYAGAIN another node serves the key by now"
"""A read ran on a node that was no longer the primary, or a command did not run there. It is routed again."""

NOT_COMMITTED: Final = "the replicas have not confirmed this node as their primary"
"""Why the replies whose `CommitWait` has failed are replaced with errors."""

NOT_LOGGED: Final = "the log of the stores cannot be written"
"""Why the replies to the commands that ran just before the disk became full are replaced with errors."""

DISCONNECTED: Final = "ERR the client has disconnected"
"""A command did not run, because its connection is closing, or `Session.has_given_up`."""

RECONNECT: Final = ", over a new connection"
"""Ends the error of a read-only store if the client must not get it. Only the key's primary may have parsed the command."""

_RECONNECT: Final = RECONNECT.encode() + b"\r\n"
_STANDBY: Final = b"READONLY this cluster is "
_NO_PRIMARY: Final = error(NO_PRIMARY)
_SLOT_LOST: Final = error(SLOT_LOST)
_UNKNOWN: Final = b"-UNKNOWN "


def closes_connection(session: Session, reply: bytes, *, blocks: bool = False) -> bool:
    """Return whether a client's connection is closed instead of sending it an error reply. If so, mark the session as closing.

    ``blocks`` means that the command may block. Redis too closes blocked clients when it becomes a replica.
    """
    if session.is_finishing and reply == error(DISCONNECTED):
        session.closing = True
        return True
    if session.forwarded or session.clustered:
        return False
    if _STANDBY in reply:
        read_only = session.server.admission.read_only
        # The key's primary can be ahead of this node.
        is_earlier = read_only.is_earlier_client(session) or not session.store.write_refusal
        if session.writes.pipeline_wrote or not (reply.endswith(_RECONNECT) or (blocks and is_earlier)):
            read_only.note_refusal(session)
            return False
        session.server.sentinel.note_writer(session)
    elif session.writes.pipeline_wrote or not (reply == _NO_PRIMARY or (blocks and reply.startswith(_UNKNOWN))):
        return False
    session.closing, session.withheld_error = True, reply[1:-2].decode(errors="replace")
    return True


def is_unknown_pop(entry: Command, request: list[bytes], reply: object) -> bool:
    """Return whether a blocking pop has an unknown outcome. A plug-in's command may do more than pop."""
    return entry.built_in and may_block(entry, request) and isinstance(reply, bytes) and reply.startswith(_UNKNOWN)


def note_write_replies(session: Session, replies: bytes) -> None:
    """Record the replies to writes, before `closes_connection` gets any reply of their batch."""
    if not (replies.startswith(b"-") and all(map(_is_refusal, replies.splitlines(keepends=True)))):
        session.writes.input_wrote = True


def _is_refusal(reply: bytes) -> bool:
    return reply == _NO_PRIMARY or (reply.startswith(b"-") and _STANDBY in reply)


def must_not_repeat(entry: Command) -> bool:
    """Return whether a second run of a command may have a second effect."""
    return entry.may_write or entry.may_publish or RUNS_TRANSACTION in entry.traits


def as_unknown(output: bytes, reason: str) -> bytes:
    """Replace each reply with the error for an unknown outcome."""
    return _replaced(output, error(f"UNKNOWN {reason}; the command may or may not have happened"))


def as_given_up(session: Session, output: bytes, wait: CommitWait) -> bytes:
    """Replace the replies whose wait has failed. Reads fail as without a primary, unless a write may be among them."""
    if wait.has_write or wait.has_pop or session.writes.pipeline_wrote:
        return as_unknown(output, NOT_COMMITTED)
    return _replaced(output, _SLOT_LOST if session.forwarded else _NO_PRIMARY)


def closes_for_given_up(session: Session, errors: bytes, wait: CommitWait, *, is_last: bool) -> bool:
    """Like `closes_connection`, for the result of `as_given_up`. ``is_last`` means that no later command has run."""
    replies = [each for each in split_all_replies(errors) if not each.startswith(b">")]
    is_sole_pop = wait.has_pop and not wait.has_write and is_last and len(replies) == 1
    if is_sole_pop:
        # The pop is the only write of its pipeline.
        session.writes.begin_pipeline()
    return bool(replies) and closes_connection(session, replies[-1], blocks=is_sole_pop)


def _replaced(output: bytes, reply: bytes) -> bytes:
    """Replace each reply. Pushes, and the replies to queued commands, stay."""
    return b"".join(each if each.startswith(b">") or each == b"+QUEUED\r\n" else reply for each in split_all_replies(output))


def must_reroute(reply: bytes) -> bool:
    """Return whether a reply says that the command reached a node which is not its primary, and had no effect."""
    return reply[:1] == b"-" and (reply.startswith(b"-MOVED ") or reply == _SLOT_LOST)


def may_block(entry: Command, request: list[bytes]) -> bool:
    """Return whether a request waits if there is no data."""
    return entry.blocks is not None and not (entry.blocks.optional and entry.blocks.seconds(request) is None)
