"""Transfers between accounts on three real nodes with TLS and a log on disk, while the primary fails."""

import asyncio
import contextlib
import random
from typing import TYPE_CHECKING, Any, Final

import pytest

from tests.chaos.clients import Connection, LostError
from tests.chaos.cluster import SOON_SECONDS, ChaosCluster, ChaosNode, eventually
from tests.chaos.test_partitions import ask, three_nodes
from tests.chaos.wires import BLOCKED

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.trial

ACCOUNTS: Final = [f"{{bank}}{number}" for number in range(8)]
JOURNAL, COUNT = "{bank}journal", "{bank}count"
AUDIT: Final = f"""
local sum = 0
for i = 3, {len(ACCOUNTS) + 2} do sum = sum + (redis.call('GET', KEYS[i]) or 0) end
return {{sum, redis.call('LLEN', KEYS[1]) - (redis.call('GET', KEYS[2]) or 0)}}
"""


class Bank:
    """Clients that transfer through each node, and auditors that read each node's own copy."""

    def __init__(self, cluster: ChaosCluster) -> None:
        self.confirmed: list[bytes] = []
        self.torn: list[Any] = []
        self.transfers = self.audits = 0
        self._tasks = [asyncio.ensure_future(self._run(node, work)) for node in cluster.nodes for work in (self._pay, self._audit)]

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        results = await asyncio.gather(*self._tasks, return_exceptions=True)
        assert all(isinstance(each, asyncio.CancelledError) for each in results), results

    async def progress(self) -> None:
        """Wait until more transfers were confirmed and audited."""
        confirmed, audits = len(self.confirmed) + 50, self.audits + 50
        await eventually(lambda: len(self.confirmed) > confirmed and self.audits > audits, SOON_SECONDS, "more transfers")

    async def _run(self, node: ChaosNode, work: Any) -> None:
        rng = random.Random(node.number)
        while True:
            with contextlib.closing(Connection(node.resp_at)) as connection, contextlib.suppress(LostError, OSError):
                await connection.open()
                await work(connection, rng)
            await asyncio.sleep(0.05)

    async def _pay(self, connection: Connection, rng: random.Random) -> None:
        while True:
            self.transfers += 1
            (source, target), entry = rng.sample(ACCOUNTS, 2), b"%0200d" % self.transfers
            changes = [("DECRBY", source, 7), ("RPUSH", JOURNAL, entry), ("EXPIRE", JOURNAL, 999), ("INCRBY", target, 7)]
            *_, result = await connection.ask_many([("MULTI",), *changes, ("INCR", COUNT), ("EXEC",)])
            if isinstance(result, list):
                self.confirmed.append(entry)

    async def _audit(self, connection: Connection, rng: random.Random) -> None:
        await connection.ask("READONLY")
        while True:
            result = await connection.ask("EVAL_RO", AUDIT, len(ACCOUNTS) + 2, JOURNAL, COUNT, *ACCOUNTS)
            if isinstance(result, list):
                self.audits += 1
                self.torn += [result] if result != [0, 0] else []
            await asyncio.sleep(0.005)


async def are_in_sync(cluster: ChaosCluster) -> bool:
    reports = [await node.status() for node in cluster.nodes]
    return all(each and all(member["level"] and member["state"] == "up" for member in each["members"]) for each in reports)


@pytest.mark.parametrize("fault", ["kill", "pause", "partition"])
def test_transfers_keep_their_sum_and_confirmed_ones_survive(tmp_path: Path, fault: str) -> None:
    async def run() -> None:
        async with three_nodes(tmp_path, "cluster.sharding=off", "replication.repair_interval=2") as cluster:
            _, port = await ask(cluster.nodes[0], "SENTINEL", "get-master-addr-by-name", "default")
            primary = next(node for node in cluster.nodes if node.resp_at == int(port))
            others = [node for node in cluster.nodes if node is not primary]
            bank = Bank(cluster)
            await bank.progress()
            # The primary goes on for a moment with writes that no replica gets. It acknowledges none of them.
            cluster.wires.set(cluster.ways({primary.number}), BLOCKED)
            assert str(await ask(primary, "SET", "{bank}unreplicated", "v")).startswith("UNKNOWN")
            assert await ask(primary, "SAVE") == b"OK"
            if fault == "kill":
                primary.kill()
            elif fault == "pause":
                primary.pause()
            await bank.progress()
            cluster.wires.heal()
            if fault == "kill":
                await cluster.restart(primary)
            elif fault == "pause":
                primary.resume()
            await eventually(lambda: are_in_sync(cluster), SOON_SECONDS, "the return of the primary")
            await bank.progress()
            await bank.stop()
            assert not bank.torn
            assert not set(bank.confirmed) - set(await ask(others[0], "LRANGE", JOURNAL, 0, -1))
            assert await ask(primary, "EVAL_RO", AUDIT, len(ACCOUNTS) + 2, JOURNAL, COUNT, *ACCOUNTS) == [0, 0]
            assert await ask(primary, "EXISTS", "{bank}unreplicated") == 0

    asyncio.run(run())
