"""``hypercache rebalance``: progress of the current rebalancing plan."""

import time
from typing import Any, Final

import click
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from hypercache.cli.admin_client import AdminPort, admin_options, names_of
from hypercache.errors import ConfigurationError

_PAUSE_SECONDS: Final = 1.0


@click.command()
@admin_options
@click.option("--watch", is_flag=True, help="Keep updating until rebalancing has finished.")
@click.option("--every", type=click.FloatRange(0.01), default=_PAUSE_SECONDS, show_default=True, help="Seconds between updates.")
def rebalance(watch: bool, every: float, **port: Any) -> None:
    """Show the progress of rebalancing; with --watch, until it has finished.

    Only the leader knows the progress of all members.
    """
    console = Console()
    try:
        admin = AdminPort(**port)
        report = admin.status()
        plan = report["plan"]
        if plan is None:
            console.print(f"no rebalancing in progress; {describe_ring(report)}", highlight=False, markup=False)
            return
        console.print(f"plan {plan['index']}: {plan['reason']}", highlight=False, markup=False)
        with _bars(console) as bars:
            shown = _ProgressBars(bars)
            shown.take(report)
            while watch and report["plan"] is not None and report["plan"]["index"] == plan["index"]:
                time.sleep(every)
                report = admin.status()
                shown.take(report)
        if watch:
            console.print(_end_of(plan, report), highlight=False, markup=False)
    except ConfigurationError as error:
        raise click.ClickException(str(error)) from None


def describe_ring(report: dict[str, Any]) -> str:
    """Return the ring's version, members and weights in one line."""
    names = names_of(report)
    shares = ", ".join(f"{names.get(each['id'], str(each['id']))} ({each['vnodes']})" for each in report["ring"])
    return f"ring version {report['ring_version']}: {shares or 'nobody'}"


def _end_of(plan: dict[str, Any], report: dict[str, Any]) -> str:
    if report["ring"] == plan["target"]:
        return f"plan {plan['index']} finished; {describe_ring(report)}"
    return f"plan {plan['index']} was abandoned; {describe_ring(report)}"


def _bars(console: Console) -> Progress:
    columns = (TextColumn("{task.description}", markup=False), BarColumn(), MofNCompleteColumn(), TextColumn("slots"))
    return Progress(*columns, TextColumn("{task.fields[moved]}"), TimeElapsedColumn(), console=console)


class _ProgressBars:
    """Progress bars: one per node that gains slots."""

    def __init__(self, bars: Progress) -> None:
        self._bars = bars
        self._tasks: dict[int, Any] = {}

    def take(self, report: dict[str, Any]) -> None:
        """Update the bars. After the plan has ended, they keep their last values."""
        names = names_of(report)
        for each in report["plan"]["progress"] if report["plan"] is not None else ():
            node_id = each["id"]
            if node_id not in self._tasks:
                self._tasks[node_id] = self._bars.add_task(names.get(node_id, str(node_id)), moved="")
            moved = f"{each['records']} records, {each['bytes']} bytes"
            self._bars.update(self._tasks[node_id], completed=each["slots_done"], total=each["slots_total"], moved=moved)
