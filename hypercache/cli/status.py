"""``hypercache status``: the cluster as seen by one node."""

import json
from typing import Any, Final

import click
from rich.console import Console
from rich.table import Table
from rich.text import Text

from hypercache.admin.health import loss_reasons
from hypercache.admin.remotes import remotes_of
from hypercache.cli.admin_client import AdminPort, admin_options, names_of
from hypercache.cli.migration_tables import migration_tables
from hypercache.cli.remote_table import remote_table
from hypercache.errors import ConfigurationError
from hypercache.levels import RAFT
from hypercache.resp.commands.server.info import human

STATE_STYLES: Final = {"up": "green", "down": "red", "unknown": "red"}
_HEALTH_STYLES: Final = {"healthy": "green", "degraded": "yellow", "unavailable": "red", "warning": "yellow", "critical": "red"}
_WIDEST: Final = 1000
# 1 is for a node that does not answer, and 2 for a usage error.
_EXIT_UNAVAILABLE: Final = 3
_EXIT_DEGRADED: Final = 4


@click.command()
@admin_options
@click.option("--json", "as_json", is_flag=True, help="JSON instead of tables.")
@click.option("--strict", is_flag=True, help="Exit with 4 if any member is down or unreachable.")
def status(as_json: bool, strict: bool, **port: Any) -> None:
    """Show the health, the feature level, the members with their keys, memory, lag and version, migrations, remotes, and the ring.

    This is the view of one node: a member that it cannot reach is shown as unknown. Exits with 1 if the node does not answer, and
    with 3 if it has no leader or cannot reach a majority of the voters.
    """
    try:
        report = AdminPort(**port).cluster()
    except ConfigurationError as error:
        raise click.ClickException(str(error)) from None
    if as_json:
        click.echo(json.dumps(report, indent=2))
    else:
        show(report, Console())
    if reason := _unavailable_reason(report):
        click.echo(f"cluster unavailable: {reason}", err=True)
        raise SystemExit(_EXIT_UNAVAILABLE)
    missing = [names_of(report)[each["id"]] for each in report["members"] if each["state"] in ("down", "unknown")]
    if strict and missing:
        click.echo(f"cluster degraded: down or unreachable: {', '.join(missing)}", err=True)
        raise SystemExit(_EXIT_DEGRADED)


def _unavailable_reason(report: dict[str, Any]) -> str:
    """Return why the node cannot confirm the state that it reports; empty if it can."""
    if not report["majority"]:
        return "this node cannot reach a majority of the voters; start them, or if they are lost for good, see hypercache recover"
    # Proxies and storage nodes do not track the leader.
    if not report["leader"] and report["node"]["role"] not in ("proxy", "storage"):
        return "this node knows no leader"
    return ""


def show(report: dict[str, Any], console: Console) -> None:
    """Print the result of `AdminPort.cluster` as tables."""
    node = report["node"]
    names = names_of(report)
    leader = names.get(report["leader"], str(report["leader"])) if report["leader"] else "none known"
    for line in health_lines(report):
        console.print(line, soft_wrap=True)
    console.print(f"cluster {report['cluster_id']}, ring version {report['ring_version']}", highlight=False)
    for text in feature_level_lines(report):
        console.print(text, highlight=False, markup=False, soft_wrap=True)
    console.print(f"leader {leader}, term {node['term']}", highlight=False, markup=False)
    source = f"reported by {node['name'] or node['id']}: commit {node['commit']}, applied {node['applied']}"
    console.print(source, highlight=False, markup=False)
    if node["disk_full"]:
        console.print("its disk is full: it does not take part in Raft", style="red", highlight=False)
    print_table(_members(report["members"], names), console)
    print_table(_resources(report["members"]), console)
    for table in migration_tables(report["members"]):
        print_table(table, console)
    if remotes := remotes_of(report):
        print_table(remote_table(remotes), console)
    for link in report.get("dead_links", ()):
        one, other, relay = (names.get(each, str(each)) for each in (*link["between"], link["relay"]))
        console.print(f"the link between {one} and {other} is dead; {relay} relays it", style="red", highlight=False, markup=False)
    if stores := [*report["database_limits"], *report["stores"]]:
        print_table(_stores(stores, report["replicas"]), console)
    for store in report["unsharded"]:
        console.print(_unsharded(store, len(report["ring"])), highlight=False, markup=False, soft_wrap=True)
    if report["ring"]:
        print_table(_ring(report, names), console)
    if report["plan"] is not None:
        console.print(f"plan {report['plan']['index']} is in progress: {report['plan']['reason']}", highlight=False, markup=False)


def feature_level_lines(report: dict[str, Any]) -> list[str]:
    """Return the feature level and the members that hold it back."""
    names = names_of(report)
    reasons = [f"  {names[each['id']]} {each['reason']}" for each in report["feature_level_held_by"]]
    return [f"feature level {report['feature_level']}{', held back because' if reasons else ''}", *reasons]


def _unsharded(store: dict[str, Any], nodes: int) -> str:
    """Say that a store is unsharded, and whether that leaves nodes unused."""
    line = f"store {store['name']} is unsharded"
    return line if store["nodes"] >= nodes else f"{line}; it uses only {store['nodes']} of {nodes} nodes"


def print_table(table: Table, console: Console) -> None:
    """Print a table at its full width: a truncated id or address is useless."""
    console.width = max(console.width, console.measure(table, options=console.options.update(width=_WIDEST)).maximum)
    console.print(table)


def _members(members: list[dict[str, Any]], names: dict[int, str]) -> Table:
    table = Table("member", "id", "state", "role", "address", "match", "suspected by", box=None, pad_edge=False)
    for member in members:
        table.add_row(
            Text(member["name"] or "-"),
            str(member["id"]),
            Text(member["state"], STATE_STYLES.get(member["state"], "yellow")),
            member["role"],
            Text(member["address"] or "-"),
            "-" if member["match"] is None else str(member["match"]),
            Text(", ".join(names.get(each, str(each)) for each in member["suspected_by"]) or "-"),
        )
    return table


def health_lines(report: dict[str, Any]) -> list[Text]:
    """Return the health verdict and its reasons."""
    health = report["health"]
    losses, reasons = {text for _, text, _ in loss_reasons(report["members"])}, []
    for each in health["reasons"]:
        reasons.append(Text(f"  {each['text']}", _HEALTH_STYLES.get(each["severity"], "")))
        if each["text"] in losses:
            reasons.append(Text(f"    {each['advice']}"))
    return [Text.assemble("health: ", (health["verdict"], _HEALTH_STYLES.get(health["verdict"], ""))), *reasons]


def format_memory(memory: dict[str, Any]) -> str:
    """Return the memory of a member's stores, and its limit if it has one."""
    return human(memory["used"]) + (f"/{human(memory['maxmemory'])}" if memory["maxmemory"] else "")


def format_lag(member: dict[str, Any]) -> str:
    """Return a member's replication lag."""
    return "-" if member["lag_seconds"] is None else f"{member['lag_seconds']:.1f}s"


def _resources(members: list[dict[str, Any]]) -> Table:
    table = Table("resources", "type", "zone", "version", "keys", "memory", "rss", "lag", box=None, pad_edge=False)
    for member in members:
        report = member["report"]
        cells = [f"({member['report_error']})", "-", "-", "-"]
        if report:
            cells = [report["version"], f"{report['keys']:,}", format_memory(report["memory"]), human(report["memory"]["rss"])]
        row = (member["name"] or str(member["id"]), member["type"], member["zone"] or "-", *cells, format_lag(member))
        table.add_row(*map(Text, row))
    return table


def _ring(report: dict[str, Any], names: dict[int, str]) -> Table:
    """Return the table of the ring's members, with their weights now and after the current plan."""
    members = {member["id"]: member for member in report["members"]}
    plan = report["plan"] or {"target": report["ring"], "progress": []}
    now = {each["id"]: each["vnodes"] for each in report["ring"]}
    planned = {each["id"]: each["vnodes"] for each in plan["target"]}
    progress = {each["id"]: f"{each['slots_done']} of {each['slots_total']}" for each in plan["progress"]}
    table = Table("ring", "vnodes", "planned", "slots", "in sync", "gained", box=None, pad_edge=False)
    for node_id in sorted(now | planned):
        member = members.get(node_id, {"slots": None, "level": False})
        table.add_row(
            Text(names.get(node_id, str(node_id))),
            str(now.get(node_id, 0)),
            str(planned.get(node_id, 0)),
            "-" if member["slots"] is None else str(member["slots"]),
            {True: "yes", False: "no", None: "unknown"}[member["level"]],
            progress.get(node_id, "-"),
        )
    return table


def _stores(stores: list[dict[str, Any]], replicas: int) -> Table:
    table = Table("store", "level", "replicas", "maxmemory", "eviction", "ttl ms", box=None, pad_edge=False)
    for store in stores:
        table.add_row(
            store["name"],
            store["level"],
            "all" if store["level"] == RAFT else str(store["replicas"] or replicas),
            str(store["maxmemory"] or "-"),
            store["eviction"],
            str(store["ttl_ms"] or "-"),
        )
    return table
