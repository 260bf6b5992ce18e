"""The options and the output of ``hypercache dev``."""

import json
import signal
import tempfile
import threading
import time
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
from rich.console import Console
from rich.table import Table

from hypercache.cli.dev.cluster import HOST, LocalCluster
from hypercache.cli.dev.load import DemoLoad
from hypercache.cli.dev.standby import REMOTE_NAME, LocalPair
from hypercache.cli.paths import HomePath
from hypercache.cli.status import print_table
from hypercache.config import load_settings
from hypercache.errors import ConfigurationError, TransferError
from hypercache.limits import WORKERS_MAX_COUNT
from hypercache.private_files import make_directory
from hypercache.transfer.connection import Connection

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.cli.dev.cluster import Member

_POLL_SECONDS: Final = 0.1
_RESTART_SECONDS: Final = 15
_PROBES_COUNT: Final = 100
_COUNT: Final = click.IntRange(0, 20)
_COLUMNS: Final = {
    "resp": "clients",
    "resp_cluster": "cluster clients",
    "cluster": "nodes",
    "admin": "admin",
    "remote": "remote",
    "pid": "pid",
}


@click.command()
@click.option("--nodes", type=click.IntRange(1, 20), default=3, show_default=True, help="Number of cache nodes.")
@click.option("--proxies", type=_COUNT, default=0, is_flag=False, flag_value=1, help="Add this many proxies, or one.")
@click.option("--workers", type=click.IntRange(1, WORKERS_MAX_COUNT), help="Workers per proxy; implies --proxies.")
@click.option("--storage", type=_COUNT, default=0, is_flag=False, flag_value=1, help="Add this many storage nodes, or one.")
@click.option("--standby", is_flag=True, help="Add a second cluster as its standby, and print the commands of a drill.")
@click.option("--tls", is_flag=True, help="Use TLS for clients and mutual TLS between nodes, with new certificates.")
@click.option("--load", is_flag=True, help="Send demo traffic.")
@click.option("--port", type=click.IntRange(0, 65535), default=6379, show_default=True, help="First client port; 0 for any.")
@click.option("--dir", "directory", type=HomePath(file_okay=False, path_type=Path), help="Keep data and logs in this directory.")
@click.option("--set", "overrides", multiple=True, metavar="SECTION.KEY=VALUE", help="Override a setting of all members.")
@click.option("--json", "as_json", is_flag=True, help="Print the addresses as one line of JSON.")
def dev(
    tls: bool,
    load: bool,
    port: int,
    directory: Path | None,
    overrides: tuple[str, ...],
    as_json: bool,
    standby: bool = False,
    **counts: int,
) -> None:
    """Run a local cluster in this terminal, for development and demos.

    It listens on localhost only. A port that is in use is replaced by a free one. A process that you kill is restarted after 15 s.
    Ctrl-C stops all processes and, without --dir, deletes their data.
    """
    stopping = threading.Event()
    roles = {"node": counts["nodes"], "proxy": counts["proxies"], "storage": counts["storage"]}
    if counts["workers"]:
        roles["proxy"], overrides = roles["proxy"] or 1, (*overrides, f"proxy.workers={counts['workers']}")
    if standby and roles["storage"]:
        raise click.UsageError("a cluster with a storage tier cannot have a standby; give either --standby or --storage")
    try:
        load_settings(overrides=overrides)
        with ExitStack() as stack:
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                stack.callback(signal.signal, number, signal.signal(number, lambda *_: stopping.set()))
            directory = (directory or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="hypercache-dev-")))).absolute()
            make_directory(directory)
            pair = LocalPair(directory, roles, port, overrides, tls=tls) if standby else None
            cluster = pair.source if pair else LocalCluster(directory, roles, port, overrides, tls=tls)
            clusters = [cluster, pair.standby] if pair else [cluster]
            for each in reversed(clusters):
                stack.callback(each.stop)
                each.start()
            with Console(stderr=True).status("starting"):
                while (
                    not all([each.is_ready() for each in clusters])  # noqa: C419 - each call also reports an exited member
                    or (roles["storage"] and not _tier_is_readable(cluster))
                    or (pair and not pair.connect())
                ):
                    if stopping.wait(_POLL_SECONDS):
                        return
            _show(cluster, pair, directory, as_json=as_json)
            if load:
                stack.callback(DemoLoad(cluster.servers()).stop)
            _supervise([member for each in clusters for member in each.members], stopping)
    except ConfigurationError as error:
        raise click.ClickException(str(error)) from None
    except OSError as error:
        raise click.ClickException(f"{error.filename}: {error.strerror}") from None


def _tier_is_readable(cluster: LocalCluster) -> bool:
    """Return False while new storage nodes are being backfilled, because a miss then fails."""
    try:
        with Connection(cluster.servers()[0]) as connection:
            reply = connection.attempt("EXISTS", *(f"probe:{i}" for i in range(_PROBES_COUNT)))
    except TransferError:
        # The settings require a login.
        return True
    return not str(reply).startswith("TRYAGAIN")


def _describe(cluster: LocalCluster) -> dict[str, Any]:
    return {"members": [member.as_json() for member in cluster.members], "ca": cluster.ca and str(cluster.ca)}


def _show(cluster: LocalCluster, pair: LocalPair | None, directory: Path, *, as_json: bool) -> None:
    if as_json:
        standby = {"standby": {"name": REMOTE_NAME, **_describe(pair.standby)}} if pair else {}
        click.echo(json.dumps({**_describe(cluster), "directory": str(directory), **standby}))
        return
    columns = {key: title for key, title in _COLUMNS.items() if pair or key != "remote"}
    table = Table("member", *columns.values(), box=None, pad_edge=False)
    for member in [*cluster.members, *(pair.standby.members if pair else ())]:
        table.add_row(member.name, *(str(member.as_json().get(key, "-")) for key in columns))
    print_table(table, Console())
    first = cluster.members[0].ports
    click.echo(f"\nconnect:  {cluster.redis_cli()}")
    click.echo(f"watch:    http://{HOST}:{first['admin']}/ (the dashboard)")
    click.echo(f"inspect:  hypercache status --admin {HOST}:{first['admin']}")
    click.echo(f"logs:     {directory}")
    if cluster.program_keys is not None:
        click.echo(f"programs: security.auth=hmac security.key_file={cluster.program_keys}")
    if pair:
        click.echo(f"\nA drill, in another terminal:\n{pair.drill()}")
    click.echo("\ncluster ready: press Ctrl-C to stop it")


def _supervise(members: Sequence[Member], stopping: threading.Event) -> None:
    """Restart processes that have exited, until ``stopping`` is set."""
    restart_at: dict[str, float] = {}
    while not stopping.wait(_POLL_SECONDS):
        for member in members:
            if member.is_running:
                continue
            if member.name not in restart_at:
                restart_at[member.name] = time.monotonic() + _RESTART_SECONDS
                click.echo(f"{member.name} has exited; restarting it in {_RESTART_SECONDS} s. Its log is {member.log}", err=True)
            elif time.monotonic() >= restart_at[member.name]:
                del restart_at[member.name]
                member.start()
                click.echo(f"{member.name} restarted with pid {member.pid}", err=True)
