"""Outage logging: start and recovery are logged immediately, repeated failures at a limited rate."""

from typing import Any

import pytest
from twisted.internet.task import Clock
from twisted.logger import Logger, LogLevel, formatEvent

from hypercache.net._limits import OUTAGE_CHANGED_SECONDS, OUTAGE_REPEATED_SECONDS
from hypercache.net.outage_log import Outage


class Watched:
    def __init__(self) -> None:
        self.events: list[dict[str, Any]] = []
        self.clock = Clock()
        observer: Any = self.events.append
        self.outage = Outage(Logger(namespace="test", observer=observer), self.clock, "it fails", "it works again")

    @property
    def lines(self) -> list[str]:
        return [formatEvent(event) for event in self.events]


@pytest.fixture
def watched() -> Watched:
    return Watched()


def test_outage_is_logged_at_start_periodically_and_at_recovery(watched: Watched) -> None:
    watched.outage.worked()
    for _ in range(3000):
        watched.outage.failed("the server\n\tis away")
        watched.clock.advance(0.01)
    assert watched.lines == ["it fails: the server is away"]
    watched.clock.advance(OUTAGE_REPEATED_SECONDS)
    watched.outage.failed("the server is away")
    assert watched.lines[1:] == ["it fails: the server is away (3000 times since the last report)"]
    for _ in range(2):
        watched.outage.worked()
    assert watched.lines[2:] == ["it works again"]
    watched.clock.advance(OUTAGE_CHANGED_SECONDS)
    watched.outage.failed("the server is away")
    assert watched.lines[3:] == ["it fails: the server is away"]


def test_changed_reason_is_logged_sooner_than_a_repeat(watched: Watched) -> None:
    watched.outage.failed("away")
    watched.outage.failed("no rights")
    watched.clock.advance(OUTAGE_CHANGED_SECONDS)
    watched.outage.failed("away")
    assert watched.lines == ["it fails: away"]
    watched.outage.failed("no rights", LogLevel.error)
    assert watched.lines[1:] == ["it fails: no rights (3 times since the last report)"]
    assert watched.events[-1]["log_level"] is LogLevel.error


def test_flapping_logs_few_lines(watched: Watched) -> None:
    for _ in range(1000):
        watched.outage.failed("away")
        watched.outage.worked()
        watched.clock.advance(OUTAGE_CHANGED_SECONDS / 100)
    assert len(watched.lines) == 20
    assert watched.lines[:2] == ["it fails: away", "it works again"]
