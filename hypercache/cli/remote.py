"""``hypercache remote``: set up, watch and promote a standby cluster."""

import json
import math
import os
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

import click
from rich.console import Console
from rich.text import Text

from hypercache.admin.health import blocked_reasons, reasons_as_json, remote_reasons
from hypercache.admin.remotes import cause_and_remedy, format_duration, grouped, is_copied, store_names, with_shell_commands
from hypercache.cli.client_port import client_options, connect
from hypercache.cli.confirmation import YES_OPTION, confirm_loss
from hypercache.cli.doctor import echo_finding
from hypercache.cli.remote_table import format_time, remote_table
from hypercache.cli.status import print_table
from hypercache.errors import ConfigurationError, TransferError
from hypercache.limits import HEALTH_LAG_SECONDS
from hypercache.resp.remotes import FULL, HELD, IN_SYNC, OFFLINE, SYNCING
from hypercache.transfer.connection import ReplyError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.admin.remotes import Row
    from hypercache.transfer.connection import Connection

_POLL_SECONDS: Final = 0.2
_REPORT_AGE_SECONDS: Final = 2.0
"""A change at the source takes up to this long to appear in the standby's report."""
_HELD_SECONDS: Final = 5.0
"""How long a wait tolerates `held`, which the other cluster may still report just after RESUME."""
_PORT_ADVICE: Final = "give the other cluster's remote.listen port; both need the same remote.key_file and remote_tls.ca"
# 1 is for an error, and 2 for a usage error.
_EXIT_STOPPED: Final = 3
_EXIT_BEHIND: Final = 4
_WAIT_OPTIONS: Final = (
    click.option("--wait", is_flag=True, help="Wait until the standby is in sync and has all earlier writes."),
    click.option("--timeout", type=click.FloatRange(0), metavar="SECONDS", help="Wait at most this long; implies --wait."),
)


@click.group()
def remote() -> None:
    """Copy stores to a read-only standby cluster, and promote it.

    A remote is a pair of clusters, the source and its standby. Both know it by the same NAME.
    """


@remote.command()
@click.argument("name")
@click.argument("addresses", metavar="HOST:PORT...", nargs=-1, required=True)
@click.option("--store", "stores", multiple=True, metavar="STORE", help="Copy only this store; repeatable. [default: all but raft]")
@client_options(*_WAIT_OPTIONS)
def add(name: str, addresses: tuple[str, ...], stores: tuple[str, ...], as_json: bool, **options: Any) -> None:
    """At the source: make another cluster its standby.

    HOST:PORT is the remote port of any of its nodes, or a load balancer. The stores must be empty there. For a remote that exists,
    this changes the addresses. With --wait, the exit status is that of `hypercache remote status`.
    """
    seconds = _seconds_to_wait(options)
    with _connected(options) as cluster:
        exists = any(row["name"] == name for row in remote_rows(cluster))
        _call(cluster, "ADD", name, *_items(addresses), *(("STORES", *_items(stores)) if stores else ()))
        verb, effect = ("changed", "it has new addresses") if exists else ("added", "the first copy has begun")
        _finish(cluster, name, verb, effect, seconds, as_json=as_json)


@remote.command()
@click.argument("name", required=False)
@client_options(*_WAIT_OPTIONS)
def status(name: str | None, as_json: bool, **options: Any) -> None:
    """Show the role, the state and the lag of each store.

    Exits with 3 if a store is offline, full or held, and with 4 if one is syncing or lags by 5 s, or if the wait timed out.
    A wait also ends when the remote has been held for 5 s.
    """
    seconds = _seconds_to_wait(options)
    with _connected(options) as cluster:
        _show_status(cluster, name, seconds, {}, as_json=as_json)


@remote.command()
@click.argument("name")
@click.option("--force", is_flag=True, help="Promote without the source, and lose the writes that it has not sent.")
@client_options(YES_OPTION)
def promote(name: str, force: bool, yes: bool, as_json: bool, **port: Any) -> None:
    """At the standby: make it the source.

    The source stops writes, sends the rest and becomes the standby, so nothing is lost. If the source is lost, use --force.
    """
    with _connected(port) as cluster:
        # At a source, the refusal is the cluster's to give.
        if force and (rows := [row for row in remote_rows(cluster, name) if row["role"] == "standby"]):
            _confirm(_promotion_losses(rows), yes=yes)
        outcome = _call(cluster, "PROMOTE", name, *(("FORCE",) if force else ()))
        outcome = _fields(outcome) if force else {}
        uncopied = [row for row in remote_rows(cluster, name) if not is_copied(row)]
    if as_json:
        outcome |= {"not_copied": [row["store"] for row in uncopied]} if uncopied else {}
        click.echo(json.dumps({"name": name, "result": "promoted", **outcome}))
    elif force:
        lines = [f"promoted {name}: this cluster is the source", *_completeness(outcome["complete_ms"], outcome["syncing_slots"])]
        lines += [*_not_copied(uncopied), "the old source's other writes are lost, unless you back it up when it returns"]
        if outcome["complete_ms"]:
            lines.append(f"to discard them and make it the standby, run: hypercache remote resume {name}")
        click.echo("\n".join(lines))
    else:
        effect = "but it has only the stores that are copied" if uncopied else "and no write was lost"
        click.echo("\n".join([f"promoted {name}: this cluster is the source, {effect}", *_not_copied(uncopied)]))


@remote.command()
@click.argument("name")
@click.option("--force", is_flag=True, help="Also erase a former source in favor of a cluster that is empty or has lost data.")
@client_options(YES_OPTION, *_WAIT_OPTIONS)
def resume(name: str, yes: bool, as_json: bool, **options: Any) -> None:
    """Continue a held remote, and discard what only the standby has.

    It works at either cluster. Without --force, a former source is not erased if the new source is empty, has lost data, was
    flushed, or was promoted during its first copy. If a node of the new source is starting or has just failed, try again later.
    With --wait, the exit status is that of `hypercache remote status`.
    """
    seconds, force = _seconds_to_wait(options), options.pop("force", False)
    with _connected(options) as cluster:
        if not (held := [row for row in _copied_rows(cluster, name) if row["state"] == HELD]):
            raise click.ClickException(f"remote {name} is not held; nothing was changed")
        counts = _key_counts(cluster, name, held[0]["role"])
        _confirm([*_resume_losses(held), *counts], yes=yes)
        if yes and counts:
            click.echo("\n".join(counts), err=True)
        _call(cluster, "RESUME", name, *(("FORCE",) if force else ()))
        standby, source = _standby_and_source(held)
        effect = f"{standby} is being made equal to {source}, and discards the keys and writes that only it has"
        _finish(cluster, name, "resumed", effect, seconds, as_json=as_json)


@remote.command()
@click.argument("name")
@client_options()
def remove(name: str, as_json: bool, **port: Any) -> None:
    """End the replication. Both clusters keep their data and accept writes.

    It works at either cluster. If the two cannot reach each other, run it at both. Only a cluster whose stores are empty can
    become a standby again.
    """
    with _connected(port) as cluster:
        _call(cluster, "REMOVE", name)
        effect = "both clusters keep their data; if the other one is unreachable, run this command there too"
        _finish(cluster, name, "removed", effect, None, as_json=as_json)


@contextmanager
def _connected(port: dict[str, Any]) -> Iterator[Connection]:
    try:
        with connect(port) as cluster:
            yield cluster
    except (TransferError, ConfigurationError) as error:
        raise click.ClickException(str(error)) from None


def _call(cluster: Connection, *arguments: str) -> Any:
    reply = cluster.attempt("HYPERCACHE.REMOTE", *map(os.fsencode, arguments))
    if not isinstance(reply, ReplyError):
        return reply
    text = with_shell_commands(str(reply), arguments[1] if arguments[1:] else "NAME").removeprefix("ERR ")
    if arguments[0] == "ADD" and text.startswith("cannot connect"):
        text = f"{text} ({_PORT_ADVICE})"
    raise TransferError(f"{cluster.name}: {text}")


def _items(values: tuple[str, ...]) -> list[str]:
    """Split the values that are lists with commas."""
    items = [item for value in values for item in value.replace(",", " ").split()]
    if not items:
        raise click.UsageError("an address or a store is empty")
    return items


def _fields(reply: list[Any]) -> dict[str, Any]:
    values = (each.decode(errors="replace") if isinstance(each, bytes) else each for each in reply[1::2])
    return {name.decode().replace("-", "_"): value for name, value in zip(reply[::2], values, strict=True)}


def remote_rows(cluster: Connection, name: str | None = None) -> list[Row]:
    """Return the status of one remote, or of all. Raises TransferError."""
    return [_fields(each) for each in _call(cluster, "STATUS", *(() if name is None else (name,)))]


def _copied_rows(cluster: Connection, name: str) -> list[Row]:
    return list(filter(is_copied, remote_rows(cluster, name)))


def _confirm(losses: list[str], *, yes: bool) -> None:
    if not yes:
        click.echo("\n".join(losses), err=True)
        confirm_loss()


def _key_counts(cluster: Connection, name: str, own_role: str) -> list[str]:
    reply = cluster.attempt("HYPERCACHE.REMOTE", b"COUNT", os.fsencode(name))
    counts = _fields(reply).items() if isinstance(reply, list) else ()
    return [f"keys in {'this' if role == own_role else 'the other'} cluster, the {role}: {count:,}" for role, count in counts]


def _not_copied(rows: list[Row]) -> list[str]:
    return [f"not copied: {row['reason']}" for row in rows if not is_copied(row)]


def _promotion_losses(all_rows: list[Row]) -> list[str]:
    if not (rows := list(filter(is_copied, all_rows))):
        return _not_copied(all_rows)
    complete_ms = min(row["complete_ms"] for row in rows)
    lines = _hold_causes(rows) + _completeness(complete_ms, max(row["syncing_slots"] for row in rows))
    lag = f"; the lag is {_lag(rows)}" if complete_ms else ""
    lines.append(f"the source's other writes to {store_names(rows)} will be lost{lag}")
    lines += _not_copied(all_rows)
    if all(row["state"] in (IN_SYNC, SYNCING) for row in rows):
        lines.append("the source is reachable: once this cluster is in sync, a promotion without --force loses nothing")
    else:
        lines.append("if the source still runs, it accepts writes until it reaches this cluster again: stop its clients")
    return lines


def _completeness(complete_ms: int, syncing_slots: int) -> list[str]:
    lines = [
        f"this cluster has all writes up to {format_time(complete_ms)}" if complete_ms else "this cluster has no complete copy"
    ]
    if syncing_slots:
        lines.append(f"slots that were still syncing, and may lack keys or have part of a transaction: {syncing_slots:,}")
    return lines


def _hold_causes(rows: list[Row]) -> list[str]:
    held = (group[0] for group in grouped(rows, "state", "reason") if group[0]["state"] == HELD)
    return [f"remote {row['name']} is held: {cause_and_remedy(row)[0]}" for row in held]


def _standby_and_source(rows: list[Row]) -> tuple[str, str]:
    this, other = "this cluster", "the other cluster"
    return (this, other) if rows[0]["role"] == "standby" else (other, this)


def _resume_losses(held: list[Row]) -> list[str]:
    standby, source = _standby_and_source(held)
    return [
        *_hold_causes(held),
        f"{standby} will be made equal to {source} in {store_names(held)}",
        f"the keys and writes that only {standby} has will be lost; to keep them, run hypercache backup on it first",
    ]


def _lag(rows: list[Row]) -> str:
    return format_duration(max(row["lag_ms"] for row in rows))


def _seconds_to_wait(options: dict[str, Any]) -> float | None:
    """Remove the options for waiting from ``options``, and return the limit; None for no wait."""
    wait, timeout = options.pop("wait"), options.pop("timeout")
    return math.inf if wait and timeout is None else timeout


def _finish(cluster: Connection, name: str, verb: str, effect: str, seconds: float | None, *, as_json: bool) -> None:
    """Print the result of a change, and after a wait also the status."""
    result = {"name": name, "result": verb}
    if not as_json:
        click.echo(f"{verb} {name}: {effect}")
    if seconds is not None:
        _show_status(cluster, name, seconds, result, as_json=as_json)
    elif as_json:
        click.echo(json.dumps(result))


def _show_status(cluster: Connection, name: str | None, seconds: float | None, result: dict[str, str], *, as_json: bool) -> None:
    """Print the status, in JSON together with ``result``, and exit with its status."""
    rows, has_caught_up = (remote_rows(cluster, name), True) if seconds is None else _wait_until_in_sync(cluster, name, seconds)
    findings = reasons_as_json(remote_reasons(rows))
    if as_json:
        click.echo(json.dumps({**result, "remotes": rows, "findings": findings}))
    elif rows:
        print_table(remote_table(rows), Console())
        for line in _not_copied(rows):
            click.echo(line)
        for finding in (*findings, *reasons_as_json(blocked_reasons(rows))):
            echo_finding(finding)
    else:
        click.echo("this cluster has no remote; to add a standby, run hypercache remote add")
    if any(row["state"] in (OFFLINE, FULL, HELD) for row in rows):
        raise SystemExit(_EXIT_STOPPED)
    if not has_caught_up:
        click.echo(f"the standby has not caught up within {seconds:g} s", err=True)
    if findings or not has_caught_up:
        raise SystemExit(_EXIT_BEHIND)


def _wait_until_in_sync(cluster: Connection, name: str | None, seconds: float) -> tuple[list[Row], bool]:
    """Return the last status, and whether the standby has a complete copy with the writes from before this call.

    A remote that stays held ends the wait, because it needs a decision. Raises TransferError if nothing is copied.
    """
    started = not_held_at = time.monotonic()
    with Console(stderr=True).status("waiting") as spinner:
        while True:
            now, rows = time.monotonic(), remote_rows(cluster, name)
            if not (copied := list(filter(is_copied, rows))):
                raise TransferError("there is nothing to wait for: this cluster has no remote")
            if all(_has_caught_up(row, now - started) for row in copied):
                return rows, True
            if all(row["state"] != HELD for row in copied):
                not_held_at = now
            if now - started >= seconds or now - not_held_at >= _HELD_SECONDS:
                return rows, False
            spinner.update(Text(next((text for _, text, _ in remote_reasons(rows)), f"the lag is {_lag(copied)}")))
            time.sleep(_POLL_SECONDS)


def _has_caught_up(row: Row, waited_seconds: float) -> bool:
    """Under load the lag never reaches 0. It is enough that the oldest missing write was made during the wait."""
    if row["role"] == "standby":
        waited_seconds -= _REPORT_AGE_SECONDS
    return bool(row["state"] == IN_SYNC and row["complete_ms"] and row["lag_ms"] < min(waited_seconds, HEALTH_LAG_SECONDS) * 1000)
