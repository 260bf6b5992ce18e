"""``hypercache recover``: start a new majority from one survivor."""

import json
import os
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource
from rich.console import Console

from hypercache.cli.client_port import client_options, connect
from hypercache.cli.confirmation import YES_OPTION, confirm_loss
from hypercache.cli.paths import HomePath
from hypercache.cluster.control.recovery import open_survivor
from hypercache.config import Settings
from hypercache.errors import HyperCacheError

if TYPE_CHECKING:
    from collections.abc import Callable

Report = dict[str, Any]


@click.command()
@client_options(
    click.option(
        "--data-dir",
        type=HomePath(file_okay=False, path_type=Path),
        default=Settings().node.data_dir,
        envvar="HYPERCACHE_NODE_DATA_DIR",
        show_default=True,
        help="Without --url: the data directory of a survivor that is stopped.",
    ),
    click.option("--dry-run", is_flag=True, help="Only state what may be lost."),
    YES_OPTION,
    url=click.option("--url", help="Client port of a running survivor: redis[s]://[USER:PASSWORD@]HOST:PORT, as an admin user."),
)
def recover(data_dir: Path, dry_run: bool, yes: bool, as_json: bool, **port: Any) -> None:
    """Make a node the start of a new majority, after most voters are lost for good.

    With --url, the node keeps running, and keeps its keys. A stopped node keeps its raft stores, users and functions, and what it
    has persisted of other stores. All other cache nodes and proxies are removed, and can join again only with empty data
    directories. If several nodes survive, compare them with --dry-run.
    """

    def is_confirmed(report: Report) -> bool:
        needs_confirmation = not (yes or dry_run)
        if needs_confirmation or not as_json:
            click.echo(_text(report), err=as_json)
        if needs_confirmation:
            confirm_loss()
        return not dry_run

    is_running = port["url"] is not None
    if is_running and click.get_current_context().get_parameter_source("data_dir") is ParameterSource.COMMANDLINE:
        raise click.UsageError("give either --url or --data-dir")
    try:
        report = _recover_running(port, is_confirmed) if is_running else _recover_stopped(data_dir, is_confirmed)
    except HyperCacheError as error:
        raise click.ClickException(str(error)) from None
    if as_json:
        click.echo(json.dumps(report | {"recovered": not dry_run}))
    elif dry_run:
        click.echo("nothing was changed")
    else:
        click.echo(f"recovered: {'now' if is_running else 'start this node, then'} add nodes with empty data directories")


def _recover_running(port: dict[str, Any], is_confirmed: Callable[[Report], bool]) -> Report:
    # Both commands use one connection, so that a load balancer cannot send them to different nodes.
    with connect(port) as node:
        node.socket.settimeout(None)
        report: Report = json.loads(node.call("HYPERCACHE.NODE", "RECOVER", "DRY-RUN"))
        if is_confirmed(report):
            with Console(stderr=True).status("checking that the majority stays away, then writing the snapshot"):
                report = json.loads(node.call("HYPERCACHE.NODE", "RECOVER", "ACCEPT-LOSS"))
        return report


def _recover_stopped(data_dir: Path, is_confirmed: Callable[[Report], bool]) -> Report:
    if not data_dir.exists():
        raise click.UsageError(f"{data_dir} does not exist; give --url for a running node, or --data-dir for a stopped one")
    if data_dir.stat().st_uid != os.geteuid():
        raise click.ClickException(f"{data_dir} belongs to another user; run this as the user of the node")
    with open_survivor(data_dir) as (survivor, save):
        report = survivor.report()
        if is_confirmed(report):
            with Console(stderr=True).status("writing the snapshot"):
                save()
        return report


def _text(report: Report) -> str:
    stores = ", ".join(f"{name} (keys: {count:,})" for name, count in report["raft_keys"].items())
    lines = [
        f"survivor: {report['name']} of cluster {report['cluster_id']}",
        f"last log entry: term {report['last_term']}, index {report['last_index']}",
        f"raft stores: {stores or 'none'}",
        f"members to remove: {', '.join(each['name'] for each in report['removes']) or 'none'}",
        "may be lost:",
        *(f"- {loss}" for loss in report["may_be_lost"]),
    ]
    return "\n".join(lines)
