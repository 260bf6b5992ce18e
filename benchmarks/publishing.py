"""The part of `peers` that compares the cost of PUBLISH with different subscribers."""

from __future__ import annotations

import os
import select
import socket
import threading
import time
from contextlib import ExitStack
from statistics import median
from typing import TYPE_CHECKING, Final, Self

import click

from benchmarks import load
from benchmarks.processes import CLIENT_CORE, Server, node, redis_server
from benchmarks.report import Measurement
from benchmarks.requests import encoded

if TYPE_CHECKING:
    from collections.abc import Sequence

_SUBSCRIBERS: Final = 100
_QUICK: Final = 10
_PATIENCE_SECONDS: Final = 60.0
_CHANNEL: Final = "news"

# Message count per pipeline depth.
_MESSAGES: Final = {1: 20_000, 16: 50_000, 100: 100_000}

# For each scenario: the subscribe command, and the message that each subscriber receives.
_LISTENERS: Final = {
    "nobody listens": ("", ""),
    f"{_SUBSCRIBERS} subscribers": (f"SUBSCRIBE {_CHANNEL}", f"message {_CHANNEL} VALUE"),
    f"{_SUBSCRIBERS} subscribers of a pattern": ("PSUBSCRIBE n*", f"pmessage n* {_CHANNEL} VALUE"),
}


class _Subscribers:
    """Subscriber connections, read by one thread on the client's core."""

    def __init__(self, server: Server, count: int, request: str, message: str) -> None:
        self._message_bytes = len(encoded(message, server.name) or "")
        self._heard_bytes = 0
        self._epoll = select.epoll()
        self._sockets = [socket.create_connection(("127.0.0.1", server.port)) for _ in range(count)]
        for each in self._sockets:
            each.sendall((encoded(request, server.name) or "").encode())
            each.settimeout(_PATIENCE_SECONDS)
            each.recv(1024)
            self._epoll.register(each, select.EPOLLIN)
        self._by_number = {each.fileno(): each for each in self._sockets}
        self._ended = False
        self._reader = threading.Thread(target=self._read, daemon=True)

    def __enter__(self) -> Self:
        self._reader.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended = True
        self._reader.join()
        for each in self._sockets:
            each.close()
        self._epoll.close()

    def wait_for(self, messages: int) -> None:
        """Wait until every subscriber has received ``messages`` more messages."""
        expected = messages * self._message_bytes * len(self._sockets)
        deadline = time.monotonic() + _PATIENCE_SECONDS
        while self._heard_bytes < expected:
            if self._ended or time.monotonic() > deadline:
                raise SystemExit(f"{self._heard_bytes:,} bytes of messages came, not {expected:,}")
            time.sleep(0.001)
        assert self._heard_bytes == expected
        self._heard_bytes = 0

    def _read(self) -> None:
        os.sched_setaffinity(0, {CLIENT_CORE})
        buffer = bytearray(1 << 20)
        while not self._ended:
            for number, _ in self._epoll.poll(0.1):
                came = self._by_number[number].recv_into(buffer)
                if not came:
                    self._ended = True
                self._heard_bytes += came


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


def _seconds(server: Server, said: Sequence[str], messages: int, depth: int) -> float:
    request = f"PUBLISH {_CHANNEL} VALUE"
    if not said[0]:
        return load.ask(server, request, messages, depth=depth).cpu_seconds
    with _Subscribers(server, _SUBSCRIBERS, *said) as audience:
        return load.ask(server, request, messages, depth=depth, until=lambda: audience.wait_for(messages)).cpu_seconds
