"""``hypercache rebalance``: showing and watching a plan."""

import json
from typing import TYPE_CHECKING, Any

import pytest
from click.testing import CliRunner, Result

from hypercache.cli import main
from hypercache.cluster_state.commands import BeginPlan, EndPlan
from hypercache.cluster_state.plans import PlanData, encode_plan
from hypercache.cluster_state.report import GroupStatus, status_report
from hypercache.cluster_state.ring_actions import PlanProgress
from hypercache.cluster_state.state import RingMember
from tests.cli.test_status import serving
from tests.cluster_state.plane import founded

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.cli.test_status import Port

TARGET = (RingMember(1, 128), RingMember(2, 64))


class StatusPages:
    """Feeds the port one status page per poll. The last page repeats."""

    def __init__(self, port: Port) -> None:
        self.plane = founded(2)
        self.port = port
        self.pages: list[dict[str, Any]] = []
        self.plane.apply(BeginPlan("n2 [b]joins[/b]", encode_plan(PlanData(TARGET))))
        self.index = self.plane.index
        for done in (10, 40):
            self.add({2: PlanProgress(self.index, 1, done, 99, done * 3, done * 300)})

    def add(self, progress: dict[int, PlanProgress]) -> None:
        self.pages.append(status_report(self.plane.state, GroupStatus(1, leader=1, progress=progress)))

    def turn(self) -> None:
        self.port.serve(self.pages[0] if len(self.pages) == 1 else self.pages.pop(0))


@pytest.fixture
def port() -> Iterator[Port]:
    with serving() as port:
        yield port


def run(port: Port, *options: str) -> Result:
    return CliRunner(env={"COLUMNS": "200"}).invoke(main, ["rebalance", "--admin", port.address, *options])


def watched(port: Port, status_pages: StatusPages, monkeypatch: pytest.MonkeyPatch) -> Result:
    """Run with --watch, advancing one page per poll."""
    pauses: list[float] = []

    def pause(seconds: float) -> None:
        pauses.append(seconds)
        status_pages.turn()

    monkeypatch.setattr("hypercache.cli.rebalance.time.sleep", pause)
    status_pages.turn()
    result = run(port, "--watch", "--every", "0.5")
    assert set(pauses) == {0.5}
    return result


def test_without_a_plan_the_ring_is_shown(port: Port) -> None:
    port.serve(status_report(founded(2).state, GroupStatus(1)))
    result = run(port, "--watch")
    assert (result.exit_code, port.asked) == (0, ["/status"])
    assert result.output == "no rebalancing in progress; ring version 2: n1 (128)\n"


def test_a_plan_is_shown_once_with_its_progress(port: Port) -> None:
    status_pages = StatusPages(port)
    status_pages.turn()
    result = run(port)
    assert (result.exit_code, port.asked) == (0, ["/status"])
    assert f"plan {status_pages.index}: n2 [b]joins[/b]" in result.output
    assert "10/99 slots 30 records, 3000 bytes" in result.output


def test_plan_is_watched_until_it_completes(port: Port, monkeypatch: pytest.MonkeyPatch) -> None:
    status_pages = StatusPages(port)
    status_pages.plane.apply(EndPlan(status_pages.index, done=True, level=((2, 1),)))
    status_pages.add({})
    result = watched(port, status_pages, monkeypatch)
    assert (result.exit_code, len(port.asked)) == (0, 3)
    assert "40/99 slots 120 records, 12000 bytes" in result.output
    assert result.output.endswith(f"plan {status_pages.index} finished; ring version 4: n1 (128), n2 (64)\n")


def test_aborted_plan_is_not_reported_as_finished(port: Port, monkeypatch: pytest.MonkeyPatch) -> None:
    status_pages = StatusPages(port)
    status_pages.plane.apply(EndPlan(status_pages.index, done=False))
    status_pages.plane.apply(BeginPlan("another", encode_plan(PlanData(TARGET))))
    status_pages.add({})
    result = watched(port, status_pages, monkeypatch)
    assert result.exit_code == 0
    assert f"plan {status_pages.index} was abandoned; ring version" in result.output


def test_watch_ends_with_an_error_if_the_node_stops_serving(port: Port, monkeypatch: pytest.MonkeyPatch) -> None:
    status_pages = StatusPages(port)
    status_pages.turn()
    monkeypatch.setattr("hypercache.cli.rebalance.time.sleep", lambda seconds: port.serve(json.loads("{}"), 503))
    result = run(port, "--watch")
    assert result.exit_code == 1
    assert f"{port.address} answers 503" in result.output
