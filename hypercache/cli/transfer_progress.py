"""Progress and result of the subcommands that move data."""

from __future__ import annotations

import json
import sys
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

import click
from rich.console import Console
from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeElapsedColumn

from hypercache.cli.client_port import connect
from hypercache.errors import ConfigurationError, TransferError
from hypercache.transfer.connection import Connection
from hypercache.transfer.report import Report

if TYPE_CHECKING:
    from collections.abc import Iterator

_EXIT_INCOMPLETE: Final = 3
_REFRESH_SECONDS: Final = 0.1
_LAG_LINE_SECONDS: Final = 5.0
MERGE_OPTION: Final = click.option(
    "--merge", is_flag=True, help="Allow a cluster that has keys. Keys of the same name are overwritten."
)


class Display:
    """Shows progress on standard error if it is a terminal. Otherwise it prints only the replication lag."""

    def __init__(self, *, as_json: bool) -> None:
        console = Console(stderr=True)
        columns = (TextColumn("{task.description}"), BarColumn(), TaskProgressColumn(), TimeElapsedColumn())
        self.bar = Progress(*columns, console=console, transient=True, disable=not console.is_terminal)
        self._task = self.bar.add_task("connecting", total=None)
        self._as_json = as_json
        self._last: tuple[object, float] = (None, 0.0)  # the last phase or lag that was shown, and when

    def progress(self, phase: str, done: int, total: int) -> None:
        """Show a phase and its share of the work."""
        if self._is_due(phase, _REFRESH_SECONDS):
            self.bar.tasks[0].total = total or None
            self.bar.update(self._task, description=phase, completed=done)

    def lag(self, lag: int, stale: int, offset: int) -> None:
        """Show the replication lag."""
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
def reported_transfer(
    verb: str, options: dict[str, Any], *, as_json: bool, to_stderr: bool = False
) -> Iterator[tuple[Connection, Report, Display]]:
    """Connect to the cluster, and print the result or the error of the block."""
    with reported(verb, as_json=as_json, to_stderr=to_stderr) as (report, display), connect(options) as cluster:
        if cluster.database is not None:
            raise click.UsageError("all stores are transferred; remove the database from --url")
        yield cluster, report, display


@contextmanager
def reported(verb: str, *, as_json: bool, to_stderr: bool = False) -> Iterator[tuple[Report, Display]]:
    """Show the progress of the block, and print its result or its error."""
    display, started = Display(as_json=as_json), time.monotonic()
    report = Report(display.progress)
    try:
        with display.bar:
            yield report, display
    except (TransferError, ConfigurationError) as error:
        raise click.ClickException(str(error)) from None
    except OSError as error:
        raise click.ClickException(f"{error.filename or 'the file'}: {error.strerror}") from None
    result = {**report.as_json(), "seconds": round(time.monotonic() - started, 2)}
    if as_json:
        click.echo(json.dumps(result), err=to_stderr)
    else:
        counts = [f"{name}: {count:,}" for name, count in report.counts.items() if count or name == "keys"]
        click.echo(f"{verb} in {result['seconds']:.1f} s; {', '.join(counts)}", err=to_stderr)
        for note in report.notes:
            click.echo(f"note: {note}", err=to_stderr)
        for each in result["omitted"]:
            click.echo(f"left out ({each['count']:,}): {each['reason']}; for example {', '.join(each['examples'])}", err=to_stderr)
    if report.omitted:
        sys.exit(_EXIT_INCOMPLETE)
