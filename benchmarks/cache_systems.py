"""HyperCache and its peer for the `full-cache` and `large-cache` benchmarks, as nodes that can fail, return and join."""

import math
import tempfile
import time
from abc import ABC, abstractmethod
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
import psutil
import redis

from benchmarks.clusters import cluster
from benchmarks.processes import ENDED, redis_server, wait_until_idle
from benchmarks.report import Row
from benchmarks.setups import builds, create_credentials, installed_peers, node_settings, peer_options

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Sequence

    from benchmarks.processes import Server
    from benchmarks.setups import Setup

COPIES_COUNT: Final = 3
SHARDINGS: Final = {"sharded": "on", "unsharded": "off"}
SYSTEMS: Final = ("ours", "peer")
_SLOTS_COUNT: Final = 16384
_POLL_SECONDS: Final = 0.1
_BACKLOG_BYTES: Final = 1 << 20
"""The peer's replication backlog per node. It counts towards ``maxmemory``, so the default of 10 MB would displace many keys."""


class System(ABC):
    """Nodes that are numbered from 0, of which at most one is down. They stop when ``stack`` is closed."""

    def __init__(self, setup: Setup, stack: ExitStack, patience_seconds: float) -> None:
        self.setup = setup
        self._patience_seconds = patience_seconds
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self._down: int | None = None
        create_credentials(setup, self._directory)

    def ask(self, server: Server, *words: object) -> Any:
        """Run a command. CLUSTER goes to the port for Redis Cluster clients."""
        with self.setup.client(server, is_cluster=words[0] == "CLUSTER") as client:
            return client.execute_command(*words)

    def cpu_seconds(self) -> float:
        """Return the CPU time of the running servers and their child processes."""
        return sum(each.cpu_seconds() + each.children_cpu_seconds() for each in self.servers())

    def wait_until_idle(self) -> None:
        """Wait until the background work has finished."""
        wait_until_idle(self.servers())

    def _wait_for(self, condition: Callable[[], object], what: str) -> None:
        deadline = time.monotonic() + self._patience_seconds
        while time.monotonic() < deadline:
            # A server that is loading or failing over refuses commands.
            with suppress(redis.RedisError):
                if condition():
                    return
            time.sleep(_POLL_SECONDS)
        raise SystemExit(f"{what} took over {self._patience_seconds:g} s")

    @abstractmethod
    def servers(self) -> list[Server]:
        """Return the running processes."""

    @abstractmethod
    def primaries(self) -> list[Server]:
        """Return the primary of each slot."""

    @abstractmethod
    def keys_count(self) -> int:
        """Return the number of keys, without their copies."""

    @abstractmethod
    def take_down(self, server: Server, *, is_planned: bool = False) -> None:
        """Kill or stop the node of a server, and wait until all slots have a primary again."""

    @abstractmethod
    def bring_back(self) -> None:
        """Start the node that is down with its data directory, and wait until it is in sync."""

    @abstractmethod
    def join(self) -> None:
        """Add a node, and wait until it is in sync."""


class Ours(System):
    """A build of HyperCache."""

    def __init__(self, setup: Setup, stack: ExitStack, patience_seconds: float, twistd: str, settings: Sequence[str]) -> None:
        super().__init__(setup, stack, patience_seconds)
        self._cluster = stack.enter_context(cluster(setup.nodes, *node_settings(setup, self._directory), *settings, twistd=twistd))
        self._wait_for(self._is_in_sync, "the start")

    def servers(self) -> list[Server]:
        """Return one process per node."""
        return [each for number, each in enumerate(self._cluster.nodes) if number != self._down]

    def primaries(self) -> list[Server]:
        """Read CLUSTER SLOTS. Slots without a running primary are omitted."""
        by_id = {self.ask(each, "CLUSTER", "MYID"): each for each in self.servers()}
        found = []
        for first, last, primary, *_ in sorted(self.ask(self.servers()[0], "CLUSTER", "SLOTS")):
            if primary[2] in by_id:
                found += [by_id[primary[2]]] * (last - first + 1)
        return found

    def keys_count(self) -> int:
        """Ask one node, which answers for all."""
        return int(self.ask(self.servers()[0], "DBSIZE"))

    def take_down(self, server: Server, *, is_planned: bool = False) -> None:
        """Leave the failover to the cluster."""
        self._down = self._cluster.nodes.index(server)
        if is_planned:
            server.stop()
        else:
            server.kill()
        # DBSIZE waits until all slots are served.
        self._wait_for(lambda: len(self.primaries()) == _SLOTS_COUNT and self.keys_count() >= 0, "the failover")

    def bring_back(self) -> None:
        """Restart the node."""
        assert self._down is not None
        self._cluster.restart(self._cluster.nodes[self._down])
        self._down = None
        self._wait_for(self._is_in_sync, "the sync")

    def join(self) -> None:
        """Add a node, which gets its share of the slots."""
        self._cluster.add()
        self._wait_for(self._is_in_sync, "the sync")

    def _is_in_sync(self) -> bool:
        nodes = self._cluster.nodes
        if not all(self._cluster.page(each, "/health/ready") for each in nodes):
            return False
        return all(self._cluster.has_settled(len(nodes), [each]) for each in nodes)


class Peer(System):
    """Valkey or Redis. Each shard is a primary with replicas on the next nodes, so a node runs one process per copy."""

    def __init__(self, setup: Setup, stack: ExitStack, patience_seconds: float, program: str, shards_count: int) -> None:
        super().__init__(setup, stack, patience_seconds)
        self._stack = stack
        self._program = program
        self._limits: dict[str, object] = {}
        # Each shard's running processes by node. The first is the primary.
        self._shards: list[dict[int, Server]] = [{} for _ in range(shards_count)]
        self._copies_count = min(setup.nodes, COPIES_COUNT)
        for shard in range(shards_count):
            for node in self._nodes_of(shard):
                self._start(shard, node)
        self._wait_for(self._is_in_sync, "the start")

    def _nodes_of(self, shard: int) -> list[int]:
        return [(shard + copy) % self.setup.nodes for copy in range(self._copies_count)]

    def _primary_of(self, shard: int) -> Server:
        return next(iter(self._shards[shard].values()))

    def _start(self, shard: int, node: int) -> None:
        directory = self._directory / f"{shard}-{node}"
        directory.mkdir(exist_ok=True)
        options = [*peer_options(self.setup, self._directory), "--dir", str(directory)]
        for name, value in self._limits.items():
            options += [f"--{name}", str(value)]
        if self._shards[shard]:
            options += ["--replicaof", "127.0.0.1", str(self._primary_of(shard).port)]
        server = self._stack.enter_context(redis_server(*options, program=self._program, tls=self.setup.tls, pin=False))
        self._stack.callback(server.kill)
        self._shards[shard][node] = server

    def servers(self) -> list[Server]:
        """Return one process per copy of a shard."""
        return [server for copies in self._shards for server in copies.values()]

    def primaries(self) -> list[Server]:
        """Give each shard an equal range of slots."""
        return [self._primary_of(slot * len(self._shards) // _SLOTS_COUNT) for slot in range(_SLOTS_COUNT)]

    def keys_count(self) -> int:
        """Ask each primary."""
        return sum(self.ask(each, "DBSIZE") for each in set(self.primaries()))

    def limit_memory(self, node_bytes: int) -> None:
        """Set the limit of each node, with LRU. A node's processes share the room for keys that a single process would have."""
        per_node = min(len(self._shards), self._copies_count)
        empty_bytes = self.ask(self._primary_of(0), "INFO", "memory")["used_memory_startup"]
        self._limits = {
            "maxmemory": empty_bytes + (node_bytes - empty_bytes) // per_node,
            "maxmemory-policy": "allkeys-lru",
            "repl-backlog-size": _BACKLOG_BYTES // per_node,
        }
        for server in self.servers():
            self.ask(server, "CONFIG", "SET", *(word for pair in self._limits.items() for word in pair))

    def take_down(self, server: Server, *, is_planned: bool = False) -> None:
        """Promote the first replica, as Sentinel would. After SIGTERM, a primary first waits for its replicas."""
        self._down = next(node for copies in self._shards for node, each in copies.items() if each is server)
        for copies in self._shards:
            if self._down not in copies:
                continue
            if is_planned:
                copies.pop(self._down).stop()
            else:
                copies.pop(self._down).kill()
            primary, *replicas = copies.values()
            self.ask(primary, "REPLICAOF", "NO", "ONE")
            for replica in replicas:
                self.ask(replica, "REPLICAOF", "127.0.0.1", primary.port)
        self._wait_for(self._is_in_sync, "the failover")

    def bring_back(self) -> None:
        """Restart the node's processes as replicas."""
        assert self._down is not None
        for shard in range(len(self._shards)):
            if self._down in self._nodes_of(shard):
                self._start(shard, self._down)
        self._down = None
        self._wait_for(self._is_in_sync, "the sync")

    def join(self) -> None:
        """Add a replica to each shard."""
        node = max(map(max, self._shards)) + 1
        for shard in range(len(self._shards)):
            self._start(shard, node)
        self._wait_for(self._is_in_sync, "the sync")

    def _is_in_sync(self) -> bool:
        return all(self.ask(each, "INFO", "replication").get("master_link_status", "up") == "up" for each in self.servers())


def start(name: str, setup: Setup, stack: ExitStack, patience_seconds: float, *settings: str, peer_shards: int = 1) -> System:
    """Start one of `SYSTEMS`. ``settings`` are for HyperCache. A baseline build replaces the peer."""
    twistds = dict(zip(SYSTEMS, builds().values(), strict=False))
    if name in twistds:
        return Ours(setup, stack, patience_seconds, twistds[name], settings)
    return Peer(setup, stack, patience_seconds, next(iter(installed_peers().values())), peer_shards)


def peer_name() -> str:
    """Return the peer's name and version."""
    return next(iter(installed_peers()), "the baseline build")


def compared(what: str, values: dict[str, float], wanted: float | None = None, note: str = "") -> Row:
    """Return the row for the values of `SYSTEMS`. ``wanted`` is the highest ratio; it applies only if both have a value."""
    ours, peer = (values.get(name, math.nan) for name in SYSTEMS)
    if not peer or math.isnan(ours + peer):
        return Row(what, ours, peer, math.nan, None, note=note)
    return Row(what, ours, peer, ours / peer, wanted, at_most=True, note=note)


def chosen_parts(only: Sequence[str], *dimensions: Collection[str]) -> list[list[str]]:
    """Return the parts of each dimension that ``only`` names, or all its parts if it names none."""
    parts = [part for each in dimensions for part in each]
    if unknown := set(only).difference(parts):
        raise click.UsageError(f"There is no part {', '.join(sorted(unknown))}, but: {', '.join(parts)}.")
    return [[part for part in each if part in only] or list(each) for each in dimensions]


def until_failure(label: str, rows: Iterator[Row]) -> Iterator[Row]:
    """Yield the rows of a case, and show them as progress. A failure becomes its last row, so that other cases still run."""
    try:
        for row in rows:
            click.echo(f"{row.what}: {row.ours:,.2f} ({row.peer:,.2f}) {row.note}", err=True)
            yield row
    except (SystemExit, redis.RedisError, psutil.Error, OSError) as cause:
        if str(cause) == ENDED:
            raise
        click.echo(f"{label}: failed: {cause}", err=True)
        yield Row(f"{label}: failed", math.nan, math.nan, math.inf, 1.0, at_most=True, note=str(cause))
