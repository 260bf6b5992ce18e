"""The `Blocks.undo` functions: they put back what a blocking command has taken for a client that has since disconnected."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.resp.commands.streams.ids import id_text, parse_id
from hypercache.resp.replies import ZERO
from hypercache.resp.reply_scanner import elements, text_of
from hypercache.values import type_name_of
from hypercache.values.streams import UNKNOWN, id_before

if TYPE_CHECKING:
    from collections.abc import Collection

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.table import Undo

_NOT_CLAIMED: Final[tuple[list[bytes], ...]] = ([], [ZERO, ZERO])
"""What follows the fields of a new entry in a reply: nothing or, with CLAIM, its idle time and earlier deliveries."""


def undo_list_pop(reply: bytes, *, left: bool) -> Undo:
    """Undo BLPOP, BRPOP or BLMPOP."""
    key, popped = elements(reply)
    members = elements(popped) if popped.startswith(b"*") else [popped]
    return [[b"LPUSH" if left else b"RPUSH", text_of(key), *map(text_of, reversed(members))]], []


def undo_list_move(store: StoreLike, request: list[bytes], reply: bytes, *, from_left: bool, to_left: bool) -> Undo:
    """Undo BLMOVE or BRPOPLPUSH, unless another client has taken the element from the destination."""
    source, target, element = request[1], request[2], text_of(reply)
    value = store.peek(target)
    if value is None or type_name_of(value) != "list" or element not in value:
        return [], []
    other = store.peek(source)
    if other is not None and type_name_of(other) != "list":
        return [], []
    return [[b"LREM", target, b"1" if to_left else b"-1", element], [b"LPUSH" if from_left else b"RPUSH", source, element]], [
        target
    ]


def undo_sorted_set_pop(store: StoreLike, request: list[bytes], reply: bytes) -> Undo:
    """Undo BZPOPMIN, BZPOPMAX or BZMPOP. A member that has been added again keeps its new score."""
    key, *popped = elements(reply)
    pairs = map(elements, elements(popped[0])) if len(popped) == 1 else [popped]
    arguments = [each for member, score in pairs for each in (_score_of(score), text_of(member))]
    return [[b"ZADD", text_of(key), b"NX", *arguments]], []


def _score_of(reply: bytes) -> bytes:
    return reply[1:-2] if reply.startswith(b",") else text_of(reply)


def undo_group_read(store: StoreLike, name: bytes, consumer: bytes | None, keys: Collection[bytes], reply: bytes) -> Undo:
    """Undo the delivery of new entries by XREADGROUP, for the ``keys`` that it has read with ``>``. ``consumer`` is None for NOACK.

    The entries stay as they are if later ones have been delivered, or if one has been delivered again or acknowledged.
    """
    requests, read_keys = [], []
    for key, entries in _streams_in(reply):
        value: Any = store.peek(key) if key in keys else None
        group = value.groups.get(name) if value is not None and type_name_of(value) == "stream" else None
        if group is None:
            continue
        new = [parse_id(text_of(each[0])) for each in map(elements, elements(entries)) if each[2:] in _NOT_CLAIMED]
        deliveries = {pending and (pending.consumer, pending.count) for pending in map(group.pending.get, new)}
        is_untouched = deliveries == {None if consumer is None else (consumer, 1)}
        if is_untouched and new[-1] == group.last_id and (before := id_before(new[0])) is not None:
            read = UNKNOWN if group.entries_read == UNKNOWN else max(0, group.entries_read - len(new))
            requests.append([b"XACK", key, name, *map(id_text, new)])
            requests.append([b"XGROUP", b"SETID", key, name, id_text(before), b"ENTRIESREAD", b"%d" % read])
            read_keys.append(key)
    return requests, read_keys


def _streams_in(reply: bytes) -> list[tuple[bytes, bytes]]:
    """Return the keys and the encoded entries of a reply to XREADGROUP."""
    if reply.startswith(b"*"):
        return [(text_of(key), entries) for key, entries in map(elements, elements(reply))]
    head, _, body = reply.partition(b"\r\n")
    flat = elements(b"*%d\r\n%b" % (2 * int(head[1:]), body))
    return list(zip(map(text_of, flat[::2]), flat[1::2], strict=True))
