"""The cost of blocked clients with 400 and 1,000 waiters, compared with Valkey: CPU time of all server processes in µs.

The parts are ``single``, ``node`` and ``proxy``. The wait queues are Python, and a job for a client of another node takes two
messages. No cost grows with the number of waiters, whereas Valkey retries all consumers of a group after each XADD.
"""

import resource
import select
import socket
from contextlib import ExitStack, contextmanager
from statistics import median
from typing import TYPE_CHECKING, Final, NamedTuple

import click
import hiredis

from benchmarks.processes import cpu_seconds, proxy, wait_for
from benchmarks.report import Measurement
from benchmarks.setups import OURS, Setup, primary_first, running

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from benchmarks.processes import Server

ROUNDS_COUNT: Final = 3
_WAITERS: Final = (400, 1000)
_EVENTS: Final = 200
_TIMEOUT_SECONDS: Final = 60.0
_ROUTES: Final = ("single", "node", "proxy")


class _Workload(NamedTuple):
    """Commands in which ``#`` stands for a waiter's number, and ``TIMEOUT`` for its timeout."""

    waits: str
    serves: str  # serves one waiter
    prepares: str = "PING"
    short_timeout: str = "0.05"


_WORKLOADS: Final = {
    "BLPOP": _Workload("BLPOP jobs TIMEOUT", "RPUSH jobs job"),
    "BLPOP, a key each": _Workload("BLPOP jobs:# TIMEOUT", "RPUSH jobs:# job"),
    "BLMOVE": _Workload("BLMOVE jobs running LEFT RIGHT TIMEOUT", "RPUSH jobs job"),
    "BZPOPMIN": _Workload("BZPOPMIN jobs TIMEOUT", "ZADD jobs 1 job"),
    "XREADGROUP": _Workload(
        "XREADGROUP GROUP workers c# COUNT 1 BLOCK TIMEOUT STREAMS jobs >",
        "XADD jobs * f job",
        "XGROUP CREATE jobs workers $ MKSTREAM",
        "50",
    ),
    "XREAD, a key each": _Workload("XREAD BLOCK TIMEOUT STREAMS jobs:# $", "XADD jobs:# * f job", short_timeout="50"),
}


def run(rounds: int, quick: bool, only: Sequence[str] = ()) -> list[Measurement]:
    """Measure on a single node, and on three nodes with the waiters at another node or a proxy. Valkey's are at its primary."""
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    measurements = []
    for route in [each for each in _ROUTES[: 1 if quick and not only else None] if not only or each in only]:
        with _systems(route) as systems:
            for title, workload in _WORKLOADS.items():
                for count in (20,) if quick else _WAITERS:
                    runs = [{name: _measure(*each, workload, count) for name, each in systems.items()} for _ in range(rounds)]
                    for event in runs[0][OURS]:
                        values = {name: median(each[name][event] for each in runs) for name in systems}
                        measurements.append(
                            Measurement(f"{route}: {title}: {event}", values, f"{count} waiters", against_best=True)
                        )
                        click.echo(f"{measurements[-1].what}, {count} waiters: {measurements[-1]}", err=True)
    return measurements


@contextmanager
def _systems(route: str) -> Iterator[dict[str, tuple[list[Server], Server]]]:
    """Yield each system's processes, starting with the primary, and the one that the waiters connect to."""
    setup = Setup() if route == "single" else Setup(nodes=3, sharding="off")
    with running(setup, peers_max=1) as servers, ExitStack() as stack:
        systems = {name: (each, each[0]) for name, each in servers.items()}
        if route != "single":
            nodes = primary_first(setup, servers[OURS])
            if route == "proxy":
                nodes.append(stack.enter_context(proxy(nodes[0], pin=False)))
            systems[OURS] = nodes, nodes[-1]
        yield systems


def _measure(servers: list[Server], endpoint: Server, workload: _Workload, count: int) -> dict[str, float]:
    """Return the cost of one event of each kind while about ``count`` clients wait."""
    costs: dict[str, float] = {}
    events = min(_EVENTS, count // 2)
    writer, observer = Setup().client(servers[0]), Setup().client(endpoint)

    def words(line: str, number: int, timeout: str = "0") -> list[str]:
        return line.replace("#", str(number)).replace("TIMEOUT", timeout).split()

    @contextmanager
    def measured(event: str, times: int, blocked: int) -> Iterator[None]:
        before = cpu_seconds(servers)
        yield
        wait_for(lambda: observer.info("clients")["blocked_clients"] == blocked, f"{blocked} blocked clients")
        costs[event] = (cpu_seconds(servers) - before) / times * 1e6

    writer.flushall()
    writer.execute_command(*workload.prepares.split())
    with _connected(endpoint, count + events) as clients:
        with measured("join", count, count):
            for number in range(count):
                clients.send(number, words(workload.waits, number))
        with measured("job and rejoin", events, count):
            for number in range(events):
                writer.execute_command(*words(workload.serves, number))
                served = clients.receive()
                clients.send(served, words(workload.waits, served))
        with measured("join and timeout", events, count):
            for number in range(count, count + events):
                clients.send(number, words(workload.waits, number, workload.short_timeout))
            for _ in range(events):
                clients.receive()
        with measured("RPUSH and LPOP of another key", 10 * events, count):
            for _ in range(events):
                pipeline = writer.pipeline(transaction=False)
                for _ in range(10):
                    pipeline.rpush("other", "v").lpop("other")
                pipeline.execute()
        with measured("disconnect", count + events, 0):
            clients.close()
    return costs


class _Clients:
    """Numbered connections, each with at most one request in flight."""

    def __init__(self, server: Server, count: int) -> None:
        self._epoll = select.epoll()
        self._sockets = [socket.create_connection(("127.0.0.1", server.port), _TIMEOUT_SECONDS) for _ in range(count)]
        self._numbers = {each.fileno(): number for number, each in enumerate(self._sockets)}
        for each in self._sockets:
            self._epoll.register(each, select.EPOLLIN)

    def send(self, number: int, words: Sequence[str]) -> None:
        """Send a request."""
        self._sockets[number].sendall(hiredis.pack_command(tuple(words)))

    def receive(self) -> int:
        """Wait for a short reply, and return the number of its connection."""
        ready = self._epoll.poll(_TIMEOUT_SECONDS, 1)
        reply = self._sockets[self._numbers[ready[0][0]]].recv(1 << 16) if ready else b""
        if reply[:1] in (b"", b"-"):
            raise SystemExit(f"a blocked client got {reply or 'no reply'!r}")
        return self._numbers[ready[0][0]]

    def close(self) -> None:
        """Close all connections."""
        self._epoll.close()
        for each in self._sockets:
            each.close()


@contextmanager
def _connected(server: Server, count: int) -> Iterator[_Clients]:
    """Yield connections that the server has accepted."""
    clients = _Clients(server, count)
    try:
        for number in range(count):
            clients.send(number, ["PING"])
            clients.receive()
        yield clients
    finally:
        clients.close()
