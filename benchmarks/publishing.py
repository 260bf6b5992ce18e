"""The part of `peers` that compares the cost of PUBLISH with different subscribers."""

from contextlib import ExitStack
from itertools import product
from statistics import median
from typing import TYPE_CHECKING, Final

import click

from benchmarks import load
from benchmarks.audience import Audience
from benchmarks.clusters import cluster
from benchmarks.processes import Server, node, redis_server
from benchmarks.report import Measurement
from benchmarks.requests import encoded

if TYPE_CHECKING:
    from collections.abc import Sequence

_SUBSCRIBERS: Final = 100
_QUICK: Final = 10
_CHANNEL: Final = "news"

# Message count per pipeline depth.
_MESSAGES: Final = {1: 20_000, 16: 50_000, 100: 100_000}

# For each scenario: the subscribe command, and the message that each subscriber receives.
_LISTENERS: Final = {
    "nobody listens": ("", ""),
    f"{_SUBSCRIBERS} subscribers": (f"SUBSCRIBE {_CHANNEL}", f"message {_CHANNEL} VALUE"),
    f"{_SUBSCRIBERS} subscribers of a pattern": ("PSUBSCRIBE n*", f"pmessage n* {_CHANNEL} VALUE"),
}


def publish(rounds: int, quick: bool) -> list[Measurement]:
    """Return the server's CPU time per PUBLISH, including delivery to all subscribers."""
    figures = []
    with ExitStack() as stack:
        servers = [stack.enter_context(each) for each in (node(), redis_server())]
        for who, said in _LISTENERS.items():
            for depth, count in _MESSAGES.items():
                messages = count // (_QUICK if quick else 1) // depth * depth
                took: dict[str, list[float]] = {server.name: [] for server in servers}
                for _ in range(rounds):
                    for server in servers:
                        took[server.name].append(_seconds(server, said, messages, depth) / messages * 1e6)
                values = {name: median(each) for name, each in took.items()}
                figures.append(Measurement(f"PUBLISH, {who}", values, f"-P {depth}"))
                click.echo(f"{figures[-1].what} -P {depth}: {figures[-1]}", err=True)
    return figures


def publish_in_cluster(rounds: int, quick: bool) -> list[Measurement]:
    """Return the rate of PUBLISH to one subscriber, which is on another of three nodes."""
    figures = []
    subscribe, message = f"SUBSCRIBE {_CHANNEL}", f"message {_CHANNEL} VALUE"
    with cluster(3) as nodes, redis_server(pin=False) as peer:
        pairs = {"hypercache": nodes.nodes[:2], peer.name: [peer, peer]}
        for connections, (depth, count) in product((1, 50), _MESSAGES.items()):
            messages = count // (_QUICK if quick else 1) // depth * depth
            rates: dict[str, list[float]] = {name: [] for name in pairs}
            for _, (name, (publisher, subscriber)) in product(range(rounds), pairs.items()):
                with Audience(subscriber, [subscribe]) as audience:
                    result = load.ask(publisher, f"PUBLISH {_CHANNEL} VALUE", messages, depth=depth, connections=connections)
                    audience.wait_for(messages * len(encoded(message, subscriber.name) or ""))
                rates[name].append(result.per_second)
            values = {name: median(each) for name, each in rates.items()}
            figures.append(Measurement(f"PUBLISH per second, clients: {connections}", values, f"-P {depth}", more_is_better=True))
    return figures


def _seconds(server: Server, said: Sequence[str], messages: int, depth: int) -> float:
    request = f"PUBLISH {_CHANNEL} VALUE"
    if not said[0]:
        return load.ask(server, request, messages, depth=depth).cpu_seconds
    expected_bytes = messages * len(encoded(said[1], server.name) or "")
    with Audience(server, [said[0]] * _SUBSCRIBERS) as audience:
        return load.ask(server, request, messages, depth=depth, until=lambda: audience.wait_for(expected_bytes)).cpu_seconds
