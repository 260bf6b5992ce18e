"""Two clusters whose remote ports have TLS, and are behind relays with a round trip of 100 ms."""

import math
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import redis

from benchmarks.clusters import cluster
from benchmarks.delayed_link import Route, delayed_link
from benchmarks.processes import free_port

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.clusters import Cluster

SHARDED: Final = "cluster.sharding=on"
_NAME: Final = "pair"
_DELAY_SECONDS: Final = 0.05
_POLL_SECONDS: Final = 0.1
_CATCH_UP_MAX_SECONDS: Final = 600.0


class Pair:
    """A source and its standby. ``route`` stands for the network between them."""

    def __init__(self, source: Cluster, standby: Cluster, addresses: list[str], route: Route) -> None:
        self.source, self.standby, self.route = source, standby, route
        self._addresses = addresses

    def connect(self) -> None:
        """Add the standby, and wait for the first copy."""
        _remote(self.source, "ADD", *self._addresses)
        self._wait_for("in-sync")

    def disconnect(self) -> None:
        """End the replication."""
        _remote(self.source, "REMOVE")

    def promote(self) -> None:
        """Swap the roles."""
        _remote(self.standby, "PROMOTE")
        self.source, self.standby = self.standby, self.source

    def cut(self) -> None:
        """Cut the network, and wait until the source has noticed."""
        self.route.is_cut = True
        self._wait_for("offline", math.inf)

    def restore(self) -> None:
        """Restore the network, and wait until the standby has caught up."""
        self.route.is_cut = False
        self._wait_for("in-sync")

    def drain(self) -> None:
        """Wait until the standby has all writes."""
        self._wait_for("in-sync", 0)

    def _wait_for(self, state: str, lag_max_ms: float = 1000) -> None:
        deadline = time.monotonic() + _CATCH_UP_MAX_SECONDS
        while True:
            rows = _remote(self.source, "STATUS")
            if rows and all(row["state"] == state and row["lag-ms"] <= lag_max_ms for row in rows):
                return
            if time.monotonic() > deadline:
                raise SystemExit(f"the standby is not {state}: {rows}")
            time.sleep(_POLL_SECONDS)


def _remote(nodes: Cluster, subcommand: str, *arguments: str) -> Any:
    with redis.Redis(port=nodes.nodes[0].port, protocol=3, decode_responses=True, socket_timeout=None) as client:
        return client.execute_command("HYPERCACHE.REMOTE", subcommand, _NAME, *arguments)


@contextmanager
def pair(source_size: int, standby_size: int, *settings: str) -> Iterator[Pair]:
    """Run two clusters with sharded stores that are not connected yet. Only the source gets the ``settings``."""
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        tls, route = _tls_settings(directory), Route()
        ports = [free_port() for _ in range(source_size + standby_size)]
        relays = [stack.enter_context(delayed_link(port, _DELAY_SECONDS, _DELAY_SECONDS, route)) for port in ports]
        addresses = [f"127.0.0.1:{each}" for each in relays]
        source, standby = (stack.enter_context(cluster(0, SHARDED, *tls, *more)) for more in (settings, ()))
        for nodes, port, address in zip([source] * source_size + [standby] * standby_size, ports, addresses, strict=True):
            nodes.add(f"remote.listen={port}", f"remote.advertise={address}")
            nodes.settle(len(nodes.nodes))
        yield Pair(source, standby, addresses[source_size:], route)


def _tls_settings(directory: str) -> list[str]:
    for words in (["ca"], ["remote", "--name", "all"]):
        command = [Path(sys.executable).with_name("hypercache"), "certs", *words, "--dir", directory]
        subprocess.run(command, check=True, capture_output=True)
    files = {"certificate": "remote-all.pem", "key": "remote-all.key", "ca": "ca.pem"}
    return [f"remote_tls.{name}={directory}/{file}" for name, file in files.items()]
