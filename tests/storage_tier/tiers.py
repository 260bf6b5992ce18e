"""Cache nodes and storage nodes as real processes."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.conftest import PATIENCE_SECONDS, NodeProcess, free_port, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable


class StorageProcess(NodeProcess):
    """A storage node."""

    def start(self) -> None:
        command = [str(Path(sys.executable).with_name("twistd")), "-n", "--pidfile=", "hypercache", "storage"]
        command += ["--data-dir", str(self.directory / "data"), *self._options]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT, cwd=self.directory)


class Tier:
    """Cluster whose stores are backed by the storage tier."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._processes: list[NodeProcess] = []
        self._join = ""

    def node(self, name: str = "node", *overrides: str) -> NodeProcess:
        """Start a cache node. The first one bootstraps the cluster."""
        listen = str(free_port())
        options = ["--resp", "0", "--listen", listen, "--admin", "off", "--set", "persistence.mode=storage"]
        if self._join:
            options += ["--join", self._join]
        self._join = self._join or f"127.0.0.1:{listen}"
        for override in overrides:
            options += ["--set", override]
        return self._started(NodeProcess(self._directory / name, *options))

    def storage(self, name: str = "storage", *overrides: str) -> StorageProcess:
        options = ["--listen", str(free_port()), "--admin", "off", "--join", self._join]
        for override in overrides:
            options += ["--set", override]
        made = StorageProcess(self._directory / name, *options)
        self._started(made)
        return made

    def _started(self, process: NodeProcess) -> NodeProcess:
        self._processes.append(process)
        return process.wait_ready()

    def close(self) -> None:
        for process in self._processes:
            if process.process.poll() is None:
                process.kill()


def client_of(node: NodeProcess) -> redis.Redis:
    # Do not retry: an unanswered command is a test failure.
    return redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS, retry=Retry(NoBackoff(), 0))


def forget(node: NodeProcess) -> None:
    """Delete a dead node's write-behind queue, keeping its identity."""
    shutil.rmtree(node.directory / "data" / "queue")


def figure(node: NodeProcess, name: str) -> int:
    """Return a field of `INFO storage`."""
    with client_of(node) as client:
        return int(client.info("storage")[name])


def is_brought(node: NodeProcess) -> Callable[[], bool]:
    """Return a predicate that is true once every storage node has all writes of ``node``."""

    def brought() -> bool:
        with client_of(node) as client:
            told = client.info("storage")
        return bool(told["storage_nodes"] and not told["storage_queue_keys"] and not told["storage_slots_unsettled"])

    return brought


def reads(client: redis.Redis, key: str) -> bytes | None:
    """Return a key's value, or None if it is missing or the storage tier is unreadable."""
    try:
        found = client.get(key)
    except redis.ResponseError:
        return None
    assert not isinstance(found, str)
    return found


def restarted(node: NodeProcess) -> NodeProcess:
    node.start()
    return node.wait_ready()


def wait_for_members(node: NodeProcess, count: int) -> None:
    """Wait until the cluster state is ok and ``count`` nodes own slots."""
    with client_of(node) as client:

        def settled() -> bool:
            info = client.execute_command("CLUSTER", "INFO")
            text = info.decode() if isinstance(info, bytes) else str(info)
            return "cluster_state:ok" in text and f"cluster_size:{count}" in text

        wait_until(settled, what=f"{count} nodes with slots")
