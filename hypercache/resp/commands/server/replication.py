"""The commands with which Redis and Valkey servers follow a cluster: REPLCONF, PSYNC and SYNC. REPLICAOF is refused."""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.commands.cluster.shard_queries import reads_all_keys
from hypercache.resp.external_replicas import ExternalReplicas, Handshake
from hypercache.resp.metadata.traits import ALLOW_PAUSED, NO_MULTI, READS_ALL_STORES, SKIP_AUDIT
from hypercache.resp.replies import OK
from hypercache.resp.session import REPLY_OFF
from hypercache.resp.table import Command, command

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.resp.session import Session

_CAPABILITIES: Final = frozenset(("eof", "psync2", "rdb-channel-repl"))
"""Those that make a difference. Others are ignored."""

_HOST_MAX_BYTES: Final = 255
_HOST_BYTES: Final = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.:-_%"
_PORT_MAX: Final = 65535

_command = partial(command, group="server", complexity="O(1)")
_sync_command = partial(
    command,
    flags="admin noscript no_async_loading no_multi",
    summary="An internal command used in replication.",
    group="server",
    complexity="O(N) for N bytes in the cluster",
    reaches=reads_all_keys,
    traits={READS_ALL_STORES},
)


def _gateway(session: Session) -> ExternalReplicas:
    if session.server.cluster.external_replicas is None:
        raise CommandError("ERR a proxy serves no replicas; connect to the client port of a node")
    if session.clustered or session.hold_output is None:
        raise CommandError("ERR this port serves no replicas; connect to the node's client port (resp.listen)")
    return session.server.cluster.external_replicas


@_command(
    "replconf",
    -1,
    "admin noscript loading stale allow_busy",
    "An internal command for configuring the replication stream.",
    since="3.0.0",
    traits={ALLOW_PAUSED, NO_MULTI, SKIP_AUDIT},
)
def replconf(session: Session, args: list[bytes]) -> bytes:
    """Take a replica's options, or its acknowledgement, which gets no reply."""
    if not len(args) % 2:
        raise CommandError(SYNTAX_ERROR)
    gateway, handshake = _gateway(session), session.replica or Handshake()
    session.replica = handshake
    for name, value in zip(args[1::2], args[2::2], strict=True):
        option = name.lower()
        if option == b"ack":
            gateway.acknowledge(session, parse_int(value))
        if option in (b"ack", b"getack"):
            return b""
        _set_option(handshake, option, value)
    return OK


def _set_option(handshake: Handshake, option: bytes, value: bytes) -> None:
    if option == b"listening-port":
        if not 0 <= parse_int(value) <= _PORT_MAX:
            raise CommandError("ERR value is out of range")
        handshake.port = parse_int(value)
    elif option == b"ip-address":
        if len(value) > _HOST_MAX_BYTES or value.strip(_HOST_BYTES):
            raise CommandError("ERR REPLCONF ip-address is not a host name or an IP address")
        handshake.host = value.decode()
    elif option == b"capa":
        handshake.capabilities |= _CAPABILITIES & {value.decode(errors="replace").lower()}
    elif option == b"version":
        handshake.valkey_version = tuple(parse_int(each, "Unrecognized version") for each in value.split(b".", 2))
    elif option == b"rdb-only":
        handshake.is_snapshot_only = bool(parse_int(value))
    elif option == b"rdb-filter-only":
        if unknown := set(value.lower().split()) - {b"functions"}:
            raise CommandError(f"ERR Unsupported rdb-filter-only option: {min(unknown).decode(errors='replace')}")
        handshake.has_keys, handshake.has_functions = False, bool(value.split())
    else:
        raise CommandError(f"ERR Unrecognized REPLCONF option: {option.decode(errors='replace')}")


def _attach(session: Session, position: tuple[str, int] | None) -> bytes:
    gateway, handshake = _gateway(session), session.replica or Handshake()
    if handshake.is_attached:
        return b""
    if not (handshake.has_keys or handshake.is_snapshot_only):
        raise CommandError("ERR Filtered replica connections must be RDB-only")
    gateway.attach(session, handshake, position)
    session.replica, handshake.is_attached, session.reply_mode = handshake, True, REPLY_OFF
    return b""


@_sync_command("psync", -3, since="2.8.0", syntax="replicationid #offset")
def psync(session: Session, args: list[bytes]) -> bytes:
    """Continue the replication stream, or start with a full copy. The gateway replies."""
    if len(args) > 3:
        raise CommandError("ERR PSYNC FAILOVER is not supported; stop the writers, and send REPLICAOF NO ONE to the replica")
    return _attach(session, (args[1].decode(errors="replace"), parse_int(args[2])))


@_sync_command("sync", 1, since="1.0.0")
def sync(session: Session, args: list[bytes]) -> bytes:
    """Send a full copy, and then the replication stream."""
    return _attach(session, None)


def _refuses_to_follow(name: str, since: str) -> Command:
    flags, summary = "admin noscript no_async_loading stale", "Refused, because a node is never a replica of another server."

    @_command(name, 3, flags, summary, since=since, syntax="args=(host-port={host #port}|no-one={NO ONE})")
    def refuse(session: Session, args: list[bytes]) -> bytes:
        raise CommandError(f"ERR {name.upper()} is not supported; to follow another server, run hypercache import --follow")

    return refuse


replicaof = _refuses_to_follow("replicaof", "5.0.0")
slaveof = _refuses_to_follow("slaveof", "1.0.0")


def replica_fields(session: Session) -> dict[str, Any]:
    """Return the fields of INFO's replication section about external replicas."""
    gateway = session.server.cluster.external_replicas
    if gateway is None:
        return {}
    fields = _numbered_lines("external_replica", gateway.reports())
    if (position := gateway.position()) is not None:
        fields |= {"master_replid": position[0], "master_repl_offset": position[1], "repl_backlog_active": 1}
    return fields


def remote_fields(session: Session) -> dict[str, Any]:
    """Return the fields of INFO's replication section about standby clusters. A reason is free text, which a line cannot hold."""
    remotes = session.server.cluster.remotes
    return {} if remotes is None else _numbered_lines("remote_store", remotes.reports(), omitted=("reason", "blocked"))


def _numbered_lines(field: str, reports: Iterable[msgspec.Struct], omitted: tuple[str, ...] = ()) -> dict[str, Any]:
    rows = map(msgspec.structs.asdict, reports)
    lines = [",".join(f"{name}={value}" for name, value in row.items() if name not in omitted) for row in rows]
    return {f"{field}s": len(lines), **{f"{field}{i}": line for i, line in enumerate(lines)}}
