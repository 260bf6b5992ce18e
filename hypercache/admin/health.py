"""The health verdict of a cluster and its reasons, derived from the report of `/cluster`."""

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

from hypercache.admin._limits import HEALTH_CLOCK_OFFSET_SECONDS, HEALTH_EXPIRY_SECONDS, HEALTH_REASON_SECONDS
from hypercache.admin._losses import loss_messages, store_list
from hypercache.admin._memory import memory_warnings
from hypercache.admin._tokens import key_problems
from hypercache.admin.external_replicas import external_replicas_of
from hypercache.admin.remotes import cause_and_remedy, format_duration, grouped, is_copied, remotes_of, store_names
from hypercache.limits import HEALTH_LAG_SECONDS, LOSS_WARNING_SECONDS
from hypercache.resp.remotes import FULL, HELD, IN_SYNC, SYNCING
from hypercache.serving.reasons import (
    BUSY_SCRIPT,
    CLOCK_SKEW,
    CUT_OFF,
    DUPLICATE,
    DUPLICATE_MEMBER,
    ELECTION_OVERDUE,
    FORKED,
    LAST_SICK_DISK,
    LOG_BLOCKED,
    OLD_DATA,
    SCRIPT_REMEDY,
    SICK_DISK,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from hypercache.admin.remotes import Row

CRITICAL: Final = "critical"
WARNING: Final = "warning"
NOTICE: Final = "notice"
_VERDICTS: Final = {CRITICAL: "unavailable", WARNING: "degraded", NOTICE: "healthy"}
_DAY_SECONDS: Final = 86_400
_REPEATED_FULL_COPIES_COUNT: Final = 3  # to one external replica within an hour
_NO_MAJORITY_ADVICE: Final = (
    "start the missing voters, or restore the network between them; if they are lost for good, run hypercache recover --url on "
    "one survivor. But if hypercache recover has been run on another node, empty this node's data directory and join that node"
)
_VOTERS_ADVICE: Final = "check the network between the voters, and their logs"
_LINK_ADVICE: Final = "repair the network between the two, or restart them with cluster.relay = true"
_TLS_ADVICE: Final = "correct the files of cluster_tls on the two (docs/guide/security.md)"
_DUPLICATE_ADVICE: Final = "stop this process; to add it as another node, empty its data directory first"
_DISK_ADVICE: Final = "free space on that disk, or repair it; the node then recovers by itself"
_FAULT_ADVICE: Final = {
    SICK_DISK.name: f"{_DISK_ADVICE}. To replace the node, stop it and run hypercache node remove",
    LAST_SICK_DISK.name: _DISK_ADVICE,
    BUSY_SCRIPT.name: SCRIPT_REMEDY,
    FORKED.name: "stop it, empty its data directory, and start it with --join",
    OLD_DATA.name: "start all cache nodes on this release (docs/guide/upgrading.md)",
    DUPLICATE.name: _DUPLICATE_ADVICE,
    DUPLICATE_MEMBER.name: _DUPLICATE_ADVICE,
    CLOCK_SKEW.name: "synchronize the clocks with NTP",
    CUT_OFF.name: "start the missing voters, or restore the network between them",
    ELECTION_OVERDUE.name: _VOTERS_ADVICE,
}
"""For the reasons of `Serving` that a healthy node never has. It has the others briefly."""

Reason = tuple[str, str, str]
"""The severity, what is wrong, and what to do."""


def assess(cluster: dict[str, Any]) -> dict[str, Any]:
    """Return the verdict, which the most severe reason determines, and the reasons in order of severity."""
    # A member that is not up often explains the state of the others.
    members = sorted(cluster["members"], key=lambda member: (member["state"] == "up", member_name(member)))
    reasons = [*_cluster_reasons(cluster), *loss_reasons(members)]
    running = {failure["id"] for member in members for failure in _tls_failures_of(member)}
    reasons += reasons_of_members(
        members, lambda member: [*_member_reasons(member, running), *_serving_reasons(member), *_client_reasons(member)]
    )
    reasons += _wait_reasons(members)
    reasons += _link_reasons(cluster, members)
    reasons += _password_reasons(members)
    reasons += _source_reasons(members)
    reasons += _unsynced_reasons(cluster, members)
    reasons += _external_replica_reasons(members)
    reasons += remote_reasons(remotes_of(cluster))
    recovered = [member_name(member) for member in members if member["id"] in cluster.get("recovered", ())]
    if recovered and not cluster["majority"]:
        # Starting the other former members would revive the old cluster beside the new one.
        text = f"{recovered[0]} continues as a new cluster after hypercache recover, and refuses {cluster['node']['name']}"
        reasons = [(CRITICAL, text, f"stop this node, move its data directory away, and join {recovered[0]}")]
    ordered = reasons_as_json(reasons)
    return {"verdict": _VERDICTS[ordered[0]["severity"] if ordered else NOTICE], "reasons": ordered}


def reasons_of_members(members: list[dict[str, Any]], find: Callable[[dict[str, Any]], Iterable[Reason]]) -> Iterator[Reason]:
    """Yield what ``find`` returns for each member, except the reasons that a worker shares with its proxy."""
    proxies = {member["id"]: member for member in members}
    for member in members:
        proxy = proxies.get(member.get("worker_of"))
        shared = set(find(proxy | {"name": member_name(member)})) if proxy else set()
        yield from (reason for reason in find(member) if reason not in shared)


def reasons_as_json(reasons: Iterable[Reason]) -> list[dict[str, str]]:
    """Return the reasons in order of severity."""
    ordered = sorted(reasons, key=lambda reason: list(_VERDICTS).index(reason[0]))
    return [{"severity": severity, "text": text, "advice": advice} for severity, text, advice in ordered]


def _cluster_reasons(cluster: dict[str, Any]) -> Iterator[Reason]:
    reports = [member["report"] for member in cluster["members"] if member["report"]]
    if not cluster["majority"]:
        yield (
            CRITICAL,
            f"{cluster['node']['name']} cannot reach a majority of the voters",
            _NO_MAJORITY_ADVICE,
        )
    elif not cluster["leader"] and cluster["node"]["role"] not in ("proxy", "storage"):
        yield CRITICAL, "the cluster has no leader", _VOTERS_ADVICE
    for text in sorted({each["text"] for member in cluster["members"] for each in _reasons_of(member, LOG_BLOCKED.name)}):
        yield CRITICAL, text, "free space on that disk or repair it, or start the voters that are down"
    unserved = min((report["slots"]["unserved"] for report in reports if "slots" in report), default=0)
    if unserved:
        yield CRITICAL, f"{unserved:,} slots have no primary", "start the nodes that are down"
    if cluster["plan"] is not None:
        yield NOTICE, f"rebalancing: {cluster['plan']['reason']}", "wait for it: hypercache rebalance --watch"
    importers = [report["importers"] for report in reports if report.get("importers") is not None]
    if any(importers):
        yield NOTICE, "import mode is on: an import is running", "stop the import before clients write here"
    elif importers:
        yield (
            WARNING,
            "import mode is on, but no importer is connected: expired keys are not removed",
            "resume the import, or run CONFIG SET import-mode no",
        )
    if len(versions := sorted({report["version"] for report in reports})) > 1:
        yield NOTICE, f"the members run different versions: {', '.join(versions)}", "finish the rolling upgrade"


def loss_reasons(members: list[dict[str, Any]]) -> list[Reason]:
    """Return the losses of data that any member reports."""
    reasons: dict[str, Reason] = {}
    for report in filter(None, (member.get("report") for member in members)):
        for text, advice, at, is_expected, is_outage in loss_messages(report.get("losses", {})):
            is_old = at and report["clock_ms"] / 1000 >= at + LOSS_WARNING_SECONDS
            when = datetime.fromtimestamp(at, UTC).strftime(" (%Y-%m-%d %H:%M:%S UTC)") if at else ""
            if is_old or is_expected:
                reasons.setdefault(text, (NOTICE, text + when, advice))
            else:
                reasons[text] = CRITICAL if is_outage else WARNING, text + when, advice
    return list(reasons.values())


def _member_reasons(member: dict[str, Any], running: set[int]) -> Iterator[Reason]:
    """``running`` has the members that respond, but with which TLS fails."""
    name, state, report = member_name(member), member["state"], member["report"]
    if state in ("down", "unknown", "rejoining"):
        yield (
            WARNING,
            f"{name} is {'unreachable' if state == 'unknown' else state}",
            "it runs, but TLS with it fails" if member["id"] in running else "start it, or remove it with hypercache node remove",
        )
        return
    if state != "up":
        yield NOTICE, f"{name} is {state}", "wait for it to finish"
    if (member["lag_seconds"] or 0) >= HEALTH_LAG_SECONDS:
        yield WARNING, f"{name} has a replication lag of {member['lag_seconds']:.0f} s", "check its load and its network"
    if report is None:
        if member["report_error"] == "no response":
            yield WARNING, f"{name} does not respond", "check its load and its log"
        return
    if report["not_ready"] and all(each["text"] != report["not_ready"] for each in _reasons_of(member)):
        yield WARNING, f"{name} is not ready: {report['not_ready']}", "see its log" if state == "up" else "wait for it to finish"
    if not _reasons_of(member, SICK_DISK.name, LAST_SICK_DISK.name):
        if report.get("raft", {}).get("disk_full"):
            yield WARNING, f"the disk of {name} is full", "free or add space in node.data_dir"
        if error := report.get("persistence", {}).get("error"):
            yield WARNING, f"{name} cannot persist its data: {error}", "check its disk"
    yield from ((WARNING, *each) for each in memory_warnings(name, report["memory"]))
    for is_serious, text, advice in key_problems(name, report):
        yield WARNING if is_serious else NOTICE, text, advice
    # The measurement is uncertain by half of the round trip.
    if abs(member["clock_offset_ms"]) - member["round_trip_ms"] / 2 >= HEALTH_CLOCK_OFFSET_SECONDS * 1000:
        offset = member["clock_offset_ms"] / 1000
        yield (
            WARNING,
            f"the clock of {name} is {abs(offset):.1f} s {'ahead' if offset > 0 else 'behind'}",
            "synchronize the clocks with NTP",
        )
    for reason in report.get("refused_certificates", {}).values():
        advice = "correct the files before it restarts, because a start loads them as they are"
        yield WARNING, f"{name} keeps its old certificates: {reason}", advice
    for credential, each in report["expiry"].items():
        remaining = each["expires_at"] - report["clock_ms"] / 1000
        if remaining < HEALTH_EXPIRY_SECONDS:
            when = f"expires within {remaining // _DAY_SECONDS + 1:.0f} d" if remaining > 0 else "has expired"
            yield WARNING, f"{credential} of {name} {when}", "renew it (docs/guide/security.md) before connections are refused"


def _client_reasons(member: dict[str, Any]) -> Iterator[Reason]:
    """Yield that a member has few client connections left, and who holds the others."""
    report = member["report"] or {}
    if hosts := report.get("client_hosts"):
        clients = report["clients"]
        used, limit = clients["connected"] - clients["reserved"], clients["max_clients"]
        problem = "refuses new clients, because it has" if used >= limit else "has"
        holders = ", ".join("{connections:,} from {host} ({idle:,} idle)".format(**each) for each in hosts)
        yield (
            WARNING,
            f"{member_name(member)} {problem} {used:,} of {limit:,} client connections (maxclients): {holders}",
            "an administrator can still connect: see CLIENT LIST, then run CLIENT KILL, or CONFIG SET timeout or maxclients",
        )


def _password_reasons(members: list[dict[str, Any]]) -> Iterator[Reason]:
    """Yield that a password works on only some members, or that a rotation is unfinished."""
    known = [each for each in members if each.get("passwords") is not None]
    groups: dict[tuple[int, ...], list[str]] = {}
    for member in known:
        groups.setdefault(tuple(member["passwords"]), []).append(member_name(member))
    if len(groups) > 1:
        parts = (f"{_password_list(numbers)} on {', '.join(names)}" for numbers, names in groups.items())
        yield (
            WARNING,
            f"the members accept different passwords for the default user: {'; '.join(parts)}",
            "give all the same resp.password and resp.second_password, and send SIGHUP (docs/guide/security.md)",
        )
    elif any((each["report"] or {}).get("second_password") for each in known):
        is_complete = len(known) == sum(each["type"] != "storage" for each in members)
        yield (
            NOTICE,
            f"{'all' if is_complete else 'some'} members accept a second password",
            "once all clients use the new password, remove resp.second_password",
        )


_DIFFERENCES: Final = {
    "waiting": "the cluster has not applied it",
    "outdated": "a later change on another member applies",
    "refused": "it cannot be used, so the previous logins stay; the member's log has the reason",
}


def _source_reasons(members: list[dict[str, Any]]) -> Iterator[Reason]:
    """Yield the members whose users file or configured password is not the one that the cluster has applied."""
    groups: dict[tuple[str, str], list[str]] = {}
    for member in members:
        for difference in (member["report"] or {}).get("differing_logins", {}).items():
            groups.setdefault(difference, []).append(member_name(member))
    for (setting, state), names in groups.items():
        effect = _DIFFERENCES[state]
        other_way = ", or send ACL LOAD to a node that has the right file" if setting == "resp.users_file" else ""
        yield (
            WARNING,
            f"{setting} on {', '.join(names)} differs from the cluster's: {effect}",
            f"give all members the same {setting}{other_way} (docs/guide/users.md)",
        )


def _password_list(numbers: tuple[int, ...]) -> str:
    return " and ".join(f"password {number}" for number in numbers) or "no password"


def _wait_reasons(members: list[dict[str, Any]]) -> Iterator[Reason]:
    """Yield the slots that wait for a replica."""
    if stores := {name for member in members for name in serving_of(member).get("short_of_replicas", ())}:
        yield (
            CRITICAL,
            f"slots of {store_list(stores)} are not served, because fewer than half of their copies are in sync",
            "start the nodes that are down, and let them catch up; or remove them with hypercache node remove",
        )


def _link_reasons(cluster: dict[str, Any], members: list[dict[str, Any]]) -> Iterator[Reason]:
    """Yield one reason for each dead link. A relay also carries the handshakes that fail."""
    names = {member["id"]: member_name(member) for member in members}
    unlinked = {member["id"]: serving_of(member).get("unlinked", ()) for member in members}
    reasons: dict[frozenset[int], Reason] = {}
    for link in cluster.get("dead_links", ()):
        one, other, relay = (names.get(each, each) for each in (*link["between"], link["relay"]))
        text = f"the link between {one} and {other} is dead; {relay} relays it"
        reasons[frozenset(link["between"])] = WARNING, text, "repair the network between the two"
    for node_id, peers in unlinked.items():
        for peer in peers:
            if node_id < peer and node_id in unlinked.get(peer, ()):
                text = f"the link between {names[node_id]} and {names[peer]} is dead, and no node relays it"
                reasons[frozenset((node_id, peer))] = WARNING, text, _LINK_ADVICE
    for member in members:
        for failure in _tls_failures_of(member):
            if failure["id"] in names:
                text = f"{member_name(member)} cannot link to {names[failure['id']]}, because TLS fails: {failure['reason']}"
                reasons[frozenset((member["id"], failure["id"]))] = WARNING, text, _TLS_ADVICE
    yield from reasons.values()


def _tls_failures_of(member: dict[str, Any]) -> list[dict[str, Any]]:
    return list((member["report"] or {}).get("tls_failures", ()))


def _unsynced_reasons(cluster: dict[str, Any], members: list[dict[str, Any]]) -> Iterator[Reason]:
    """Yield the ring members that run and are not in sync, unless their own reports say that they are not ready."""
    ring = {each["id"] for each in cluster.get("ring", ())}
    # A single node has nothing to catch up on.
    for member in members if len(ring) > 1 else ():
        is_running = member["id"] in ring and member["state"] in ("up", "joining", "leaving")
        if is_running and not member["level"] and not (member["report"] or {}).get("not_ready"):
            yield WARNING, f"{member_name(member)} is not in sync", "wait until it has caught up; its log shows the progress"


def _external_replica_reasons(members: list[dict[str, Any]]) -> Iterator[Reason]:
    """Yield what would keep a Redis or Valkey replica from replacing the cluster."""
    replicas = list(external_replicas_of(members))
    connected = {(each["ip"], each["port"]) for _, _, each in replicas if each["state"] != "disconnected"}
    for gateway, address, replica in replicas:
        name, state = f"external replica {address}", replica["state"]
        if state == "disconnected":
            # It may have moved to another gateway.
            if (replica["ip"], replica["port"]) not in connected:
                yield WARNING, f"{name} has disconnected from {member_name(gateway)}", "see its log, unless you have detached it"
            continue
        if state == "refused":
            yield (
                WARNING,
                f"{name} is refused, because it would lack data",
                f"its log and that of {member_name(gateway)} name the data",
            )
        elif state == "snapshot":
            yield NOTICE, f"{name} is receiving a full copy", "wait until it is online before you switch clients to it"
        elif replica["lag_seconds"] >= HEALTH_LAG_SECONDS:
            yield WARNING, f"{name} has a replication lag of {replica['lag_seconds']:.0f} s", "check its load and its network"
        if replica["full_copies"] >= _REPEATED_FULL_COPIES_COUNT:
            yield (
                WARNING,
                f"{name} has needed {replica['full_copies']} full copies in the last hour",
                f"the log of {member_name(gateway)} has the reasons; resp.replica_buffer or resp.replica_backlog may be too small",
            )


def remote_reasons(rows: list[Row]) -> Iterator[Reason]:
    """Yield what would keep a standby from replacing its source. Stores with the same problem share a reason."""
    for stores in grouped(filter(is_copied, rows), "name"):
        for group in grouped(stores, "state", "reason"):
            row = max(group, key=lambda each: each["lag_ms"])
            state, lag = row["state"], format_duration(row["lag_ms"])
            subject = f"remote {row['name']}" + (f" ({store_names(group)})" if len(group) < len(stores) else "")
            if state == SYNCING:
                slots = max(each["syncing_slots"] for each in group)
                advice = f"wait for it: hypercache remote status {row['name']} --wait"
                yield NOTICE, f"{subject} is syncing" + (f"; slots left: {slots:,}" if slots else ""), advice
            elif state != IN_SYNC:
                # Without a complete copy, the lag does not say what the standby lacks.
                text = f"{subject} is {state}" + (f", with a lag of {lag}" if row["complete_ms"] else "")
                cause, remedy = cause_and_remedy(row)
                yield WARNING, f"{text}: {cause}".removesuffix(": "), _remote_advice(row, remedy)
            elif row["lag_ms"] >= HEALTH_LAG_SECONDS * 1000:
                advice = "check the bandwidth between the clusters, remote.rate at the source, and the load of the standby"
                yield WARNING, f"{subject} has a replication lag of {lag}", advice


def blocked_reasons(rows: list[Row]) -> Iterator[Reason]:
    """Yield the remotes whose standby cannot connect to the source, although the replication works."""
    for name, cause in {row["name"]: row["blocked"] for row in rows if row.get("blocked")}.items():
        advice = "allow the remote port in both directions, and check remote.advertise at the source"
        yield (
            WARNING,
            f"remote {name} cannot be promoted as planned, because the standby does not reach the source: {cause}",
            advice,
        )


def _remote_advice(row: Row, remedy: str) -> str:
    if row["state"] == FULL:
        return "at the standby, add nodes or run CONFIG SET maxmemory with a higher limit"
    if row["state"] == HELD:
        # What repairs one cause discards data after another.
        return remedy or "remove that cause (docs/guide/standby.md)"
    if row["role"] == "standby":
        return f"check the source and the network; if the source is lost, run hypercache remote promote {row['name']} --force"
    advice = "check the standby and the network, or give its addresses again with hypercache remote add"
    return f"{advice}; if the standby is gone for good, run hypercache remote remove {row['name']}"


def _serving_reasons(member: dict[str, Any]) -> Iterator[Reason]:
    """Yield why a node holds or refuses requests, with the texts of its error replies and probes."""
    by_text: dict[str, list[dict[str, Any]]] = {}
    for each in _reasons_of(member):
        if each["name"] != LOG_BLOCKED.name:
            by_text.setdefault(each["text"], []).append(each)
    for text, reasons in by_text.items():
        fails_probe = text == member["report"]["not_ready"]
        line = f"{member_name(member)}{' is not ready' if fails_probe else ''}: {text}"
        if advice := _FAULT_ADVICE.get(reasons[0]["name"]):
            yield WARNING, line, advice
        elif any(each["seconds"] >= HEALTH_REASON_SECONDS for each in reasons):
            yield WARNING, line, "see its log"
        else:
            yield WARNING if fails_probe else NOTICE, line, "this normally ends within seconds; check again"


def _reasons_of(member: dict[str, Any], *names: str) -> list[dict[str, Any]]:
    return [each for each in serving_of(member).get("reasons", []) if not names or each["name"] in names]


def serving_of(member: dict[str, Any]) -> dict[str, Any]:
    """Return a member's `serving_report`. It is empty for proxies, storage nodes, and members without a report."""
    return (member["report"] or {}).get("serving") or {}


def member_name(member: dict[str, Any]) -> str:
    """Return a member's name, or its id if it has none."""
    return str(member["name"] or member["id"])
