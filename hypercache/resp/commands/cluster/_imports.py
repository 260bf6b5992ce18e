"""HYPERCACHE.IMPORT: the cluster's records of imports, which keep it from erasing the servers that it has imported."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp._limits import IMPORT_RECORD_MAX_BYTES
from hypercache.resp.table import command, container

if TYPE_CHECKING:
    from hypercache.resp.session import Session

_ADMIN: Final = "admin noscript loading stale"

_command = partial(command, group="server", since="7.0.0", complexity="One Raft commit")


def _commit(session: Session, args: list[bytes], record: bytes | None) -> None:
    server = session.server
    if server.cluster.record_import is not None:
        session.later = partial(server.cluster.record_import, record)
    elif server.router is not None and server.router.relays and (entry := server.table.resolve(args)) is not None:
        session.later = partial(server.router.run_on_any, session, entry, args)
    else:
        raise CommandError("ERR this node is not in the Raft group, which records the imports")


@_command("hypercache.import|record", 3, _ADMIN, "Records how much of a server has been imported.", syntax="json")
def record(session: Session, args: list[bytes]) -> None:
    """Replace the record of a source."""
    if len(args[2]) > IMPORT_RECORD_MAX_BYTES:
        raise CommandError(f"ERR the record of an import has at most {IMPORT_RECORD_MAX_BYTES} bytes")
    _commit(session, args, args[2])


@_command("hypercache.import|forget", 2, _ADMIN, "Lets a server follow the cluster, even if that erases its data.")
def forget(session: Session, args: list[bytes]) -> None:
    """Delete all records."""
    _commit(session, args, None)


imports = container(
    "hypercache.import",
    "A container for commands about imported servers.",
    (record, forget),
    flags=_ADMIN,
    group="server",
    since="7.0.0",
    cluster_wide=True,
    usage=(
        "FORGET",
        "    Forget all imports. A server can then follow the cluster, even if it has data that the cluster lacks.",
        "RECORD <json>",
        "    Record how much of a server has been imported. hypercache import sends this.",
    ),
)
