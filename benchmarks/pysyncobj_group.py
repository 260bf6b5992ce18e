"""A three-process PySyncObj group. It is started for each measurement, because it uses CPU even when idle."""

import contextlib
import subprocess
import sys
from typing import TYPE_CHECKING

import msgspec

from benchmarks.asking import Took
from benchmarks.processes import free_port, wait_for

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

_MEMBERS = 3
WAYS = ("as shipped, each at once", "as shipped, together", "durable, each at once", "durable, together")
"""The configurations, defined in `benchmarks.pysyncobj_peer`."""


class Order(msgspec.Struct, frozen=True):
    """Duration and concurrency of a put run. A duration of 0 only queries leadership."""

    seconds: float
    in_flight: int


class Answer(msgspec.Struct, frozen=True):
    """The number of committed puts, their cost, and whether this process is the leader."""

    count: int
    took: Took
    leads: bool


def puts_per_second(directory: Path, way: str, order: Order) -> float:
    """Return the puts per second that the leader confirmed.

    Args:
        directory: location of the logs; it is created.
        way: one of `WAYS`.
        order: the workload for the leader.
    """
    directory.mkdir()
    with _running(directory, way) as processes:
        leading: list[subprocess.Popen[str]] = []

        def known() -> bool:
            leading[:] = [process for process in processes if _asked(process, Order(0, 0)).leads]
            return bool(leading)

        wait_for(known, "PySyncObj's leader")
        answer = _asked(leading[0], order)
    return answer.count / answer.took.seconds


@contextlib.contextmanager
def _running(directory: Path, way: str) -> Iterator[list[subprocess.Popen[str]]]:
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(_MEMBERS)]
    with contextlib.ExitStack() as running:
        processes = []
        for number, own in enumerate(addresses):
            others = [each for each in addresses if each != own]
            command = [sys.executable, "-m", "benchmarks.pysyncobj_peer", str(directory / f"{number}.log"), way, own, *others]
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
            running.enter_context(process)
            running.callback(process.kill)
            processes.append(process)
        for process in processes:
            _line(process)
        yield processes


def _asked(process: subprocess.Popen[str], order: Order) -> Answer:
    assert process.stdin
    process.stdin.write(msgspec.json.encode(order).decode() + "\n")
    process.stdin.flush()
    return msgspec.json.decode(_line(process), type=Answer)


def _line(process: subprocess.Popen[str]) -> str:
    assert process.stdout
    line = process.stdout.readline()
    if not line:
        raise SystemExit("a process of PySyncObj's has ended")
    return line
