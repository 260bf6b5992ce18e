"""Normal operation logs no errors, and a failure still does. `tests/process/test_normal_events.py` has real processes."""

from typing import TYPE_CHECKING

import pytest
from twisted.logger import LogLevel, capturedLogs, formatEvent

from tests.harness.simulated import SimulatedCluster
from tests.remote.pairs import catch_up, pair, remote

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    Errors = Callable[[], list[str]]

pytestmark = pytest.mark.slow


@pytest.fixture
def errors() -> Iterator[Errors]:
    with capturedLogs() as events:
        yield lambda: [formatEvent(event) for event in events if event["log_level"] >= LogLevel.error]


@pytest.mark.parametrize("seconds", [0.2, 30.0])
def test_rolling_restart_logs_no_errors(errors: Errors, seconds: float) -> None:
    cluster = SimulatedCluster(3)
    cluster.add_proxy()
    cluster.fill()
    for number in (1, 2, 3):
        cluster.stop(number)
        cluster.run(seconds)
        cluster.start(number)
        cluster.wait_ready(number)
        cluster.run(3.0)
    assert errors() == []


def test_stop_and_start_node_by_node_log_no_errors(errors: Errors) -> None:
    cluster = SimulatedCluster(3)
    for step in (cluster.stop, cluster.start):
        for number in (1, 2, 3):
            step(number)
            cluster.run(15.0)
    assert errors() == []


@pytest.mark.parametrize("removed", [1, 3], ids=["leader", "follower"])
def test_planned_removal_logs_no_errors(errors: Errors, removed: int) -> None:
    cluster = SimulatedCluster(4)
    cluster.fill()
    cluster.send(2, "HYPERCACHE.NODE", "REMOVE", removed)
    cluster.wait(lambda: cluster.state.has_left(removed), 60.0)
    cluster.run(30.0)
    assert errors() == []


def test_promotion_and_restart_of_a_standby_log_no_errors(errors: Errors) -> None:
    source, standby = pair(3, 3)
    assert remote(standby, "PROMOTE", "dr") == b"OK"
    catch_up(standby)
    for region in (source, standby):
        region.stop(region.first)
        region.run(10.0)
        region.start(region.first)
        region.run(10.0)
    assert errors() == []


def test_crashes_are_logged_as_errors(errors: Errors) -> None:
    cluster = SimulatedCluster(3)
    cluster.kill(2, 3)
    cluster.run(30.0)
    assert {line.split()[0] for line in errors()} == {"cannot", "majority"}
