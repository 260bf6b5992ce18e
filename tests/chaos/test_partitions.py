"""Three real nodes with TLS and a log on disk, of which one freezes, loses one link, or runs one slow command."""

import asyncio
import contextlib
import random
from contextlib import AsyncExitStack
from itertools import count
from typing import TYPE_CHECKING, Any, Final

import pytest

from hypercache.slots import slot_of
from tests.certificates import CLUSTER, TestAuthority
from tests.chaos.clients import Connection
from tests.chaos.cluster import SOON_SECONDS, ChaosCluster, ChaosNode, eventually
from tests.chaos.wires import BLOCKED

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable
    from pathlib import Path

pytestmark = pytest.mark.trial

JOBS: Final = [b"job%d" % number for number in range(100)]
STORES: Final = ("", "quorum", "raft")
FROZEN_SECONDS: Final = 10.0
RELAYED_SECONDS: Final = 5.0
BUSY_SECONDS: Final = 5.0


@contextlib.asynccontextmanager
async def three_nodes(directory: Path, *settings: str) -> AsyncIterator[ChaosCluster]:
    """Yield a cluster with a store of each level, in which every node serves slots."""
    authority = TestAuthority(directory / "certificates")

    def own_settings(number: int) -> tuple[str, ...]:
        files = authority.node(number + 1)
        tls = f"cluster_tls.certificate={files.certificate}", f"cluster_tls.key={files.key}", f"cluster_tls.ca={files.ca}"
        return f"node.id={number + 1}", f"cluster.id={CLUSTER}", *tls

    async def is_balanced() -> bool:
        reports = [await node.status() for node in cluster.nodes]
        return all(each and len(each["ring"]) == 3 and all(member["level"] for member in each["members"]) for each in reports)

    async with ChaosCluster(directory, random.Random(1), ("persistence.mode=log", *settings)) as cluster:
        cluster.own_settings = own_settings
        try:
            await cluster.found(3)
            await cluster.settled()
            await eventually(is_balanced, SOON_SECONDS, "a ring of three")
            for level in STORES[1:]:
                assert await ask(cluster.nodes[0], "HYPERCACHE.STORE", "CREATE", level, "LEVEL", level) == b"OK"
            yield cluster
        except BaseException:
            print(cluster.logs())
            raise


async def ask(node: ChaosNode, *command: Any, store: str = "") -> Any:
    connection = Connection(node.resp_at, store)
    await connection.open(SOON_SECONDS)
    with contextlib.closing(connection):
        return await connection.ask(*command, seconds=SOON_SECONDS)


async def key_of(node: ChaosNode) -> str:
    """Return a key whose primary is the node."""
    own = await ask(node, "HYPERCACHE.CLUSTER", "MYID")
    ranges = [
        range(first, last + 1) for first, last, primary, *_ in await ask(node, "HYPERCACHE.CLUSTER", "SLOTS") if primary[2] == own
    ]
    return next(key for each in count() if any(slot_of((key := f"{{{each}}}").encode()) in slots for slots in ranges))


async def by_role(cluster: ChaosCluster) -> list[ChaosNode]:
    """Return the leader, then the followers."""
    leader = await cluster.leader()
    return [leader, *(node for node in cluster.nodes if node is not leader)]


@pytest.mark.parametrize("role", [1, 0], ids=["follower", "leader"])
def test_a_frozen_node_overwrites_no_acknowledged_write(tmp_path: Path, role: int) -> None:
    async def run() -> None:
        async with three_nodes(tmp_path) as cluster, AsyncExitStack() as stack:
            nodes = await by_role(cluster)
            frozen, other = nodes[role], nodes[2]
            key = await key_of(frozen)
            waiting, pushing = Connection(frozen.resp_at), Connection(other.resp_at)
            stack.callback(waiting.close)
            stack.callback(pushing.close)
            await waiting.open(SOON_SECONDS)
            assert await waiting.ask_many([("RPUSH", key, "first"), ("WAIT", 2, 0)]) == [1, 2]
            frozen.pause()
            late = asyncio.ensure_future(waiting.ask("RPUSH", key, "late", seconds=SOON_SECONDS))
            await asyncio.sleep(FROZEN_SECONDS)
            await pushing.open(SOON_SECONDS)
            replies = await pushing.ask_many([*(("RPUSH", key, job) for job in JOBS), ("WAIT", 1, 0)])
            assert replies[-2:] == [1 + len(JOBS), 1]
            frozen.resume()
            assert await late == 2 + len(JOBS)
            await cluster.settled()
            for node in nodes:
                assert await ask(node, "LRANGE", key, 0, -1) == [b"first", *JOBS, b"late"]

    asyncio.run(run())


@pytest.mark.parametrize("roles", [(1, 2), (0, 1)], ids=["two followers", "leader and follower"])
def test_every_node_serves_every_slot_of_every_level_over_one_dead_link(tmp_path: Path, roles: tuple[int, int]) -> None:
    async def run() -> None:
        async with three_nodes(tmp_path) as cluster:
            nodes = await by_role(cluster)
            keys = [await key_of(node) for node in nodes]
            one, other = (nodes[role].number for role in roles)

            async def increment_everywhere(done: int) -> None:
                for expected, node in enumerate(nodes, done + 1):
                    replies = [await ask(node, "INCR", key, store=store) for store in STORES for key in keys]
                    assert replies == [expected] * len(replies)

            async def dead_links() -> list[Any]:
                reports = [await node.status() or {} for node in nodes]
                return [[{key: link[key] for key in ("between", "relay")} for link in each["dead_links"]] for each in reports]

            async def is_direct() -> bool:
                return await dead_links() == [[], [], []]

            await increment_everywhere(0)
            cluster.wires.set([(one, other), (other, one)], BLOCKED)
            await asyncio.sleep(RELAYED_SECONDS)
            await increment_everywhere(3)
            (relay,) = {0, 1, 2} - {one, other}
            assert await dead_links() == [[{"between": sorted((one + 1, other + 1)), "relay": relay + 1}]] * 3
            value = random.Random(1).randbytes(4 << 20)
            assert await ask(nodes[roles[0]], "SET", f"{keys[roles[1]]}long", value) == b"OK"
            assert await ask(nodes[roles[0]], "GET", f"{keys[roles[1]]}long") == value
            cluster.wires.heal()
            await eventually(is_direct, SOON_SECONDS, "a direct link")
            await increment_everywhere(6)

    asyncio.run(run())


async def increment_until(done: asyncio.Future[Any], node: ChaosNode, key: str, store: str) -> None:
    """Increment a key at its primary until something is done, and once more; every reply must be the next number."""
    connection = Connection(node.resp_at, store)
    await connection.open(SOON_SECONDS)
    with contextlib.closing(connection):
        for expected in count(1):
            is_last = done.done()
            assert await connection.ask("INCR", key, seconds=SOON_SECONDS) == expected
            if is_last:
                return
            await asyncio.sleep(0.05)


async def assert_served_during(work: Awaitable[None], nodes: list[ChaosNode]) -> None:
    """Run some work while each node writes a key of its own in every store."""
    keys = [await key_of(node) for node in nodes]
    done = asyncio.ensure_future(work)
    loads = [increment_until(done, node, key, store) for node, key in zip(nodes, keys, strict=True) for store in STORES]
    await asyncio.gather(done, *loads)


@pytest.mark.long  # It needs an idle machine: on an overloaded one the replicas take seconds to decode the result.
def test_a_large_union_at_the_leader_leaves_the_slots_of_other_nodes_served(tmp_path: Path) -> None:
    async def run() -> None:
        async with three_nodes(tmp_path) as cluster:
            busy, *others = await by_role(cluster)
            key = await key_of(busy)

            async def is_replicated() -> bool:
                return bool(await ask(busy, "WAIT", 2, 1000) == 2)

            async def union() -> None:
                assert await ask(busy, "SUNIONSTORE", key, key + "a", key + "b") == 1_000_000
                await eventually(is_replicated, SOON_SECONDS, "the copies of the union")

            for name in "ab":
                assert await ask(busy, "SADD", key + name, *(f"{name}{number}" for number in range(500_000))) == 500_000
                await eventually(is_replicated, SOON_SECONDS, "the copies of a set")
            await cluster.settled()
            await assert_served_during(union(), others)
            assert [await ask(node, "SCARD", key) for node in cluster.nodes] == [1_000_000] * 3

    asyncio.run(run())


def test_a_leader_that_never_yields_loses_only_its_own_slots(tmp_path: Path) -> None:
    async def run() -> None:
        async with three_nodes(tmp_path) as cluster:
            busy, *others = await by_role(cluster)

            async def block() -> None:
                # To its peers this is the same as a Lua pattern match that backtracks, but its length is known.
                busy.pause()
                await asyncio.sleep(BUSY_SECONDS)
                busy.resume()
                await cluster.settled()

            await assert_served_during(block(), others)

    asyncio.run(run())
