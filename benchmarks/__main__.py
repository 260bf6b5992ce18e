"""``python -m benchmarks [NAME …]``: run benchmarks and print the results."""

from __future__ import annotations

import importlib
import signal
import sys
from pathlib import Path
from typing import Any

import click
import msgspec

from benchmarks.report import Figure, Row, machine, print_figures, print_table

NAMES = (
    "peers",
    "codec",
    "replicate",
    "idle",
    "metrics",
    "links",
    "consensus",
    "ring",
    "filters",
    "persistence",
    "storage",
    "cluster",
    "replicas",
    "rebalance",
    "proxy",
    "client",
)


@click.command()
@click.argument("names", nargs=-1, metavar=f"[{'|'.join(NAMES)}]…")
@click.option("--rounds", type=click.IntRange(1), help="Rounds whose median counts.  [default: 5, or 1 with --quick]")
@click.option("--quick", is_flag=True, help="A tenth of the work or less, to see that it runs.")
@click.option("--json", "file", type=click.Path(), help="Write the figures to a file as well.")
@click.option("--markdown", is_flag=True, help="Print the table as benchmarks/README.md has it (peers).")
@click.option("--only", multiple=True, metavar="PART…", help="Measure these parts alone, as SET or memory (peers).")
@click.option("--depth", type=click.Choice(["1", "16", "100"]), help="With so many requests under way alone (peers).")
@click.option("--clients", default="1,64", show_default=True, help="How many clients, in turn (consensus).")
@click.option("--seconds", default=3.0, show_default=True, help="How long they ask at a time (consensus).")
def main(
    names: tuple[str, ...],
    rounds: int | None,
    quick: bool,
    file: str | None,
    markdown: bool,
    only: tuple[str, ...],
    depth: str | None,
    clients: str,
    seconds: float,
) -> None:
    """Measure HyperCache, as ratios against a peer in the same run on this machine."""
    chosen = [name for name in names if name in NAMES]
    parts = [name for name in names if name not in NAMES]
    if parts and not only:
        raise click.UsageError(f"There is no benchmark {', '.join(parts)}, but: {', '.join(NAMES)}.")
    options: dict[str, dict[str, Any]] = {
        "consensus": {"clients": [int(count) for count in clients.split(",")], "seconds": seconds},
        # Parts may be separated by spaces or commas.
        "peers": {"only": [part for word in (*only, *parts) for part in word.split(",") if part], "depth": int(depth or 0)},
    }
    # Exit normally on SIGTERM, so that the servers are stopped too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended"))
    rows: list[Row | Figure] = []
    for name in chosen or NAMES:
        module = importlib.import_module(f"benchmarks.{name}")
        rows += module.run(rounds or (1 if quick else 5), quick, **options.get(name, {}))
    if figures := [row for row in rows if isinstance(row, Figure)]:
        print_figures(figures, markdown)
        print(f"Measured on {machine()}.")
    if others := [row for row in rows if isinstance(row, Row)]:
        print_table(others)
    if file:
        Path(file).write_bytes(msgspec.json.format(msgspec.json.encode(rows)))


if __name__ == "__main__":
    main()
