"""Async stores on real nodes: rebalancing loses nothing, and replicas converge after faults."""

import asyncio
import random
import time
from typing import TYPE_CHECKING, Final

import pytest

from tests.chaos.cluster import ChaosCluster, eventually
from tests.chaos.data_copies import Copies, copies
from tests.chaos.data_load import DataLoad
from tests.chaos.data_nemesis import DataNemesis

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from pathlib import Path

pytestmark = pytest.mark.trial

SIZE: Final = 5
LEVEL_SECONDS: Final = 30.0
"""The time after the last fault within which all replicas must converge."""

LONG_SECONDS: Final = 600.0
SETTINGS: Final = ("replication.repair_interval=2",)
MOVES: Final = ("add a node", "drain a node", "give a node its weight back", "remove a node")
HARMS: Final = ("kill a node",)


async def level(cluster: ChaosCluster, load: DataLoad, seconds: float = LEVEL_SECONDS) -> Copies:
    """Wait until all replicas converge, and return their copies."""
    latest: list[Copies] = []
    names = [key.name for key in load.keys]

    async def is_in_sync() -> bool:
        found = await copies(cluster, names)
        if found is not None:
            latest[:] = [found]
        return found is not None and found.level

    try:
        await eventually(is_in_sync, seconds, "the same at all replicas", 0.3)
    except AssertionError as late:
        seen = latest[-1] if latest else None
        told = "the ring is not at rest" if seen is None else f"{seen.kept} records of {seen.owed}; {seen.differing[:5]}"
        raise AssertionError(f"{late}: {told}") from None
    return latest[-1]


async def judge(cluster: ChaosCluster, load: DataLoad) -> None:
    """Check the clients' reads and the converged values."""
    assert not load.refusals, f"{len(load.refusals)}: {load.refusals[:5]}"
    assert not load.wrong, f"{len(load.wrong)}: {load.wrong[:5]}"
    found = await level(cluster, load)
    assert not (wrong := load.judge(found.values)), wrong[:5]
    load.quiet(found.values)


def in_cluster(
    tmp_path: Path,
    seed: int,
    size: int,
    strict: bool,
    test: Callable[[ChaosCluster, DataLoad, DataNemesis, random.Random], Awaitable[None]],
    clocks: tuple[float, ...] = (),
) -> None:
    rng = random.Random(seed)

    async def run() -> None:
        async with ChaosCluster(tmp_path, rng, SETTINGS, clocks) as cluster:
            nemesis = DataNemesis(cluster, rng)
            try:
                await cluster.found(size)
                await nemesis.settled(size)
                load = DataLoad([node.resp_at for node in cluster.nodes[:-1]], rng, strict=strict)
                load.leaving = nemesis.leaving
                load.start()
                await load.progress()
                await test(cluster, load, nemesis, rng)
                await load.stop()
                await judge(cluster, load)
                nemesis.note(
                    f"{load.answered} answered, {load.refused} refused, {load.doubtful} lost, {load.slowest:.2f} s at most"
                )
            except BaseException as error:
                told = "\n".join(nemesis.events)
                raise AssertionError(f"seed {seed}: {error!r}\n{told}\n{cluster.logs()}") from error
            (tmp_path / "events").write_text("\n".join(nemesis.events))

    asyncio.run(run())


@pytest.mark.parametrize("seconds", [0.0, pytest.param(LONG_SECONDS, marks=pytest.mark.long)])
def test_no_lost_writes_or_stale_reads_while_nodes_join_drain_and_leave(tmp_path: Path, seconds: float, seed: int) -> None:
    async def test(cluster: ChaosCluster, load: DataLoad, nemesis: DataNemesis, rng: random.Random) -> None:
        deadline = time.monotonic() + seconds
        while True:
            for move in MOVES:
                await nemesis.moves[move]()
                await load.progress()
            if time.monotonic() > deadline:
                return

    in_cluster(tmp_path, seed, SIZE - 1, True, test)


@pytest.mark.parametrize("seconds", [0.0, pytest.param(LONG_SECONDS, marks=pytest.mark.long)])
def test_replicated_writes_survive_and_replicas_converge_after_faults(tmp_path: Path, seconds: float, seed: int) -> None:
    async def test(cluster: ChaosCluster, load: DataLoad, nemesis: DataNemesis, rng: random.Random) -> None:
        deadline = time.monotonic() + seconds
        faults = list(HARMS)
        while faults or time.monotonic() < deadline:
            fault = faults.pop(0) if faults else rng.choice(list(nemesis.harms))
            await nemesis.harms[fault]()
            await load.progress()
            await load.stop()
            await judge(cluster, load)
            nemesis.note("level")
            load.start()

    in_cluster(tmp_path, seed, SIZE, False, test)


def test_later_write_wins_even_if_the_next_primary_has_a_slow_clock(tmp_path: Path, seed: int) -> None:
    async def test(cluster: ChaosCluster, load: DataLoad, nemesis: DataNemesis, rng: random.Random) -> None:
        for _ in range(2):
            await nemesis.drain()
            await load.progress()
            await nemesis.weigh()
            await load.progress()
        await load.stop()
        await judge(cluster, load)
        # Fully replicated writes also survive a node failure.
        load.strict = False
        load.start()
        await load.progress()
        await nemesis.kill()
        await load.progress()

    in_cluster(tmp_path, seed, 3, True, test, clocks=(0.0, 10.0, -10.0))
