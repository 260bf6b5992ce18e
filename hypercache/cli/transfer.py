"""``hypercache import``, ``backup``, ``restore`` and ``export``."""

from __future__ import annotations

import json
import signal
import sys
import time
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
from rich.console import Console
from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeElapsedColumn

from hypercache.cli.client_port import client_options, connect, tls_options
from hypercache.cli.paths import HomePath
from hypercache.errors import ConfigurationError, TransferError
from hypercache.transfer import backup as backups
from hypercache.transfer.connection import Connection, Server
from hypercache.transfer.files import import_files
from hypercache.transfer.replica import Replica
from hypercache.transfer.report import Report

if TYPE_CHECKING:
    from collections.abc import Iterator

_EXIT_INCOMPLETE: Final = 3
_REFRESH_SECONDS: Final = 0.1
_LAG_LINE_SECONDS: Final = 5.0
_MERGE: Final = click.option("--merge", is_flag=True, help="Allow a cluster that has keys. Keys of the same name are overwritten.")


@click.command("import")
@click.argument("path", type=HomePath(), required=False)
@click.option("--from", "source", metavar="URL", help="A running Redis or Valkey server: redis[s]://[USER:PASSWORD@]HOST:PORT.")
@click.option("--follow", is_flag=True, help="Keep applying that server's changes. Ctrl-C or SIGTERM applies the rest and exits.")
@client_options(_MERGE, *tls_options("from-", "the source"))
def import_(path: str | None, source: str | None, follow: bool, merge: bool, as_json: bool, **options: Any) -> None:
    """Import an RDB file, an AOF directory, or a running Redis or Valkey server.

    All databases, TTLs and functions are imported. Exits with 3 if some data was left out, such as the types of modules.
    """
    if path is not None and source is None and "://" in path:
        path, source = None, path
    if (path is None) == (source is None):
        raise click.UsageError("give either PATH or --from URL")
    if follow and source is None:
        raise click.UsageError("--follow requires --from URL")
    files = [options.pop(f"from_{name}") for name in ("ca", "certificate", "key")]
    with _transfer("imported", options, as_json=as_json) as (target, report, display):
        if source is None:
            import_files(Path(str(path)), target, report, merge=merge)
            return
        with closing(Replica(Server(source, *files), target, report)) as replica:
            replica.copy(merge=merge, follows=follow)
            if follow:
                with _stop_signals() as received:
                    replica.follow(lambda lag, stale: display.lag(lag, stale, replica.offset), lambda: bool(received))


@click.command()
@click.argument("file", type=HomePath())
@client_options()
def backup(file: str, as_json: bool, **options: Any) -> None:
    """Write all stores, users and functions of a running cluster to a file.

    Each key is saved as it was when it was read. The file is replaced only when the backup is complete.
    """
    with _transfer("saved", options, as_json=as_json) as (source, report, _):
        backups.backup(source, Path(file), report)


@click.command()
@click.argument("file", type=HomePath())
@client_options(_MERGE)
def restore(file: str, merge: bool, as_json: bool, **options: Any) -> None:
    """Load a backup into a cluster of any size.

    A damaged or truncated file is refused before anything is written.
    """
    with _transfer("restored", options, as_json=as_json) as (target, report, _):
        backups.restore(Path(file), target, report, merge=merge)


@click.command()
@click.argument("file", type=HomePath())
@client_options()
def export(file: str, as_json: bool, **options: Any) -> None:
    """Write all keys and functions to an RDB file for Redis 7 or Valkey.

    Exits with 3 if some data was left out: the TTLs of hash fields, or the types of plug-ins.
    """
    with _transfer("exported", options, as_json=as_json) as (source, report, _):
        backups.export(source, Path(file), report)


class _Display:
    """Shows progress on standard error if it is a terminal. Otherwise it prints only the replication lag."""

    def __init__(self, *, as_json: bool) -> None:
        console = Console(stderr=True)
        columns = (TextColumn("{task.description}"), BarColumn(), TaskProgressColumn(), TimeElapsedColumn())
        self.bar = Progress(*columns, console=console, transient=True, disable=not console.is_terminal)
        self._task = self.bar.add_task("connecting", total=None)
        self._as_json = as_json
        self._last: tuple[object, float] = (None, 0.0)  # the last phase or lag that was shown, and when

    def progress(self, phase: str, done: int, total: int) -> None:
        if self._is_due(phase, _REFRESH_SECONDS):
            self.bar.tasks[0].total = total or None
            self.bar.update(self._task, description=phase, completed=done)

    def lag(self, lag: int, stale: int, offset: int) -> None:
        line = f"following: lag {lag:,} bytes" + (f", {stale:,} keys to copy again" if stale else "")
        if not self.bar.disable and not self._as_json:
            self.progress(f"{line}. To cut over, stop the writers and press Ctrl-C", 0, 0)
        elif self._is_due(not lag and not stale, _LAG_LINE_SECONDS):
            click.echo(json.dumps({"lag_bytes": lag, "stale_keys": stale, "offset": offset}) if self._as_json else line)

    def _is_due(self, state: object, seconds: float) -> bool:
        now = time.monotonic()
        if state == self._last[0] and now < self._last[1] + seconds:
            return False
        self._last = state, now
        return True


@contextmanager
def _transfer(verb: str, options: dict[str, Any], *, as_json: bool) -> Iterator[tuple[Connection, Report, _Display]]:
    """Connect to the cluster, and print the result or the error of the block."""
    display, started = _Display(as_json=as_json), time.monotonic()
    report = Report(display.progress)
    try:
        with display.bar, connect(options) as cluster:
            if cluster.database is not None:
                raise click.UsageError("all stores are transferred; remove the database from --url")
            yield cluster, report, display
    except (TransferError, ConfigurationError) as error:
        raise click.ClickException(str(error)) from None
    except OSError as error:
        raise click.ClickException(f"{error.filename or 'the file'}: {error.strerror}") from None
    result = {**report.as_json(), "seconds": round(time.monotonic() - started, 2)}
    if as_json:
        click.echo(json.dumps(result))
    else:
        counts = [f"{name}: {count:,}" for name, count in report.counts.items() if count or name == "keys"]
        click.echo(f"{verb} in {result['seconds']:.1f} s; {', '.join(counts)}")
        for note in report.notes:
            click.echo(f"note: {note}")
        for each in result["omitted"]:
            click.echo(f"left out ({each['count']:,}): {each['reason']}; for example {', '.join(each['examples'])}")
    if report.omitted:
        sys.exit(_EXIT_INCOMPLETE)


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
