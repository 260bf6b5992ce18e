"""SENTINEL commands. Each node reports on the whole cluster; a proxy reports itself as a master without replicas."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.metadata.traits import ALLOW_PAUSED, DISCOVERY
from hypercache.resp.replies import array, bulk, described, null_array, simple, text
from hypercache.resp.sentinel import UNKNOWN_MASTER, Instance, Quorum, host_of
from hypercache.resp.sentinel_events import label
from hypercache.resp.table import command, container
from hypercache.resp.topology import StandaloneTopology, format_node_id, local_address

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from hypercache.resp.session import Session

_GROUP: Final = "cluster"
_FLAGS: Final = "noscript loading stale allow_busy"
NO_REPLICA: Final = "NOGOODSLAVE No suitable replica to promote"

# Not in the ACL category admin, unlike in Redis: applications use their own user to find the primary.
_command = partial(command, group=_GROUP, since="2.8.4", belongs="connection")
_by_name = partial(_command, arity=3, flags=_FLAGS, syntax="master-name")


def _name(session: Session, argument: bytes) -> str:
    """Decode a master name, and remember it for events."""
    name = argument.decode("utf-8", "surrogateescape")
    session.server.sentinel.remember(name)
    return name


def _own_instance(session: Session) -> Instance:
    """Return a proxy or a node without a cluster, at the address that it advertises or that the client connected to."""
    server = session.server
    return Instance(StandaloneTopology(server).own_id, *(server.sentinel.advertised() or local_address(session)))


def _primary(session: Session, name: str) -> Instance | None:
    sentinel = session.server.sentinel
    if (source := sentinel.source_for(session, sentinel.store_of(name))) is not None:
        return source if source.is_up else None
    primary = _own_instance(session) if sentinel.cluster is None else sentinel.cluster.primary(sentinel.store_of(name))
    return primary and primary.seen_by(session)


def _replicas(session: Session, name: str, primary: Instance | None) -> list[Instance]:
    sentinel = session.server.sentinel
    holders = [_own_instance(session)] if sentinel.cluster is None else sentinel.cluster.holders(sentinel.store_of(name))
    return [each.seen_by(session) for each in holders if primary is None or each.node_id != primary.node_id]


def _other_nodes(session: Session) -> list[Instance]:
    cluster = session.server.sentinel.cluster
    return [] if cluster is None else [each.seen_by(session) for each in cluster.nodes() if each.node_id != cluster.own_id]


def _quorum(session: Session) -> Quorum:
    cluster = session.server.sentinel.cluster
    return Quorum(1, 1) if cluster is None else cluster.quorum()


def _describe(session: Session, name: str, node: Instance, flags: Sequence[str], more: Mapping[str, str | int]) -> bytes:
    """Encode an instance. As in Sentinel, all values are strings."""
    fields = {
        "name": name,
        "ip": node.host,
        "port": node.port,
        "runid": format_node_id(node.node_id).decode(),
        "flags": ",".join(flags if node.is_up else ("s_down", *flags, "disconnected")),
        **more,
    }
    return described(session.resp, {field: text(str(value)) for field, value in fields.items()})


def _describe_master(session: Session, name: str) -> bytes:
    primary, cluster = _primary(session, name), session.server.sentinel.cluster
    more: dict[str, str | int] = {
        "role-reported": "master",
        "config-epoch": 0 if cluster is None else cluster.epoch,
        "num-slaves": len(_replicas(session, name, primary)),
        "num-other-sentinels": len(_other_nodes(session)),
        "quorum": _quorum(session).majority,
    }
    if primary is None:
        return _describe(session, name, UNKNOWN_MASTER, ("o_down", "master"), more)
    return _describe(session, name, primary, ("master",), more)


@_by_name(
    "sentinel|get-master-addr-by-name",
    summary="Returns the address of a store's primary.",
    complexity="O(N) for N members",
    traits={DISCOVERY},
)
def get_master_addr_by_name(session: Session, args: list[bytes]) -> bytes:
    """Reply with the host and port, or with nil, which makes the client ask the next node."""
    primary = _primary(session, _name(session, args[2]))
    return null_array(session.resp) if primary is None else array([text(primary.host), text(str(primary.port))])


@_by_name("sentinel|master", summary="Returns the state of a store's primary.", complexity="O(N) for N members", traits={DISCOVERY})
def master(session: Session, args: list[bytes]) -> bytes:
    name = _name(session, args[2])
    if _primary(session, name) is None:
        # Some clients ask the next node only after an error, not if the master is down.
        raise CommandError("NOQUORUM this node does not know the primary")
    return _describe_master(session, name)


@_command("sentinel|masters", 2, _FLAGS, "Returns the primaries of all stores.", complexity="O(N) for N stores", traits={DISCOVERY})
def masters(session: Session, args: list[bytes]) -> bytes:
    """List each store, and the default store again under each of its configured names: redis-py searches this list."""
    sentinel = session.server.sentinel
    return array([_describe_master(session, name) for name in dict.fromkeys((*sentinel.names, *sentinel.stores()))])


def _list_replicas(session: Session, args: list[bytes]) -> bytes | None:
    """Reply with the replicas, once they know that this client expects them to say so (`hypercache.resp.sentinel`)."""
    name, sentinel = _name(session, args[2]), session.server.sentinel
    source = sentinel.source_for(session, sentinel.store_of(name))
    primary = source or (None if sentinel.cluster is None else _primary(session, name))
    if primary is None:
        return array([])
    more: dict[str, str | int] = {"role-reported": "slave", "master-host": primary.host, "master-port": primary.port}
    # Replication is per key, so there is no stream offset.
    more |= {"slave-priority": 100, "slave-repl-offset": 0}
    reply = array(
        [
            _describe(session, label(each), each, ("slave",), more | {"master-link-status": "ok" if each.is_up else "err"})
            for each in _replicas(session, name, primary)
        ]
    )
    cluster, host, store = sentinel.cluster, host_of(session), sentinel.store_of(name)
    sentinel.refer(host, store, session.keyspace.now_ms)
    if cluster is None:
        return reply

    def notify(done: Callable[[bytes], None]) -> None:
        cluster.refer(session, host, store, partial(done, reply))

    session.later = notify
    return None


replicas = _by_name(
    "sentinel|replicas",
    flags=f"{_FLAGS} no_multi",
    summary="Returns a store's replicas.",
    since="5.0.0",
    complexity="O(N) for N members",
    traits={DISCOVERY},
)(_list_replicas)
slaves = _by_name(
    "sentinel|slaves",
    flags=f"{_FLAGS} no_multi",
    summary="Returns a store's replicas.",
    complexity="O(N) for N members",
    traits={DISCOVERY},
)(_list_replicas)


@_by_name("sentinel|sentinels", summary="Returns the other nodes.", complexity="O(N) for N members", traits={DISCOVERY})
def sentinels(session: Session, args: list[bytes]) -> bytes:
    """List the other nodes. Their names are their addresses, which older versions of go-redis connect to."""
    _name(session, args[2])
    return array([_describe(session, label(each), each, ("sentinel",), {}) for each in _other_nodes(session)])


@_command("sentinel|myid", 2, _FLAGS, "Returns the id of this node.", since="6.2.0", complexity="O(1)")
def myid(session: Session, args: list[bytes]) -> bytes:
    cluster = session.server.sentinel.cluster
    return bulk(format_node_id(_own_instance(session).node_id if cluster is None else cluster.own_id))


@_by_name(
    "sentinel|ckquorum",
    summary="Checks whether a majority of the voters is reachable.",
    complexity="O(N) for N members",
    traits={ALLOW_PAUSED},
)
def ckquorum(session: Session, args: list[bytes]) -> bytes:
    quorum = _quorum(session)
    if quorum.reachable < quorum.majority:
        raise CommandError(f"NOQUORUM {quorum.reachable} usable Sentinels. A failover needs {quorum.majority} of {quorum.voters}")
    if reason := session.server.sentinel.no_quorum_reason():
        raise CommandError(f"NOQUORUM this node is not usable: {reason}")
    return simple(b"OK %d usable Sentinels. Quorum and failover authorization can be reached" % quorum.reachable)


@_by_name(
    "sentinel|failover",
    flags=f"admin {_FLAGS} no_multi",
    summary="Makes another node a store's primary.",
    belongs="",
    complexity="One Raft commit; data moves in the background",
)
def failover(session: Session, args: list[bytes]) -> None:
    sentinel = session.server.sentinel
    if sentinel.cluster is None:
        raise CommandError(f"{NO_REPLICA}: a proxy is its own master; send this command to a node")
    session.later = partial(sentinel.cluster.fail_over, sentinel.store_of(_name(session, args[2])))


sentinel = container(
    "sentinel",
    "A container for Redis Sentinel commands.",
    (get_master_addr_by_name, master, masters, replicas, slaves, sentinels, myid, ckquorum, failover),
    flags=_FLAGS,
    group=_GROUP,
    since="2.8.4",
    usage=(
        "A <name> is a store; any other name means the default store.",
        "CKQUORUM <name>",
        "    Check whether this node reaches a majority of the voters and can serve.",
        "FAILOVER <name>",
        "    Make another node the primary, without losing writes.",
        "GET-MASTER-ADDR-BY-NAME <name>",
        "    Return the host and port of the primary.",
        "MASTER <name>",
        "    Return the state of the primary.",
        "MASTERS",
        "    Return the primaries of all stores.",
        "MYID",
        "    Return the id of this node.",
        "REPLICAS <name>",
        "    Return the other nodes that hold the store.",
        "SENTINELS <name>",
        "    Return the other nodes.",
    ),
    usage_since="6.2.0",
)
