"""Checks of a cluster's configuration, for ``hypercache doctor``. They add to the health reasons of `/cluster`."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.admin._forwarding import forwarding_findings
from hypercache.admin._limits import (
    DOCTOR_DISK_FREE_SHARE,
    DOCTOR_EXPIRY_SECONDS,
    DOCTOR_PAUSE_MS,
    HEALTH_EXPIRY_SECONDS,
)
from hypercache.admin._memory import limit_of, maxmemory_for, sizing_advice
from hypercache.admin.health import NOTICE, WARNING, blocked_reasons, member_name, reasons_of_members
from hypercache.admin.remotes import grouped, is_copied, remotes_of, store_names
from hypercache.config._timeouts import DERIVED_SETTINGS
from hypercache.limits import CLIENTS_MAX_COUNT, MIB

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.admin.health import Reason

SHARED_SETTINGS: Final = (
    *(
        "resp.databases",
        "resp.stores",
        "resp.value_max",
        "memory.maxmemory",
        "memory.policy",
        "persistence.mode",
        "persistence.fsync",
    ),
    *("cluster.sharding", "cluster.heartbeat", "cluster.max_frame"),
    "cluster.failover_after",
    *("replication.replicas", "replication.lease", "raft.heartbeat", "raft.election", "raft.voters", "raft.out_after"),
    *("security.auth", "compression.codec", "loading.loader"),
)
"""The settings that cache nodes report, because they should be the same on all of them. None is a secret."""

_DAY_SECONDS: Final = 86_400


def diagnose(cluster: dict[str, Any]) -> Iterator[Reason]:
    """Yield the findings."""
    nodes = [each for each in cluster["members"] if each["type"] == "cache"]
    yield from _placement(cluster, nodes)
    yield from forwarding_findings(nodes)
    yield from _remotes(cluster)
    yield from _differing_settings([each for each in nodes if each["report"]])
    yield from reasons_of_members(cluster["members"], _member_findings)


def _member_findings(member: dict[str, Any]) -> Iterator[Reason]:
    if member["report"]:
        yield from _resources(member_name(member), member["report"], holds_keys=member["type"] == "cache")
        yield from _security(member_name(member), member["report"])
        yield from _pauses(member_name(member), member["report"].get("longest_pause"))


def _pauses(name: str, pause: dict[str, Any] | None) -> Iterator[Reason]:
    if pause is None or pause["ms"] < DOCTOR_PAUSE_MS:
        return
    text = "{name} paused for {ms:,} ms in {event}, {age_seconds} s ago, with {cpu_ms:,} ms of CPU time".format(name=name, **pause)
    advice = []
    if 2 * pause["cpu_ms"] < pause["ms"]:
        advice.append("it was mostly waiting: check the machine's load, CPU limit, swapping and disk, and any blocking plug-in")
    if not advice or pause["cpu_ms"] >= DOCTOR_PAUSE_MS:
        advice.append('see "Pauses" in docs/guide/latency.md, and SLOWLOG GET for commands')
    yield NOTICE, text, "; ".join(advice)


def _placement(cluster: dict[str, Any], nodes: list[dict[str, Any]]) -> Iterator[Reason]:
    holders = [each for each in nodes if each["vnodes"]]
    zones = {each.get("zone") or (each["report"] or {}).get("host") or each["address"] for each in holders}
    copies = min(cluster["replicas"], len(holders))
    if len(zones) < copies:
        yield (
            WARNING,
            f"the {copies} copies of each key are in only {len(zones)} {'zone' if len(zones) == 1 else 'zones'}",
            f"run the nodes on at least {copies} machines, or set node.zone if they already are",
        )
    if len(holders) < cluster["replicas"]:
        yield NOTICE, f"the number of copies is {copies} instead of {cluster['replicas']}", "add nodes to survive the loss of one"
    for store in cluster.get("unsharded", ()):
        if store["nodes"] < len(holders):
            yield (
                NOTICE,
                f"store {store['name']} is unsharded, so it uses only {store['nodes']} of {len(holders)} nodes",
                f"if its clients need no atomicity across slots, HYPERCACHE.STORE SET {store['name']} SHARDING on would use all",
            )


def _remotes(cluster: dict[str, Any]) -> Iterator[Reason]:
    """Name the stores that are read-only, those that a standby does not protect, and a blocked way back."""
    rows = remotes_of(cluster)
    for group in grouped((row for row in rows if row["role"] == "standby" and is_copied(row)), "name"):
        name = group[0]["name"]
        yield (
            NOTICE,
            f"this cluster is the standby of remote {name}, and refuses writes to {store_names(group)}",
            f"send writes to the source. To swap the roles, run hypercache remote promote {name}",
        )
    yield from blocked_reasons(rows)
    for row in rows:
        if not is_copied(row):
            advice = "run hypercache backup regularly, and keep the files in another region"
            yield NOTICE, f"remote {row['name']} does not copy store {row['store']}: {row['reason']}", advice


def _differing_settings(nodes: list[dict[str, Any]]) -> Iterator[Reason]:
    timeouts = {node["report"]["settings"].get("cluster.failover_after") for node in nodes} - {None}
    for setting in SHARED_SETTINGS:
        if len(timeouts) > 1 and setting in DERIVED_SETTINGS:
            continue
        by_value: dict[str, list[str]] = {}
        for node in nodes:
            if setting in node["report"]["settings"]:
                by_value.setdefault(str(node["report"]["settings"][setting]), []).append(member_name(node))
        if len(by_value) > 1:
            values = "; ".join(f"{value or 'empty'} on {', '.join(names)}" for value, names in by_value.items())
            yield WARNING, f"{setting} differs: {values}", "give all nodes the same value"


def _resources(name: str, report: dict[str, Any], *, holds_keys: bool) -> Iterator[Reason]:
    memory, limits, disk = report["memory"], report["limits"], report["disk"]
    limit = limit_of(memory)
    available, source = (limit, "its memory limit") if limit else (memory["system"], "its machine's memory")
    # The kernel kills a process at the limit of its cgroup. Any other budget leaves memory to the system.
    if holds_keys and not memory["maxmemory"] and (memory["cgroup_limit"] or not limit):
        yield WARNING if limit else NOTICE, f"{name} has no maxmemory, so its keys can fill {source}", sizing_advice(available)
    elif holds_keys and memory["maxmemory"] > maxmemory_for(available):
        yield WARNING, f"maxmemory of {name} is {memory['maxmemory'] / available:.0%} of {source}", sizing_advice(available)
    if limits["open_files"] // 2 < limits["max_clients"] < min(limits["open_files"], CLIENTS_MAX_COUNT):
        yield (
            WARNING,
            f"{name} accepts only {limits['max_clients']} clients, because it may open only {limits['open_files']} files",
            "raise the limit with ulimit -n or LimitNOFILE, and restart it",
        )
    # The previous snapshot stays on disk while a new one is written.
    is_persistent = report["settings"].get("persistence.mode") in ("snapshot", "log")
    if disk["total"] and disk["free"] < max(disk["total"] * DOCTOR_DISK_FREE_SHARE, memory["used"] if is_persistent else 0):
        yield WARNING, f"the disk of {name} has only {disk['free'] // MIB:,} MiB free", "free or add space in node.data_dir"


def _security(name: str, report: dict[str, Any]) -> Iterator[Reason]:
    for section in report["unprotected_ports"]:
        yield (
            WARNING,
            f"other machines can reach {section}.listen of {name} without authentication",
            "configure authentication, and remove security.insecure (docs/guide/security.md)",
        )
    if host := report.get("uncertified_host"):
        yield (
            WARNING,
            f"{name} sends Sentinel and Redis Cluster clients to {host}, but resp_tls.certificate is not for that host",
            "set resp.advertise to a name in the certificate, or add the host: hypercache certs renew --host",
        )
    for credential, each in report["expiry"].items():
        remaining = each["expires_at"] - report["clock_ms"] / 1000
        if HEALTH_EXPIRY_SECONDS <= remaining < DOCTOR_EXPIRY_SECONDS:
            yield NOTICE, f"{credential} of {name} expires in {remaining // _DAY_SECONDS:.0f} days", "plan its renewal"
