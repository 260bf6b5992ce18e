"""How the costs of a cluster grow with its size: with real nodes, and computed for up to 1,000 nodes.

In each row, the peer is the same figure for the smallest size, so the ratio is its growth.

``--only real`` grows one cluster with 10,000 keys. At each size it measures the last join and the idle nodes, and freezes a node
until it is marked down. ``--only computed`` builds clusters with random node ids, 128 vnodes and three replicas.
"""

import os
import random
import time
from collections import Counter
from math import comb
from statistics import mean, median
from typing import TYPE_CHECKING

import psutil
import redis

from benchmarks.clusters import cluster
from benchmarks.processes import TWISTD, cpu_seconds, wait_for
from benchmarks.report import Row
from hypercache.cluster.nodes.members import CAPABILITIES
from hypercache.cluster_state.state import ControlState, Member, MemberState, RingMember, encode_state
from hypercache.limits import REPLICAS_COUNT, VNODES_COUNT
from hypercache.ring import SlotTable
from hypercache.slots import Placement

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from benchmarks.clusters import Cluster

    _Figures = dict[str, float]

_REAL_SIZES = (3, 12, 24, 36, 48)
_COMPUTED_SIZES = (3, 6, 12, 24, 48, 100, 300, 1000)
_QUICK_SIZES = (3, 4)
_SETTLE_SECONDS = 15.0
"""After a join, nodes drop their former slots and become idle."""

_IDLE_SECONDS = 10.0
"""One round of background repair."""

_BUSY_SHARE = 0.7
"""The cluster stops growing once its idle nodes take this share of the machine."""

_KEYS = [b"key:%d" % number for number in range(10_000)]
_POLL_SECONDS = 0.1


def run(rounds: int, quick: bool, only: Sequence[str] = (), nodes: Sequence[int] = ()) -> list[Row]:
    """Run the parts ``only``, or all, for the sizes ``nodes``, or each part's own."""
    rows = []
    parts = ("real", _real, _REAL_SIZES), ("computed", _computed, _COMPUTED_SIZES)
    for name, measure, default in parts:
        if name in only or not only:
            sizes = sorted(nodes or (_QUICK_SIZES if quick else default))
            found = dict(zip(sizes, measure(sizes, rounds), strict=False))
            for what, first in found[sizes[0]].items():
                for size, figures in found.items():
                    rows.append(Row(f"{name}, {size} nodes: {what}", figures[what], first, figures[what] / (first or 1), None))
    return rows


def _real(sizes: Sequence[int], rounds: int) -> Iterator[_Figures]:
    """Grow one cluster node by node."""
    with cluster(0, twistd=os.environ.get("BASELINE_TWISTD") or TWISTD) as nodes:
        for size in sizes:
            for _ in range(len(nodes.nodes), size):
                joined = _join(nodes)
            nodes.settle(size)
            with redis.Redis(port=nodes.nodes[0].port) as client:
                if size == sizes[0]:
                    client.mset(dict.fromkeys(_KEYS, b"value"))
                time.sleep(_SETTLE_SECONDS)
                figures = joined | _idle(nodes) | _freeze(nodes)
                if client.exists(*_KEYS) != len(_KEYS):
                    raise SystemExit(f"{size} nodes have lost keys")
            yield figures
            if figures["idle CPU per node, %"] / 100 * size > _BUSY_SHARE * (os.cpu_count() or 1):
                return


def _idle(nodes: Cluster) -> _Figures:
    """Measure the nodes without clients."""
    began, before = time.monotonic(), nodes.cpu_seconds()
    time.sleep(_IDLE_SECONDS)
    share = (nodes.cpu_seconds() - before) / (time.monotonic() - began) / len(nodes.nodes)
    connections = (each for node in nodes.nodes for each in psutil.Process(node.pid).net_connections())
    ports = {node.cluster_port for node in nodes.nodes}
    return {
        "idle CPU per node, %": 100 * share,
        "connections": sum(each.status == psutil.CONN_ESTABLISHED and each.laddr.port in ports for each in connections),
        "memory per node, MB": mean(node.rss_bytes() for node in nodes.nodes) / 1e6,
    }


def _freeze(nodes: Cluster) -> _Figures:
    """Freeze the last node until it is marked down, and wait until it is in sync again."""

    def count(*, is_in_sync: bool) -> int:
        time.sleep(_POLL_SECONDS)
        members = nodes.status(nodes.nodes[0]).get("members", ())
        return sum((each["state"] == "up" and each["level"]) == is_in_sync for each in members)

    process, began = psutil.Process(nodes.nodes[-1].pid), time.monotonic()
    process.suspend()
    wait_for(lambda: count(is_in_sync=False), "the failover")
    seconds = time.monotonic() - began
    process.resume()
    wait_for(lambda: count(is_in_sync=True) == len(nodes.nodes), "the node's return")
    return {"failover, s": seconds}


def _join(nodes: Cluster) -> _Figures:
    """Add a node, and wait until it and the first node see it in the ring. The time counts from when its ports are open."""
    others = list(nodes.nodes)
    before = cpu_seconds(others)
    new = nodes.add()
    began = time.monotonic()

    def has_joined() -> bool:
        time.sleep(_POLL_SECONDS)
        return nodes.has_settled(len(nodes.nodes), [new]) and nodes.has_settled(len(nodes.nodes), nodes.nodes[:1])

    wait_for(has_joined, f"node {len(nodes.nodes)}")
    return {
        "join, s": time.monotonic() - began,
        "join, CPU of the new node, s": new.cpu_seconds(),
        "join, CPU per other node, ms": 1000 * (cpu_seconds(others) - before) / max(1, len(others)),
    }


def _computed(sizes: Sequence[int], rounds: int) -> Iterator[_Figures]:
    """Build the slot tables of clusters with random node ids."""
    rng = random.Random(1)
    for size in sizes:
        clusters = [sorted(rng.randrange(1, 1 << 64) for _ in range(size)) for _ in range(rounds)]
        figures = {"cluster state, kB": len(encode_state(_state_of(clusters[0]))) / 1000}
        for name, zones, replicas in (("no zones", 1, REPLICAS_COUNT), ("3 zones", 3, REPLICAS_COUNT), ("4 replicas", 1, 4)):
            seconds, chances, shares = [], [], []
            for ids in clusters:
                before = time.process_time()
                ring = [RingMember(node_id, VNODES_COUNT, number % zones) for number, node_id in enumerate(ids)]
                table = SlotTable.of(ring, replicas, Placement.IN_ORDER)
                seconds.append(time.process_time() - before)
                # A slot is lost if the failed nodes are exactly its replicas.
                chances.append(len(set(map(frozenset, table.orders))) / comb(size, min(size, replicas)))
                held = Counter(node for order in table.lists for node in order)
                shares.append(max(held.values()) * size / held.total())
            figures[f"{name}, slot table, ms"] = 1000 * median(seconds)
            figures[f"{name}, {replicas} failures lose a slot, per million"] = 1e6 * mean(chances)
            figures[f"{name}, slots of the fullest node / mean"] = mean(shares)
        yield figures


def _state_of(ids: Sequence[int]) -> ControlState:
    """Return the state of a cluster without stores or users, whose nodes have names and addresses of a typical length."""
    members = {}
    for number, node_id in enumerate(ids):
        host, name = f"10.100.{number // 250}.{number % 250}", f"hypercache-{number}"
        members[node_id] = Member(
            node_id,
            f"{host}:7379",
            state=MemberState.UP,
            capabilities=int(CAPABILITIES),
            name=name,
            client_address=f"{host}:6379",
            cluster_client_address=f"{host}:9379",
            changed_ms=int(time.time() * 1000),
            zone=name,
        )
    ring = tuple(RingMember(node_id, VNODES_COUNT) for node_id in ids)
    return ControlState(members=members, ring=ring, learners=tuple(ids))
