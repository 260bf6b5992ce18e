"""Nodes, proxies and storage nodes as real processes, under mixed load and all supported faults."""

import asyncio
import random
import time
from typing import TYPE_CHECKING, Final

import pytest

from hypercache.testing.checker.histories import Outcome, encode_history
from hypercache.testing.checker.linearizability import find_violation
from tests.chaos.clients import LOG_KEY, Connection, Load, LostError, each_of, is_write, lost_or_doubled
from tests.chaos.cluster import eventually
from tests.chaos.data_copies import copies
from tests.chaos.data_load import number_of
from tests.chaos.deployment import TIER_SECONDS, Whole, WholeNemesis
from tests.chaos.deployment_load import LIVES_MS, NEAR_SECONDS, WholeLoad
from tests.chaos.test_quorum import read_all

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from tests.chaos.data_copies import Copies

pytestmark = pytest.mark.trial

LEVEL_SECONDS: Final = 30.0
"""The time after the last write within which all replicas must converge on an idle machine."""

SERVED_SECONDS: Final = 120.0
"""A generous timeout for loaded machines."""

LONG_SECONDS: Final = 600.0
STORES: Final = {"bank": "quorum", "ledger": "raft"}
FIRST: Final = (("add a node", "kill a storage node"), ("kill a node", "kill a proxy"), ("nobody hears a node", "kill the server"))


class Trial:
    """One run: a deployment, its loads, faults and checks.

    Args:
        whole: the deployment.
        rng: drives all random choices.
        strict: require writes to be visible at once while no node has a fault. On an overloaded machine, live nodes are marked
            down, and an async store may then return stale values until its replicas converge.

    Attributes:
        latest: the longest convergence time, in seconds.
    """

    def __init__(self, whole: Whole, rng: random.Random, *, strict: bool = True) -> None:
        self.whole = whole
        self.nemesis = WholeNemesis(whole, rng)
        self.latest = 0.0
        self._rng = rng
        self._strict = strict

    async def start(self) -> None:
        """Start everything, and wait until all of it serves."""
        await self.whole.start_all()
        await self.nemesis.settled(len(self.whole.nodes), SERVED_SECONDS)
        nodes, proxies = ([each.resp_at for each in some] for some in (self.whole.nodes, self.whole.proxies))
        for name, level in STORES.items():
            await self._make(name, level)
        self.load = WholeLoad(nodes, proxies, [each.cluster_clients_at for each in self.whole.nodes], self._rng)
        self.load.leaving = self.nemesis.leaving
        self.load.strict = self._strict
        await self.load.fill()
        doors = [*nodes, *proxies]
        self.histories = {name: Load(doors, name, self._rng, clients=5, think_seconds=0.015) for name in STORES}
        self.load.start()
        for each in self.histories.values():
            each.start()
        await self.progress()
        self.nemesis.note("under load")

    async def _make(self, name: str, level: str) -> None:
        connection = Connection(self.whole.nodes[0].resp_at)
        await connection.open()
        reply = await connection.ask("HYPERCACHE.STORE", "CREATE", name, "LEVEL", level)
        assert reply == b"OK", reply
        connection.close()

        async def serves(port: int) -> bool:
            each = Connection(port, name)
            try:
                await each.open()
                return bool(await each.ask("SET", "probe", "1") == b"OK")
            except LostError:
                return False
            finally:
                each.close()

        for node in (*self.whole.nodes, *self.whole.proxies):
            await eventually(lambda port=node.resp_at: serves(port), SERVED_SECONDS, f"{name} at {node.role} {node.number}")  # type: ignore[misc]

    async def progress(self) -> None:
        """Wait until every store takes writes."""
        await self.load.progress(SERVED_SECONDS)
        for each in self.histories.values():
            await each.progress(SERVED_SECONDS)

    async def strike(self, name: str, aside: str) -> None:
        """Inject a fault, and wait until everything serves and the ring is stable."""
        self.load.patient = aside != "nothing"
        if name in self.nemesis.harms:
            self.load.strict = False
        await self.nemesis.strike(name, aside)
        await self.progress()
        # Data that a majority loses is gone, so inject the next fault only after full recovery.
        await self.nemesis.settled(seconds=SERVED_SECONDS)

    async def trouble(self, seconds: float, strikes: Sequence[tuple[str, str]]) -> None:
        """Inject the given faults, then random ones for `seconds`."""
        for strike in strikes:
            await self.strike(*strike)
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            await self.strike(self._rng.choice(self.nemesis.fitting()), self._rng.choice(list(self.nemesis.asides)))
            if not self.load.strict:
                await self.rest()
                self.load.start()

    async def rest(self) -> None:
        """Pause the async load and check the store."""
        await self.load.stop()
        began = time.monotonic()
        assert not self.load.refusals, f"{len(self.load.refusals)}: {self.load.refusals[:5]}"
        assert not self.load.wrong, f"{len(self.load.wrong)}: {self.load.wrong[:5]}"
        found = await self._level()
        assert not (wrong := self.load.judge(found.values)), wrong[:5]
        self.load.quiet(found.values)
        self.load.strict = self._strict
        self.latest = max(self.latest, time.monotonic() - began)
        self.nemesis.note(f"level after {time.monotonic() - began:.2f} s")
        await asyncio.sleep(max(0.0, began + NEAR_SECONDS - time.monotonic()))

    async def _level(self) -> Copies:
        latest: list[Copies] = []

        async def is_in_sync() -> bool:
            found = await copies(self.whole, self.load.names)
            if found is not None:
                latest[:] = [found]
            return found is not None and found.level

        try:
            await eventually(is_in_sync, SERVED_SECONDS, "the same at all replicas", 0.3)
        except AssertionError as late:
            seen = latest[-1] if latest else None
            told = "the ring is not at rest" if seen is None else f"{seen.kept} records of {seen.owed}; {seen.differing[:5]}"
            raise AssertionError(f"{late}: {told}"[:3000]) from None
        return latest[-1]

    async def end(self, directory: Path) -> None:
        """Stop all loads and run all checks."""
        await self.rest()
        for name, load in self.histories.items():
            await load.stop()
            load.ports = [node.resp_at for node in (*self.whole.serving, *self.whole.proxies)]
            await read_all(load)
            operations = load.history.operations()
            (directory / f"{name}.history").write_bytes(encode_history(operations))
            assert not load.surprises, f"{name}: {load.surprises[:5]}"
            violation = find_violation(operations)
            assert violation is None, f"{name}: {violation}"
            final = next(each for each in reversed(operations) if each.key == LOG_KEY and each.call == ("get",))
            assert not (wrong := lost_or_doubled(operations, final.result or b"")), f"{name}: {wrong[:5]}"
            self.nemesis.note(f"{name}: {len(operations)} operations, {each_of(operations, Outcome.OK, is_write)} writes answered")
        await self._tier()
        asked = self.load
        self.nemesis.note(
            f"{asked.answered} answered, {asked.refused} refused, {asked.doubtful} lost, {asked.slowest:.2f} s at most"
        )

    async def _tier(self) -> None:
        """After all expiring keys are gone, compare the storage nodes' records with the cached values."""
        await asyncio.sleep(max(LIVES_MS) / 1000)
        found = await self._level()
        assert not any(found.values[each.key.name] for some in self.load.fleeting for each in some)
        await eventually(self.whole.is_brought, TIER_SECONDS, "everything in the storage tier", 0.3)
        for node in self.whole.storage:
            node.kill()
        names = [name for name in self.load.names if not name.startswith(b"t")]
        for at, records in enumerate(await asyncio.to_thread(self.whole.stored, names)):
            wrong = [
                f"{name!r}: {kept and number_of(kept)} instead of {value and number_of(value)}"
                for name, record in zip(names, records, strict=True)
                if (kept := record.value if record is not None else None) != (value := found.values[name])
            ]
            assert not wrong, f"storage node {at} has {len(wrong)} wrong: {wrong[:5]}"
        self.nemesis.note("the storage tier has everything")


@pytest.mark.parametrize("seconds", [0.0, pytest.param(LONG_SECONDS, marks=pytest.mark.long)])
def test_full_deployment_keeps_its_guarantees_under_faults(tmp_path: Path, seconds: float, seed: int) -> None:
    rng = random.Random(seed)

    async def run() -> None:
        async with Whole(tmp_path, rng) as whole:
            trial = Trial(whole, rng, strict=bool(seconds))
            try:
                await trial.start()
                await trial.trouble(seconds, FIRST)
                await trial.end(tmp_path)
                # Check this only in the long run: one slow minute would fail the short one.
                assert not seconds or trial.latest < LEVEL_SECONDS, trial.latest
            except BaseException as error:
                told = "\n".join(trial.nemesis.events)
                raise AssertionError(f"--seed {seed}: {error!r}\n{told}\n{await whole.stats()}\n{whole.logs()}") from error
            (tmp_path / "events").write_text("\n".join(trial.nemesis.events))

    asyncio.run(run())
