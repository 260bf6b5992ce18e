"""Multi-process clusters on loopback."""

import json
import subprocess
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from benchmarks.groups import fetched
from benchmarks.processes import TWISTD, Server, answers, free_port, wait_for

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_PLAN_SECONDS = 180.0
_POLL_SECONDS = 0.25


class Cluster:
    """A cluster of nodes, not pinned to cores.

    Args:
        directory: location of their data and logs.
        settings: ``section.key=value``, for all nodes. ``{id}`` in a value stands for the node's number, from 1.
            ``cluster.sharding`` is ``on`` unless they set it.
        twistd: the program that starts a node.

    Attributes:
        nodes: the running nodes.
    """

    def __init__(self, directory: Path, *settings: str, twistd: str = TWISTD) -> None:
        self.nodes: list[Server] = []
        self._directory = directory
        self._settings = ("cluster.sharding=on", "persistence.mode=none", *settings)
        self._twistd = twistd
        self._started: dict[str, subprocess.Popen[bytes]] = {}
        self._admin: dict[int, int] = {}
        self._redis_cluster_ports: dict[int, int] = {}

    def add(self, *settings: str) -> Server:
        """Start another node, with more settings, and wait until it accepts clients. It may not have its slots yet."""
        number = len(self._started)
        resp, listen, admin = free_port(), free_port(), free_port()
        command = [self._twistd, "-n", "--pidfile=", "hypercache", "node"]
        command += [f"--resp={resp}", f"--listen={listen}", f"--admin={admin}", f"--data-dir={self._directory / str(number)}"]
        self._redis_cluster_ports[resp] = free_port()
        settings = (f"node.name=n{number}", f"resp_cluster.listen={self._redis_cluster_ports[resp]}", *self._settings, *settings)
        command += [word for each in settings for word in ("--set", each.format(id=number + 1))]
        if self.nodes:
            command.append(f"--join=127.0.0.1:{self.nodes[0].cluster_port}")
        self._admin[resp] = admin
        self.nodes.append(self._start(f"n{number}", command, resp, listen))
        return self.nodes[-1]

    def restart(self, node: Server, while_down: Callable[[], object] = tuple) -> Server:
        """Kill a node, start it again with its data directory, and wait until it accepts clients."""
        process = self._started[node.name]
        process.kill()
        process.wait()
        while_down()
        started = self.nodes[self.nodes.index(node)] = self._start(node.name, process.args, node.port, node.cluster_port)
        return started

    def _start(self, name: str, command: Any, resp: int, listen: int) -> Server:
        path = self._directory / f"{name}.log"
        with path.open("a") as log:
            process = self._started[name] = subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT)
        wait_for(lambda: answers(resp) and answers(self._admin[resp]), f"node {name}")
        server = Server(name, process, resp, listen, path)
        server.redis_cluster_port = self._redis_cluster_ports[resp]
        return server

    def page(self, node: Server, path: str) -> bytes:
        """Return a page of a node's admin port; empty if it does not respond."""
        return fetched(f"http://127.0.0.1:{self._admin[node.port]}{path}") or b""

    def status(self, node: Server) -> dict[str, Any]:
        """Return a node's /status, or an empty dict if it does not respond."""
        found = self.page(node, "/status")
        status: dict[str, Any] = json.loads(found) if found else {}
        return status

    def has_settled(self, count: int, nodes: list[Server]) -> bool:
        """Return whether the nodes see a ring of ``count`` members and no rebalancing plan."""
        found = [self.status(node) for node in nodes]
        return all(len(each.get("ring", ())) == count and each.get("plan", 0) is None for each in found)

    def settle(self, count: int, nodes: list[Server] | None = None) -> None:
        """Wait until the nodes (by default all) see a ring of ``count`` members and rebalancing has finished."""
        deadline = time.monotonic() + _PLAN_SECONDS
        watched = nodes or self.nodes
        # Poll one node first, because a status request costs a node several milliseconds.
        while not (self.has_settled(count, watched[:1]) and self.has_settled(count, watched)):
            if time.monotonic() > deadline:
                raise SystemExit(f"the ring has not come to {count} nodes within {_PLAN_SECONDS:g} s")
            time.sleep(_POLL_SECONDS)

    def cpu_seconds(self) -> float:
        """Return the CPU time that all nodes have used."""
        return sum(node.cpu_seconds() for node in self.nodes)

    def end(self) -> None:
        """Kill all nodes."""
        for process in self._started.values():
            process.kill()
        for process in self._started.values():
            process.wait()


@contextmanager
def cluster(count: int, *settings: str, twistd: str = TWISTD) -> Iterator[Cluster]:
    """Run a cluster of ``count`` nodes. ``settings`` are ``section.key=value``, for all nodes."""
    with tempfile.TemporaryDirectory() as directory:
        nodes = Cluster(Path(directory), *settings, twistd=twistd)
        try:
            for number in range(count):
                nodes.add()
                nodes.settle(number + 1)
            yield nodes
        finally:
            nodes.end()
