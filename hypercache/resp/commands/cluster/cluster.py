"""CLUSTER commands for cluster-aware clients, HYPERCACHE.CLUSTER, and READONLY, READWRITE and ASKING.

Only the Redis Cluster port serves CLUSTER: many libraries become cluster clients if it succeeds. HYPERCACHE.CLUSTER gives our own
clients and tools the same topology at any port.

Redis Cluster clients expect a node to have one role. In a sharded store every node is the primary of some slots and a replica of
others, so each appears as a master with its slots. An unsharded store has one master, and its replicas are listed: many clients
know no other nodes than these, and need one of them to find the next primary.
"""

from functools import partial, wraps
from inspect import unwrap
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from hypercache.errors import CommandError
from hypercache.resp.arguments import parse_int
from hypercache.resp.metadata.traits import READS_STORE
from hypercache.resp.replies import OK, ZERO, array, bulk, bulks, described, integer, mapping, text, verbatim
from hypercache.resp.table import Command, CommandFunction, command, container
from hypercache.resp.topology import (
    StandaloneTopology,
    Topology,
    TopologyNode,
    format_node_id,
    local_address,
    node_of,
    reached_host,
    slot_ranges,
)
from hypercache.slots import SLOTS, slot_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.session import Session

_GROUP: Final = "cluster"
_FLAGS: Final = "stale"
_ADMIN: Final = "admin stale"


def _topology(session: Session) -> Topology:
    return (session.server.cluster.topology or StandaloneTopology(session.server)).of(session.store.name)


def _cached_reply(session: Session, topology: Topology, name: str, build: Callable[[Session, Topology], bytes]) -> bytes:
    """Return a reply that is cached per topology and interface, because encoding thousands of ranges takes milliseconds."""
    cache, key = topology.reply_cache, (f"{name} {local_address(session)[0]}", session.resp)
    reply = cache.get(key)
    if reply is None:
        reply = cache[key] = build(session, topology)
    return reply


def _nodes(session: Session, topology: Topology) -> list[TopologyNode]:
    """Return the nodes, with the hosts at which a client reaches them."""
    return [replace(node, host=reached_host(session, node.host)) for node in topology.nodes()]


# Slot ownership


def _reachable(session: Session, topology: Topology) -> dict[int, TopologyNode]:
    """Return the nodes with a known address, by ID. This node is always included, since the client is connected to it."""
    return {node.node_id: node for node in _nodes(session, topology) if node.is_self or (node.host and node.port)}


def _by_shard(session: Session, topology: Topology) -> dict[int, list[TopologyNode]]:
    """Return the reachable masters, each followed by its replicas."""
    reachable = _reachable(session, topology)
    shards = {node_id: [node] for node_id, node in reachable.items() if node.replica_of not in reachable}
    for node in reachable.values():
        if node.replica_of in shards:
            shards[node.replica_of].append(node)
    return shards


def _slots(session: Session, topology: Topology) -> bytes:
    resp = session.resp
    encoded = {
        primary: [
            array([text(each.host), integer(each.port), bulk(format_node_id(each.node_id)), mapping(resp, [])]) for each in shard
        ]
        for primary, shard in _by_shard(session, topology).items()
    }
    return array(
        [
            array([integer(first), integer(last), *encoded[primary]])
            for first, last, primary in slot_ranges(topology.primaries)
            if primary in encoded
        ]
    )


_declare = partial(command, group=_GROUP, since="3.0.0")


def _require_cluster_port(session: Session) -> None:
    script = session.server.scripting.running if session.scripted else None
    if not (session if script is None else script.caller).clustered:
        raise CommandError("ERR This instance has cluster support disabled")


def _command(name: str, arity: int, flags: str, summary: str, **more: Any) -> Callable[[CommandFunction], Command]:
    """Declare a CLUSTER subcommand. At the plain port, it fails as in a standalone Redis."""

    def declare(function: CommandFunction) -> Command:
        @wraps(function)
        def run(session: Session, args: list[bytes]) -> bytes | None:
            _require_cluster_port(session)
            return function(session, args)

        return _declare(name, arity, flags, summary, **more)(run)

    return declare


@_command(
    "cluster|slots",
    2,
    _FLAGS,
    "Returns the mapping of slots to nodes.",
    tips="nondeterministic_output",
    complexity="O(N + S) for N members and S slots",
)
def slots(session: Session, args: list[bytes]) -> bytes:
    return _cached_reply(session, _topology(session), "slots", _slots)


def _by_primary(topology: Topology) -> dict[int, list[tuple[int, int]]]:
    ranges: dict[int, list[tuple[int, int]]] = {}
    for first, last, primary in slot_ranges(topology.primaries):
        ranges.setdefault(primary, []).append((first, last))
    return ranges


def _shards(session: Session, topology: Topology) -> bytes:
    resp, ranges = session.resp, _by_primary(topology)
    shards = []
    for primary, shard in _by_shard(session, topology).items():
        bounds = [integer(slot) for bound in ranges.get(primary, ()) for slot in bound]
        members = [described(resp, _details(node, "master" if node.node_id == primary else "replica")) for node in shard]
        shards.append(described(resp, {"slots": array(bounds), "nodes": array(members)}))
    return array(shards)


def _details(node: TopologyNode, role: str) -> dict[str, int | str | bytes]:
    return {
        "id": bulk(format_node_id(node.node_id)),
        "port": node.port,
        "ip": node.host,
        "endpoint": node.host,
        "role": role,
        "replication-offset": 0,
        "health": "fail" if node.is_down else "online",
    }


@_command(
    "cluster|shards",
    2,
    _FLAGS,
    "Returns the mapping of slots to shards.",
    since="7.0.0",
    tips="nondeterministic_output",
    complexity="O(N + S) for N members and S slots",
)
def shards(session: Session, args: list[bytes]) -> bytes:
    """Reply with every master, its slots and its replicas."""
    return _cached_reply(session, _topology(session), "shards", _shards)


def _ranges_of(topology: Topology, node_id: int) -> str:
    """Format a node's slots for CLUSTER NODES. Cached per topology, unlike the rest of the line, which depends on the link."""
    cache = topology.reply_cache
    if ("ranges", node_id) not in cache:
        ranges = _by_primary(topology)
        for each in {node_id, *ranges}:
            words = [b" %d-%d" % (first, last) if last > first else b" %d" % first for first, last in ranges.get(each, ())]
            cache["ranges", each] = b"".join(words)
    return cache["ranges", node_id].decode()


def _line(node: TopologyNode, version: int, ranges: str) -> str:
    """Return a node's line of CLUSTER NODES."""
    flags = ["myself"] if node.is_self else []
    flags.append("slave" if node.replica_of else "master")
    if node.is_down:
        flags.append("fail")
    elif node.is_suspected:
        flags.append("fail?")
    if not node.is_self and not (node.host and node.port):
        flags.append("noaddr")
    address = f"{node.host}:{node.port}@{node.cluster_port}"
    state = "connected" if node.is_linked else "disconnected"
    master = format_node_id(node.replica_of).decode() if node.replica_of else "-"
    return f"{format_node_id(node.node_id).decode()} {address} {','.join(flags)} {master} 0 0 {version} {state}{ranges}"


@_command(
    "cluster|nodes",
    2,
    _FLAGS,
    "Returns the nodes as lines of text.",
    tips="nondeterministic_output",
    complexity="O(N + S) for N members and S slots",
)
def nodes(session: Session, args: list[bytes]) -> bytes:
    """Reply with one line per node, including its primary slots."""
    topology = _topology(session)
    lines = [_line(node, topology.version, _ranges_of(topology, node.node_id)) for node in _nodes(session, topology)]
    return verbatim(session.resp, "".join(f"{line}\n" for line in lines))


def _info(resp: int, topology: Topology) -> bytes:
    primaries = topology.primaries
    served = SLOTS - primaries.count(0)
    fields = {
        "cluster_state": "ok" if served == SLOTS else "fail",
        "cluster_slots_assigned": SLOTS,
        "cluster_slots_ok": served,
        "cluster_slots_pfail": 0,
        "cluster_slots_fail": SLOTS - served,
        "cluster_known_nodes": len(topology.nodes()),
        "cluster_size": len(set(primaries) - {0}),
        "cluster_current_epoch": topology.version,
        "cluster_my_epoch": topology.version,
    }
    return verbatim(resp, "".join(f"{name}:{value}\r\n" for name, value in fields.items()))


@_command(
    "cluster|info",
    2,
    _FLAGS,
    "Returns information about the cluster.",
    tips="nondeterministic_output",
    complexity="O(N + S) for N members and S slots",
)
def info(session: Session, args: list[bytes]) -> bytes:
    """Reply with slot and node counts. The epoch fields contain the ring version."""
    return _info(session.resp, _topology(session))


# Nodes


@_command("cluster|myid", 2, _FLAGS, "Returns the id of this node.", complexity="O(1)")
def myid(session: Session, args: list[bytes]) -> bytes:
    """Reply with this node's ID as 40 hexadecimal digits."""
    return bulk(format_node_id(_topology(session).own_id))


@_command("cluster|myshardid", 2, _FLAGS, "Returns the id of this node's shard.", since="7.2.0", complexity="O(1)")
def myshardid(session: Session, args: list[bytes]) -> bytes:
    """Reply with the ID of this node's master, or with its own."""
    own = next(node for node in _topology(session).nodes() if node.is_self)
    return bulk(format_node_id(own.replica_of or own.node_id))


@_command(
    "cluster|links",
    2,
    _FLAGS,
    "Returns the links between nodes.",
    since="7.0.0",
    tips="nondeterministic_output",
    complexity="O(N) for N members",
)
def links(session: Session, args: list[bytes]) -> bytes:
    """Reply with the links to other nodes: one bidirectional link per peer."""
    return array(
        [
            described(
                session.resp,
                {
                    "direction": "to" if link.dialled else "from",
                    "node": bulk(format_node_id(link.node_id)),
                    "create-time": 0,
                    "events": "rw" if link.waiting_bytes else "r",
                    "send-buffer-allocated": link.waiting_bytes,
                    "send-buffer-used": link.waiting_bytes,
                },
            )
            for link in _topology(session).links()
        ]
    )


def _check_known(session: Session, hex_id: bytes) -> None:
    if node_of(hex_id) not in [node.node_id for node in _topology(session).nodes()]:
        raise CommandError(f"ERR Unknown node {hex_id.decode('utf-8', 'surrogateescape')}")


def _replica_lines(session: Session, hex_id: bytes) -> bytes:
    _check_known(session, hex_id)
    topology, master = _topology(session), node_of(hex_id)
    listed = [node for node in _nodes(session, topology) if node.replica_of == master]
    return array([text(_line(node, topology.version, "")) for node in listed])


@_command(
    "cluster|replicas",
    3,
    _ADMIN,
    "Lists the replicas of a node.",
    since="5.0.0",
    syntax="node-id",
    tips="nondeterministic_output",
    complexity="O(N) for N members",
)
def replicas(session: Session, args: list[bytes]) -> bytes:
    """Reply with the lines of CLUSTER NODES for a node's replicas. Only the primary of an unsharded store has any."""
    return _replica_lines(session, args[2])


@_command(
    "cluster|slaves",
    3,
    _ADMIN,
    "Lists the replicas of a node.",
    syntax="node-id",
    tips="nondeterministic_output",
    complexity="O(N) for N members",
)
def slaves(session: Session, args: list[bytes]) -> bytes:
    return _replica_lines(session, args[2])


@_command(
    "cluster|count-failure-reports",
    3,
    _ADMIN,
    "Counts failure reports.",
    syntax="node-id",
    tips="nondeterministic_output",
    complexity="O(1)",
)
def count_failure_reports(session: Session, args: list[bytes]) -> bytes:
    """Reply with 0: failure reports go to the leader, and members do not count them."""
    _check_known(session, args[2])
    return ZERO


# Keys


@_command("cluster|keyslot", 3, _FLAGS, "Returns the slot of a key.", syntax="key", complexity="O(N) for a key of N bytes")
def keyslot(session: Session, args: list[bytes]) -> bytes:
    return integer(slot_of(args[2]))


@_command(
    "cluster|countkeysinslot", 3, _FLAGS, "Counts the keys in a slot.", syntax="#slot", complexity="O(1)", traits={READS_STORE}
)
def countkeysinslot(session: Session, args: list[bytes]) -> bytes:
    """Count this node's keys in a slot of the selected store."""
    slot = parse_int(args[2])
    if not 0 <= slot < SLOTS:
        raise CommandError("ERR Invalid slot")
    return integer(session.store.count_in_slot(slot))


@_command(
    "cluster|getkeysinslot",
    4,
    _FLAGS,
    "Returns keys in a slot.",
    syntax="#slot #count",
    tips="nondeterministic_output",
    complexity="O(N) for N keys in the slot",
    traits={READS_STORE},
)
def getkeysinslot(session: Session, args: list[bytes]) -> bytes:
    """List this node's keys in a slot of the selected store."""
    slot, count = parse_int(args[2]), parse_int(args[3])
    if not 0 <= slot < SLOTS or count < 0:
        raise CommandError("ERR Invalid slot or number of keys")
    return bulks(session.store.keys_in_slot(slot, count))


# Unsupported subcommands

_WEIGHTS: Final = "slots are assigned by member weight; use HYPERCACHE.NODE WEIGHT"
_EPOCHS: Final = "the ring version replaces epochs"


def _unsupported(name: str, arity: int, hint: str, **more: Any) -> Command:
    flags = f"{_ADMIN} noscript" if name == "reset" else _ADMIN

    @_command(f"cluster|{name}", arity, flags, f"Not served: {hint}.", **more)
    def refuse(session: Session, args: list[bytes]) -> bytes:
        """Reply with an error that names the alternative."""
        raise CommandError(f"ERR CLUSTER {name.upper()} is not served: {hint}")

    return refuse


_UNSUPPORTED: Final = (
    _unsupported("addslots", -3, _WEIGHTS, syntax="#slot...", complexity="O(1)"),
    _unsupported("addslotsrange", -4, _WEIGHTS, syntax="start-slot_end-slot={#start-slot #end-slot}...", complexity="O(1)"),
    _unsupported("bumpepoch", 2, _EPOCHS, tips="nondeterministic_output", complexity="O(1)"),
    _unsupported("delslots", -3, _WEIGHTS, syntax="#slot...", complexity="O(1)"),
    _unsupported("delslotsrange", -4, _WEIGHTS, syntax="start-slot_end-slot={#start-slot #end-slot}...", complexity="O(1)"),
    _unsupported(
        "failover",
        -2,
        "the first live node of a slot is its primary; HYPERCACHE.NODE DRAIN moves a node's slots away",
        syntax="[options=(FORCE|TAKEOVER)]",
        complexity="O(1)",
    ),
    _unsupported("flushslots", 2, _WEIGHTS, complexity="O(1)"),
    _unsupported("forget", 3, "use HYPERCACHE.NODE REMOVE", syntax="node-id", complexity="O(1)"),
    _unsupported("meet", -4, "start the new node with --join HOST:PORT", syntax="ip #port [#cluster_bus_port]", complexity="O(1)"),
    _unsupported(
        "replicate",
        3,
        "every node holds replicas; set their number with HYPERCACHE.STORE CREATE",
        syntax="node-id",
        complexity="O(1)",
    ),
    _unsupported("reset", -2, "use HYPERCACHE.NODE LEAVE", syntax="[hard_soft=(HARD|SOFT)]", complexity="O(1)"),
    _unsupported("saveconfig", 2, "every change is saved when it is committed", complexity="O(1)"),
    _unsupported("set-config-epoch", 3, _EPOCHS, syntax="#config-epoch", complexity="O(1)"),
    _unsupported(
        "setslot",
        -4,
        _WEIGHTS,
        syntax="#slot subcommand=(IMPORTING:node-id|MIGRATING:node-id|NODE:node-id|STABLE)",
        complexity="O(1)",
    ),
)

cluster = container(
    "cluster",
    "A container for cluster commands.",
    (
        slots,
        shards,
        nodes,
        info,
        myid,
        myshardid,
        links,
        replicas,
        slaves,
        count_failure_reports,
        keyslot,
        countkeysinslot,
        getkeysinslot,
        *_UNSUPPORTED,
    ),
    group=_GROUP,
    since="3.0.0",
    usage=(
        "COUNT-FAILURE-REPORTS <node-id>",
        "    Return number of failure reports for <node-id>.",
        "COUNTKEYSINSLOT <slot>",
        "    Return the number of keys in <slot>.",
        "GETKEYSINSLOT <slot> <count>",
        "    Return key names stored by current node in a slot.",
        "INFO",
        "    Return information about the cluster.",
        "KEYSLOT <key>",
        "    Return the hash slot for <key>.",
        "LINKS",
        "    Return the links between this node and its peers.",
        "MYID",
        "    Return the node id.",
        "MYSHARDID",
        "    Return the id of this node's master, or its own id.",
        "NODES",
        "    Return this node's view of the cluster. Output format:",
        "    <id> <ip:port@cluster-port> <flags> <master> <pings> <pongs> <epoch> <link> <slot> ...",
        "REPLICAS <node-id>",
        "    Return the replicas of <node-id>, if it is the primary of an unsharded store.",
        "SHARDS",
        "    Return every master with its slots and replicas.",
        "SLOTS",
        "    Return the primary of each range of slots, and the replicas of an unsharded store.",
    ),
    usage_since="5.0.0",
)

hypercache_cluster = container(
    "hypercache.cluster",
    "A container for commands that show the topology at any port.",
    [replace(each, name=f"hypercache.{each.name}", function=unwrap(each.function)) for each in (info, myid, nodes, slots)],
    group=_GROUP,
    since="7.0.0",
    usage=("INFO | MYID | NODES | SLOTS", "    Return what the same subcommand of CLUSTER returns at the Redis Cluster port."),
)


# Connection flags


@_declare(
    "readonly", 1, "loading stale fast", "Enables reads from replicas.", belongs="connection", direct="reload", complexity="O(1)"
)
def readonly(session: Session, args: list[bytes]) -> bytes:
    session.readonly = True
    return OK


@_declare(
    "readwrite", 1, "loading stale fast", "Disables reads from replicas.", belongs="connection", direct="reload", complexity="O(1)"
)
def readwrite(session: Session, args: list[bytes]) -> bytes:
    session.readonly = False
    return OK


@_declare("asking", 1, "fast", "Precedes a command that was redirected by -ASK.", belongs="connection", complexity="O(1)")
def asking(session: Session, args: list[bytes]) -> bytes:
    """Set the ASKING flag. HyperCache itself never replies with -ASK."""
    _require_cluster_port(session)
    session.asking = True
    return OK
