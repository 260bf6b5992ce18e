"""The share queries for cursors.

The primary of a slot that the cursor's number selects keeps it, and every read asks all primaries. So any node, proxy or worker can
continue a cursor. A share query may run twice, so each of these has the same effect if it is repeated.
"""

from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.commands import Shares, key_slot, owned_slots, share_query
from hypercache.search.aggregation.workspace import Cursor, Progress, Workspace
from hypercache.search.shard_queries import encode_answer, permitted_indexer

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.commands import Session


class Address(msgspec.Struct):
    """A cursor, and who uses it. ``permitted`` is as in `Request`."""

    index: bytes
    number: int
    user: str
    permitted: tuple[bytes, ...] | None


class Page(msgspec.Struct):
    """A copy of a cursor with only its next rows."""

    cursor: Cursor
    remaining: int  # the rows after these


def ask(query: Any, address: Address, argument: object, join: Callable[[list[bytes]], Any]) -> Shares:
    """Return the round that sends one of this module's queries."""
    return Shares(query, [msgspec.msgpack.encode(address), msgspec.msgpack.encode(argument)], join)


def _workspace(session: Session, argument: bytes) -> tuple[Workspace, Address]:
    address = msgspec.msgpack.decode(argument, type=Address)
    return permitted_indexer(session, address.index, address.permitted).workspace, address


@share_query("ft.cursor-open")
def open_cursor(session: Session, arguments: list[bytes]) -> bytes:
    """Take an `Address` and a `Cursor`. One primary keeps it."""
    (workspace, address), owned = _workspace(session, arguments[0]), owned_slots(session)
    if owned is None or owned[key_slot(b"%d" % address.number)]:
        workspace.add(address.number, msgspec.msgpack.decode(arguments[1], type=Cursor))
    else:
        workspace.remove(address.number)  # the slot may have moved since the first attempt
    return encode_answer(None)


@share_query("ft.cursor-append")
def append_to_cursor(session: Session, arguments: list[bytes]) -> bytes:
    """Take an `Address`, and a position with the rows from there on. Answer whether this node has the cursor."""
    workspace, address = _workspace(session, arguments[0])
    cursor = workspace.find(address.number, address.user)
    if cursor is not None:
        position, rows = msgspec.msgpack.decode(arguments[1], type=tuple[int, list[bytes]])
        if position == len(cursor.rows):
            workspace.append(address.number, rows)
    return encode_answer(cursor is not None)


@share_query("ft.cursor-read")
def read_cursor(session: Session, arguments: list[bytes]) -> bytes:
    """Answer an `Address` and a count, or 0 for that of the cursor, with a `Page` or None."""
    workspace, address = _workspace(session, arguments[0])
    cursor = workspace.find(address.number, address.user)
    if cursor is None:
        return encode_answer(None)
    count = msgspec.msgpack.decode(arguments[1], type=int) or cursor.read_count
    return encode_answer(Page(msgspec.structs.replace(cursor, rows=cursor.rows[:count]), max(len(cursor.rows) - count, 0)))


@share_query("ft.cursor-advance")
def advance_cursor(session: Session, arguments: list[bytes]) -> bytes:
    """Take an `Address` and a `Progress`. Answer whether this node has applied it."""
    workspace, address = _workspace(session, arguments[0])
    return encode_answer(workspace.advance(address.number, address.user, msgspec.msgpack.decode(arguments[1], type=Progress)))
