"""The key browser's queries to a key's primary. They run there so that only a limited part of a value crosses a link."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.admin.dashboard._limits import DASHBOARD_PAGE_BYTES, DASHBOARD_PAGE_COUNT, DASHBOARD_STRING_BYTES
from hypercache.admin.dashboard.display import display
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
    "stream": ("XLEN", ("ID", "Fields")),
}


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
        if facts["type"] not in _TYPES:
            return facts | {"length": None, "note": "Values of this type cannot be displayed.", "cursor": None}
        length_command, columns = _TYPES[facts["type"]]
        (length,) = await self._commands.run(user, store, (length_command, key))
        facts["length"] = length
        if facts["type"] == "string":
            start = _offset(cursor)
            end = start + DASHBOARD_STRING_BYTES
            (part,) = await self._commands.run(user, store, ("GETRANGE", key, start, end - 1))
            return facts | {"text": display(part, DASHBOARD_STRING_BYTES), "cursor": str(end) if end < length else None}
        element_bytes = (self._memory_of(store, key) or 0) // max(1, length)
        count = min(DASHBOARD_PAGE_COUNT, DASHBOARD_PAGE_BYTES // max(1, element_bytes))
        if not count:
            return facts | {"note": "The elements are too large to display.", "cursor": None}
        (reply,) = await self._commands.run(user, store, _page_request(facts["type"], key, cursor, count))
        rows, next_cursor = _page(facts["type"], reply, cursor, count, length)
        return facts | {"columns": columns, "rows": [[display(cell) for cell in row] for row in rows], "cursor": next_cursor}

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
        rows = [(entry_id, b"\n".join(map(b": ".join, _pairs(fields)))) for entry_id, fields in reply]
        return rows, rows[-1][0].decode() if len(rows) == count else None
    if kind in ("hash", "set"):
        next_cursor, items = reply
        return _pairs(items) if kind == "hash" else list(zip(items)), None if next_cursor == b"0" else next_cursor.decode()
    start = _offset(cursor)
    rows = _pairs(reply) if kind == "zset" else [(b"%d" % index, each) for index, each in enumerate(reply, start)]
    return rows, str(start + count) if start + count < length else None


def _pairs(items: list[bytes]) -> list[tuple[bytes, bytes]]:
    return list(zip(items[::2], items[1::2], strict=True))
