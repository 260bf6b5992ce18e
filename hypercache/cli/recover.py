"""``hypercache recover``: start a new majority from one survivor."""

import json
import os
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from rich.console import Console

from hypercache.cli.confirmation import YES_OPTION, confirm_loss
from hypercache.cli.paths import HomePath
from hypercache.cluster.control.recovery import open_survivor
from hypercache.cluster_state.state import Level, NodeKind
from hypercache.config import Settings
from hypercache.errors import HyperCacheError
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from hypercache.cluster.control.recovery import Survivor


@click.command()
@click.option(
    "--data-dir",
    type=HomePath(exists=True, file_okay=False, path_type=Path),
    default=Settings().node.data_dir,
    envvar="HYPERCACHE_NODE_DATA_DIR",
    show_default=True,
    help="The data directory of the survivor, which must be stopped.",
)
@click.option("--dry-run", is_flag=True, help="Only state what may be lost.")
@YES_OPTION
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
def recover(data_dir: Path, dry_run: bool, yes: bool, as_json: bool) -> None:
    """Make a stopped node the start of a new majority, after most voters are lost for good.

    It keeps its raft stores, users and functions, and what it has persisted of other stores. All other cache nodes and proxies are
    removed, and can join again only with empty data directories. If several nodes survive, compare them with --dry-run.
    """
    if data_dir.stat().st_uid != os.geteuid():
        raise click.ClickException(f"{data_dir} belongs to another user; run this as the user of the node")
    try:
        with open_survivor(data_dir) as survivor:
            report = _report(survivor)
            needs_confirmation = not (yes or dry_run)
            if needs_confirmation or not as_json:
                click.echo(_text(report), err=as_json)
            if needs_confirmation:
                confirm_loss()
            if not dry_run:
                with Console(stderr=True).status("writing the snapshot"):
                    survivor.recover()
    except HyperCacheError as error:
        raise click.ClickException(str(error)) from None
    if as_json:
        click.echo(json.dumps(report | {"recovered": not dry_run}))
    elif dry_run:
        click.echo("nothing was changed")
    else:
        click.echo("recovered: start this node, then add nodes with empty data directories")


def _report(survivor: Survivor) -> dict[str, Any]:
    state = survivor.state
    others = (each for node_id, each in sorted(state.members.items()) if node_id != survivor.node_id)
    last_change = datetime.fromtimestamp(survivor.last_change_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    return {
        "id": str(survivor.node_id),
        "name": state.name_of(survivor.node_id),
        "cluster_id": str(state.cluster_id),
        "last_term": survivor.last_term,
        "last_index": survivor.last_index,
        "last_change": last_change,
        "raft_keys": survivor.raft_keys(),
        "slots": survivor.slot_count(),
        "removes": [
            {"id": str(each.node_id), "name": state.name_of(each.node_id)} for each in others if each.node_type != NodeKind.STORAGE
        ],
        "may_be_lost": _losses(survivor, last_change),
    }


def _losses(survivor: Survivor, last_change: str) -> list[str]:
    losses = [f"changes to raft stores, users, functions and store definitions after {last_change}, even if acknowledged"]
    if not survivor.has_store_files:
        return [*losses, "all keys of async and quorum stores that are not in a storage tier: this node has not persisted them"]
    losses.append("writes to async stores that this node had not received and persisted")
    quorum = sorted(name for name, each in survivor.state.stores.items() if each.level is Level.QUORUM)
    if quorum:
        losses.append(f"acknowledged writes to the quorum stores {', '.join(quorum)} that only other nodes had")
    state = survivor.state
    fewest = min(state.replicas_of(name) for name in ("default", *state.stores))
    if fewest < len(state.ring) or not state.in_ring(survivor.node_id):
        missing = SLOTS - survivor.slot_count()
        share = f" ({missing:,} of {SLOTS:,} slots of a sharded store with {state.replicas} replicas)" if missing else ""
        losses.append(f"all keys of async and quorum stores of which this node was not a replica{share}")
    return losses


def _text(report: dict[str, Any]) -> str:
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
