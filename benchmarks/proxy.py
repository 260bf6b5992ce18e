"""A node behind a proxy, compared with the node alone and with redis-server behind twemproxy (Debian's `nutcracker`).

On two cores, the proxy gets one, and the client shares the other with the server. Without a proxy, the server and the client get
one each. So the proxy's own CPU time per request is reported besides requests per second.
"""

import shutil
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING

from benchmarks import load
from benchmarks.processes import CLIENT_CORE, SERVER_CORE, Server, node, proxy, redis_server, twemproxy
from benchmarks.report import Row

if TYPE_CHECKING:
    from collections.abc import Iterator

WANTED = 0.5
_DEPTH = 16
_REQUESTS = 200_000
_KEYS = 10_000
_ASKED = {"SET": "SET KEY VALUE", "GET": "GET KEY"}
_OURS, _NEAR, _THEIRS = "proxy", "proxy with a near cache", "twemproxy"
_BEHIND = {_OURS: "node", _NEAR: "node", _THEIRS: "redis-server"}


def run(rounds: int, quick: bool) -> list[Row]:
    """Return rows per command and proxy."""
    requests = _REQUESTS // (10 if quick else 1)
    rates: dict[tuple[str, str], list[float]] = {}
    costs: dict[tuple[str, str], list[float]] = {}
    with _servers() as servers:
        for _ in range(rounds):
            for name, (server, behind) in servers.items():
                if behind is not None:
                    behind.run_on(CLIENT_CORE)
                server.run_on(SERVER_CORE)
                for command, request in _ASKED.items():
                    result = load.ask(server, request, requests, keys=_KEYS, depth=_DEPTH)
                    rates.setdefault((name, command), []).append(result.per_second)
                    costs.setdefault((name, command), []).append(result.cpu_seconds / result.requests * 1e6)
    rows = []
    for command in _ASKED:
        rate = {name: median(rates[name, command]) for name in servers}
        cost = {name: median(costs[name, command]) for name in servers}
        for name in _BEHIND:
            if name in servers:
                direct = rate[_BEHIND[name]]
                wanted = WANTED if name == _OURS else None
                rows.append(
                    Row(f"{command} -P {_DEPTH}, {name} against its server", rate[name], direct, rate[name] / direct, wanted)
                )
        rows.append(
            Row(f"{command}, CPU µs a request, proxy against node", cost[_OURS], cost["node"], cost["node"] / cost[_OURS], None)
        )
        if _THEIRS in servers:
            rows.append(
                Row(
                    f"{command} -P {_DEPTH}, both behind their proxies",
                    rate[_OURS],
                    rate[_THEIRS],
                    rate[_OURS] / rate[_THEIRS],
                    None,
                )
            )
            theirs = cost[_THEIRS]
            rows.append(Row(f"{command}, CPU µs a request, both proxies", cost[_OURS], theirs, theirs / cost[_OURS], None))
    return rows


@contextmanager
def _servers() -> Iterator[dict[str, tuple[Server, Server | None]]]:
    """Start the servers. Yield, by name, the endpoint for clients and the server behind it, if any."""
    with ExitStack() as stack:
        ours = stack.enter_context(node())
        theirs = stack.enter_context(redis_server())
        servers: dict[str, tuple[Server, Server | None]] = {
            "node": (ours, None),
            "redis-server": (theirs, None),
            _OURS: (stack.enter_context(proxy(ours)), ours),
            _NEAR: (stack.enter_context(proxy(ours, "proxy.near_cache=64mb")), ours),
        }
        if shutil.which("nutcracker"):
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            servers[_THEIRS] = (stack.enter_context(twemproxy(theirs, directory)), theirs)
        yield servers
