"""Resident memory after 90 % of the data was removed and larger values were written; the peer is Valkey with ``activedefrag``.

It writes 1,000,000 items of 100 bytes, removes 90 % of them, and writes 5,000 values of 8 KiB. It then waits up to 60 s while the
process shrinks. The figures exclude the empty process. In a cluster, ``used_memory`` includes tombstones for a minute or more.
"""

import socket
import time
from contextlib import ExitStack
from itertools import islice
from statistics import median
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec
import redis

from benchmarks import load
from benchmarks.clusters import cluster
from benchmarks.processes import node, redis_server, wait_for
from benchmarks.report import Measurement
from benchmarks.setups import OURS, installed_peers

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from benchmarks.processes import Server

ROUNDS_COUNT: Final = 1
_COUNT: Final = 1_000_000
_QUICK: Final = 5
_KEPT_SHARE: Final = 10
_VALUE: Final = b"v" * 100
_LARGE_VALUE: Final = b"V" * 8192
_SMALL_PER_LARGE_COUNT: Final = 200
_COLLECTIONS_COUNT: Final = 7
_BATCH_COUNT: Final = 1000
_WAIT_SECONDS: Final = 60.0
_STABLE_SECONDS: Final = 10.0
_POLL_SECONDS: Final = 0.5
_DEFRAG: Final = ("--activedefrag", "yes", "--active-defrag-ignore-bytes", "1mb", "--active-defrag-cycle-min", "10")


class Scenario(msgspec.Struct, frozen=True):
    """The requests that write and remove an item, in which ``#`` stands for its number and ``@`` for its collection."""

    write: bytes
    remove: bytes = b"DEL key:#"
    has_log: bool = False
    has_replica: bool = False


_SET: Final = b"SET key:# " + _VALUE
SCENARIOS: Final = {
    "strings": Scenario(_SET),
    "expiry": Scenario(_SET + b" EX 3600", b"PEXPIRE key:# 1"),
    "hashes": Scenario(b"HSET key:# name # text " + _VALUE),
    "fields": Scenario(b"HSET hash:@ # " + _VALUE, b"HDEL hash:@ #"),
    "members": Scenario(b"ZADD board:@ # #" + _VALUE, b"ZREM board:@ #" + _VALUE),
    "log": Scenario(_SET, has_log=True),
    "replica": Scenario(_SET, has_replica=True),
}


def run(rounds: int, quick: bool, only: Sequence[str] = ()) -> list[Measurement]:
    """Return the resident memory in relation to the data, and the longest wait for PING while it shrinks."""
    if unknown := set(only) - SCENARIOS.keys():
        raise click.UsageError(f"There is no part {', '.join(sorted(unknown))}, but: {', '.join(SCENARIOS)}.")
    peer, program = next(iter(installed_peers().items()))
    measured: dict[tuple[str, str], dict[str, list[float]]] = {}
    for name in [*(only or SCENARIOS)] * rounds:
        for system in (OURS, peer):
            with ExitStack() as stack:
                scenario = SCENARIOS[name]
                servers = _start_ours(stack, scenario) if system == OURS else _start_peer(stack, scenario, program)
                results = _measure(servers, scenario, _COUNT // (_QUICK if quick else 1))
            click.echo(f"{system}, {name}: {results}", err=True)
            for column, result in results.items():
                measured.setdefault((name, column), {}).setdefault(system, []).append(result)
    return [
        Measurement(name, {system: median(each) for system, each in by_system.items()}, column, against_best=True)
        for (name, column), by_system in measured.items()
    ]


def _start_ours(stack: ExitStack, scenario: Scenario) -> list[Server]:
    if scenario.has_replica:
        return stack.enter_context(cluster(2)).nodes
    return [stack.enter_context(node(*(("--set", "persistence.mode=log") if scenario.has_log else ())))]


def _start_peer(stack: ExitStack, scenario: Scenario, program: str) -> list[Server]:
    options = (*_DEFRAG, "--appendonly", "yes" if scenario.has_log else "no", "--repl-diskless-sync-delay", "0")
    servers = [stack.enter_context(redis_server(*options, program=program))]
    if scenario.has_replica:
        servers.append(
            stack.enter_context(redis_server(*options, "--replicaof", "127.0.0.1", str(servers[0].port), program=program))
        )
        wait_for(lambda: _info(servers[1])["master_link_status"] == "up", "replication")
    return servers


def _measure(servers: list[Server], scenario: Scenario, count: int) -> dict[str, float]:
    """Run a scenario on the first server, and measure the last."""
    first, server = servers[0], servers[-1]
    empty_used, empty_resident = _info(server)["used_memory"], server.rss_bytes()
    _send(first, scenario.write, range(count))
    _send(first, scenario.remove, (number for number in range(count) if number % _KEPT_SHARE))
    _send(first, b"SET large:# " + _LARGE_VALUE, range(count // _SMALL_PER_LARGE_COUNT))
    pause = load.longest_wait(server, lambda: _wait_while_shrinking(server.rss_bytes))
    resident = server.rss_bytes() - empty_resident
    return {
        "resident / used_memory": resident / (_info(server)["used_memory"] - empty_used),
        "resident, MiB": resident / (1 << 20),
        "longest PING, ms": pause * 1e3,
    }


def _wait_while_shrinking(size: Callable[[], int]) -> None:
    began = shrunk_at = time.monotonic()
    lowest = size()
    while time.monotonic() < min(began + _WAIT_SECONDS, shrunk_at + _STABLE_SECONDS):
        time.sleep(_POLL_SECONDS)
        if size() < 0.99 * lowest:
            lowest, shrunk_at = size(), time.monotonic()


def _send(server: Server, template: bytes, numbers: Iterable[int]) -> None:
    """Send a request for each number. Each reply must be one line."""
    requests = (template.replace(b"#", b"%012d" % each).replace(b"@", b"%d" % (each % _COLLECTIONS_COUNT)) for each in numbers)
    with socket.create_connection(("127.0.0.1", server.port)) as connection, connection.makefile("rb") as replies:
        while batch := [request.split() for request in islice(requests, _BATCH_COUNT)]:
            connection.sendall(b"".join(map(_encoded, batch)))
            for reply in islice(replies, len(batch)):
                if reply.startswith(b"-"):
                    raise SystemExit(f"{server.name} replied {reply.decode().strip()}")


def _encoded(words: list[bytes]) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join([b"$%d\r\n%b\r\n" % (len(word), word) for word in words])


def _info(server: Server) -> Any:
    with redis.Redis(port=server.port) as client:
        return client.info()
