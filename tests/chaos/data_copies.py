"""Reads each replica's local copy of a key, using READONLY at every node that the ring assigns to it."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.ring import RingMember, SlotTable
from hypercache.slots import slot_of
from tests.chaos.clients import Connection, LostError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.chaos.cluster import ChaosCluster, ChaosNode

REPLICAS_COUNT: Final = 3


def table_of(report: dict[str, Any]) -> SlotTable:
    """Return the slot table for a status report."""
    ring = [RingMember(each["id"], each["vnodes"]) for each in report["ring"]]
    return SlotTable.of(ring, REPLICAS_COUNT, report["placement"])


async def agreed(cluster: ChaosCluster, nodes: Sequence[ChaosNode] | None = None) -> dict[str, Any] | None:
    """Return the status if the nodes agree, no plan is pending and all ring members are up and in sync; else None.

    Args:
        cluster: the cluster.
        nodes: the nodes to query; by default all running ones.
    """
    told: list[dict[str, Any]] = []
    for node in cluster.serving if nodes is None else nodes:
        report = await node.status()
        if report is None or report["plan"] is not None or not report["leader"]:
            return None
        told.append(report)
    first = told[0]
    if any((each["ring"], each["ring_version"]) != (first["ring"], first["ring_version"]) for each in told):
        return None
    members = {each["id"]: each for each in first["members"]}
    if not all(members[each["id"]]["state"] == "up" and members[each["id"]]["level"] for each in first["ring"]):
        return None
    # If a ring member is suspected, its keys may be served elsewhere.
    suspected = any(each["phi"] > 0.5 for report in told for each in report["members"] if each["state"] == "up")
    return None if suspected else first


async def node_ids(cluster: ChaosCluster) -> dict[int, ChaosNode]:
    """Return the running nodes by id."""
    found = {}
    for node in cluster.serving:
        report = await node.status()
        if report is not None:
            found[report["node"]["id"]] = node
    return found


class Copies:
    """The copies of some keys on all their replicas.

    Attributes:
        values: the primaries' values.
        differing: the keys whose replicas differ.
        kept: the total number of records on all nodes.
        owed: the expected total.
    """

    def __init__(self) -> None:
        self.values: dict[bytes, bytes | None] = {}
        self.differing: list[str] = []
        self.kept = 0
        self.owed = 0

    @property
    def level(self) -> bool:
        """Whether each key is equal on all its replicas and exists nowhere else."""
        return not self.differing and self.kept == self.owed


async def copies(cluster: ChaosCluster, keys: Sequence[bytes], store: str = "") -> Copies | None:
    """Return the replicas' copies of these keys, or None if the cluster is not stable.

    Args:
        cluster: the cluster.
        keys: all keys that the store may have.
        store: the store.
    """
    report = await agreed(cluster)
    if report is None:
        return None
    nodes = await node_ids(cluster)
    table = table_of(report)
    holders = {key: table.lists[slot_of(key)] for key in keys}
    found = Copies()
    held: dict[tuple[bytes, int], Any] = {}
    for node_id, node in nodes.items():
        connection, local = Connection(node.resp_at, store), Connection(node.cluster_clients_at, store)
        try:
            await connection.open()
            await local.open()
            await connection.ask("READONLY")
            # Read only local keys: a GET of a missing key would load it from the storage tier.
            slots = [("CLUSTER", "GETKEYSINSLOT", slot_of(key), len(keys)) for key in distinct(keys)]
            here = {key for some in await local.ask_many(slots) for key in some}
            found.kept += len(here)
            mine = [key for key in keys if key in here and node_id in holders[key]]
            replies = await connection.ask_many([("GET", key) for key in mine]) if mine else []
        except LostError, OSError:
            return None
        finally:
            local.close()
            connection.close()
        held.update(((key, node_id), reply) for key, reply in zip(mine, replies, strict=True))
    for key, nodes_of_key in holders.items():
        values = [held.get((key, node_id)) for node_id in nodes_of_key]
        found.values[key] = values[0]
        if any(value != values[0] or isinstance(value, Exception) for value in values):
            found.differing.append(f"{key!r}: {dict(zip(nodes_of_key, values, strict=True))}")
        found.owed += len(nodes_of_key) * (values[0] is not None)
    return found


def distinct(keys: Sequence[bytes]) -> list[bytes]:
    """Return one key of each slot."""
    return list({slot_of(key): key for key in keys}.values())
