"""How many of its clients' commands a node forwards, and the advice of ``hypercache doctor`` if that is most of them."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.admin._limits import DOCTOR_FORWARDED_INTERVALS_COUNT, DOCTOR_FORWARDED_PER_SECOND, DOCTOR_FORWARDED_SHARE
from hypercache.admin.health import NOTICE

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.admin.health import Reason
    from hypercache.admin.traffic import TrafficHistory

_ADVICE: Final = (
    "a forwarded command costs CPU time on two nodes and a second round trip. Use a Redis Cluster client for a sharded store, or a "
    "Sentinel client for an unsharded one. If reads may lag, send READONLY on each connection (docs/guide/high-availability.md)"
)


def forwarding_report(history: TrafficHistory) -> dict[str, float]:
    """Return a member's mean rates of requests and of forwarded commands in the last minute."""
    rates = history.latest(DOCTOR_FORWARDED_INTERVALS_COUNT)
    count = len(rates) or 1
    return {
        "requests_per_second": round(sum(each.requests for each in rates) / count, 1),
        "forwarded_per_second": round(sum(each.forwarded for each in rates) / count, 1),
    }


def forwarding_findings(nodes: list[dict[str, Any]]) -> Iterator[Reason]:
    """Yield a notice if the cache nodes forward most commands."""
    reports = [each["report"]["forwarding"] for each in nodes if each["report"]]
    requests, forwarded = (sum(each[name] for each in reports) for name in ("requests_per_second", "forwarded_per_second"))
    if forwarded >= DOCTOR_FORWARDED_PER_SECOND and forwarded > requests * DOCTOR_FORWARDED_SHARE:
        # Each part of a split command counts, and so does each retry.
        share = forwarded / max(requests, forwarded)
        yield NOTICE, f"{share:.0%} of the commands in the last minute were forwarded to another node", _ADVICE
