"""``hypercache backup``, ``restore`` and ``export``."""

from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

import click

from hypercache.cli.client_port import client_options, connect
from hypercache.cli.paths import HomePath
from hypercache.cli.plugins import installed_converters
from hypercache.cli.signals import cleaning_up_at_signals
from hypercache.cli.transfer_progress import MERGE_OPTION, reported, reported_transfer
from hypercache.config.data_kinds import KINDS
from hypercache.transfer.backups import backup as backups
from hypercache.transfer.backups import export as exports
from hypercache.transfer.backups import restore as restores
from hypercache.transfer.backups.locations import STANDARD_STREAM

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.transfer.connection import Connection
    from hypercache.transfer.report import Report

_REPLACE_OPTION: Final = click.option(
    "--replace", "replaces", is_flag=True, help="Also replace a file that has over 10 times as many keys."
)


@click.command()
@click.argument("file", type=HomePath(allow_dash=True))
@client_options(_REPLACE_OPTION)
@click.option("--verify", is_flag=True, help="Check an existing backup and list its stores. Needs no cluster.")
def backup(file: str, verify: bool, as_json: bool, **options: Any) -> None:
    """Write all stores, users and functions of a running cluster to a file.

    Each store is saved as it was at one instant per primary. The file is replaced only when the backup is complete.
    If the cluster cannot serve every store, it saves that node's own copies, lists what may be missing, and exits with 3.
    FILE may be s3://BUCKET/KEY, or - for standard output, in which case the result goes to standard error.
    """
    if verify:
        with reported("verified", as_json=as_json) as (report, _):
            restores.verify_backup(file, report)
        return
    replaces = options.pop("replaces", False)
    with _writing("saved", file, options, as_json=as_json) as (source, report):
        backups.backup(source, file, report, reconnect=lambda: connect(options), replaces=replaces)


@click.command()
@click.argument("file", type=HomePath(allow_dash=True))
@client_options(MERGE_OPTION)
@click.option(
    "--store",
    "stores",
    multiple=True,
    metavar="NAME",
    help="Load only this store or database number, without users and functions. Repeatable.",
)
def restore(file: str, stores: tuple[str, ...], merge: bool, as_json: bool, **options: Any) -> None:
    """Load a backup into a cluster of any size.

    A damaged or truncated file is refused before anything is written. FILE may be - for standard input, or s3://BUCKET/KEY.
    """
    with reported_transfer("restored", options, as_json=as_json) as (target, report, _):
        restores.restore(file, target, report, merge=merge, stores=stores)


def _known_server(_context: click.Context, _parameter: click.Parameter, server: str | None) -> str:
    try:
        if server is not None:
            exports.version_for(server)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None
    return server or ""


@click.command()
@click.argument("file", type=HomePath(allow_dash=True))
@client_options(_REPLACE_OPTION)
@click.option(
    "--for",
    "server",
    metavar="SERVER",
    callback=_known_server,
    help="The server that will load the file, such as redis-7.2. From redis-7.4 and valkey-9.0 on, hash fields keep their TTLs.",
)
@click.option(
    "--exclude", "excluded", type=click.Choice(KINDS), multiple=True, help="Export without this kind of data. Repeatable."
)
def export(file: str, server: str, excluded: tuple[str, ...], as_json: bool, **options: Any) -> None:
    """Write all keys and functions to an RDB file. By default, Redis 7.0 and later, and Valkey, load it.

    JSON documents and filters need their modules there. Fails if the file cannot hold some data that is not excluded, such as tags,
    index definitions, or function libraries that the server cannot load.
    """
    replaces = options.pop("replaces", False)
    with _writing("exported", file, options, as_json=as_json) as (source, report):
        exports.export(source, file, report, converters=installed_converters(), server=server, excluded=excluded, replaces=replaces)


@contextmanager
def _writing(verb: str, file: str, options: dict[str, Any], *, as_json: bool) -> Iterator[tuple[Connection, Report]]:
    with (
        cleaning_up_at_signals(ignores_further=True),
        reported_transfer(verb, options, as_json=as_json, to_stderr=file == STANDARD_STREAM) as (source, report, _),
    ):
        yield source, report
