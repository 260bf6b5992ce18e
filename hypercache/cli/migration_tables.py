"""The tables of ``hypercache status`` for a migration: running imports, and external replicas."""

from typing import TYPE_CHECKING, Any, Final

from rich.table import Table
from rich.text import Text

from hypercache.admin.external_replicas import external_replicas_of
from hypercache.admin.health import member_name
from hypercache.resp.commands.server.info import human

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_REPLICA_FIGURES: Final[dict[str, tuple[str, Callable[[Any], str]]]] = {
    "lag": ("lag_seconds", "{:.1f}s".format),
    "unacknowledged": ("lag_bytes", human),
    "pending keys": ("pending_keys", "{:,}".format),
    "left out": ("left_out", "{:,}".format),
    "full copies/h": ("full_copies", str),
}


def migration_tables(members: list[dict[str, Any]]) -> Iterator[Table]:
    """Yield the tables that have rows."""
    imports = Table("import from", "phase", "progress", "keys", "rate", "lag", "left out", "updated", box=None, pad_edge=False)
    for member in members:
        for each in member["report"]["imports"] if member["report"] else ():
            imports.add_row(*map(Text, _import_row(each)))
    replicas = Table("external replica", "gateway", "state", *_REPLICA_FIGURES, box=None, pad_edge=False)
    for gateway, address, replica in external_replicas_of(members):
        figures = (show(replica[field]) for field, show in _REPLICA_FIGURES.values())
        replicas.add_row(*map(Text, (address, member_name(gateway), replica["state"], *figures)))
    yield from (table for table in (imports, replicas) if table.row_count)


def _import_row(progress: dict[str, Any]) -> tuple[str, ...]:
    def amount(value: int, unit: str = progress["unit"]) -> str:
        return f"{value:,} keys" if unit == "keys" else human(value)

    done, total, rate = progress["done"] or 0, progress["total"], progress["rate"]
    lags = [] if progress["lag_bytes"] is None else [human(progress["lag_bytes"])]
    if progress["lag_keys"] or (progress["lag_keys"] == 0 and not lags):
        lags.append(amount(progress["lag_keys"], "keys"))
    return (
        progress["source"],
        progress["phase"],
        f"{min(100, 100 * done // total)}% of {amount(total)}" if total else amount(done) if done else "-",
        f"{progress['keys']:,}",
        "-" if rate is None else f"{amount(rate)}/s",
        ", ".join(lags) or "-",
        f"{progress['left_out']:,}",
        f"{progress['age_seconds']}s ago",
    )
