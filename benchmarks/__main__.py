"""``python -m benchmarks [NAME …]``: run benchmarks and print the results.

The peers' programs are in ``VALKEY9_SERVER`` and ``REDIS8_SERVER``, by default ``valkey-server`` and ``redis-server``. To compare
two builds of HyperCache in full-cache, large-cache, commands, deployments, indexes or safe_writes, name the other one's ``twistd``
in ``BASELINE_TWISTD``. It replaces the peers.

If they are installed, ``peers`` also runs memcached, and ``consensus`` runs etcd (Debian's ``etcd-server``) and PySyncObj.
PySyncObj and gRPC need ``pip install -c locks/bench.txt -e '.[bench]'``.
"""

import importlib
import signal
import sys
from pathlib import Path
from typing import Any

import click
import msgspec

from benchmarks.processes import ENDED
from benchmarks.report import Measurement, Row, machine, print_figures, print_table

NAMES = (
    "full-cache",
    "large-cache",
    "commands",
    "deployments",
    "safe_writes",
    "failover",
    "false_failovers",
    "faults",
    "blocked",
    "pauses",
    "peers",
    "codec",
    "replicate",
    "idle",
    "metrics",
    "links",
    "messages",
    "quota",
    "consensus",
    "ring",
    "filters",
    "eviction",
    "fragmentation",
    "budget",
    "persistence",
    "restart",
    "storage",
    "transfer",
    "external_replicas",
    "standby",
    "import_without_psync",
    "tags",
    "search",
    "indexes",
    "json",
    "caching",
    "cluster",
    "cluster_clients",
    "rebalance",
    "cluster_size",
    "proxy",
    "workers",
    "client",
)

# The programs in this folder that run as scripts would import a json.py instead of the standard library's.
_MODULES = {"json": "json_documents", "full-cache": "full_cache", "large-cache": "large_cache"}


def _numbers(text: str) -> list[int]:
    return [click.IntRange(1)(word) for word in text.split(",") if word]


@click.command()
@click.argument("names", nargs=-1, metavar=f"[{'|'.join(NAMES)}]…")
@click.option(
    "--rounds",
    type=click.IntRange(1),
    help="Rounds per median.  "
    "[default: 5; commands, deployments, external_replicas, full-cache, restart, safe_writes, standby, transfer, workers 3; "
    "eviction 15; failover, false_failovers, faults, fragmentation, large-cache, pauses, --quick 1]",
)
@click.option("--quick", is_flag=True, help="Do much less work, to see that it runs.")
@click.option("--json", "file", type=click.Path(), help="Write the figures to a file as well.")
@click.option("--markdown", is_flag=True, help="Print the tables as Markdown.")
@click.option(
    "--only", multiple=True, metavar="PART…", help="Measure only these parts, such as HSET (commands) or tls (deployments)."
)
@click.option(
    "--depth", type=click.Choice(["1", "16", "100"]), help="Measure only this pipeline depth (commands, deployments, peers)."
)
@click.option("--clients", default="1,64", show_default=True, help="The numbers of clients (consensus).")
@click.option(
    "--seconds",
    type=click.FloatRange(0, min_open=True),
    help="The length of one run (commands, deployments, safe_writes, consensus, false_failovers, full-cache, large-cache), "
    "or of one fault (faults).",
)
@click.option("--seed", default=1, show_default=True, help="Determines the order of the faults, and their machines (faults).")
@click.option(
    "--traces", type=click.Path(exists=True, file_okay=False, path_type=Path), help="The folder of the traces (eviction)."
)
@click.option("--capacity", type=click.FloatRange(0, 1, min_open=True), default=0.1, help="The share of keys that fit (eviction).")
@click.option("--scale", type=click.FloatRange(0, min_open=True), default=1, help="A factor for the amount of data (transfer).")
@click.option(
    "--size", type=click.IntRange(1000), help="The number of keys or members.  [default: pauses 1000000; large-cache 2000000]"
)
@click.option("--nodes", default="", help="The numbers of nodes, such as 3,12 (cluster_size, full-cache).")
@click.option("--memory", default="", help="The memory limits of a node in MB (full-cache).  [default: 64,1024]")
def main(
    names: tuple[str, ...],
    rounds: int | None,
    quick: bool,
    file: str | None,
    markdown: bool,
    only: tuple[str, ...],
    depth: str | None,
    clients: str,
    seconds: float | None,
    seed: int,
    traces: Path | None,
    capacity: float,
    scale: float,
    size: int | None,
    nodes: str,
    memory: str,
) -> None:
    """Measure HyperCache, as ratios against a peer in the same run on this machine."""
    chosen = [name for name in names if name in NAMES]
    parts = [name for name in names if name not in NAMES]
    if parts and not only:
        raise click.UsageError(f"There is no benchmark {', '.join(parts)}, but: {', '.join(NAMES)}.")
    # Parts may be separated by spaces or commas.
    selection = {"only": [part for word in (*only, *parts) for part in word.split(",") if part], "depth": int(depth or 0)}
    options: dict[str, dict[str, Any]] = {
        "commands": selection | {"seconds": seconds},
        "blocked": {"only": selection["only"]},
        "cluster_size": {"only": selection["only"], "nodes": _numbers(nodes)},
        "consensus": {"clients": [int(count) for count in clients.split(",")], "seconds": seconds or 3.0},
        "deployments": selection | {"seconds": seconds},
        "eviction": {"only": selection["only"], "folder": traces, "capacity": capacity},
        "failover": {"only": selection["only"]},
        "false_failovers": {"only": selection["only"], "seconds": seconds},
        "faults": {"only": selection["only"], "seconds": seconds, "seed": seed},
        "fragmentation": {"only": selection["only"]},
        "full-cache": {"only": selection["only"], "nodes": _numbers(nodes), "megabytes": _numbers(memory), "seconds": seconds},
        "large-cache": {"only": selection["only"], "size": size, "seconds": seconds},
        "pauses": {"only": selection["only"], "size": size},
        "peers": selection,
        "restart": {"only": selection["only"]},
        "safe_writes": {"only": selection["only"], "seconds": seconds},
        "standby": {"only": selection["only"]},
        "transfer": {"only": selection["only"], "scale": scale},
    }
    # Exit normally on SIGTERM, so that the servers are stopped too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(ENDED))
    rows: list[Row | Measurement] = []
    for name in chosen or NAMES:
        module = importlib.import_module(f"benchmarks.{_MODULES.get(name, name)}")
        rows += module.run(rounds or (1 if quick else getattr(module, "ROUNDS_COUNT", 5)), quick, **options.get(name, {}))
    if figures := [row for row in rows if isinstance(row, Measurement)]:
        print_figures(figures, markdown)
        print(f"Measured on {machine(figures)}.")
    if others := [row for row in rows if isinstance(row, Row) and not row.is_detail]:
        print_table(others, markdown)
    if file:
        Path(file).write_bytes(msgspec.json.format(msgspec.json.encode(rows)))


if __name__ == "__main__":
    main()
