"""``hypercache node``: drain and remove members."""

import json
import sys
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

import click
from rich.console import Console
from rich.progress import Progress

from hypercache.cli.client_port import client_options, connect
from hypercache.errors import ConfigurationError, TransferError
from hypercache.slots import SLOTS
from hypercache.transfer.connection import ConnectionLostError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.transfer.connection import Connection

_POLL_SECONDS: Final = 0.3
_YES: Final = click.option("--yes", "-y", is_flag=True, help="Do not ask if this reduces the number of copies of the data.")

Member = dict[str, Any]


@click.group()
def node() -> None:
    """Drain or remove a member of the cluster."""


@node.command()
@click.argument("member")
@client_options(_YES)
def drain(member: str, yes: bool, as_json: bool, **port: Any) -> None:
    """Move the data of MEMBER, a name or an id, to other nodes, and wait for that.

    It stays a member. HYPERCACHE.NODE WEIGHT gives it data again. Ctrl-C ends the wait, but not the move.
    """
    with _acting_on(member, "drained", port, yes=yes, as_json=as_json) as (cluster, found):
        cluster.call("HYPERCACHE.NODE", "DRAIN", found["id"])
        console = Console(stderr=True)
        with Progress(console=console, transient=True, disable=not console.is_terminal) as progress:
            # All slots move at the end of one plan, so there is no finer measure here; see `hypercache rebalance`.
            progress.add_task(f"moving {found['slots']:,} slots", total=None)
            while any(each["id"] == found["id"] and each["slots"] for each in _members(cluster)):
                time.sleep(_POLL_SECONDS)


@node.command()
@click.argument("member")
@client_options(_YES)
def remove(member: str, yes: bool, as_json: bool, **port: Any) -> None:
    """Permanently remove MEMBER, a name or an id, whether it is alive or dead.

    A live node hands over its data and exits. It can join again only with an empty data directory.
    """
    with _acting_on(member, "removed", port, yes=yes, as_json=as_json) as (cluster, found), Console(stderr=True).status("removing"):
        is_removed = _wait_for_removal(cluster, found["id"])
        while not is_removed:
            with connect(port) as again:
                is_removed = all(each["id"] != found["id"] for each in _members(again)) or _wait_for_removal(again, found["id"])


def _wait_for_removal(cluster: Connection, member_id: str) -> bool:
    """Return False if the connection's token expires first. The removal then goes on."""
    # The reply comes when the data has moved.
    cluster.socket.settimeout(None)
    try:
        cluster.call("HYPERCACHE.NODE", "REMOVE", member_id)
    except ConnectionLostError:
        if not cluster.has_expired:
            raise
        return False
    return True


@contextmanager
def _acting_on(name: str, verb: str, port: dict[str, Any], *, yes: bool, as_json: bool) -> Iterator[tuple[Connection, Member]]:
    """Find a member, confirm a loss of copies, and print the result of the block."""
    try:
        with connect(port) as cluster:
            members = _members(cluster)
            member = find_member(name, members)
            warning = copies_warning(member, members)
            if warning and not yes:
                _confirm(warning)
            yield cluster, member
    except (TransferError, ConfigurationError) as error:
        raise click.ClickException(str(error)) from None
    result = {"id": member["id"], "name": member["name"], "result": verb, "warning": warning or None}
    click.echo(json.dumps(result) if as_json else f"{verb} {member['name'] or member['id']}")


def _confirm(warning: str) -> None:
    if not sys.stdin.isatty():
        raise click.ClickException(f"{warning}; add a node first, or pass --yes")
    click.confirm(f"{warning}. Continue?", abort=True, err=True)


def _members(cluster: Connection) -> list[Member]:
    rows = [[each.decode() if isinstance(each, bytes) else each for each in row] for row in cluster.call("HYPERCACHE.NODE", "LIST")]
    return [dict(zip(row[::2], row[1::2], strict=True)) for row in rows]


def find_member(name: str, members: list[Member]) -> Member:
    """Return the member with this id or name. Raises ConfigurationError unless there is exactly one."""
    found = [each for each in members if name.strip() in (each["id"], each["name"])]
    if len(found) == 1:
        return found[0]
    if found:
        raise ConfigurationError(f"{name!r} matches several members; give one of the ids {', '.join(each['id'] for each in found)}")
    raise ConfigurationError(
        f"{name!r} is not a member; the members are {', '.join(each['name'] or each['id'] for each in members)}"
    )


def copies_warning(member: Member, members: list[Member]) -> str:
    """Return a warning if too few nodes remain to keep the number of copies."""
    copies = round(sum(each["slots"] for each in members) / SLOTS)
    remaining = sum(each is not member and each["vnodes"] > 0 and each["state"] not in ("down", "leaving") for each in members)
    if not member["slots"] or member["state"] == "down" or not 0 < remaining < copies:
        return ""
    return f"without {member['name'] or member['id']}, the number of copies of each key falls from {copies} to {remaining}"
