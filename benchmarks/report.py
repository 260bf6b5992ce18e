"""Result types and their output as tables."""

import math
import os
import platform
import re
import shutil
import subprocess
from pathlib import Path

import msgspec
from rich import box
from rich.console import Console
from rich.table import Table

from benchmarks.processes import REDIS_PROGRAM


class Row(msgspec.Struct):
    """One result: our value, the peer's, their ratio, and the target ratio (None if there is no target).

    A detail is written to the JSON file, but not printed.
    """

    what: str
    ours: float
    peer: float
    ratio: float
    wanted: float | None
    at_most: bool = False
    is_detail: bool = False
    note: str = ""

    @property
    def verdict(self) -> str:
        """Whether the target ratio is met, as text."""
        if self.wanted is None:
            return ""
        met = self.ratio <= self.wanted if self.at_most else self.ratio >= self.wanted
        return "met" if met else "missed"


class Measurement(msgspec.Struct):
    """One measurement of several servers: ours first, then the reference.

    Attributes:
        what: the row label.
        values: the value per server name.
        at: the column label, which gives the pipeline depth.
        more_is_better: whether higher values are better, as for a rate.
        against_best: whether the reference is the best of the other servers instead.
    """

    what: str
    values: dict[str, float]
    at: str = ""
    more_is_better: bool = False
    against_best: bool = False

    @property
    def ratio(self) -> float:
        """Our cost divided by that of the reference, so lower is better."""
        own, *peers = self.values.values()
        peer = (max if self.more_is_better else min)(peers) if self.against_best else peers[0]
        cost, reference = (peer, own) if self.more_is_better else (own, peer)
        return cost / reference if reference else math.inf

    def __str__(self) -> str:
        values = [f"{value:,.0f}" if value >= 100 else f"{value:.3g}" for value in self.values.values()]
        return f"{self.ratio:.2f} ({' / '.join(values)})"


def machine(figures: list[Measurement]) -> str:
    """Describe the machine, and the versions of the servers that were measured."""
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    parts = [f"{os.cpu_count()} cores of {model[1] if model else platform.machine()}", f"Linux {platform.release()}"]
    parts.append(f"Python {platform.python_version()}")
    # These measurements have the versions in the names of their servers.
    parts += dict.fromkeys(name for figure in figures if figure.against_best for name in list(figure.values)[1:])
    for name in filter(shutil.which, () if all(figure.against_best for figure in figures) else (REDIS_PROGRAM, "memcached")):
        output = subprocess.run([name, "--version"], capture_output=True, text=True, check=True).stdout
        parts.append(f"{Path(name).name} {re.findall(r'[0-9]+[.][0-9.]+', output)[0]}")
    return ", ".join(parts)


def print_figures(figures: list[Measurement], markdown: bool) -> None:
    """Print one row per label, optionally as Markdown."""
    for group in ([each for each in figures if each.at], [each for each in figures if not each.at]):
        columns = dict.fromkeys(figure.at for figure in group)
        lines: dict[str, dict[str, str]] = {}
        for figure in group:
            lines.setdefault(figure.what, {})[figure.at] = str(figure)
        rows = [[what, *(cells.get(column, "") for column in columns)] for what, cells in lines.items()]
        if markdown and rows:
            _print_markdown(["", *columns], rows)
        elif rows:
            table = Table("", *columns, box=box.SIMPLE)
            for row in rows:
                table.add_row(*row)
            Console(width=160).print(table)


def print_table(rows: list[Row], markdown: bool = False) -> None:
    """Print the rows, optionally as Markdown."""
    columns = ["figure", "ours", "peer or wanted", "ratio", "wanted", "verdict"]
    columns += ["note"] if any(row.note for row in rows) else []
    table, lines = Table(*columns), []
    for row in rows:
        wanted = "" if row.wanted is None else f"{row.wanted:g}"
        lines.append(
            [row.what, f"{row.ours:,.2f}", f"{row.peer:,.2f}", f"{row.ratio:.2f}", wanted, row.verdict, row.note][: len(columns)]
        )
        table.add_row(*lines[-1])
    if markdown:
        _print_markdown(columns, lines)
    else:
        Console(width=120, markup=False, emoji=False).print(table)


def _print_markdown(columns: list[str], rows: list[list[str]]) -> None:
    print("\n".join(f"| {' | '.join(row)} |" for row in (columns, ["---"] * len(columns), *rows)), end="\n\n")
