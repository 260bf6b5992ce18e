"""``hypercache import``."""

import signal
import sys
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from msgspec.structs import replace

from hypercache.cli.client_port import client_options, connect, source_server, tls_options, token_option
from hypercache.cli.confirmation import confirm_loss
from hypercache.cli.paths import HomePath
from hypercache.cli.signals import cleaning_up_at_signals
from hypercache.cli.transfer_progress import MERGE_OPTION, reported_transfer
from hypercache.client.servers import display_address, parse_servers
from hypercache.errors import ConfigurationError, TransferError
from hypercache.transfer.files import import_files
from hypercache.transfer.loader import Loader
from hypercache.transfer.notifications.importer import NotificationImporter
from hypercache.transfer.notifications.subscription import EVENTS, TRACKING
from hypercache.transfer.progress import publishing
from hypercache.transfer.psync.probe import psync_refusal
from hypercache.transfer.psync.replica import Replica
from hypercache.transfer.report import Report

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.cli.transfer_progress import Display
    from hypercache.transfer.connection import Connection, Server


@click.command("import")
@click.argument("path", type=HomePath(), required=False)
@click.option("--from", "source", metavar="URL", help="A running Redis or Valkey server: redis[s]://[USER:PASSWORD@]HOST:PORT.")
@click.option("--follow", is_flag=True, help="Keep applying that server's changes. Ctrl-C or SIGTERM applies the rest and exits.")
@click.option(
    "--changes",
    type=click.Choice(["auto", "psync", TRACKING, EVENTS], case_sensitive=False),
    default="auto",
    help="How --follow learns of changes: as a replica, by CLIENT TRACKING, or by keyspace events. [default: auto, in that order]",
)
@click.option("--psync-command", metavar="NAME", help="The name under which the source's provider has enabled PSYNC.")
@click.option("--replace", "replaces", is_flag=True, help="Delete the keys of all databases first. Asks at a terminal.")
@client_options(MERGE_OPTION, token_option("from-", "the source"), *tls_options("from-", "the source"))
def import_(path: str | None, source: str | None, follow: bool, merge: bool, as_json: bool, **options: Any) -> None:
    """Import an RDB file, an AOF directory, or a running Redis or Valkey server or cluster.

    All databases, TTLs and functions are imported. Exits with 3 if some data was left out, such as the types of modules.
    If the same command is repeated after an interruption, it continues that import.
    """
    if path is not None and source is None and "://" in path:
        path, source = None, path
    if (path is None) == (source is None):
        raise click.UsageError("give either PATH or --from URL")
    if follow and source is None:
        raise click.UsageError("--follow requires --from URL")
    changes, psync_command = options.pop("changes", "auto"), options.pop("psync_command", None)
    replaces = options.pop("replaces", False)
    if merge and replaces:
        raise click.UsageError("give either --merge or --replace")
    if changes != "auto" and not follow:
        raise click.UsageError("--changes requires --follow")
    if psync_command is not None and (source is None or changes in (TRACKING, EVENTS) or not psync_command.strip()):
        raise click.UsageError("--psync-command requires a name, --from URL, and --changes auto or psync")
    server = replace(source_server(source or "", options), psync_command=(psync_command or "PSYNC").strip())
    if replaces and sys.stdin.isatty():
        _confirm_replacement(options)
    with (
        cleaning_up_at_signals(),
        reported_transfer("imported", options, as_json=as_json) as (target, report, display),
        publishing(display.meter, _source_name(path, server.url), target.server),
    ):
        if source is None:
            import_files(Path(str(path)), target, report, merge=merge, replaces=replaces)
        elif changes in (TRACKING, EVENTS):
            _follow_notifications(server, target, display, [changes], merge=merge, replaces=replaces)
        elif follow and changes == "auto" and psync_command is None and (refusal := psync_refusal(server)):
            _follow_notifications(server, target, display, [TRACKING, EVENTS], merge=merge, replaces=replaces, refusal=refusal)
        else:
            with closing(Replica(server, target, report, display.note)) as replica:
                replica.copy(merge=merge, follows=follow, replaces=replaces)
                if follow:
                    with _stop_signals() as received:
                        if replica.is_standby and not as_json:
                            click.echo("another import follows all primaries; this one takes over if it ends", err=True)
                        replica.follow(lambda lag, stale: display.lag(lag, stale, replica.offset), lambda: bool(received))


def _confirm_replacement(options: dict[str, Any]) -> None:
    """Ask at a terminal, where the command may come from the shell's history."""
    # The import reports a target that is out of reach.
    with suppress(TransferError, ConfigurationError), connect(dict(options)) as target:
        if keys := Loader(target, Report()).total_key_count():
            click.echo(f"--replace deletes the {keys:,} keys of {target.name}", err=True)
            confirm_loss()


def _follow_notifications(
    server: Server, target: Connection, display: Display, kinds: list[str], *, merge: bool, replaces: bool, refusal: str = ""
) -> None:
    display.unit = "keys"
    with closing(NotificationImporter(server, target, display.report, kinds, display.note)) as importer:
        importer.copy(merge=merge, replaces=replaces, refusal=refusal)
        with _stop_signals() as received:
            importer.follow(display.lag_in_keys, lambda: bool(received))


def _source_name(path: str | None, url: str) -> str:
    return display_address(parse_servers(url).addresses[0]) if path is None else Path(path).absolute().name


@contextmanager
def _stop_signals() -> Iterator[list[int]]:
    """Collect the first SIGINT or SIGTERM. A second one aborts."""
    received: list[int] = []

    def receive(number: int, _: object) -> None:
        if received:
            raise KeyboardInterrupt
        received.append(number)

    before = {number: signal.signal(number, receive) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        yield received
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
