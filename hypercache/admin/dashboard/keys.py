"""The key browser's queries to a key's primary. They run there so that only a limited part of a value crosses a link."""

from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.admin.dashboard._limits import (
    DASHBOARD_PAGE_BYTES,
    DASHBOARD_PAGE_COUNT,
    DASHBOARD_STRING_BYTES,
    DASHBOARD_WHOLE_VALUE_MAX_BYTES,
)
from hypercache.admin.dashboard.display import display, display_json, display_name, whole_characters
from hypercache.errors import CommandError

if TYPE_CHECKING:
    from hypercache.admin.dashboard.commands import Request, UserCommands
    from hypercache.store import Keyspace

# The command that returns the length, and the names of the columns.
_TYPES: Final = {
    "string": ("STRLEN", ()),
    "list": ("LLEN", ("Index", "Element")),
    "set": ("SCARD", ("Member",)),
    "hash": ("HLEN", ("Field", "Value")),
    "zset": ("ZCARD", ("Member", "Score")),
    "stream": ("XLEN", ("ID", "Field", "Value")),
}
_NAME_COLUMNS: Final = ("Field", "Member")
# The types of the bundled plug-ins. A filter does not keep its items, so a command describes it.
_JSON: Final = "ReJSON-RL"
_FILTERS: Final = {"MBbloom--": b"BF.INFO", "MBbloomCF": b"CF.INFO"}


class KeyQueries:
    """Describes, reads and changes keys as a user."""

    def __init__(self, commands: UserCommands, keyspace: Keyspace) -> None:
        self._commands = commands
        self._keyspace = keyspace

    async def describe(self, user: str, store: str, keys: list[bytes]) -> list[dict[str, Any] | None]:
        """Return the type, TTL and memory of each key; None if it does not exist or the user may not access it."""
        replies = await self._commands.attempt(user, store, *((name, key) for key in keys for name in ("TYPE", "PTTL")))
        described: list[dict[str, Any] | None] = []
        for key, kind, ttl in zip(keys, replies[::2], replies[1::2], strict=True):
            if isinstance(kind, CommandError) and not str(kind).startswith("NOPERM"):
                raise kind
            if isinstance(kind, CommandError) or kind == b"none":
                described.append(None)
                continue
            size = None if self._commands.denial(user, b"MEMORY", b"USAGE", key, store=store) else self._memory_of(store, key)
            described.append({"type": kind.decode(), "ttl_ms": ttl if isinstance(ttl, int) else None, "bytes": size})
        return described

    async def read(self, user: str, store: str, key: bytes, cursor: str) -> dict[str, Any]:
        """Return a key's description and a page of its value. The cursor is empty for the first page, and null after the last."""
        self._commands.require(user, b"TYPE", key, store=store)
        (facts,) = await self.describe(user, store, [key])
        if facts is None:
            raise CommandError("ERR no such key")
        kind = facts["type"]
        if kind in _FILTERS and self._commands.exists(_FILTERS[kind]):
            (reply,) = await self._commands.run(user, store, (_FILTERS[kind], key))
            rows = [(name.decode(), "none" if value is None else str(value)) for name, value in _pairs(reply)]
            return facts | {"columns": ("Property", "Value"), "rows": rows, "cursor": None}
        if kind not in _TYPES:
            return facts | await self._read_whole(user, store, key, kind, _offset(cursor))
        length_command, columns = _TYPES[kind]
        (length,) = await self._commands.run(user, store, (length_command, key))
        facts["length"] = length
        if kind == "string":
            start = _offset(cursor)
            (part,) = await self._commands.run(user, store, ("GETRANGE", key, start, start + DASHBOARD_STRING_BYTES - 1))
            return facts | _text_page(part, start, length)
        element_bytes = (self._memory_of(store, key) or 0) // max(1, length)
        count = min(DASHBOARD_PAGE_COUNT, DASHBOARD_PAGE_BYTES // max(1, element_bytes))
        if not count:
            return facts | {"note": "The elements are too large to display.", "cursor": None}
        (reply,) = await self._commands.run(user, store, _page_request(kind, key, cursor, count))
        rows, next_cursor = _page(kind, reply, cursor, count, length)
        formats = [display_name if title in _NAME_COLUMNS else display for title in columns]
        texts = [[format_cell(cell) for format_cell, cell in zip(formats, row, strict=True)] for row in rows]
        return facts | {"columns": columns, "rows": texts, "cursor": next_cursor}

    async def _read_whole(self, user: str, store: str, key: bytes, kind: str, start: int) -> dict[str, Any]:
        """Return a page of a JSON document, or of the DUMP of another plug-in's value."""
        if (self._memory_of(store, key) or 0) > DASHBOARD_WHOLE_VALUE_MAX_BYTES:
            return {"note": "The value is too large to display.", "cursor": None}
        is_json = kind == _JSON and self._commands.exists(b"JSON.GET")
        (value,) = await self._commands.run(user, store, ("JSON.GET" if is_json else "DUMP", key))
        if value is None:
            raise CommandError("ERR no such key")
        if is_json and len(value) <= DASHBOARD_STRING_BYTES:
            value = msgspec.json.format(value)
        page = _text_page(value[start : start + DASHBOARD_STRING_BYTES], start, len(value), is_json=is_json)
        return page if is_json else page | {"caption": "This type belongs to a plug-in. The text is the reply to DUMP."}

    async def change(self, user: str, store: str, request: Request) -> bool:
        """Run a command that deletes a key or changes its TTL. Return whether it had an effect."""
        (count,) = await self._commands.run(user, store, request)
        return bool(count)

    def _memory_of(self, store: str, key: bytes) -> int | None:
        local = self._keyspace.named(store)
        return None if local is None else local.memory_of(key)


def _offset(cursor: str) -> int:
    if cursor and not (cursor.isascii() and cursor.isdigit()):
        raise CommandError("ERR invalid cursor")
    return int(cursor or 0)


def _text_page(part: bytes, start: int, length: int, *, is_json: bool = False) -> dict[str, Any]:
    """Return the page for the part of a value that begins at the offset ``start``. No character is split between two pages."""
    is_last = start + len(part) >= length
    if not is_last:
        part = whole_characters(part)
    text = display_json(part) if is_json else display(part, DASHBOARD_STRING_BYTES)
    return {"text": text, "cursor": None if is_last else str(start + len(part))}


def _page_request(kind: str, key: bytes, cursor: str, count: int) -> Request:
    if kind == "stream":
        return "XRANGE", key, f"({cursor}" if cursor else "-", "+", "COUNT", count
    start = _offset(cursor)
    if kind == "list":
        return "LRANGE", key, start, start + count - 1
    if kind == "zset":
        return "ZRANGE", key, start, start + count - 1, "WITHSCORES"
    return "HSCAN" if kind == "hash" else "SSCAN", key, start, "COUNT", count


def _page(kind: str, reply: Any, cursor: str, count: int, length: int) -> tuple[list[Any], str | None]:
    """Return the rows in the reply to `_page_request`, and the next cursor."""
    if kind == "stream":
        rows: list[Any] = [(entry_id, *pair) for entry_id, fields in reply for pair in _pairs(fields)]
        return rows, reply[-1][0].decode() if len(reply) == count else None
    if kind in ("hash", "set"):
        next_cursor, items = reply
        return _pairs(items) if kind == "hash" else list(zip(items)), None if next_cursor == b"0" else next_cursor.decode()
    start = _offset(cursor)
    rows = _pairs(reply) if kind == "zset" else [(b"%d" % index, each) for index, each in enumerate(reply, start)]
    return rows, str(start + count) if start + count < length else None


def _pairs(items: list[Any]) -> list[tuple[Any, Any]]:
    return list(zip(items[::2], items[1::2], strict=True))
