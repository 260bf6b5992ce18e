"""What `Serving` decides on one node, as the field ``serving`` of its part of `/cluster` (docs/reference/metrics.md)."""

from typing import TYPE_CHECKING, Any

from hypercache.serving import REASONS, Event, Request, Serving, Verdict

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.serving import StoreKind


def serving_report(serving: Serving, kinds: Mapping[str, StoreKind], now: float) -> dict[str, Any]:
    """Return the reasons that are set, and what the node would do without a majority. ``kinds`` has the ``async`` stores."""
    texts = serving.texts()
    alone = Serving(serves_alone=serving.serves_alone)
    alone.record(Event.LEADER_LOST, now)
    alone.record(Event.CUT_OFF, now)

    def stores(request: Request, verdict: Verdict) -> list[str]:
        return [name for name, kind in kinds.items() if alone.decide(kind, request).verdict is verdict]

    return {
        "reasons": [
            {"name": reason.name, "text": texts[reason.name], "seconds": round(now - serving.since(reason), 3)}
            for reason in filter(serving.is_set, REASONS)
        ],
        "accepts_writes_alone": stores(Request.WRITE, Verdict.SERVE),
        "refuses_scripts_alone": stores(Request.SCRIPT_WRITE, Verdict.REFUSE),
    }
