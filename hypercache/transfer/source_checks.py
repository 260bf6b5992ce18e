"""Refuses a server that must not be the source of an import, before anything is written."""

from typing import TYPE_CHECKING

from hypercache.errors import TransferError
from hypercache.resp.external_replicas import REPLICATION_ID_PREFIX
from hypercache.transfer.connection import parse_info

if TYPE_CHECKING:
    from hypercache.transfer.connection import Connection


def check_source(source: Connection, target: Connection, *, follows: bool) -> None:
    """Raise TransferError for a single database, the target's own data, or a server that cannot be followed."""
    if source.database is not None:
        raise TransferError("all databases are imported; remove the database number from the source's URL")
    # Each change would be applied again and again.
    if source.shares("server", "run_id", target):
        raise TransferError(f"{source.name} and {target.name} are the same server; give the new cluster as --url")
    if source.shares("replication", "master_replid", target):
        raise TransferError(f"{source.name} and {target.name} replicate the same data; give the new cluster as --url")
    # Of a cluster's nodes, only the replica's gateway reports the same replication id.
    info = _info(source, "replication")
    if info.get("role") == "slave" and info.get("master_replid", "").startswith(REPLICATION_ID_PREFIX):
        raise TransferError(
            f"{source.name} is a replica of a HyperCache cluster; to import its data, send it REPLICAOF NO ONE first"
        )
    # Its replication stream lacks the types that Redis lacks, and its INFO does not count the commands of the other nodes.
    if follows and is_hypercache(source):
        advice = "stop the writers and import without it" if is_hypercache(target) else "check --from and --url for a swap"
        raise TransferError(f"{source.name} is HyperCache, which --follow cannot follow; {advice}")


def is_hypercache(server: Connection) -> bool:
    """Return whether a server is a node or a proxy of HyperCache."""
    return "hypercache_version" in _info(server, "server")


def _info(server: Connection, section: str) -> dict[str, str]:
    reply = server.attempt("INFO", section)
    return parse_info(reply) if isinstance(reply, bytes) else {}
