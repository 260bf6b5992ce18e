"""The counters of a function, and listeners."""

import time
from typing import Any

import pytest
import redis
import redis.asyncio

from hypercache.caching import Statistics, add_listener, remove_listener
from tests.caching.support import Application

pytestmark = [pytest.mark.trial, pytest.mark.process]


def test_each_event_is_counted_and_reported(client: redis.Redis, app: Application) -> None:
    events = []

    def listen(*event: Any) -> None:
        events.append(event)

    @app.cached(ttl=100, stale_if_error=100, name="f", tags="{tag}")
    def function(tag: str) -> str:
        time.sleep(0.01)
        if client.exists(function.key(tag)):
            raise LookupError
        return tag

    add_listener(listen)
    try:
        assert [function("a"), function("a"), client.expire(function.key("a"), 100), function("a")] == ["a", "a", True, "a"]
        function("x" * 300)
    finally:
        remove_listener(listen)
    stats = function.cache_stats()
    function("a")
    assert [event for _, event, _ in events] == ["computation", "miss", "hit", "failure", "stale", "computation", "error", "miss"]
    assert {name for name, _, _ in events} == {"f"}
    assert stats == Statistics(1, 0, 2, 1, 1, 3, 1, stats.call_seconds, stats.compute_seconds)
    assert 0.03 <= stats.compute_seconds < stats.call_seconds
    assert stats.call_seconds + stats.compute_seconds == pytest.approx(sum(seconds for _, _, seconds in events))


def test_batch_counts_each_id(app: Application) -> None:
    function = app.cached_batch(ttl=60)(lambda ids: dict.fromkeys(ids))
    function([1, 2, 3])
    function([2, 3, 4])
    stats = function.cache_stats()
    assert (stats.hits, stats.misses, stats.computations) == (2, 4, 2)


def test_listener_that_raises_is_logged_once(app: Application, caplog: pytest.LogCaptureFixture) -> None:
    function = app.cached(ttl=60)(lambda: 1)
    add_listener(divmod)
    try:
        assert (function(), function(), caplog.text.count("has raised TypeError")) == (1, 1, 1)
    finally:
        remove_listener(divmod)
