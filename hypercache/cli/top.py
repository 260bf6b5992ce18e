"""``hypercache top``: a live view of the cluster's load."""

import json
import time
from contextlib import nullcontext, suppress
from itertools import count
from typing import TYPE_CHECKING, Any

import click
from rich.console import Console, Group
from rich.live import Live
from rich.table import Column, Table
from rich.text import Text

from hypercache.cli.admin_client import AdminPort, admin_options
from hypercache.cli.status import STATE_STYLES, format_lag, format_memory, health_lines
from hypercache.errors import ConfigurationError
from hypercache.limits import TRAFFIC_INTERVAL_SECONDS

if TYPE_CHECKING:
    from rich.console import RenderableType

_NUMBERS = ("req/s", "p99 ms", "hits", "cpu", "clients", "keys", "memory", "lag")


@click.command()
@admin_options
@click.option("--interval", type=click.FloatRange(0.1, 3600), default=TRAFFIC_INTERVAL_SECONDS, help="Seconds between updates.")
@click.option("--count", "updates", type=click.IntRange(1), help="Exit after this many updates.")
@click.option("--json", "as_json", is_flag=True, help="Print each update as one line of JSON.")
def top(interval: float, updates: int | None, as_json: bool, **port: Any) -> None:
    """Show the health of the cluster and the load of each member, updated live.

    Ctrl-C exits. If the node stops answering, the command keeps trying.
    """
    try:
        admin = AdminPort(**port)
        report = admin.cluster()
    except ConfigurationError as error:
        raise click.ClickException(str(error)) from None
    console = Console(highlight=False)
    previous, failure = report, ""
    live = Live(console=console, auto_refresh=False) if console.is_terminal and not as_json else None
    with suppress(KeyboardInterrupt), live or nullcontext():
        for number in count(1):
            if as_json:
                click.echo(json.dumps({"error": failure} if failure else report))
            elif live is not None:
                live.update(render(report, previous, failure), refresh=True)
            else:
                console.print(render(report, previous, failure), "", width=200, crop=False, soft_wrap=True)
            if number == updates:
                break
            time.sleep(interval)
            try:
                report, previous, failure = admin.cluster(), report, ""
            except ConfigurationError as error:
                failure = str(error)


def render(report: dict[str, Any], previous: dict[str, Any], failure: str = "") -> RenderableType:
    """Return one screen. CPU use is measured since the ``previous`` report. ``failure`` says why the report is stale."""
    earlier = {member["id"]: member.get("report") for member in previous["members"]}
    table = Table("member", "state", *(Column(name, justify="right", no_wrap=True) for name in _NUMBERS), box=None, pad_edge=False)
    for member in sorted(report["members"], key=lambda member: member["name"]):
        name = Text(f"{member['name'] or member['id']}{' *' if member['id'] == report['leader'] else ''}")
        cells = _load(member["report"], earlier.get(member["id"])) if member.get("report") else ["-"] * (len(_NUMBERS) - 1)
        table.add_row(name, Text(member["state"], STATE_STYLES.get(member["state"], "yellow")), *cells, format_lag(member))
    reports = [member["report"] for member in report["members"] if member.get("report")]
    requests = sum(each["traffic"]["requests_per_second"] for each in reports)
    keys = sum(store["primary_keys"] for each in reports for store in each.get("stores", {}).values())
    totals = f"{time.strftime('%H:%M:%S')}  {requests:,.0f} requests/s, {keys:,} keys; * is the leader"
    return Group(*([Text(failure, "red")] if failure else health_lines(report)), Text(totals), Text(), table)


def _load(report: dict[str, Any], earlier: dict[str, Any] | None) -> list[str]:
    traffic, cpu = report["traffic"], "-"
    if earlier and earlier["pid"] == report["pid"] and report["clock_ms"] > earlier["clock_ms"]:
        cpu = f"{(report['cpu_seconds'] - earlier['cpu_seconds']) * 1000 / (report['clock_ms'] - earlier['clock_ms']):.0%}"
    return [
        f"{traffic['requests_per_second']:,.0f}",
        "-" if traffic["p99_ms"] is None else f"{traffic['p99_ms']:.3f}",
        "-" if traffic["hit_ratio"] is None else f"{traffic['hit_ratio']:.0%}",
        cpu,
        f"{report['clients']['connected']:,}" if "clients" in report else "-",
        f"{report['keys']:,}",
        format_memory(report["memory"]),
    ]
