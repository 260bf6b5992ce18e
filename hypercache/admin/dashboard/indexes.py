"""The dashboard's list of search indexes. Search is a plug-in, so this module uses only its commands."""

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import ensureDeferred, gatherResults

from hypercache.admin.dashboard._limits import DASHBOARD_ROWS_MAX_COUNT
from hypercache.admin.dashboard.display import display, display_name
from hypercache.errors import CommandError
from hypercache.limits import MIB

if TYPE_CHECKING:
    from hypercache.admin.dashboard.commands import UserCommands

_LIST: Final = b"FT._LIST"


async def list_indexes(commands: UserCommands, user: str, known: set[str]) -> dict[str, Any]:
    """Return the indexes that a user may read, and the error of each store that could not list its own."""
    if not commands.exists(_LIST):
        raise CommandError("ERR the search plug-in is not loaded")
    stores = commands.stores_for(user, known, _LIST)
    found: list[tuple[str, bytes]] = []
    missing: dict[str, str] = {}

    async def add(store: str) -> None:
        try:
            (names,) = await commands.run(user, store, [_LIST])
            found.extend((store, name) for name in names)
        except CommandError as error:
            missing[store] = str(error)

    # Concurrently, because each command may wait: for a primary, or for the scan of a new index.
    await gatherResults([ensureDeferred(add(store)) for store in stores], consumeErrors=True)
    rows = [ensureDeferred(_row(commands, user, *each)) for each in sorted(found)[:DASHBOARD_ROWS_MAX_COUNT]]
    return {"rows": await gatherResults(rows, consumeErrors=True), "total": len(found), "missing": missing}


async def _row(commands: UserCommands, user: str, store: str, name: bytes) -> dict[str, Any]:
    row = {"id": f"{store} {name.hex()}", "store": store, "name": display_name(name)}
    try:
        commands.require(user, b"FT.INFO", name, store=store)
        (reply,) = await commands.run(user, store, ("FT.INFO", name))
    except CommandError as error:
        return row | {"error": display(str(error).encode(errors="replace"))}
    info = _fields(reply)
    definition = _fields(info[b"index_definition"])
    return row | {
        "key_type": display(definition[b"key_type"]),
        "prefixes": display(b", ".join(each + b"*" for each in definition[b"prefixes"])),
        "fields": display(b", ".join(b"%b %b" % (each[b"attribute"], each[b"type"]) for each in map(_fields, info[b"attributes"]))),
        "documents": int(info[b"num_docs"]),
        "failures": int(info[b"hash_indexing_failures"]),
        "bytes": round(float(info[b"total_index_memory_sz_mb"]) * MIB),
        "indexed": float(info[b"percent_indexed"]),
    }


def _fields(reply: list[Any]) -> dict[bytes, Any]:
    # The flags of an attribute follow its pairs.
    return dict(zip(reply[::2], reply[1::2], strict=False))
