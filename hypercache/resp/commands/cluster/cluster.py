"""The cluster family: what clients that route themselves ask, and WAIT.

Every node is the primary of some slots and a replica of others. Clients know nodes of one kind or the other, so that what they
are told is the primaries alone: each node is a master with its slots, and no replica is named.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import parse_int
from hypercache.resp.replies import OK, ZERO, array, bulk, bulks, described, integer, mapping, text, verbatim
from hypercache.resp.table import Command, command, container
from hypercache.resp.topology import Alone, Topology, TopologyNode, node_of, shown_id, slot_ranges
from hypercache.slots import SLOTS, slot_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.session import Session

_GROUP: Final = "cluster"
_FLAGS: Final = "stale"
_ADMIN: Final = "admin stale"


def _topology(session: Session) -> Topology:
    return session.server.topology or Alone(session.server)


def _shown(session: Session, topology: Topology, what: str, make: Callable[[int, Topology], bytes]) -> bytes:
    """Return a reply that is encoded once a topology: with thousands of ranges that takes milliseconds."""
    shown, key = topology.shown, (what, session.resp)
    reply = shown.get(key)
    if reply is None:
        reply = shown[key] = make(session.resp, topology)
    return reply


# What holds which slots


def _reachable(topology: Topology) -> dict[int, TopologyNode]:
    """Return the nodes that can be told to clients, by id: of this one, they know where it is."""
    return {node.node_id: node for node in topology.nodes() if node.is_self or (node.host and node.port)}


def _slots(resp: int, topology: Topology) -> bytes:
    shown = {
        node_id: array([text(node.host), integer(node.port), bulk(shown_id(node_id)), mapping(resp, [])])
        for node_id, node in _reachable(topology).items()
    }
    return array(
        [
            b"*3\r\n:%d\r\n:%d\r\n%b" % (first, last, shown[primary])
            for first, last, primary in slot_ranges(topology.primaries)
            if primary in shown
        ]
    )


_command = partial(command, group=_GROUP, since="3.0.0")


@_command("cluster|slots", 2, _FLAGS, "Returns the mapping of slots to nodes.")
def slots(session: Session, args: list[bytes]) -> bytes:
    return _shown(session, _topology(session), "slots", _slots)


def _by_primary(topology: Topology) -> dict[int, list[tuple[int, int]]]:
    ranges: dict[int, list[tuple[int, int]]] = {}
    for first, last, primary in slot_ranges(topology.primaries):
        ranges.setdefault(primary, []).append((first, last))
    return ranges


def _shards(resp: int, topology: Topology) -> bytes:
    ranges = _by_primary(topology)
    shards = []
    for node_id, node in _reachable(topology).items():
        bounds = [integer(slot) for bound in ranges.get(node_id, ()) for slot in bound]
        details: dict[str, int | str | bytes] = {
            "id": bulk(shown_id(node_id)),
            "port": node.port,
            "ip": node.host,
            "endpoint": node.host,
            "role": "master",
            "replication-offset": 0,
            "health": "fail" if node.is_down else "online",
        }
        shards.append(described(resp, {"slots": array(bounds), "nodes": array([described(resp, details)])}))
    return array(shards)


@_command("cluster|shards", 2, _FLAGS, "Returns the mapping of slots to shards.", since="7.0.0")
def shards(session: Session, args: list[bytes]) -> bytes:
    """Answer every node with the slots that it is the primary of."""
    return _shown(session, _topology(session), "shards", _shards)


def _ranges_of(topology: Topology, node_id: int) -> str:
    """Return a node's slots as CLUSTER NODES has them, found once a topology; the rest of its line changes with its link."""
    shown = topology.shown
    if ("ranges", node_id) not in shown:
        ranges = _by_primary(topology)
        for each in {node_id, *ranges}:
            words = [b" %d-%d" % (first, last) if last > first else b" %d" % first for first, last in ranges.get(each, ())]
            shown["ranges", each] = b"".join(words)
    return shown["ranges", node_id].decode()


def _line(node: TopologyNode, version: int, ranges: str, *, myself: bool) -> str:
    """Return a node's line of CLUSTER NODES."""
    flags = ["myself"] if myself else []
    flags.append("master")
    if node.is_down:
        flags.append("fail")
    elif node.is_suspected:
        flags.append("fail?")
    if not node.is_self and not (node.host and node.port):
        flags.append("noaddr")
    address = f"{node.host}:{node.port}@{node.cluster_port}"
    state = "connected" if node.is_linked else "disconnected"
    return " ".join([shown_id(node.node_id).decode(), address, ",".join(flags), "-", "0", "0", str(version), state]) + ranges


def _plain_line(node: TopologyNode, version: int) -> str:
    """Return the line of a node's port for all clients, to one of those.

    It answers for the whole cluster: as a replica it is left out where what the masters say is added up (`redis-cli --cluster`).
    """
    own, master = shown_id(node.node_id, plain=True).decode(), shown_id(node.node_id).decode()
    return f"{own} {node.host}:{node.plain_port}@{node.cluster_port} myself,slave {master} 0 0 {version} connected"


@_command("cluster|nodes", 2, _FLAGS, "Returns the nodes as lines of text.")
def nodes(session: Session, args: list[bytes]) -> bytes:
    """Answer the nodes, each with the slots that it is the primary of."""
    topology = _topology(session)
    lines = []
    for node in topology.nodes():
        apart = node.is_self and not session.clustered and node.plain_port > 0
        lines.append(_line(node, topology.version, _ranges_of(topology, node.node_id), myself=node.is_self and not apart))
        if apart:
            lines.append(_plain_line(node, topology.version))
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


@_command("cluster|info", 2, _FLAGS, "Returns information about the cluster.")
def info(session: Session, args: list[bytes]) -> bytes:
    """Answer how many slots are served, and by how many nodes; the epochs are the ring version."""
    return _info(session.resp, _topology(session))


# This node, other nodes


@_command("cluster|myid", 2, _FLAGS, "Returns the id of this node.")
def myid(session: Session, args: list[bytes]) -> bytes:
    """Answer this node's id, as 40 hexadecimal digits."""
    return bulk(shown_id(_topology(session).own_id))


@_command("cluster|myshardid", 2, _FLAGS, "Returns the id of this node's shard.", since="7.2.0")
def myshardid(session: Session, args: list[bytes]) -> bytes:
    """Answer this node's id: a shard is one node."""
    return bulk(shown_id(_topology(session).own_id))


@_command("cluster|links", 2, _FLAGS, "Returns the links between nodes.", since="7.0.0")
def links(session: Session, args: list[bytes]) -> bytes:
    """Answer the links to other nodes: there is one to each, for both directions."""
    return array(
        [
            described(
                session.resp,
                {
                    "direction": "to" if link.dialled else "from",
                    "node": bulk(shown_id(link.node_id)),
                    "create-time": 0,
                    "events": "rw" if link.waiting_bytes else "r",
                    "send-buffer-allocated": link.waiting_bytes,
                    "send-buffer-used": link.waiting_bytes,
                },
            )
            for link in _topology(session).links()
        ]
    )


def _check_known(session: Session, shown: bytes) -> None:
    if node_of(shown) not in [node.node_id for node in _topology(session).nodes()]:
        raise CommandError(f"ERR Unknown node {shown.decode('utf-8', 'surrogateescape')}")


@_command("cluster|replicas", 3, _ADMIN, "Lists the replicas of a node.", since="5.0.0")
def replicas(session: Session, args: list[bytes]) -> bytes:
    """Answer no node: none is but a replica."""
    _check_known(session, args[2])
    return array([])


@_command("cluster|slaves", 3, _ADMIN, "Lists the replicas of a node.")
def slaves(session: Session, args: list[bytes]) -> bytes:
    _check_known(session, args[2])
    return array([])


@_command("cluster|count-failure-reports", 3, _ADMIN, "Counts failure reports.")
def count_failure_reports(session: Session, args: list[bytes]) -> bytes:
    """Answer 0: reports are the leader's, and no member counts them."""
    _check_known(session, args[2])
    return ZERO


# Keys


@_command("cluster|keyslot", 3, _FLAGS, "Returns the slot of a key.")
def keyslot(session: Session, args: list[bytes]) -> bytes:
    return integer(slot_of(args[2]))


@_command("cluster|countkeysinslot", 3, _FLAGS, "Counts the keys in a slot.")
def countkeysinslot(session: Session, args: list[bytes]) -> bytes:
    """Answer how many keys of a slot this node holds of the selected store."""
    slot = parse_int(args[2])
    if not 0 <= slot < SLOTS:
        raise CommandError("ERR Invalid slot")
    return integer(session.store.count_in_slot(slot))


@_command("cluster|getkeysinslot", 4, _FLAGS, "Returns keys in a slot.")
def getkeysinslot(session: Session, args: list[bytes]) -> bytes:
    """Answer some keys of a slot that this node holds of the selected store."""
    slot, count = parse_int(args[2]), parse_int(args[3])
    if not 0 <= slot < SLOTS or count < 0:
        raise CommandError("ERR Invalid slot or number of keys")
    return bulks(session.store.keys_in_slot(slot, count))


# What is done otherwise here

_WEIGHTS: Final = "slots follow from the members' weights, HYPERCACHE.NODE WEIGHT changes those"
_EPOCHS: Final = "the ring version takes the place of epochs"
_OTHERWISE: Final = {
    "addslots": (-3, _WEIGHTS),
    "addslotsrange": (-4, _WEIGHTS),
    "bumpepoch": (2, _EPOCHS),
    "delslots": (-3, _WEIGHTS),
    "delslotsrange": (-4, _WEIGHTS),
    "failover": (-2, "the first live node of a slot is its primary; HYPERCACHE.NODE DRAIN takes a node's slots from it"),
    "flushslots": (2, _WEIGHTS),
    "forget": (3, "HYPERCACHE.NODE REMOVE lets a member go"),
    "meet": (-4, "a node joins that is started with --join HOST:PORT"),
    "replicate": (3, "every node holds copies; HYPERCACHE.STORE CREATE says how many of each key there are"),
    "reset": (-2, "HYPERCACHE.NODE LEAVE has a node leave its cluster"),
    "saveconfig": (2, "each change is saved when it is agreed on"),
    "set-config-epoch": (3, _EPOCHS),
    "setslot": (-4, _WEIGHTS),
}


def _otherwise(name: str, arity: int, hint: str) -> Command:
    flags = f"{_ADMIN} noscript" if name == "reset" else _ADMIN

    @command(f"cluster|{name}", arity, flags, f"Not served: {hint}.", group=_GROUP, since="3.0.0")
    def refuse(session: Session, args: list[bytes]) -> bytes:
        """Refuse, and say what to do in its place."""
        raise CommandError(f"ERR CLUSTER {name.upper()} is not served: {hint}")

    return refuse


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
        *(_otherwise(name, arity, hint) for name, (arity, hint) in _OTHERWISE.items()),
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
        "    Return the node id: a shard is one node.",
        "NODES",
        "    Return the nodes as this one sees them. Output format:",
        "    <id> <ip:port@cluster-port> <flags> <master> <pings> <pongs> <epoch> <link> <slot> ...",
        "REPLICAS <node-id>",
        "    Return nothing: every node is a primary.",
        "SHARDS",
        "    Return every node with the slots that it is the primary of.",
        "SLOTS",
        "    Return the primary of each range of slots.",
    ),
    usage_since="5.0.0",
)


# The connection


@_command("readonly", 1, "loading stale fast", "Enables reads from replicas.", belongs="connection")
def readonly(session: Session, args: list[bytes]) -> bytes:
    session.readonly = True
    return OK


@_command("readwrite", 1, "loading stale fast", "Disables reads from replicas.", belongs="connection")
def readwrite(session: Session, args: list[bytes]) -> bytes:
    session.readonly = False
    return OK


@_command("asking", 1, "fast", "Precedes a command that was redirected by -ASK.", belongs="connection")
def asking(session: Session, args: list[bytes]) -> bytes:
    """Take note that the next command was redirected; nothing here answers -ASK."""
    session.asking = True
    return OK
