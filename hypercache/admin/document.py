"""Generates the tables of docs/reference/metrics.md from the metric declarations."""

from typing import TYPE_CHECKING, Final

from hypercache.admin import metrics
from hypercache.admin.metrics import MetricSpec, Section

if TYPE_CHECKING:
    from collections.abc import Iterator

BEGIN: Final = "<!-- metrics: begin (made from the declarations) -->"
END: Final = "<!-- metrics: end -->"

_TITLES: Final = {
    "Health": {
        "cluster": metrics.CLUSTER,
        "slots": metrics.SLOTS,
        "lag": metrics.LAG,
        "expiry": metrics.EXPIRY,
        "token_issuers": metrics.TOKEN_ISSUERS,
    },
    "Memory and persistence": {"memory": metrics.MEMORY, "persistence": metrics.PERSISTENCE},
    "By message type": {"messages": metrics.MESSAGES},
    "Links": {"links": Section((metrics.STATES, metrics.UNFINISHED, *metrics.LINKS.metrics))},
    "Clients": {"clients": metrics.CLIENTS, "scripts": metrics.SCRIPTS, "commands": metrics.COMMANDS},
    "Stores": {"stores": metrics.STORES},
    "Data losses": {"losses": metrics.LOSSES},
    "Fill leases": {"fill_leases": metrics.FILL_LEASES},
    "Replication": {"replication": metrics.REPLICATION},
    "External replicas": {"external_replicas": metrics.EXTERNAL_REPLICAS},
    "Standby clusters": {"remotes": metrics.REMOTES},
    "Raft": {"raft": metrics.RAFT},
    "Storage nodes": {"storage": metrics.STORAGE},
    "Workers of a proxy": {"workers": metrics.WORKERS},
    "The node": {
        "node": Section((metrics.INFO, metrics.BOOT, metrics.RESTING)),
        "paths": Section((metrics.COMPILED,), "path,reason"),
        "plugins": metrics.PLUGINS,
        "loop": metrics.LOOP,
        "pauses": metrics.PAUSES,
        "tasks": metrics.TASKS,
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
    for metric in section.metrics:
        labels, path = _labels(metric, section), _stats_path(metric, name, section.label)
        yield f"| `{metric.exposed_name}{labels}` | {metric.kind.value} | `{path}` | {metric.help.replace('|', chr(92) + '|')} |"


def _labels(metric: MetricSpec, section: Section) -> str:
    if metric is metrics.INFO:
        return "_info{name,id,version}"
    label = "state" if metric is metrics.STATES else ",".join(section.labels)
    return f"{{{label}}}" if label else ""


def _stats_path(metric: MetricSpec, name: str, label: str) -> str:
    if label == "type":
        return f"{name}.TYPE_{metric.key}"
    if label:
        return f"{name}.NAME.{metric.key}"
    return f"{name}.{metric.key}" if metric.key else name
