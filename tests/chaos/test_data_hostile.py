"""Demanding clients whose commands real nodes must forward to another node."""

import asyncio
import random
import time
from typing import TYPE_CHECKING, Any, Final

import pytest

from hypercache.ring import SlotTable
from hypercache.slots import slot_of
from tests.chaos.clients import Connection
from tests.chaos.cluster import SOON_SECONDS, ChaosCluster, eventually
from tests.chaos.data_copies import table_of
from tests.chaos.data_nemesis import DataNemesis, id_of

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.trial

MIB: Final = 1 << 20
FRAME_BYTES: Final = 4 * MIB
PAUSE_MS: Final = 700
WAITING_COUNT: Final = 200
# Long timeouts, because slowness is not an error here.
SETTINGS: Final = (f"cluster.max_frame={FRAME_BYTES}", "cluster.forward_timeout=60", "resp.client_scope=node")


class ThreeNodes:
    """A three-node cluster, queried through the first node for keys of the last.

    Attributes:
        cluster: the cluster.
    """

    def __init__(self, cluster: ChaosCluster, table: SlotTable, owner: int) -> None:
        self.cluster = cluster
        self._table = table
        self._owner = owner

    def key(self, number: int) -> bytes:
        """Return a key of the last node."""
        found = (
            key for each in range(1 << 20) if self._table.lists[slot_of(key := b"key:%d:%d" % (number, each))][0] == self._owner
        )
        return next(found)

    async def open(self, at: int = 0) -> Connection:
        """Return a new connection."""
        connection = Connection(self.cluster.nodes[at].resp_at)
        # No node is down here, and the machine may be busy.
        await connection.open(30)
        return connection

    async def ask(self, *command: Any, at: int = 0) -> Any:
        """Return the reply to one command on a connection of its own."""
        connection = await self.open(at)
        try:
            return await connection.ask(*command)
        finally:
            connection.close()

    async def long_values(self) -> None:
        """Large values are forwarded, also concurrently and above the frame limit."""
        keys = [self.key(number) for number in range(12)]
        connection = await self.open()
        value = bytes(3 * MIB)
        assert await connection.ask_many([("SET", key, value) for key in keys]) == [b"OK"] * len(keys)
        readers = [await self.open() for _ in range(6)]
        replies = await asyncio.gather(*(reader.ask_many([("GET", key) for key in keys]) for reader in readers))
        others = [reply if isinstance(reply, Exception) else reply[:99] for each in replies for reply in each if reply != value]
        assert not others
        for reader in readers:
            reader.close()
        longer = bytes(2 * FRAME_BYTES)
        assert await connection.ask_many([("SET", keys[0], longer), ("APPEND", keys[0], "x")]) == [b"OK", len(longer) + 1]
        assert await self.ask("STRLEN", keys[0], at=2) == len(longer) + 1
        assert await connection.ask("GET", keys[0]) == longer + b"x"
        assert await connection.ask_many([("DEL", key) for key in keys]) == [1] * len(keys)
        connection.close()
        assert "cutting" not in self.cluster.logs()

    async def pauses(self) -> None:
        """CLIENT PAUSE at the primary delays forwarded commands, and each runs exactly once."""
        key = self.key(0)
        began = time.monotonic()
        assert await self.ask("CLIENT", "PAUSE", PAUSE_MS, "ALL", at=2) == b"OK"
        waiting = [await self.open() for _ in range(8)]
        counts = await asyncio.gather(*(connection.ask("INCR", key) for connection in waiting))
        assert sorted(counts) == list(range(1, 9))
        assert time.monotonic() - began > PAUSE_MS / 1000
        for connection in waiting:
            connection.close()

    async def leavers(self) -> None:
        """Clients that disconnect before their replies leak nothing, and others are served."""
        key = self.key(1)
        before = await self._clients()
        assert await self.ask("CLIENT", "PAUSE", PAUSE_MS, "ALL", at=2) == b"OK"
        gone = [await self.open() for _ in range(WAITING_COUNT)]
        going = [asyncio.ensure_future(connection.ask("INCR", key)) for connection in gone]
        await asyncio.sleep(0.2)
        for task in going:
            task.cancel()
        await asyncio.gather(*going, return_exceptions=True)
        # On a slow machine some may already have been served.
        for connection in gone:
            connection.close()
        assert 1 <= await self.ask("INCR", key, at=1) <= WAITING_COUNT + 1

        async def are_forgotten() -> bool:
            return await self._clients() <= before

        await eventually(are_forgotten, SOON_SECONDS, "the end of those clients")
        counts = [0]

        async def is_steady() -> bool:
            counts.append(int(await self.ask("GET", key)))
            return counts[-1] == counts[-2]

        # The disconnected clients' commands run after the pause, concurrently with later ones.
        await eventually(is_steady, SOON_SECONDS, "the end of those commands", 0.3)
        assert 1 <= counts[-1] <= WAITING_COUNT + 1
        assert await self.ask("INCR", key) == counts[-1] + 1

    async def crowd(self, count: int) -> None:
        """`count` concurrent clients are served through all nodes."""
        connections = [await self.open(number % 3) for number in range(count)]
        for at in range(0, count, 500):
            some = connections[at : at + 500]
            replies = await asyncio.gather(
                *(each.ask("SET", b"crowd:%d" % n, b"%d" % n, seconds=30) for n, each in enumerate(some))
            )
            assert replies == [b"OK"] * len(some)
        for connection in connections:
            connection.close()

    async def names(self) -> None:
        """Empty, binary and repeated keys and values behave the same at every node."""
        strange = bytes(range(256))
        assert await self.ask("MSET", b"", b"empty", strange, strange, b"}{", b"", b"{}", b"1") == b"OK"
        for at in range(3):
            assert await self.ask("MGET", b"", strange, b"}{", b"{}", b"none", b"", at=at) == [
                b"empty",
                strange,
                b"",
                b"1",
                None,
                b"empty",
            ]
        assert await self.ask("EXISTS", b"", b"", strange, b"none", at=1) == 3
        assert await self.ask("DEL", b"", b"", strange, b"}{", b"{}", at=2) == 4
        assert await self.ask("HYPERCACHE.STORE", "SET", "default", "SHARDING", "on") == b"OK"
        assert "CROSSSLOT" in str(await self.ask("MSETNX", b"a", b"1", b"b", b"2"))

    async def _clients(self) -> int:
        told = await self.ask("INFO", "clients")
        return int(told.partition(b"connected_clients:")[2].split()[0])


@pytest.mark.parametrize("crowd", [600, pytest.param(10_000, marks=pytest.mark.long)])
def test_demanding_forwarded_commands_are_served_or_refused_with_a_reason(tmp_path: Path, crowd: int) -> None:
    rng = random.Random(1)

    async def run() -> None:
        async with ChaosCluster(tmp_path, rng, SETTINGS) as cluster:
            try:
                await cluster.found(3)
                report = await DataNemesis(cluster, rng).settled(3)
                table = table_of(report)
                three_nodes = ThreeNodes(cluster, table, await id_of(cluster.nodes[2]))
                await three_nodes.names()
                await three_nodes.pauses()
                await three_nodes.leavers()
                await three_nodes.long_values()
                await three_nodes.crowd(crowd)
                assert all("Traceback" not in node.log.read_text() for node in cluster.nodes)
            except BaseException as error:
                raise AssertionError(f"{error!r}\n{cluster.logs()}") from error

    asyncio.run(run())
