"""A full deployment of real processes (proxies, cache nodes and storage tier) and its nemesis."""

import asyncio
from typing import TYPE_CHECKING, Final

from hypercache.storage_tier.backends.lmdb_backend import LMDBEngine
from hypercache.storage_tier.backends.redis_backend import RedisEngine
from tests.chaos.clients import Connection, LostError
from tests.chaos.cluster import ChaosCluster
from tests.chaos.data_nemesis import OFFLINE_SECONDS, DataNemesis
from tests.chaos.deployment_load import NEAR_SECONDS
from tests.chaos.wires import BLOCKED, FAIR
from tests.conftest import free_port
from tests.storage_tier.servers import redis_server

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable, Sequence
    from pathlib import Path
    from typing import Self

    from hypercache.storage_tier import StoredRecord
    from tests.chaos.cluster import ChaosNode
    from tests.storage_tier.servers import Server

NODES_COUNT: Final = 5
NODES_MAX_COUNT: Final = 7
TIER_SECONDS: Final = 120.0
SETTINGS: Final = (
    "replication.repair_interval=2",
    "persistence.mode=storage",
    "storage.timeout=2",
)
NEAR: Final = ("proxy.near_cache=8mb", f"proxy.near_cache_max_age={NEAR_SECONDS:g}")


class Whole(ChaosCluster):
    """Five cache nodes, two proxies with near caches, and two storage nodes, one of them backed by Redis.

    Attributes:
        proxies, storage: the companions, by role.
        server: the Redis backend of the second storage node.
    """

    server: Server

    def __init__(self, directory: Path, rng: random.Random) -> None:
        super().__init__(directory, rng, SETTINGS)
        self.proxies: list[ChaosNode] = []
        self.storage: list[ChaosNode] = []

    async def __aenter__(self) -> Self:
        directory = self.directory / "server"
        directory.mkdir()
        options = ("--appendonly", "yes", "--appendfsync", "always")
        self.server = await asyncio.to_thread(redis_server, "redis-server", free_port(), directory, *options)
        return self

    async def __aexit__(self, *exc: object) -> None:
        await super().__aexit__(*exc)
        self.server.kill()

    async def start_all(self) -> None:
        """Start all processes, without waiting for rebalancing."""
        await self.add()
        server = ("storage.backend=redis", f"storage.url=redis://127.0.0.1:{self.server.port}")
        self.storage = [await self.accompany("storage"), await self.accompany("storage", *server)]
        self.proxies = [await self.accompany("proxy", *NEAR) for _ in range(2)]
        others = [await self._launch() for _ in range(NODES_COUNT - 1)]
        await asyncio.gather(*(node.ready() for node in (*others, *self.companions)))

    def stored(self, keys: Sequence[bytes]) -> list[list[StoredRecord | None]]:
        """Return each storage node's records of the default store. The storage nodes must be stopped."""
        found: list[list[StoredRecord | None]] = []
        url = f"redis://127.0.0.1:{self.server.port}"
        for engine in (
            LMDBEngine(self.storage[0].directory / "data" / "storage"),
            RedisEngine(url, timeout_seconds=10.0, retention_ms=86_400_000),
        ):
            engine.open()
            found.append(engine.read("default", keys))
            engine.close()
        return found

    async def is_brought(self) -> bool:
        """Return whether all writes have reached the storage nodes."""
        told = [await figures(node, "storage") for node in self.serving]
        names = ("storage_queue_keys", "storage_slots_unsettled", "storage_nodes_failing")
        return all(each and not any(int(each[name]) for name in names) for each in told)

    async def stats(self) -> str:
        """Return the nodes' stats, for a failure report."""
        told = []
        for node in self.serving:
            report = await node.status() or {}
            members = {each["name"]: (each["state"], each["level"], each["phi"]) for each in report.get("members", ())}
            sections = [await figures(node, name) for name in ("quorum", "storage", "replication")]
            told.append(f"node {node.number}: plan {report.get('plan')}, members {members}, {sections}")
        return "\n".join(told)


class WholeNemesis(DataNemesis):
    """Changes or disrupts one cache node at a time, and concurrently disrupts proxies and storage.

    Args:
        whole: the deployment.
        rng: chooses victims and durations.

    Attributes:
        asides: the concurrent faults for proxies and storage.
    """

    def __init__(self, whole: Whole, rng: random.Random) -> None:
        super().__init__(whole, rng)
        self._whole = whole
        self.harms |= {
            "a node hears nobody": lambda: self._drop_traffic(to=False, back=True),
            "nobody hears a node": lambda: self._drop_traffic(to=True, back=False),
        }
        self.asides: dict[str, Callable[[], Awaitable[None]]] = {
            "nothing": _nothing,
            "kill a proxy": lambda: self._kill(whole.proxies),
            "kill a storage node": lambda: self._kill(whole.storage),
            "pause a storage node": self._pause_storage,
            "kill the server": self._kill_server,
            "cut storage off": self._cut_storage,
        }

    async def strike(self, name: str, aside: str) -> None:
        """Run a cache node action and a proxy or storage fault concurrently."""
        self.note(f"{name}; {aside}")
        await asyncio.gather({**self.moves, **self.harms}[name](), self.asides[aside]())

    def fitting(self) -> list[str]:
        """Return the actions that keep the node count within its limits."""
        count = len(self._whole.serving)
        without = {"add a node"} if count >= NODES_MAX_COUNT else {"remove a node"} if count <= NODES_COUNT else set()
        return [name for name in (*self.moves, *self.harms) if name not in without]

    async def _drop_traffic(self, *, to: bool, back: bool) -> None:
        number = self._rng.choice(self._cluster.serving).number
        self._cluster.wires.set(self._cluster.ways({number}, to=to, back=back), BLOCKED)
        self.note(f"node {number}")
        await asyncio.sleep(self._rng.uniform(1.0, OFFLINE_SECONDS))
        self._cluster.wires.heal()
        self.note("healed")

    async def _kill(self, some: list[ChaosNode]) -> None:
        node = self._rng.choice(some)
        await asyncio.sleep(self._rng.uniform(0.0, 1.0))
        node.kill()
        self.note(f"killed {node.role} {node.number}")
        await asyncio.sleep(self._rng.uniform(0.0, OFFLINE_SECONDS))
        await self._cluster.restart(node)
        self.note(f"started {node.role} {node.number} again")

    async def _pause_storage(self) -> None:
        node = self._rng.choice(self._whole.storage)
        node.pause()
        self.note(f"paused storage {node.number}")
        await asyncio.sleep(self._rng.uniform(0.5, OFFLINE_SECONDS))
        node.resume()

    async def _kill_server(self) -> None:
        server = self._whole.server
        server.kill()
        self.note("killed the server")
        await asyncio.sleep(self._rng.uniform(0.0, OFFLINE_SECONDS))
        await asyncio.to_thread(server.start)
        self.note("started the server again")

    async def _cut_storage(self) -> None:
        """Block one direction between both storage nodes and two cache nodes."""
        some = self._rng.sample([node.number for node in self._cluster.serving], 2)
        ways = [(number, storage.number) for number in some for storage in self._whole.storage]
        self._cluster.wires.set([way[::-1] for way in ways] if self._rng.random() < 0.5 else ways, BLOCKED)
        self.note(f"storage and nodes {some}")
        await asyncio.sleep(self._rng.uniform(1.0, OFFLINE_SECONDS))
        self._cluster.wires.set([*ways, *(way[::-1] for way in ways)], FAIR)


async def _nothing() -> None:
    """Inject no fault."""


async def figures(node: ChaosNode, section: str) -> dict[str, str]:
    """Return a section of a node's INFO, or an empty dict if the node does not respond."""
    connection = Connection(node.resp_at)
    try:
        await connection.open()
        text = (await connection.ask("INFO", section, seconds=2.0)).decode()
    except LostError:
        return {}
    finally:
        connection.close()
    return dict(line.split(":", 1) for line in text.split("\r\n") if ":" in line)
