"""Keys on real nodes that die, are partitioned, lose their data or run out of memory."""

import asyncio
import itertools
import random
from typing import TYPE_CHECKING, Any, Final

import pytest

from hypercache.slots import slot_of
from tests.chaos.clients import Connection
from tests.chaos.cluster import SOON_SECONDS, ChaosCluster, eventually
from tests.chaos.data_copies import Copies, agreed, copies, table_of
from tests.chaos.data_nemesis import DataNemesis, id_of
from tests.chaos.wires import BLOCKED

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from pathlib import Path

    from tests.chaos.cluster import ChaosNode

pytestmark = pytest.mark.trial

KEYS: Final = [b"key:%d" % number for number in range(2000)]
LEVEL_SECONDS: Final = 30.0
OUT_SECONDS: Final = 3.0
"""The time after which a dead node's slots are reassigned."""

SETTINGS: Final = ("replication.repair_interval=1", f"raft.out_after={OUT_SECONDS:g}", "cluster.forward_timeout=2")


class Fixture:
    """A stable cluster.

    Attributes:
        cluster, nemesis: the cluster and its nemesis.
    """

    def __init__(self, cluster: ChaosCluster, nemesis: DataNemesis) -> None:
        self.cluster = cluster
        self.nemesis = nemesis

    async def ask(self, *command: Any, at: int = 0) -> Any:
        """Return a node's reply to one command."""
        return (await self.ask_all([command], at=at))[0]

    async def ask_all(self, commands: list[tuple[Any, ...]], *, at: int = 0) -> list[Any]:
        """Return a node's replies to a pipeline."""
        connection = Connection(self.cluster.nodes[at].resp_at)
        await connection.open()
        try:
            return await connection.ask_many(commands)
        finally:
            connection.close()

    async def fill(self, value: bytes = b"v", *, at: int = 0, keys: list[bytes] = KEYS) -> None:
        """Write keys through one node."""
        replies = await self.ask_all([("SET", key, key + b"=" + value) for key in keys], at=at)
        assert replies == [b"OK"] * len(keys), [reply for reply in replies if reply != b"OK"][:3]

    async def level(self, keys: list[bytes] = KEYS, seconds: float = LEVEL_SECONDS) -> Copies:
        """Wait until all replicas of these keys converge."""
        latest: list[Copies] = []

        async def is_in_sync() -> bool:
            found = await copies(self.cluster, keys)
            if found is not None:
                latest[:] = [found]
            return found is not None and found.level

        try:
            await eventually(is_in_sync, seconds, "the same at all replicas", 0.3)
        except AssertionError as late:
            told = f"{latest[-1].kept} records of {latest[-1].owed}; {latest[-1].differing[:3]}" if latest else "not at rest"
            raise AssertionError(f"{late}: {told}") from None
        return latest[-1]

    async def cut(self, node: ChaosNode) -> None:
        """Isolate a node, and wait until the others mark it down."""
        self.cluster.wires.set(self.cluster.ways({node.number}), BLOCKED)
        await self.gone(node)

    async def gone(self, node: ChaosNode) -> None:
        """Wait until the others mark a node down."""
        others = [each for each in self.cluster.serving if each is not node]
        states = [await each.status() for each in others]
        told = next(each for each in states if each is not None)
        node_id = next(each["id"] for each in told["members"] if each["name"] == f"n{node.number}")

        async def is_gone() -> bool:
            reports = [await each.status() for each in others]
            return all(
                report is not None and any(each["id"] == node_id and each["state"] == "down" for each in report["members"])
                for report in reports
            )

        await eventually(is_gone, SOON_SECONDS, f"word of the death of node {node.number}")


def in_cluster(tmp_path: Path, seed: int, size: int, test: Callable[[Fixture], Awaitable[None]], *settings: str) -> None:
    rng = random.Random(seed)

    async def run() -> None:
        async with ChaosCluster(tmp_path, rng, (*SETTINGS, *settings)) as cluster:
            nemesis = DataNemesis(cluster, rng)
            try:
                await cluster.found(size)
                await nemesis.settled(size)
                await test(Fixture(cluster, nemesis))
            except BaseException as error:
                raise AssertionError(f"{error!r}\n{cluster.logs()}") from error

    asyncio.run(run())


def test_replicas_are_restored_after_a_failure_and_the_node_regains_its_share(tmp_path: Path, seed: int) -> None:
    async def test(at: Fixture) -> None:
        await at.fill()
        await at.level()
        victim = at.cluster.nodes[2]
        victim.kill()

        async def is_out() -> bool:
            report = await agreed(at.cluster)
            return report is not None and len(report["ring"]) == 3

        await eventually(is_out, OUT_SECONDS + 25, "a ring without the dead node", 0.2)
        found = await at.level()
        assert found.values == {key: key + b"=v" for key in KEYS}
        await at.cluster.restart(victim)
        await at.nemesis.settled(4)
        assert (await at.level()).values == found.values

    in_cluster(tmp_path, seed, 4, test)


@pytest.mark.long
def test_slots_without_a_replica_return_clusterdown_until_their_nodes_return(tmp_path: Path, seed: int) -> None:
    async def test(at: Fixture) -> None:
        await at.fill()
        await at.level()
        report = await agreed(at.cluster)
        assert report is not None
        table = table_of(report)
        dead = at.cluster.nodes[2:]
        ids = {await id_of(node) for node in dead}
        lost = [key for key in KEYS if set(table.lists[slot_of(key)]) <= ids]
        kept = [key for key in KEYS if key not in set(lost)]
        assert lost
        assert kept
        for node in dead:
            node.kill()

        async def are_told_apart() -> bool:
            answers = [await at.ask_all([("GET", key) for key in (*lost[:5], *kept[:200])], at=number) for number in (0, 1)]
            return all(
                all(str(each).startswith("CLUSTERDOWN") for each in replies[:5])
                and replies[5:] == [key + b"=v" for key in kept[:200]]
                for replies in answers
            )

        await eventually(are_told_apart, SOON_SECONDS, "CLUSTERDOWN for what is lost, and the rest")
        await asyncio.gather(*(at.cluster.restart(node) for node in dead))
        await at.nemesis.settled(5)
        assert await at.ask_all([("SET", key, "new") for key in lost]) == [b"OK"] * len(lost)
        found = await at.level()
        assert found.values == {key: b"new" if key in set(lost) else key + b"=v" for key in KEYS}

    in_cluster(tmp_path, seed, 5, test, "raft.out_after=600")


@pytest.mark.long
@pytest.mark.parametrize("outbox", [1_000_000, 100], ids=["by hints", "by digests"])
def test_keys_deleted_flushed_or_expired_during_a_partition_do_not_return(tmp_path: Path, outbox: int, seed: int) -> None:
    async def test(at: Fixture) -> None:
        deleted, expired, kept = KEYS[:600], KEYS[600:1200], KEYS[1200:]
        await at.fill()
        await at.ask_all([("SELECT", 1), *(("SET", key, "flushed") for key in KEYS)])
        await at.level()
        away = at.cluster.nodes[2]
        await at.cut(away)
        assert await at.ask_all([("DEL", key) for key in deleted]) == [1] * len(deleted)
        assert await at.ask_all([("PEXPIRE", key, 300) for key in expired]) == [1] * len(expired)
        assert await at.ask_all([("SELECT", 1), ("FLUSHDB",)]) == [b"OK"] * 2
        await at.fill(b"new", keys=kept)
        await asyncio.sleep(0.4)
        at.cluster.wires.heal()
        await at.nemesis.settled(4)
        found = await at.level()
        assert found.values == dict.fromkeys((*deleted, *expired)) | {key: key + b"=new" for key in kept}
        for number in range(4):
            assert await at.ask_all([("SELECT", 1), ("DBSIZE",)], at=number) == [b"OK", 0]
            assert await at.ask("DBSIZE", at=number) == len(kept)

    in_cluster(tmp_path, seed, 4, test, f"replication.outbox={outbox}", "raft.out_after=600")


@pytest.mark.long
@pytest.mark.parametrize("policy", ["lru", "s3fifo"])
def test_all_replicas_agree_on_what_was_evicted(tmp_path: Path, seed: int, policy: str) -> None:
    async def test(at: Fixture) -> None:
        names = itertools.count()
        written: list[bytes] = []
        for _ in range(30):
            keys = [b"big:%d" % next(names) for _ in range(100)]
            replies = await at.ask_all([("SET", key, bytes(4096)) for key in keys], at=len(written) // 100 % 3)
            assert all(reply == b"OK" or str(reply).startswith("OOM") for reply in replies), replies[:3]
            written += keys
        found = await at.level(written)
        there = sum(value is not None for value in found.values.values())
        assert 100 < there < len(written)
        assert await at.ask("DBSIZE") == there

    in_cluster(tmp_path, seed, 3, test, "memory.maxmemory=6mb", f"memory.policy={policy}")
