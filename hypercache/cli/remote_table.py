"""The table of remotes, for ``hypercache status`` and ``hypercache remote status``."""

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from rich.table import Table
from rich.text import Text

from hypercache.admin.remotes import format_duration, is_copied
from hypercache.resp.commands.server.info import human
from hypercache.resp.remotes import IN_SYNC, NOT_COPIED, OFFLINE, SYNCING

if TYPE_CHECKING:
    from hypercache.admin.remotes import Row

_FIGURES: Final = ("lag", "lag keys", "syncing slots", "sent", "complete up to")
_STYLES: Final = {IN_SYNC: "green", SYNCING: "yellow", NOT_COPIED: ""}


def remote_table(rows: list[Row]) -> Table:
    """Return a table with one line per remote and store."""
    table = Table("remote", "store", "role", "epoch", "state", *_FIGURES, box=None, pad_edge=False)
    for row in rows:
        names = (row["name"], row["store"], row["role"], str(row["epoch"]))
        table.add_row(*map(Text, names), Text(row["state"], _STYLES.get(row["state"], "red")), *_figures(row))
    return table


def _figures(row: Row) -> tuple[str, ...]:
    if not is_copied(row):
        return ("-",) * len(_FIGURES)
    complete = format_time(row["complete_ms"]) if row["complete_ms"] else "-"
    # A stopped remote without a complete copy cannot say how far behind it is, unless it is a source that waits for the link.
    is_known = row["complete_ms"] or row["state"] in (IN_SYNC, SYNCING) or (row["role"], row["state"]) == ("source", OFFLINE)
    lag = format_duration(row["lag_ms"]) if is_known else "-"
    return lag, f"{row['lag_keys']:,}", f"{row['syncing_slots']:,}", human(row["sent_bytes"]), complete


def format_time(unix_ms: int) -> str:
    """Return a time in UTC, with milliseconds."""
    return f"{datetime.fromtimestamp(unix_ms // 1000, UTC):%Y-%m-%dT%H:%M:%S}.{unix_ms % 1000:03}Z"
