"""``hypercache backup``, ``restore`` and ``export``."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from hypercache.cli.client_port import client_options
from hypercache.cli.paths import HomePath
from hypercache.cli.transfer_progress import MERGE_OPTION, reported_transfer
from hypercache.transfer import backup as backups


@click.command()
@click.argument("file", type=HomePath())
@client_options()
def backup(file: str, as_json: bool, **options: Any) -> None:
    """Write all stores, users and functions of a running cluster to a file.

    Each key is saved as it was when it was read. The file is replaced only when the backup is complete.
    """
    with reported_transfer("saved", options, as_json=as_json) as (source, report, _):
        backups.backup(source, Path(file), report)


@click.command()
@click.argument("file", type=HomePath())
@client_options(MERGE_OPTION)
def restore(file: str, merge: bool, as_json: bool, **options: Any) -> None:
    """Load a backup into a cluster of any size.

    A damaged or truncated file is refused before anything is written.
    """
    with reported_transfer("restored", options, as_json=as_json) as (target, report, _):
        backups.restore(Path(file), target, report, merge=merge)


@click.command()
@click.argument("file", type=HomePath())
@client_options()
def export(file: str, as_json: bool, **options: Any) -> None:
    """Write all keys and functions to an RDB file for Redis 7 or Valkey.

    Exits with 3 if some data was left out: the TTLs of hash fields, or the types of plug-ins.
    """
    with reported_transfer("exported", options, as_json=as_json) as (source, report, _):
        backups.export(source, Path(file), report)
