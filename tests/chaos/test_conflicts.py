"""Both sides of a partition write the same keys, and a plug-in's resolver merges them after it heals."""

import asyncio
import os
import random
from typing import TYPE_CHECKING, Any, Final

import pytest

from tests.chaos.clients import Connection, LostError
from tests.chaos.cluster import ChaosCluster, eventually
from tests.chaos.data_copies import agreed
from tests.chaos.wires import BLOCKED
from tests.plugins.conftest import EXAMPLE

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.trial

STORE: Final = "shared"
KEYS: Final = tuple(b"key:%d" % number for number in range(20))
SERVED_SECONDS: Final = 60.0


async def asked(port: int, *words: Any, store: str = STORE) -> Any:
    """Return a node's reply, or None if there is none."""
    connection = Connection(port, store)
    try:
        await connection.open()
        return await connection.ask(*words)
    except LostError:
        return None
    finally:
        connection.close()


async def add(port: int, key: bytes, word: bytes) -> None:
    """Wait until this side of the partition serves the key, then append a line without retrying."""

    async def is_served() -> bool:
        return isinstance(await asked(port, "GET", key), bytes)

    await eventually(is_served, SERVED_SECONDS, "service on this side of the cut")
    reply = await asked(port, "APPEND", key, b"\n" + word)
    assert isinstance(reply, int), reply


def test_plugin_resolver_merges_writes_from_both_sides_of_a_partition(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(EXAMPLE / "src"), prepend=os.pathsep)

    async def run() -> None:
        async with ChaosCluster(tmp_path, random.Random(1), ("cluster.silence=2",)) as cluster:
            await cluster.start(2)
            ports = [node.resp_at for node in cluster.nodes]
            made = ("HYPERCACHE.STORE", "CREATE", STORE, "CONFLICT", "version-vector", "RESOLVER", "all-lines")
            assert await asked(ports[0], *made, store="") == b"OK"
            for key in KEYS:
                assert await asked(ports[0], "SET", key, b"before") == b"OK"

            async def is_in_sync() -> bool:
                report = await agreed(cluster)
                told = [await asked(port, "INFO", "replication", store="") for port in ports]
                is_told = all(b"hypercache_level_members:1" in (each or b"") for each in told)
                return report is not None and len(report["ring"]) == 2 and is_told

            await eventually(is_in_sync, SERVED_SECONDS, "a copy of everything on every node")
            cluster.wires.set(cluster.ways({1}, to=True, back=True), BLOCKED)
            for key in KEYS:
                await asyncio.gather(add(ports[0], key, b"left"), add(ports[1], key, b"right"))
            cluster.wires.heal()

            async def is_merged() -> bool:
                found = [await asked(port, "MGET", *KEYS) for port in ports]
                return found == [[b"before\nleft\nright"] * len(KEYS)] * 2

            await eventually(is_merged, SERVED_SECONDS, "one value everywhere")
            told = [await asked(port, "INFO", "replication", store="") for port in ports]
            assert any(b"hypercache_conflicts:0" not in each for each in told)

    asyncio.run(run())
