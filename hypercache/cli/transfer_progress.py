"""Progress and result of the subcommands that move data."""

import json
import sys
import time
from contextlib import contextmanager
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final

import click
from rich.console import Console
from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeElapsedColumn

from hypercache.cli.client_port import connect
from hypercache.errors import ConfigurationError, TransferError
from hypercache.transfer.connection import Connection
from hypercache.transfer.progress import FOLLOWING, ProgressMeter, Sample
from hypercache.transfer.report import Report

if TYPE_CHECKING:
    from collections.abc import Iterator

_EXIT_INCOMPLETE: Final = 3
_REFRESH_SECONDS: Final = 0.1
_LINE_SECONDS: Final = 5.0
MERGE_OPTION: Final = click.option(
    "--merge", is_flag=True, help="Allow a cluster that has keys. Keys of the same name are overwritten."
)


class Display:
    """Shows progress on standard error if it is a terminal. Otherwise it prints a line every few seconds."""

    def __init__(self, *, as_json: bool) -> None:
        console = Console(stderr=True)
        columns = (TextColumn("{task.description}"), BarColumn(), TaskProgressColumn(), TimeElapsedColumn())
        self.bar = Progress(*columns, console=console, transient=True, disable=not console.is_terminal)
        self._task = self.bar.add_task("connecting", total=None)
        self._as_json = as_json
        self._last: tuple[object, float] = (None, 0.0)  # the last phase or lag that was shown, and when
        self._phase = "", 0.0, 0, 0  # its name, and the time, the work done and the count when it was first shown
        self._last_lag = 0.0, 0, 0  # the time, the lag and the offset
        self.report = Report(self.progress)
        self.meter = ProgressMeter()
        self.unit = "bytes"  # of the work that `progress` reports

    def record(self, phase: str, **figures: Any) -> None:
        """Update the progress that an import publishes at its target. ``figures`` are fields of `Sample`."""
        self.meter.sample = Sample(time.monotonic(), phase, self.report.counts["keys"], self.report.omitted.total(), **figures)

    def progress(self, phase: str, done: int, total: int) -> None:
        """Show a phase, its share of the work, the rate and the time left."""
        self.record(phase, unit=self.unit, done=done or None, total=total or None)
        if not self._is_due(phase, _LINE_SECONDS if self.bar.disable else _REFRESH_SECONDS):
            return
        now, count = time.monotonic(), self.report.counts["keys"] + self.report.counts["commands"]
        name, began, first_done, first_count = self._phase
        if phase != name or done < first_done:
            self._phase = phase, now, done, count
            self._draw(phase, done, total)
            return
        unit = "commands" if self.report.counts["commands"] else "keys"
        line = f"{phase}: {(count - first_count) / (now - began):,.0f} {unit}/s"
        line += _time_left(total - done, (done - first_done) / (now - began))
        self._draw(line, done, total)
        if self.bar.disable and not self._as_json:
            # The total is an estimate, which writes during the transfer can exceed.
            click.echo(line + (f", {100 * done // total} % done" if total and done <= total else ""), err=True)

    def lag(self, lag: int, stale: int, offset: int) -> None:
        """Show the replication lag, the rate, and the time left until the lag is 0."""
        self.record(FOLLOWING, done=offset, lag_bytes=lag, lag_keys=stale)
        line, now = f"following: lag {lag:,} bytes", time.monotonic()
        (then, last_lag, last_offset), self._last_lag = self._last_lag, (now, lag, offset)
        if then and offset > last_offset:
            line += f", {(offset - last_offset) / (now - then):,.0f} bytes/s" + _time_left(lag, (last_lag - lag) / (now - then))
        line += f", {stale:,} keys to copy again" if stale else ""
        self._show_lag(line, lag, stale, offset)

    def lag_in_keys(self, stale: int) -> None:
        """Show the lag of an import that has no replication stream."""
        self.record(FOLLOWING, unit="keys", done=self.report.counts["keys copied again"], lag_keys=stale)
        self._show_lag(f"following: lag {stale:,} keys", None, stale, None)

    def note(self, text: str) -> None:
        """Show a note at once. With ``--json``, only the result has it."""
        if not self._as_json:
            self.bar.console.print(f"note: {text}", markup=False, highlight=False, emoji=False, soft_wrap=True)

    def _show_lag(self, line: str, lag: int | None, stale: int, offset: int | None) -> None:
        if not self.bar.disable and not self._as_json:
            self._draw(f"{line}. To cut over, stop the writers and press Ctrl-C", 0, 0)
        elif self._is_due(not lag and not stale, _LINE_SECONDS):
            click.echo(json.dumps({"lag_bytes": lag, "stale_keys": stale, "offset": offset}) if self._as_json else line)

    def _draw(self, text: str, done: int, total: int) -> None:
        self.bar.tasks[0].total = total or None
        self.bar.update(self._task, description=text, completed=done)

    def _is_due(self, state: object, seconds: float) -> bool:
        now = time.monotonic()
        if state == self._last[0] and now < self._last[1] + seconds:
            return False
        self._last = state, now
        return True


def _time_left(work: int, rate: float) -> str:
    return f", {timedelta(seconds=round(work / rate))} left" if work > 0 and rate > 0 else ""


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
    report = display.report
    try:
        with display.bar:
            yield report, display
    except (TransferError, ConfigurationError) as error:
        raise click.ClickException("; ".join(filter(None, (str(error), report.advice)))) from None
    except OSError as error:
        cause = f"{error.filename or 'the file'}: {error.strerror}"
        raise click.ClickException("; ".join(filter(None, (cause, report.advice)))) from None
    except BaseException:
        if report.advice:
            click.echo(f"interrupted; {report.advice}", err=True)
        raise
    result = {**report.as_json(), "seconds": round(time.monotonic() - started, 2)}
    if as_json:
        click.echo(json.dumps(result), err=to_stderr)
    else:
        counts = [f"{name}: {count:,}" for name, count in report.counts.items() if count or name == "keys"]
        click.echo(f"{verb} in {result['seconds']:.1f} s; {', '.join(counts)}", err=to_stderr)
        for note in report.notes:
            click.echo(f"note: {note}", err=to_stderr)
        for each in result["omitted"]:
            examples = f"; for example {', '.join(each['examples'])}" if each["examples"] else ""
            click.echo(f"left out ({each['count']:,}): {each['reason']}{examples}", err=to_stderr)
    if report.omitted:
        sys.exit(_EXIT_INCOMPLETE)
