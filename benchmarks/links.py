"""Link throughput: signed, TLS and compressed links compared with a plain one.

Each process pair is started once, with one core per process, and each round measures every pair. The client's CPU time is reported
besides wall time, because other load on the machine affects it less.
"""

import contextlib
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.asking import Task
from benchmarks.pairs import Pair, module_command, running_pair
from benchmarks.report import Row

if TYPE_CHECKING:
    from collections.abc import Iterator

_CLUSTER = 77
_RUNS_IN_FLIGHT = 4096
_FAST_NETWORK_BYTES = 125_000_000
_CODECS = ("zstd", "lz4")
_TRUST = {"plain": None, "signed": 0.83, "tls": 0.7, "signed and tls": None}
"""Security modes, with the target throughput relative to a plain link."""


def run(rounds: int, quick: bool) -> list[Row]:
    """Return the rows for security modes and compression."""
    scale = 10 if quick else 1
    runs = Task(_RUNS_IN_FLIGHT * (100 // scale), _RUNS_IN_FLIGHT, "runs")
    values = Task(2000 // scale, 64, "values")
    over_network = Task(2000 // scale, 64, "values", _FAST_NETWORK_BYTES)
    with contextlib.ExitStack() as running, tempfile.TemporaryDirectory() as directory:
        settings = security_modes(Path(directory)) | {codec: [f"compression.codec={codec}"] for codec in _CODECS}
        links = {way: running.enter_context(linked_nodes(Path(directory) / way, each)) for way, each in settings.items()}
        for _ in range(rounds):
            for way in _TRUST:
                links[way].ask(runs)
            for way in ("plain", *_CODECS):
                links[way].ask(values)
                links[way].ask(over_network)
    return [
        *_trust_rows(links, runs),
        *_compression_rows(links, values, over_network),
    ]


def _trust_rows(links: dict[str, Pair], runs: Task) -> list[Row]:
    rows: list[Row] = []
    for way, wanted in _TRUST.items():
        if way != "plain":
            rows += _compared(f"{way} link against plain, 100 bytes", links[way], links["plain"], runs, wanted)
    return rows


def _compression_rows(links: dict[str, Pair], values: Task, over_network: Task) -> list[Row]:
    plain = links["plain"]
    rows: list[Row] = []
    for codec in _CODECS:
        without, within = plain.sent_bytes(values), links[codec].sent_bytes(values)
        rows.append(Row(f"{codec}, 64 KiB of JSON: bytes sent without and with", without, within, without / within, 3.0))
        rows += _compared(f"{codec}, 64 KiB of JSON, at 1 Gbit/s", links[codec], plain, over_network, 1.0)
        rows += _compared(f"{codec}, 64 KiB of JSON, on loopback", links[codec], plain, values, None)
    return rows


def _compared(what: str, own: Pair, other: Pair, task: Task, wanted: float | None) -> list[Row]:
    ours, theirs = own.per_second(task), other.per_second(task)
    cpu_ours, cpu_theirs = own.per_cpu_second(task), other.per_cpu_second(task)
    return [
        Row(f"{what}: requests/s", ours, theirs, ours / theirs, wanted),
        Row("… for a second of the asking processor", cpu_ours, cpu_theirs, cpu_ours / cpu_theirs, None),
    ]


def security_modes(directory: Path) -> dict[str, list[str]]:
    """Create keys and certificates. Return the settings of each security mode."""
    command = str(Path(sys.executable).with_name("hypercache"))
    certificates, keys = directory / "certificates", directory / "keys"
    subprocess.run([command, "keygen", str(keys)], check=True, stdout=subprocess.DEVNULL)
    makes = ["ca"], *(["node", "--cluster", str(_CLUSTER), "--node", str(number)] for number in (1, 2))
    for kind, *options in makes:
        subprocess.run([command, "certs", kind, "--dir", str(certificates), *options], check=True, stdout=subprocess.DEVNULL)
    signed = ["security.auth=hmac", f"security.key_file={keys}"]
    # The # is replaced by each node's number.
    tls = [f"cluster_tls.{name}={certificates}/node-#.{end}" for name, end in (("certificate", "pem"), ("key", "key"))]
    tls.append(f"cluster_tls.ca={certificates}/ca.pem")
    return {
        "plain": [],
        "signed": signed,
        "tls": ["security.auth=mtls", *tls],
        "signed and tls": [*signed, *tls],
    }


@contextlib.contextmanager
def linked_nodes(directory: Path, settings: list[str]) -> Iterator[Pair]:
    """Run two nodes with the same settings. The second is the client."""
    answering, asking = (
        module_command(
            "linked_node",
            str(directory / str(number)),
            f"node.id={number}",
            f"cluster.id={_CLUSTER}",
            *(each.replace("#", str(number)) for each in settings),
        )
        for number in (1, 2)
    )
    with running_pair(answering, asking, joining="cluster.join=127.0.0.1:") as pair:
        yield pair
