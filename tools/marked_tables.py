#!/usr/bin/env python3
"""Regenerates the tables of messages, metrics and reasons between the markers in docs."""

from pathlib import Path
from typing import Final

from hypercache.admin import document as metrics
from hypercache.serving import document as reasons
from hypercache.wire import document as messages

DOCS: Final = Path(__file__).parents[1] / "docs"
TABLES: Final = {
    "reference/metrics.md": (metrics.BEGIN, metrics.metric_tables, metrics.END),
    "reference/wire-protocol.md": (messages.BEGIN, messages.message_table, messages.END),
    "internals/consistency.md": (reasons.BEGIN, reasons.reason_table, reasons.END),
}


def page(name: str) -> str:
    """Return a page with its tables regenerated."""
    begin, generate, end = TABLES[name]
    before, found, rest = (DOCS / name).read_text(encoding="utf-8").partition(begin)
    _, ended, after = rest.partition(end)
    assert found, f"{name} lacks {begin}"
    assert ended, f"{name} lacks {end}"
    return f"{before}{begin}\n\n{generate()}\n\n{end}{after}"


if __name__ == "__main__":
    for name in TABLES:
        (DOCS / name).write_text(page(name), encoding="utf-8")
