"""False failovers: how often three healthy nodes with default settings replace one of them under adverse conditions.

Each part runs for 10 minutes, while a client of each node writes to each kind of store every 0.1 s:

- ``load``: 20 processes compute without a pause.
- ``loss``: 5 % of all packets are dropped, in a separate network namespace. It needs root, ``ip`` and ``nft``.
- ``slow-command``: each node in turn runs a script that takes 5 s, with 5 s between the scripts.
"""

import ctypes
import os
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from benchmarks.clusters import cluster
from benchmarks.failover import connect, create_stores, longest_pauses_by_store
from benchmarks.report import Row
from benchmarks.setups import Setup

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from benchmarks.clusters import Cluster

ROUNDS_COUNT: Final = 1
_SETUP: Final = Setup(3)
_SECONDS: Final = 600.0
_QUICK_SECONDS: Final = 10.0
_WRITE_EVERY_SECONDS: Final = 0.1
_BUSY_PROCESSES_COUNT: Final = 20
_LOSS_PERCENT: Final = 5
_COMMAND_SECONDS: Final = 5
_SLOW_SCRIPT: Final = """
local function now() local time = redis.call('TIME') return time[1] + time[2] / 1e6 end
local last = now() + ARGV[1]
while now() < last do end
"""
_DROP_RULES: Final = """
table inet loss {{
    chain input {{ type filter hook input priority 0; numgen random mod 100 < {percent} drop; }}
}}
"""
_CLONE_NEWNET: Final = 0x40000000


def run(rounds: int, quick: bool, only: Sequence[str] = (), seconds: float | None = None) -> list[Row]:
    """Return the number of failovers in each condition."""
    if unknown := [name for name in only if name not in _CONDITIONS]:
        raise click.UsageError(f"There is no part {', '.join(unknown)}, but: {', '.join(_CONDITIONS)}.")
    seconds = rounds * (seconds or (_QUICK_SECONDS if quick else _SECONDS))
    return [_measure(name, seconds) for name in only or _CONDITIONS]


def _measure(name: str, seconds: float) -> Row:
    with ExitStack() as stack:
        if name == "loss":
            stack.enter_context(_own_network())
        nodes = stack.enter_context(cluster(_SETUP.nodes))
        create_stores(_SETUP.client(nodes.nodes[0]))
        longest = longest_pauses_by_store(_SETUP, nodes.nodes, partial(_CONDITIONS[name], nodes, seconds), _WRITE_EVERY_SECONDS)
        # Only the node that has proposed a change logs it.
        count = sum(each.log.read_text().count(" is down (") for each in nodes.nodes)
    note = "longest pause in s: " + ", ".join(f"{store} {pause:.2f}" for store, pause in longest.items())
    return Row(f"{name}, failovers in {seconds:g} s", count, 0, count, 0, at_most=True, note=note)


def _load_machine(_: Cluster, seconds: float) -> None:
    program = f"import time\nlast = time.monotonic() + {seconds}\nwhile time.monotonic() < last: pass"
    with ExitStack() as stack:
        for _number in range(_BUSY_PROCESSES_COUNT):
            process = stack.enter_context(subprocess.Popen([sys.executable, "-c", program]))
            stack.callback(process.kill)
        time.sleep(seconds)


def _lose_packets(_: Cluster, seconds: float) -> None:
    subprocess.run(["nft", "--file", "-"], input=_DROP_RULES.format(percent=_LOSS_PERCENT), text=True, check=True)
    time.sleep(seconds)
    subprocess.run(["nft", "delete", "table", "inet", "loss"], check=True)


def _run_slow_commands(nodes: Cluster, seconds: float) -> None:
    last, in_turn = time.monotonic() + seconds, cycle(nodes.nodes)
    while time.monotonic() < last:
        with connect(_SETUP, next(in_turn), "async") as client:
            client.eval(_SLOW_SCRIPT, 0, _COMMAND_SECONDS)
        time.sleep(_COMMAND_SECONDS)


_CONDITIONS: Final[dict[str, Callable[[Cluster, float], None]]] = {
    "load": _load_machine,
    "loss": _lose_packets,
    "slow-command": _run_slow_commands,
}


@contextmanager
def _own_network() -> Iterator[None]:
    """Move this thread, with the threads and processes that it starts, to a new network namespace. No others lose packets."""
    if not (shutil.which("ip") and shutil.which("nft")):
        raise SystemExit("the part loss needs the programs ip and nft (Debian packages iproute2 and nftables)")
    libc = ctypes.CDLL(None, use_errno=True)
    with Path("/proc/thread-self/ns/net").open("rb") as previous:
        if libc.unshare(_CLONE_NEWNET):
            raise SystemExit(f"the part loss needs root to create a network namespace: {os.strerror(ctypes.get_errno())}")
        try:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            yield
        finally:
            libc.setns(previous.fileno(), _CLONE_NEWNET)
