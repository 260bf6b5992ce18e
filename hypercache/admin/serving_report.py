"""What `Serving` decides on one node, as the field ``serving`` of its part of `/cluster` (docs/reference/metrics.md)."""

from typing import Any

from hypercache.serving import REASONS, Serving


def serving_report(serving: Serving, now: float) -> dict[str, Any]:
    """Return the reasons that are set."""
    texts = serving.texts()
    return {
        "reasons": [
            {"name": reason.name, "text": texts[reason.name], "seconds": round(now - serving.since(reason), 3)}
            for reason in filter(serving.is_set, REASONS)
        ],
        "accepts_writes_alone": [],  # 0.7.0 reads it
    }
