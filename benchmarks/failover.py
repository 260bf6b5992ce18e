"""Failover: the longest time in which some key takes no write, for clients of the surviving nodes. Each node fails in turn.

A run takes about 5 minutes, and needs an idle machine. Three nodes with default settings have one store of each kind. Clients write
every 10 ms, and the result includes that interval. ``--only`` takes:

- ``kill``, ``freeze`` and ``stop`` for SIGKILL, SIGSTOP and SIGTERM. To the other nodes, a partition looks like a freeze.
- ``tls``, ``log`` and ``data``, which add TLS, a log, and 1 GiB of data on each node.
- ``ours`` for HyperCache alone, or ``sentinel`` for Valkey with two replicas and three Sentinels.

Sentinel's fastest safe settings are ``down-after-milliseconds 1000``, ``min-replicas-to-write 1`` and ``min-replicas-max-lag 1``.
Only Valkey's primary fails, and its planned stop begins with SENTINEL FAILOVER.
"""

import os
import signal
import tempfile
import threading
import time
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import cycle, pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
import psutil
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from benchmarks.clusters import Cluster, cluster
from benchmarks.processes import sentinel, wait_for
from benchmarks.report import Row
from benchmarks.setups import Setup, create_credentials, installed_peers, node_settings, peer_options, primary_with_replicas

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from benchmarks.processes import Server

ROUNDS_COUNT: Final = 1
STORES: Final = {
    "async": "LEVEL async SHARDING on",
    "unsharded": "LEVEL async SHARDING off",
    "quorum": "LEVEL quorum",
    "raft": "LEVEL raft",
}
# Each fault's signal, and its target in seconds.
FAULTS: Final = {
    "kill": (signal.SIGKILL, 0.5),
    "freeze": (signal.SIGSTOP, 1.5),
    "stop": (signal.SIGTERM, 0.25),
}
# Sentinel's down-after-milliseconds. A primary without replicas cannot stop its writes in less than 1 s (min-replicas-max-lag).
SENTINELS: Final = {"defaults": 30_000, "fastest safe settings": 1000}
OPTIONS: Final = ("tls", "log", "data", "ours", "sentinel")
_DATA_BYTES: Final = 1 << 30
_QUICK_DATA_BYTES: Final = 1 << 24
_DATA_KILL_SECONDS: Final = 0.3
"""Extra time allowed for a kill with data: Linux frees the memory of a process before it closes its sockets."""

_VALUE: Final = bytes(4096)
_KEYS: Final = [f"key:{number}" for number in range(16)]
_WRITE_EVERY_SECONDS: Final = 0.01
_SETTLE_SECONDS: Final = 3.0
_NODE_TIMEOUT_SECONDS: Final = 15.0
_PEER_TIMEOUT_SECONDS: Final = 0.2
"""A Sentinel client must time out to notice that its primary is frozen."""


def run(rounds: int, quick: bool, only: Sequence[str] = ()) -> list[Row]:
    """Return the longest pause of each store in each fault, and that of Valkey with Sentinel. ``only`` has faults and `OPTIONS`."""
    if unknown := [name for name in only if name not in (*FAULTS, *OPTIONS)]:
        raise click.UsageError(f"There is no part {', '.join(unknown)}, but: {', '.join((*FAULTS, *OPTIONS))}.")
    faults = [name for name in FAULTS if name in only] or list(FAULTS)
    systems = {"ours", "sentinel"}.intersection(only) or {"ours", "sentinel"}
    setup = Setup(3, tls="tls" in only, log="log" in only)
    size = (_QUICK_DATA_BYTES if quick else _DATA_BYTES) if "data" in only else 0
    rows: list[Row] = []
    with tempfile.TemporaryDirectory() as name:
        create_credentials(setup, Path(name))
        if "ours" in systems:
            rows += _our_rows(setup, Path(name), faults, size, [0] if quick else [0, 1, 2] * rounds)
        if "sentinel" in systems:
            rows += _sentinel_rows(setup, Path(name), faults, size, rounds, list(SENTINELS)[quick:])
    return rows


class _Writer(threading.Thread):
    """Writes keys in turn, and repeats each write until it succeeds. ``connect`` is called again after each error."""

    def __init__(self, connect: Callable[[], Any], every_seconds: float) -> None:
        super().__init__(daemon=True)
        self.times: list[float] = []  # of the confirmations
        self.is_stopped = False
        self._connect = connect
        self._every_seconds = every_seconds

    def run(self) -> None:
        """Write until `is_stopped`."""
        client, keys = None, cycle(_KEYS)
        key = next(keys)
        while not self.is_stopped:
            try:
                client = client or self._connect()
                client.set(key, 1)
            except redis.RedisError:
                client = None
            else:
                self.times.append(time.monotonic())
                key = next(keys)
            time.sleep(self._every_seconds)


def longest_pauses(
    connects: Sequence[Callable[[], Any]], fail: Callable[[], None], every_seconds: float = _WRITE_EVERY_SECONDS
) -> list[float]:
    """Return each client's longest time without a confirmed write, from before a fault until it has written all keys again."""
    writers = [_Writer(each, every_seconds) for each in connects]

    def write_all_keys() -> None:
        counts = [len(each.times) + 2 * len(_KEYS) for each in writers]
        wait_for(lambda: all(len(each.times) > count for each, count in zip(writers, counts, strict=True)), "writing")

    for writer in writers:
        writer.start()
    try:
        write_all_keys()
        began = [len(each.times) - 1 for each in writers]
        fail()
        # A write to another node's key may have to wait later, such as when a lease ends.
        time.sleep(_SETTLE_SECONDS)
        write_all_keys()
    finally:
        for writer in writers:
            writer.is_stopped = True
    return [max(b - a for a, b in pairwise(each.times[first:])) for each, first in zip(writers, began, strict=True)]


def _client(setup: Setup, port: int, timeout: float) -> Any:
    tls: dict[str, Any] = {"ssl": setup.tls, "ssl_cert_reqs": None, "ssl_check_hostname": False}
    return redis.Redis(port=port, socket_timeout=timeout, retry=Retry(NoBackoff(), 0), single_connection_client=True, **tls)


def _fill(client: Any, size: int) -> None:
    for batch in range(size // len(_VALUE) // 256):
        pipeline = client.pipeline(transaction=False)
        for number in range(256):
            pipeline.set(f"data:{batch}:{number}", _VALUE)
        pipeline.execute()


# HyperCache


def create_stores(client: Any) -> None:
    """Create `STORES`."""
    for name, options in STORES.items():
        client.execute_command("HYPERCACHE.STORE", "CREATE", name, *options.split())


def connect(setup: Setup, node: Server, store: str) -> Any:
    """Return a client of a store that does not retry."""
    client = _client(setup, node.port, _NODE_TIMEOUT_SECONDS)
    client.execute_command("SELECT", store)
    return client


def _our_rows(setup: Setup, directory: Path, faults: list[str], size: int, victims: list[int]) -> Iterator[Row]:
    with cluster(setup.nodes, *node_settings(setup, directory)) as nodes:
        client = setup.client(nodes.nodes[0])
        create_stores(client)
        _fill(client, size)
        for fault in faults:
            number, target = FAULTS[fault]
            wanted = target + (_DATA_KILL_SECONDS if size and fault == "kill" else 0.0)
            found = [_fail_node(setup, nodes, nodes.nodes[victim], number) for victim in victims]
            for store in STORES:
                times = [each[store] for each in found]
                note = "by node: " + ", ".join(f"{each:.2f}" for each in times)
                yield Row(f"{fault}, {store}, s", max(times), wanted, max(times) / wanted, 1.0, at_most=True, note=note)


def _fail_node(setup: Setup, nodes: Cluster, victim: Server, number: int) -> dict[str, float]:
    """Send a node a signal, and return the longest pause of each store. Then bring the node back."""
    wait_for(lambda: all(nodes.page(each, "/health/ready") for each in nodes.nodes), "a node")
    nodes.settle(setup.nodes)
    time.sleep(_SETTLE_SECONDS)
    others = [node for node in nodes.nodes if node is not victim]
    found = longest_pauses_by_store(setup, others, partial(os.kill, victim.pid, number))
    if number == signal.SIGSTOP:
        os.kill(victim.pid, signal.SIGCONT)
    else:
        wait_for(lambda: psutil.Process(victim.pid).status() == psutil.STATUS_ZOMBIE, "the end of a node")
        nodes.restart(victim)
    return found


def longest_pauses_by_store(
    setup: Setup, nodes: Sequence[Server], fail: Callable[[], None], every_seconds: float = _WRITE_EVERY_SECONDS
) -> dict[str, float]:
    """Write to each store at each node, and return the longest of each store's `longest_pauses`."""
    pairs = [(node, store) for node in nodes for store in STORES]
    found = longest_pauses([partial(connect, setup, *pair) for pair in pairs], fail, every_seconds)
    return {name: max(pause for (_, store), pause in zip(pairs, found, strict=True) if store == name) for name in STORES}


# Valkey with Sentinel


def _sentinel_rows(setup: Setup, directory: Path, faults: list[str], size: int, rounds: int, kinds: list[str]) -> Iterator[Row]:
    peer, program = next(iter(installed_peers().items()))
    for fault in faults:
        for kind in kinds:
            times = []
            for _ in range(rounds):
                with _monitored(setup, directory, program, SENTINELS[kind], size) as (primary, monitor):
                    times.append(_fail_primary(setup, primary, monitor, FAULTS[fault][0]))
            wanted = FAULTS[fault][1]
            yield Row(f"{fault}, {peer} with Sentinel, {kind}, s", max(times), wanted, max(times) / wanted, None)


@contextmanager
def _monitored(setup: Setup, directory: Path, program: str, down_after_ms: int, size: int) -> Iterator[tuple[Server, Any]]:
    """Run a primary, two replicas and three Sentinels. Yield the primary and a client of one Sentinel."""
    with ExitStack() as stack:
        servers = stack.enter_context(primary_with_replicas(setup, directory, program))
        clients = [setup.client(each) for each in servers]
        _fill(clients[0], size)
        clients[0].wait(len(servers) - 1, 0)
        for client in clients if down_after_ms < max(SENTINELS.values()) else ():
            client.config_set("min-replicas-to-write", 1, "min-replicas-max-lag", 1)
        options = peer_options(Setup(tls=setup.tls), directory)
        tls = options[options.index("--tls-cert-file") :] if setup.tls else []
        monitors = [setup.client(stack.enter_context(sentinel(program, servers[0], down_after_ms, *tls))) for _ in servers]

        def knows_all(monitor: Any) -> bool:
            found = monitor.sentinel_master("primary")
            return bool(found["num-slaves"] == found["num-other-sentinels"] == len(servers) - 1)

        wait_for(lambda: all(map(knows_all, monitors)), "Sentinel")
        time.sleep(_SETTLE_SECONDS)
        yield servers[0], monitors[0]


def _fail_primary(setup: Setup, primary: Server, monitor: Any, number: int) -> float:
    def port() -> int:
        return int(monitor.sentinel_get_master_addr_by_name("primary")[1])

    def fail() -> None:
        if number == signal.SIGTERM:
            monitor.sentinel_failover("primary")
            wait_for(lambda: port() != primary.port, "the failover")
        os.kill(primary.pid, number)

    return longest_pauses([lambda: _client(setup, port(), _PEER_TIMEOUT_SECONDS)], fail)[0]
