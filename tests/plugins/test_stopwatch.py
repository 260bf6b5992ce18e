"""Slow plug-in calls are counted and logged."""

from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.task import Clock
from twisted.logger import globalLogPublisher
from zope.interface.verify import verifyObject

from hypercache.changes.version_vectors import LaterStamp, Version
from hypercache.interfaces import IConflictResolver, IEvictionPolicy
from hypercache.limits import REPORTS_SECONDS
from hypercache.plugin_loader._limits import PLUGIN_SLOW_SECONDS
from hypercache.plugin_loader.loading import Plugins
from hypercache.plugin_loader.stopwatch import Stopwatch
from hypercache.resp.table import command
from hypercache.store import built_in_policies

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture
def warnings() -> Iterator[list[str]]:
    found: list[str] = []

    def observe(event: Any) -> None:
        if event["log_namespace"] == "hypercache.plugin_loader.stopwatch":
            found.append(event["log_format"].format(**event))

    globalLogPublisher.addObserver(observe)  # type: ignore[arg-type]
    yield found
    globalLogPublisher.removeObserver(observe)  # type: ignore[arg-type]


class Slow(LaterStamp):
    """A resolver with a configurable duration."""

    name = "slow"

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.seconds = 0.0

    def resolve(self, store: str, key: bytes, earlier: Version, later: Version) -> Version:
        self.clock.advance(self.seconds)
        if store == "broken":
            raise ValueError(store)
        return super().resolve(store, key, earlier, later)


def test_slow_resolver_is_counted_and_logged_at_a_limited_rate(warnings: list[str]) -> None:
    clock = Clock()
    slow = Slow(clock)
    stopwatch = Stopwatch(clock, clock.seconds)
    resolver = stopwatch.over(Plugins(resolvers={"slow": slow})).resolvers["slow"]
    assert verifyObject(IConflictResolver, resolver)
    earlier, later = Version(b"1"), Version(b"2")
    slow.seconds = PLUGIN_SLOW_SECONDS / 2
    assert resolver.resolve("s", b"k", earlier, later) is later
    assert stopwatch.stats() == {}
    for slow.seconds in (0.25, 1.5, 0.5):
        resolver.resolve("s", b"k", earlier, later)
    with pytest.raises(ValueError, match="broken"):
        resolver.resolve("broken", b"k", earlier, later)
    assert stopwatch.stats() == {"slow": {"slow_calls": 4, "slowest_seconds": 1.5}}
    assert len(warnings) == 1
    assert "plug-in slow took 250 ms" in warnings[0]
    clock.advance(REPORTS_SECONDS)
    resolver.resolve("s", b"k", earlier, later)
    assert len(warnings) == 2
    assert "5 such calls" in warnings[1]


def test_timed_commands_and_policies_keep_their_behaviour(warnings: list[str]) -> None:
    clock = Clock()

    @command("slow|part", arity=2, group="test", summary="Takes long.")
    def part(session: Any, arguments: list[bytes]) -> bytes:
        clock.advance(1)
        return b"+part\r\n"

    @command("slow", arity=-1, group="test", summary="Takes long.", subcommands=(part,))
    def whole(session: Any, arguments: list[bytes]) -> bytes:
        return b"+whole\r\n"

    stopwatch = Stopwatch(clock, clock.seconds)
    lru = built_in_policies()["lru"]
    plugins = stopwatch.over(Plugins(commands=(whole,), policies={"lru": lru}))
    (watched,) = plugins.commands
    assert watched.function(None, [b"slow"]) == b"+whole\r\n"  # type: ignore[arg-type]
    assert watched.subcommands[b"part"].function(None, [b"slow", b"part"]) == b"+part\r\n"  # type: ignore[arg-type]
    assert list(stopwatch.stats()) == ["slow|part"]
    policy = plugins.policies["lru"]
    assert verifyObject(IEvictionPolicy, policy)
    assert (policy.name, policy.evicts, policy.volatile_only) == (lru.name, lru.evicts, lru.volatile_only)
