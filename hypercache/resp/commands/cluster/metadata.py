"""HYPERCACHE.METADATA: read and change the cluster metadata of store plug-ins, for backups and repairs."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.execution.call import explain
from hypercache.resp.execution.read_only import require_writable_name
from hypercache.resp.lua.eval import forward_from_proxy
from hypercache.resp.replies import OK, ONE, ZERO, array, bulks, error
from hypercache.resp.table import Command, command, container

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.contracts import Metadata
    from hypercache.resp.session import Session

_GROUP: Final = "server"
_ADMIN: Final = "admin noscript loading stale"
_CONFLICT: Final = "TRYAGAIN the entry was changed at the same time"

_command = partial(command, group=_GROUP, since="7.0.0")


def _metadata(session: Session) -> Metadata:
    metadata = session.server.cluster.metadata
    if metadata is None:
        raise CommandError("ERR this node is not in the Raft group, which stores the metadata")
    return metadata


def _owner(session: Session, args: list[bytes]) -> tuple[str, str]:
    """Return the store and the plug-in that a request names. The store may be given as a database number."""
    store, plugin = (each.decode("utf-8", "replace") for each in args[2:4])
    if args[2].isdigit():
        selected = session.keyspace.by_index(int(args[2][:20]))
        if selected is None:
            raise CommandError("ERR DB index is out of range")
        store = selected.name
    return store, plugin


def _change(session: Session, entry: Command, args: list[bytes], value: bytes | None) -> None:
    metadata, (store, plugin), name = _metadata(session), _owner(session, args), args[4]
    require_writable_name(session, store)
    expected = metadata.entries(store, plugin).get(name)
    reply = OK if value is not None else ZERO if expected is None else ONE

    def start(done: Callable[[bytes], None]) -> None:
        metadata.compare_and_set(store, plugin, name, expected, value).addCallbacks(
            lambda is_set: reply if is_set else error(_CONFLICT), lambda failure: explain(session, entry, failure.value)
        ).addCallback(done)

    session.later = start


@_command("hypercache.metadata|list", 2, _ADMIN, "Lists the metadata of store plug-ins.", complexity="O(N) for N bytes of metadata")
@forward_from_proxy
def list_(session: Session, args: list[bytes]) -> bytes:
    """Reply with the store, plug-in, name and value of each entry."""
    metadata = _metadata(session)
    return array(
        [
            bulks([store.encode(), plugin.encode(), name, value])
            for store, plugin in metadata.owners()
            for name, value in metadata.entries(store, plugin).items()
        ]
    )


@_command("hypercache.metadata|set", 6, _ADMIN, "Sets a metadata entry of a store plug-in.", complexity="One Raft commit")
@forward_from_proxy
def set_(session: Session, args: list[bytes]) -> None:
    """Set an entry: ``SET store plug-in name value``."""
    _change(session, set_, args, args[5])


@_command("hypercache.metadata|del", 5, _ADMIN, "Deletes a metadata entry of a store plug-in.", complexity="One Raft commit")
@forward_from_proxy
def delete(session: Session, args: list[bytes]) -> None:
    """Delete an entry, and reply with whether it existed: ``DEL store plug-in name``."""
    _change(session, delete, args, None)


metadata = container(
    "hypercache.metadata",
    "A container for commands about the metadata of store plug-ins.",
    (list_, set_, delete),
    flags=_ADMIN,
    group=_GROUP,
    since="7.0.0",
    cluster_wide=True,
    usage=(
        "LIST",
        "    Return the store, plug-in, name and value of each entry.",
        "SET <store> <plug-in> <name> <value>",
        "    Set an entry on every member. The plug-in does not validate it first.",
        "DEL <store> <plug-in> <name>",
        "    Delete an entry on every member, even if the plug-in is not installed.",
    ),
)
