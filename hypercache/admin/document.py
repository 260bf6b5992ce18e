"""Generates the tables of docs/reference/metrics.md from the metric declarations."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from hypercache.admin import metrics as figures
from hypercache.admin.metrics import Figure, Section

BEGIN: Final = "<!-- metrics: begin (made from the declarations) -->"
END: Final = "<!-- metrics: end -->"

_TITLES: Final = {
    "Health": {"cluster": figures.CLUSTER, "slots": figures.SLOTS, "lag": figures.LAG, "expiry": figures.EXPIRY},
    "Memory and persistence": {"memory": figures.MEMORY, "persistence": figures.PERSISTENCE},
    "By message type": {"messages": figures.MESSAGES},
    "Links": {"links": Section((figures.STATES, figures.UNFINISHED, *figures.LINKS.figures))},
    "Clients": {"clients": figures.CLIENTS, "commands": figures.COMMANDS},
    "Stores": {"stores": figures.STORES},
    "Replication": {"replication": figures.REPLICATION},
    "Raft, and stores of level quorum": {"raft": figures.RAFT, "quorum": figures.QUORUM},
    "Storage nodes": {"storage": figures.STORAGE},
    "The node": {
        "node": Section((figures.INFO, figures.BOOT, figures.RESTING)),
        "paths": Section((figures.COMPILED,), "path,reason"),
        "plugins": figures.PLUGINS,
    },
}


def metric_tables() -> str:
    """Return the tables of all metrics in Markdown."""
    lines = []
    for title, sections in _TITLES.items():
        lines += [f"### {title}", "", "| metric | type | `/stats` | description |", "|---|---|---|---|"]
        lines += [row for name, section in sections.items() for row in _rows(name, section)]
        lines.append("")
    return "\n".join(lines).rstrip()


def _rows(name: str, section: Section) -> Iterator[str]:
    for figure in section.figures:
        labels, place = _labels(figure, section), _place(figure, name, section.label)
        yield f"| `{figure.shown}{labels}` | {figure.kind.value} | `{place}` | {figure.help.replace('|', chr(92) + '|')} |"


def _labels(figure: Figure, section: Section) -> str:
    if figure is figures.INFO:
        return "_info{name,id,version}"
    label = "state" if figure is figures.STATES else ",".join(section.labels)
    return f"{{{label}}}" if label else ""


def _place(figure: Figure, name: str, label: str) -> str:
    if label == "type":
        return f"{name}.TYPE_{figure.key}"
    if label:
        return f"{name}.NAME.{figure.key}"
    return f"{name}.{figure.key}" if figure.key else name
