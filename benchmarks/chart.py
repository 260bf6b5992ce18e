"""``make bench-chart``: draw the headline results from the tables of README.md in this folder.

The SVG file lists its figures in its description. A test compares that list with the tables, and needs no matplotlib.
"""

import re
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from matplotlib.axes import Axes

PAGE: Final = Path(__file__).with_name("README.md")
IMAGE: Final = Path(__file__).parents[1] / "docs" / "images" / "benchmarks.svg"

_OURS, _PEER = "HyperCache", "Valkey or Redis"
_COLORS: Final = {_OURS: "#0b63c5", _PEER: "#b4bbc3"}
_INK: Final = "#1f2328"
_BAR_HEIGHT: Final = 0.4

# The label of each row in the chart, and the first cells of its row in the table.
_DEPLOYMENTS: Final = {
    "1 node, SET": ("one node", "SET"),
    "1 node, GET": ("one node", "GET"),
    "3 nodes, sharded, SET": ("three nodes", "SET"),
    "3 nodes, sharded, GET": ("three nodes", "GET"),
    "3 nodes, unsharded, TLS, log, SET": ("three nodes, unsharded, production", "SET"),
    "3 nodes, unsharded, TLS, log, GET": ("three nodes, unsharded, production", "GET"),
}
_FULL_CACHES: Final = {
    "1 node, 1 GB": ("1,024", "1", ""),
    "3 nodes, 1 GB each": ("1,024", "3", ""),
    "5 nodes, 64 MB each": ("64", "5", ""),
    "5 nodes, 64 MB each, TLS, log": ("64", "5", "`tls-log`"),
}
_FAILOVERS: Final = {
    "default store": ("`quorum`",),
    "sharded async store": ("sharded `async`",),
    "raft store": ("`raft`",),
    "Valkey, fastest safe Sentinel settings": ("Valkey with Sentinel, fastest safe settings",),
}

# Each band of the chart: the page's section, the band's title, its rows, and each panel's title with its column in the table.
_BANDS: Final = (
    (
        "Deployments",
        "CPU time per request in µs, against the better of Valkey 9.1 and Redis 8.8",
        _DEPLOYMENTS,
        {"without pipelining": "-P 1", "pipelines of 16": "-P 16"},
    ),
    (
        "A full cache",
        "A cache at its memory limit, against Valkey 9.1",
        _FULL_CACHES,
        {"CPU time per read in µs": "CPU µs per read", "p99 latency of a pipeline in ms": "p99 of a pipeline, ms"},
    ),
    (
        "Failover",
        "Failover on 3 nodes: seconds without writes",
        _FAILOVERS,
        {"killed node": "`kill -9`", "frozen node": "frozen node"},
    ),
)

Bars = dict[str, str]
"""The figure of each system, as the table has it."""


class Band(NamedTuple):
    """Panels side by side. Each has the bars of the same rows."""

    title: str
    panels: dict[str, dict[str, Bars]]


def bands_of(page: str) -> list[Band]:
    """Read the chart's figures from the text of the page. Raises LookupError if a section, row or column is missing."""
    bands = []
    for section, title, rows, columns in _BANDS:
        panels = {
            name: {label: _bars(label, _cell(page, section, key, column)) for label, key in rows.items()}
            for name, column in columns.items()
        }
        bands.append(Band(title, panels))
    return bands


def _cell(page: str, section: str, key: tuple[str, ...], column: str) -> str:
    """Return a cell of the first table of a section, from the row that starts with the cells ``key``."""
    text = page.partition(f"\n## {section}\n")[2].partition("\n#")[0]
    if table := re.search(r"(?:^\|.*\n?)+", text, re.MULTILINE):
        header, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table[0].splitlines())
        for row in rows:
            if tuple(row[: len(key)]) == key and column in header:
                return row[header.index(column)]
    raise LookupError(f"the section {section!r} of {PAGE} has no row {key} with a column {column!r}")


def _bars(label: str, cell: str) -> Bars:
    """Split a cell into our figure and that of the better peer. A single figure belongs to the system in the label."""
    first, *peers = cell.split(" / ")
    if peers:
        return {_OURS: first, _PEER: min(peers, key=_number)}
    return {_PEER if label.startswith("Valkey") else _OURS: first}


def _number(figure: str) -> float:
    return float(figure.replace(",", ""))


def description(bands: list[Band]) -> str:
    """Return all titles and figures of the chart as text."""
    lines = []
    for band in bands:
        for name, rows in band.panels.items():
            lines.append(f"{band.title}; {name}:")
            lines += [f"{label}: {system} {figure}" for label, bars in rows.items() for system, figure in bars.items()]
    return "\n".join(lines)


def draw(bands: list[Band], file: Path) -> None:
    """Write the chart. It has its own white background, so that it is readable on dark pages too."""
    import matplotlib
    from matplotlib.figure import Figure
    from matplotlib.patches import Patch

    # With a fixed salt and no date, the same figures give the same file.
    style = {"font.size": 10, "text.color": _INK, "ytick.labelcolor": _INK, "svg.hashsalt": "hypercache"}
    with matplotlib.rc_context(style):
        figure = Figure(figsize=(9, 7.6), facecolor="white")
        heights = [sum(map(len, next(iter(band.panels.values())).values())) + 1 for band in bands]
        grid = figure.subplots(len(bands), 2, sharey="row", height_ratios=heights)
        figure.subplots_adjust(left=0.315, right=0.985, top=0.875, bottom=0.015, hspace=0.36, wspace=0.08)
        for band, row in zip(bands, grid, strict=True):
            figure.text(0.015, row[0].get_position().y1 + 0.04, band.title, size=11, weight="bold")
            for axes, (name, rows) in zip(row, band.panels.items(), strict=True):
                _draw_panel(axes, name, rows)
        figure.text(0.015, 0.965, "Shorter bars are better.")
        legend = [Patch(color=color, label=system) for system, color in _COLORS.items()]
        figure.legend(handles=legend, loc="upper right", ncols=2, frameon=False)
        figure.savefig(file, metadata={"Title": "HyperCache benchmarks", "Description": description(bands), "Date": None})


def _draw_panel(axes: Axes, title: str, rows: dict[str, Bars]) -> None:
    for position, bars in enumerate(rows.values()):
        height = _BAR_HEIGHT if len(bars) > 1 else 0.75
        for index, (system, figure) in enumerate(bars.items()):
            offset = (index - (len(bars) - 1) / 2) * height
            bar = axes.barh(position + offset, _number(figure), height, color=_COLORS[system])
            axes.bar_label(bar, [figure], padding=3, size=9)
    axes.set_title(title, loc="left", size=10, style="italic", pad=4)
    axes.set_yticks(range(len(rows)), list(rows))
    axes.set_ylim(len(rows) - 0.5, -0.5)
    axes.set_xticks([])
    axes.margins(x=0.16)
    axes.tick_params(length=0, pad=6)
    axes.spines[["top", "right", "bottom"]].set_visible(False)


if __name__ == "__main__":
    draw(bands_of(PAGE.read_text(encoding="utf-8")), IMAGE)
