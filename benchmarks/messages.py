"""Custom messages through a Python handler, beside Twisted's AMP and gRPC: an echo of 100 bytes, plain and with mutual TLS.

Each pair of processes is started once, with one core per process, and each round measures every pair.

A run takes about 7 minutes, or 2 without gRPC. The rates are measured with 64 requests in flight on one connection, and the latency
with one. gRPC carries raw bytes, without Protocol Buffers.
"""

import contextlib
import importlib.util
import os
import tempfile
from pathlib import Path
from unittest.mock import patch

from benchmarks.asking import Task
from benchmarks.links import linked_nodes, security_modes
from benchmarks.pairs import Pair, module_command, running_pair
from benchmarks.report import Row

_WANTED = 4.0
_SYSTEMS = {
    "AMP": ("amp_peer",),
    "annotated": ("message_peer", "annotated"),
    "PARTS": ("message_peer", "parts"),
    "annotated, in a node": ("message_peer", "node"),
    "gRPC, threads": ("grpc_peer", "threads"),
    "gRPC, asyncio": ("grpc_peer", "aio"),
}


def run(rounds: int, quick: bool) -> list[Row]:
    """Return each system's results against those of AMP."""
    scale = 10 if quick else 1
    tasks = Task(64 * (400 // scale), 64), Task(64 * (400 // scale), 64, "coroutines"), Task(3000 // scale, 1)
    systems = {name: each for name, each in _SYSTEMS.items() if "gRPC" not in name or importlib.util.find_spec("grpc")}
    rows: list[Row] = []
    with tempfile.TemporaryDirectory() as directory, patch.dict(os.environ, TMPDIR=directory):
        modes = security_modes(Path(directory))
        for security, certificates in (("plain", "-"), ("tls", f"{directory}/certificates")):
            with contextlib.ExitStack() as running:
                commands = {name: module_command(*arguments, certificates) for name, arguments in systems.items()}
                pairs = {name: running.enter_context(running_pair(command, command)) for name, command in commands.items()}
                pairs["annotated, between members"] = running.enter_context(
                    linked_nodes(Path(directory, security), modes[security])
                )
                for _ in range(rounds):
                    for task in tasks:
                        for pair in pairs.values():
                            pair.ask(task)
            amp = _results(pairs.pop("AMP"), *tasks)
            for name, pair in pairs.items():
                for what, value in _results(pair, *tasks).items():
                    has_target = what in ("server", "client") and "gRPC" not in name
                    rows.append(
                        Row(f"{security}, {name}: {what}", value, amp[what], value / amp[what], _WANTED if has_target else None)
                    )
    return rows


def _results(pair: Pair, with_callbacks: Task, with_coroutines: Task, one_by_one: Task) -> dict[str, float]:
    """Return the requests per CPU second, and the mean latency."""
    return {
        "server": pair.per_server_cpu_second(with_callbacks),
        "client": pair.per_cpu_second(with_callbacks),
        "client with await": pair.per_cpu_second(with_coroutines),
        "latency in µs": 1e6 / pair.per_second(one_by_one),
    }
