"""The health verdict of a cluster and its reasons, derived from the report of `/cluster`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import (
    HEALTH_CLOCK_OFFSET_SECONDS,
    HEALTH_EXPIRY_SECONDS,
    HEALTH_LAG_SECONDS,
    HEALTH_MEMORY_SHARE,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

CRITICAL: Final = "critical"
WARNING: Final = "warning"
NOTICE: Final = "notice"
_VERDICTS: Final = {CRITICAL: "unavailable", WARNING: "degraded", NOTICE: "healthy"}
_DAY_SECONDS: Final = 86_400


def assess(cluster: dict[str, Any]) -> dict[str, Any]:
    """Return the verdict, which the most severe reason determines, and the reasons in order of severity."""
    reasons = [*_cluster_reasons(cluster), *(reason for member in cluster["members"] for reason in _member_reasons(member))]
    reasons.sort(key=lambda reason: list(_VERDICTS).index(reason[0]))
    return {
        "verdict": _VERDICTS[reasons[0][0] if reasons else NOTICE],
        "reasons": [{"severity": severity, "text": text} for severity, text in reasons],
    }


def _cluster_reasons(cluster: dict[str, Any]) -> Iterator[tuple[str, str]]:
    names = {member["id"]: _name(member) for member in cluster["members"]}
    reports = [member["report"] for member in cluster["members"] if member["report"]]
    if not cluster["majority"]:
        yield CRITICAL, f"{cluster['node']['name']} cannot reach a majority of the voters"
    elif not cluster["leader"] and cluster["node"]["role"] not in ("proxy", "storage"):
        yield CRITICAL, "the cluster has no leader"
    unserved = min((report["slots"]["unserved"] for report in reports if "slots" in report), default=0)
    if unserved:
        yield CRITICAL, f"{unserved:,} slots have no primary"
    for link in cluster.get("dead_links", ()):
        one, other, relay = (names.get(each, each) for each in (*link["between"], link["relay"]))
        yield WARNING, f"the link between {one} and {other} is dead; {relay} relays it"
    if cluster["plan"] is not None:
        yield NOTICE, f"rebalancing: {cluster['plan']['reason']}"
    if len(versions := sorted({report["version"] for report in reports})) > 1:
        yield NOTICE, f"the members run different versions: {', '.join(versions)}"


def _member_reasons(member: dict[str, Any]) -> Iterator[tuple[str, str]]:
    name, state, report = _name(member), member["state"], member["report"]
    if state in ("down", "unknown", "rejoining"):
        yield WARNING, f"{name} is {'unreachable' if state == 'unknown' else state}"
        return
    if state != "up":
        yield NOTICE, f"{name} is {state}"
    if (member["lag_seconds"] or 0) >= HEALTH_LAG_SECONDS:
        yield WARNING, f"{name} has a replication lag of {member['lag_seconds']:.0f} s"
    if report is None:
        if member["report_error"] == "no response":
            yield WARNING, f"{name} does not respond"
        elif member["report_error"] == "earlier release":
            yield NOTICE, f"{name} runs an earlier release, which sends no report"
        return
    if report["not_ready"] and state == "up":
        yield WARNING, f"{name} is not ready: {report['not_ready']}"
    if report.get("raft", {}).get("disk_full"):
        yield WARNING, f"the disk of {name} is full"
    if error := report.get("persistence", {}).get("error"):
        yield WARNING, f"{name} cannot persist its data: {error}"
    memory = report["memory"]
    if memory["policy"] in ("none", "noeviction") and 0 < HEALTH_MEMORY_SHARE * memory["maxmemory"] <= memory["used"]:
        yield WARNING, f"{name} uses {memory['used'] / memory['maxmemory']:.0%} of maxmemory and has no eviction policy"
    if 0 < HEALTH_MEMORY_SHARE * memory["cgroup_limit"] <= memory["rss"]:
        yield WARNING, f"{name} uses {memory['rss'] / memory['cgroup_limit']:.0%} of its cgroup's memory limit"
    # The measurement is uncertain by half of the round trip.
    if abs(member["clock_offset_ms"]) - member["round_trip_ms"] / 2 >= HEALTH_CLOCK_OFFSET_SECONDS * 1000:
        offset = member["clock_offset_ms"] / 1000
        yield WARNING, f"the clock of {name} is {abs(offset):.1f} s {'ahead' if offset > 0 else 'behind'}"
    for credential, each in report["expiry"].items():
        remaining = each["expires_at"] - report["clock_ms"] / 1000
        if remaining < HEALTH_EXPIRY_SECONDS:
            when = f"expires within {remaining // _DAY_SECONDS + 1:.0f} d" if remaining > 0 else "has expired"
            yield WARNING, f"{credential} of {name} {when}"


def _name(member: dict[str, Any]) -> str:
    return str(member["name"] or member["id"])
