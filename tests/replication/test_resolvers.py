"""Rate-limited logging of conflicts and resolver failures."""

from typing import Any

import pytest
from twisted.internet.task import Clock
from twisted.logger import Logger

from hypercache.changes.version_vectors import Version
from hypercache.limits import REPORTS_SECONDS
from hypercache.net._limits import REPORTS_MAX_COUNT
from hypercache.replication import resolvers as arbiters
from hypercache.replication.resolvers import ConflictResolvers

ONE, OTHER = Version(b"1", 0, 1), Version(b"2", 0, 2)


class Broken:
    """Resolver that always raises."""

    def resolve(self, store: str, key: bytes, earlier: Version, later: Version) -> Version:
        raise ValueError(key)


@pytest.fixture
def log(monkeypatch: pytest.MonkeyPatch) -> list[dict[str, Any]]:
    events: list[dict[str, Any]] = []
    observer: Any = events.append
    monkeypatch.setattr(arbiters, "_log", Logger(namespace="test", observer=observer))
    return events


def test_conflicts_are_logged_periodically_with_a_count(log: list[dict[str, Any]]) -> None:
    clock = Clock()
    arbiter = ConflictResolvers({}, clock).of("carts", "later-stamp")
    for _ in range(50):
        assert arbiter.resolve("carts", b"k", ONE, OTHER) is OTHER
    clock.advance(REPORTS_SECONDS)
    arbiter.resolve("carts", b"k", ONE, OTHER)
    assert [(event["store"], event["count"]) for event in log] == [("carts", 1), ("carts", 51)]


def test_a_resolver_that_always_fails_does_not_fill_the_log(log: list[dict[str, Any]]) -> None:
    arbiter = ConflictResolvers({"broken": Broken()}, Clock()).of("carts", "broken")
    for number in range(REPORTS_MAX_COUNT * 3):
        assert arbiter.resolve("carts", b"%d" % number, ONE, OTHER) is None
    errors = [event for event in log if "problem" in event]
    assert (errors[0]["resolver"], errors[0]["problem"]) == ("broken", "ValueError: b'0'")
    assert len(log) == REPORTS_MAX_COUNT + 2
    assert arbiter.failures == REPORTS_MAX_COUNT * 3


def test_missing_resolver_is_logged(log: list[dict[str, Any]]) -> None:
    assert ConflictResolvers({}, Clock()).of("carts", "union").lacks_resolver
    assert [(event["store"], event["resolver"]) for event in log] == [("carts", "union")]
