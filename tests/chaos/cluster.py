"""Real nodes connected through relays. They can be killed, paused, restarted and partitioned."""

import asyncio
import json
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Self

import psutil

from hypercache.testing.cluster.world import SHARDED
from tests.chaos.wires import Wires, owner_of
from tests.conftest import READY, free_port
from tests.harness.processes import Member, has_workers
from tests.http_pages import read_page

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

READY_SECONDS: Final = 90.0
SOON_SECONDS: Final = 60.0
"""Timeout on any machine for events that take under a second on an idle one."""

STATUS_SECONDS: Final = 2.0
LOG_LINES_COUNT: Final = 25
COMPANIONS_FROM: Final = 100
"""The number of the first proxy or storage node."""

SETTINGS: Final = ("cluster.reconnect_max=0.5", "cluster.connect_timeout=1")
"""Make nodes reconnect quickly after a partition."""


async def eventually(condition: Callable[[], Any], seconds: float, what: str, every: float = 0.05) -> Any:
    """Wait until a condition, which may be a coroutine function, is true, and return its value.

    Raises:
        AssertionError: the wait timed out.
    """
    deadline = time.monotonic() + seconds
    while True:
        found = condition()
        if asyncio.iscoroutine(found):
            found = await found
        if found:
            return found
        assert time.monotonic() < deadline, f"{what} did not come true within {seconds:g} s"
        await asyncio.sleep(every)


class ChaosNode(Member):
    """A member behind a relay, with one log file per start. Cache nodes count from 0, and others from 100."""

    def __init__(
        self, directory: Path, number: int, relay_port: int, *options: str, role: str = "node", clock: float = 0.0
    ) -> None:
        if clock:
            self.twistd = (sys.executable, str(Path(__file__).with_name("skewed.py")), str(clock))
        self.starts = 0
        # Workers would advertise the ports after the relay's, which belong to others. So their proxy is reached directly.
        names = ("--advertise", "127.0.0.1" if has_workers(options) else f"127.0.0.1:{relay_port}", "--name", f"n{number}")
        settings = [part for setting in SETTINGS for part in ("--set", setting)]
        self.cluster_clients_at = free_port()
        if role == "node":
            settings.append(f"--set=resp_cluster.listen={self.cluster_clients_at}")
        super().__init__(directory, number, *names, *settings, *options, role=role)

    def start(self) -> None:
        self.starts += 1
        self.log = self.directory / f"log{self.starts}"
        super().start()

    @property
    def is_serving(self) -> bool:
        return self.is_alive and not self.is_paused

    async def ready(self) -> ChaosNode:
        def is_ready() -> bool:
            assert self.is_alive, f"node {self.number} ended:\n{self.log.read_text()[-4000:]}"
            # Faults must also hit nodes that are still catching up.
            log = self.log.read_text()
            return "the ports are open" in log or READY.search(log) is not None

        await eventually(is_ready, READY_SECONDS, f"the start of node {self.number}")
        return self

    async def status(self) -> dict[str, Any] | None:
        """Return the report of ``hypercache status --json``, or None if the node does not respond."""

        def ask() -> dict[str, Any] | None:
            try:
                return json.loads(read_page(f"http://127.0.0.1:{self.admin_at}/status", STATUS_SECONDS))
            except OSError:
                return None

        return await asyncio.to_thread(ask) if self.is_serving else None

    async def stop(self) -> None:
        """Shut the node down gracefully."""
        self.process.terminate()
        await eventually(lambda: not self.is_alive, SOON_SECONDS, f"the end of node {self.number}")

    @property
    def rss_bytes(self) -> int:
        """The current resident memory."""
        return int(psutil.Process(self.process.pid).memory_info().rss)

    @property
    def peak_bytes(self) -> int:
        """The peak resident memory since the start."""
        text = Path(f"/proc/{self.process.pid}/status").read_text()
        return 1024 * int(text.partition("VmHWM:")[2].split()[0])


class ChaosCluster:
    """The nodes of one cluster.

    Args:
        directory: holds their data and logs.
        rng: drives jitter and loss.
        settings: settings for every node, as ``section.key=value``.
        clocks: each node's clock offset in seconds, by number; 0 for the rest.
        sharded: whether the nodes get ``cluster.sharding=on`` instead of the default.

    Attributes:
        nodes: the cache nodes, by number.
        companions: the proxies and storage nodes.
        wires: the network between them.
        own_settings: returns the extra settings of a node, given its number.
    """

    def __init__(
        self,
        directory: Path,
        rng: random.Random,
        settings: tuple[str, ...] = (),
        clocks: tuple[float, ...] = (),
        *,
        sharded: bool = True,
    ) -> None:
        settings = (SHARDED, *settings) if sharded else settings
        self.directory = directory
        self.nodes: list[ChaosNode] = []
        self.companions: list[ChaosNode] = []
        self.wires = Wires(
            rng, lambda ports: owner_of(ports, {each.number: each.process.pid for each in self.everyone if each.is_alive})
        )
        self._options = [part for setting in settings for part in ("--set", setting)]
        self._relay_ports: list[int] = []
        self._clocks = clocks
        self.own_settings: Callable[[int], tuple[str, ...]] = lambda _: ()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        for node in self.everyone:
            if node.is_alive:
                node.kill()
        await self.wires.close()

    async def add(self) -> ChaosNode:
        """Start another node. The first founds the cluster, and later ones join it."""
        return await (await self._launch()).ready()

    async def accompany(self, role: str, *settings: str) -> ChaosNode:
        """Start a proxy or a storage node without waiting for it.

        Args:
            role: ``proxy`` or ``storage``.
            settings: additional settings, as ``section.key=value``.
        """
        number = COMPANIONS_FROM + len(self.companions)
        relay_port = await self.wires.relay(number, lambda: self.companions[number - COMPANIONS_FROM].cluster_at)
        options = [part for setting in settings for part in ("--set", setting)]
        join = [part for port in self._relay_ports for part in ("--join", f"127.0.0.1:{port}")]
        directory = self.directory / f"{role}{number}"
        node = ChaosNode(directory, number, relay_port, *self._options, *options, *join, role=role)
        self.companions.append(node)
        return node

    async def _launch(self) -> ChaosNode:
        number = len(self.nodes)
        relay_port = await self.wires.relay(number, lambda: self.nodes[number].cluster_at)
        self._relay_ports.append(relay_port)
        join = [part for port in self._relay_ports[:number] for part in ("--join", f"127.0.0.1:{port}")]
        clock = self._clocks[number] if number < len(self._clocks) else 0.0
        own = [part for setting in self.own_settings(number) for part in ("--set", setting)]
        node = ChaosNode(self.directory / f"node{number}", number, relay_port, *self._options, *own, *join, clock=clock)
        self.nodes.append(node)
        return node

    async def start(self, size: int) -> None:
        """Start nodes, and wait until all of them vote."""
        for _ in range(size):
            await self.add()
        await self.settled()

    async def found(self, size: int) -> None:
        """Start the founder, then all other nodes at once, without waiting for them to become voters."""
        await self.add()
        others = [await self._launch() for _ in range(size - 1)]
        await asyncio.gather(*(node.ready() for node in others))

    async def settled(self, seconds: float = 30.0) -> None:
        """Wait until all nodes see each other as up and agree on the voters and the leader."""
        await eventually(self._is_settled, seconds, "agreement on all members", 0.2)

    async def _is_settled(self) -> bool:
        reports = [await node.status() for node in self.nodes]
        told = set()
        for report in reports:
            if report is None or not report["leader"] or report["outgoing"]:
                return False
            members = tuple((each["id"], each["state"]) for each in report["members"])
            told.add((report["leader"], tuple(report["voters"]), members))
        if len(told) != 1:
            return False
        _, voters, members = told.pop()
        wanted = len(self.nodes) if len(self.nodes) % 2 else len(self.nodes) - 1
        return len(members) == len(self.nodes) and len(voters) >= wanted and all(state == "up" for _, state in members)

    async def leader(self) -> ChaosNode:
        """Wait for a leader and return it."""

        async def find() -> ChaosNode | None:
            found = []
            for node in self.serving:
                report = await node.status()
                if report is not None and report["node"]["role"] == "leader":
                    found.append((report["node"]["term"], node.number))
            return self.nodes[max(found)[1]] if found else None

        leader: ChaosNode = await eventually(find, SOON_SECONDS, "a leader")
        return leader

    @property
    def everyone(self) -> list[ChaosNode]:
        return [*self.nodes, *self.companions]

    @property
    def serving(self) -> list[ChaosNode]:
        return [node for node in self.nodes if node.is_serving]

    def ways(self, some: set[int], *, to: bool = True, back: bool = True) -> list[tuple[int, int]]:
        """Return the directed paths between `some` and all other nodes: outgoing if `to`, incoming if `back`."""
        others = [node.number for node in self.everyone if node.number not in some]
        there = [(source, target) for source in some for target in others]
        return [*(there if to else ()), *([way[::-1] for way in there] if back else ())]

    async def restart(self, node: ChaosNode) -> None:
        """Restart a stopped node."""
        node.start()
        await node.ready()

    def logs(self) -> str:
        """Return the tails of all logs."""
        told = []
        for path in sorted(self.directory.glob("*/log*")):
            lines = [line for line in path.read_text().splitlines() if "GET /status" not in line]
            told += [f"--- {path.parent.name} {path.name}", *lines[-LOG_LINES_COUNT:]]
        return "\n".join(told)
