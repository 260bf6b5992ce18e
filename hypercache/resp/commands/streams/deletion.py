"""XDELEX and XACKDEL: delete stream entries, with a choice of what happens if consumer groups still refer to them."""

from itertools import compress
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.commands.streams.entries import POLICY_SYNTAX, REFERENCE_POLICIES, stream_command
from hypercache.resp.commands.streams.ids import id_text, parse_id
from hypercache.resp.commands.streams.writes import changed_quietly
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import array, integer
from hypercache.resp.typed import own
from hypercache.values.streams import Id, Stream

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


def _delete(session: Session, key: bytes, value: Stream, policy: bytes, entries: list[Id]) -> list[bytes]:
    """Delete entries, and return a status for each. The delta is an XDEL if possible, which every Redis replica can repeat."""
    replies, dropped = [], False
    for entry in entries:
        if policy == b"ACKED" and value.is_referenced(entry):
            replies.append(_STILL_REFERENCED)
            continue
        if policy == b"DELREF":
            dropped |= value.drop_references(entry)
        replies.append(_DELETED if value.delete(entry) else _NOT_FOUND)
    deleted = [id_text(entry) for entry, reply in zip(entries, replies, strict=True) if reply == _DELETED]
    if dropped:
        delta = [b"xdelex", key, policy, b"ids", b"%d" % len(entries), *map(id_text, entries)]
        changed_quietly(session, key, value, "xdel" if deleted else "", delta)
    elif deleted:
        changed_quietly(session, key, value, "xdel", [b"xdel", key, *deleted])
    return replies


@stream_command(
    "xdelex",
    -5,
    "write fast",
    "Deletes messages from a stream, with a choice of what happens to those that consumer groups refer to.",
    since="8.2.0",
    access="RW delete",
    syntax=f"&key {_SYNTAX}",
    complexity="O(N * G) for N IDs and G consumer groups",
)
def xdelex(session: Session, args: list[bytes]) -> bytes:
    """Delete entries and reply with a status for each: ``XDELEX key [KEEPREF|DELREF|ACKED] IDS numids id …``."""
    value = own(session, args[1], Stream)
    policy, ids = _parse(args, 2)
    if value is None:
        return array([_NOT_FOUND] * len(ids))
    return array(_delete(session, args[1], value, policy, [parse_id(each) for each in ids]))


@stream_command(
    "xackdel",
    -6,
    "write fast",
    "Acknowledges messages for a consumer group, and deletes them from the stream.",
    since="8.2.0",
    access="RW update delete",
    syntax=f"&key group {_SYNTAX}",
    complexity="O(N * G) for N IDs and G consumer groups",
)
def xackdel(session: Session, args: list[bytes]) -> bytes:
    """Acknowledge and delete pending entries: ``XACKDEL key group [KEEPREF|DELREF|ACKED] IDS numids id …``."""
    value = own(session, args[1], Stream)
    if value is None:
        notify(session, "m", "keymiss", args[1])
    policy, ids = _parse(args, 3)
    group = None if value is None else value.groups.get(args[2])
    if value is None or group is None:
        return array([_NOT_FOUND] * len(ids))
    entries = [parse_id(each) for each in ids]
    was_pending = [group.settle(entry) for entry in entries]
    acked = list(compress(entries, was_pending))
    if acked:
        changed_quietly(session, args[1], value, "", [b"xack", args[1], args[2], *map(id_text, acked)])
    # An acknowledged entry counts as deleted even if it was gone already.
    statuses = (_DELETED if each == _NOT_FOUND else each for each in _delete(session, args[1], value, policy, acked))
    return array([next(statuses) if each else _NOT_FOUND for each in was_pending])
