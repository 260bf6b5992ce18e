"""A cluster of two real nodes: a rolling restart, and the recovery of a running survivor."""

import json
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from typing import TYPE_CHECKING

import pytest
from click.testing import CliRunner, Result

from hypercache.cli import main
from hypercache.releases import FEATURE_LEVEL
from tests.process.test_rolling_upgrade import PREVIOUS_RELEASE, WRITE_PAUSE_SECONDS, in_sync, release, start, switch
from tests.released.nodes import until

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.process.test_rolling_upgrade import Release
    from tests.released.nodes import Node

__all__ = ["release", "start"]
pytestmark = [pytest.mark.process, pytest.mark.trial]


def is_whole(node: Node) -> bool:
    return in_sync(node, 2) and len(node.json("/status")["voters"]) == 2


def count_until(done: Event, node: Node) -> int:
    """Increment a counter through a node, and return how often. An error or a lost write fails."""
    count = 0
    with node.client() as client:
        first = client("INCR", "counter")
        while not done.wait(WRITE_PAUSE_SECONDS):
            count += 1
            assert client("INCR", "counter") == first + count
    return count


def test_a_rolling_restart_fails_no_command(start: Callable[..., Node]) -> None:
    first = start("first")
    second = start("second", join=[first])
    for restarted, other in ((first, second), (second, first)):
        until(lambda: is_whole(first) and is_whole(second))
        done = Event()
        with ThreadPoolExecutor(1) as pool:
            counted = pool.submit(count_until, done, other)
            try:
                switch(restarted, {})
            finally:
                done.set()
        assert counted.result()


def test_a_running_survivor_is_recovered_with_its_memory(start: Callable[..., Node]) -> None:
    def recover(*options: str) -> Result:
        return CliRunner().invoke(main, ["recover", "--url", f"redis://127.0.0.1:{survivor.resp}", *options])

    settings = ["persistence.mode=none"]
    lost = start("lost", settings=settings)
    survivor = start("survivor", join=[lost], settings=settings)
    until(lambda: is_whole(lost) and is_whole(survivor))
    keys = [f"key:{number}" for number in range(20)]
    with survivor.client() as client:
        for key in keys:
            client("SET", key, "kept")
        assert client("WAIT", 1, 0) == 1
    assert "needs no recovery" in recover("--yes").stderr
    lost.kill()
    until(lambda: not survivor.json("/status")["majority"])
    assert "nothing was changed" in recover("--dry-run").stdout
    assert "pass --yes" in recover().stderr
    report = json.loads(recover("--yes", "--json").stdout)
    assert (report["recovered"], [each["name"] for each in report["removes"]]) == (True, ["lost"])
    new = start("new", join=[survivor], settings=settings)
    until(lambda: is_whole(new))
    with new.client() as client:
        assert {client("GET", key) for key in keys} == {b"kept"}


def test_a_rolling_upgrade_from_the_previous_release_keeps_the_data(start: Callable[..., Node], release: Release) -> None:
    old = release(PREVIOUS_RELEASE)
    first = start("first", environment=old)
    second = start("second", join=[first], environment=old)
    until(lambda: is_whole(first) and is_whole(second))
    with second.client() as client:
        client("SET", "key", "kept")
    switch(first, {})
    until(lambda: is_whole(first) and is_whole(second))
    with second.client() as client:
        client.ask("HYPERCACHE.NODE", "TRANSFER", first.json("/status")["node"]["id"])
    until(lambda: first.json("/status")["node"]["role"] == "leader")
    switch(second, {})
    until(lambda: is_whole(second) and second.json("/status")["feature_level"] == FEATURE_LEVEL)
    with second.client() as client:
        assert client("GET", "key") == b"kept"
