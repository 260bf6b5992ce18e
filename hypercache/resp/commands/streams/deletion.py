"""XDELEX and XACKDEL: delete stream entries, with a choice of what happens if consumer groups still refer to them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.commands.streams.entries import POLICY_SYNTAX, REFERENCE_POLICIES, stream_command
from hypercache.resp.commands.streams.ids import parse_id
from hypercache.resp.commands.streams.writes import changed_quietly
from hypercache.resp.replies import array, integer
from hypercache.resp.typed import own
from hypercache.values.streams import Stream

if TYPE_CHECKING:
    from hypercache.resp.session import Session

_NOT_FOUND: Final = integer(-1)
_DELETED: Final = integer(1)
_STILL_REFERENCED: Final = integer(2)
_BAD_COUNT: Final = "Number of IDs must be a positive integer"
_SYNTAX: Final = f"{POLICY_SYNTAX} IDS:ids={{#numids id...}}"


def _parse(args: list[bytes], at: int) -> tuple[bytes, list[bytes]]:
    """Parse ``[KEEPREF|DELREF|ACKED] IDS numids id …``, in either order. Return the policy (or empty) and the unparsed IDs."""
    policy = b""
    ids: list[bytes] = []
    while at < len(args):
        option = args[at].upper()
        if option in REFERENCE_POLICIES and not policy:
            policy = option
            at += 1
        elif option == b"IDS" and at + 1 < len(args):
            count = parse_int(args[at + 1], _BAD_COUNT)
            if count < 1:
                raise CommandError(f"ERR {_BAD_COUNT}")
            ids = args[at + 2 : at + 2 + count]
            if len(ids) < count:
                raise CommandError("ERR The `numids` parameter must match the number of arguments")
            at += 2 + count
        else:
            raise CommandError(SYNTAX_ERROR)
    if not ids:
        raise CommandError("ERR IDS option is required")
    return policy, ids


@stream_command(
    "xdelex",
    -5,
    "write fast",
    "Deletes messages from a stream, with a choice of what happens to those that consumer groups refer to.",
    since="8.2.0",
    access="RW delete",
    wants=lambda request: "STREAM_REFERENCES",
    syntax=f"&key {_SYNTAX}",
    complexity="O(N * G) for N IDs and G consumer groups",
)
def xdelex(session: Session, args: list[bytes]) -> bytes:
    """Delete entries and reply with a status for each: ``XDELEX key [KEEPREF|DELREF|ACKED] IDS numids id …``."""
    value = own(session, args[1], Stream)
    policy, ids = _parse(args, 2)
    if value is None:
        return array([_NOT_FOUND] * len(ids))
    replies, dropped = [], False
    for entry in [parse_id(each) for each in ids]:
        if policy == b"ACKED" and value.is_referenced(entry):
            replies.append(_STILL_REFERENCED)
            continue
        if policy == b"DELREF":
            dropped |= value.drop_references(entry)
        replies.append(_DELETED if value.delete(entry) else _NOT_FOUND)
    if dropped or _DELETED in replies:
        changed_quietly(session, args[1], value, "xdel" if _DELETED in replies else "", args)
    return array(replies)


@stream_command(
    "xackdel",
    -6,
    "write fast",
    "Acknowledges messages for a consumer group, and deletes them from the stream.",
    since="8.2.0",
    access="RW update delete",
    wants=lambda request: "STREAM_REFERENCES",
    syntax=f"&key group {_SYNTAX}",
    complexity="O(N * G) for N IDs and G consumer groups",
)
def xackdel(session: Session, args: list[bytes]) -> bytes:
    """Acknowledge and delete pending entries: ``XACKDEL key group [KEEPREF|DELREF|ACKED] IDS numids id …``."""
    value = own(session, args[1], Stream)
    policy, ids = _parse(args, 3)
    group = None if value is None else value.groups.get(args[2])
    if value is None or group is None:
        return array([_NOT_FOUND] * len(ids))
    replies, length = [], len(value)
    for entry in [parse_id(each) for each in ids]:
        if not group.settle(entry):
            replies.append(_NOT_FOUND)
        elif policy == b"ACKED" and value.is_referenced(entry):
            replies.append(_STILL_REFERENCED)
        else:
            if policy == b"DELREF":
                value.drop_references(entry)
            value.delete(entry)
            replies.append(_DELETED)
    if replies.count(_NOT_FOUND) < len(replies):
        changed_quietly(session, args[1], value, "xdel" if len(value) < length else "", args)
    return array(replies)
