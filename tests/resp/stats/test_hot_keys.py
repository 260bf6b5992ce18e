"""HOTKEYS."""

from itertools import count
from typing import Any

import hiredis
import pytest

from hypercache.resp.stats.hot_keys import TopKeys
from hypercache.slots import slot_of
from tests.resp.exchange import EngineClient, request


def report(client: EngineClient) -> dict[str, Any]:
    reader = hiredis.Reader(encoding="utf-8")
    reader.feed(client.run("HOTKEYS", "GET"))
    (fields,) = reader.gets()
    return dict(zip(fields[::2], fields[1::2], strict=True))


def started(options: str) -> EngineClient:
    client = EngineClient()
    client.session.clustered = "SLOTS" in options
    client.server.monitor.timer = count(0, 4000).__next__
    assert client.run("HOTKEYS", "START", "METRICS", *options.split()) == b"+OK\r\n"
    return client


def test_keys_are_ranked_by_each_metric() -> None:
    client = started("2 CPU NET COUNT 2")
    client.raw(request("GET", "often") * 3 + request("SET", "large", "x" * 1000) + request("MGET", "often", "rare"))
    fields = report(client)
    assert fields["by-cpu-time-us"] == ["often", 14, "large", 4]
    assert fields["by-net-bytes"][:3] == ["large", len(request("SET", "large", "x" * 1000)) + 5, "often"]


def test_commands_of_transactions_and_scripts_count_once() -> None:
    client = started("1 NET")
    script = ("EVAL", "redis.call('get', KEYS[1])", 1, "b")
    client.raw(request("MULTI") + request("GET", "a") + request("EXEC") + request(*script))
    assert report(client)["by-net-bytes"] == ["b", len(request(*script)) + 5, "a", len(request("GET", "a")) + 5]


@pytest.mark.parametrize("by_command", [True, False])
def test_ended_session_keeps_its_results_and_costs_nothing(by_command: bool) -> None:
    client = started("1 NET DURATION 2")
    client.run("GET", "a")
    client.now_ms += 1000 if by_command else 5000
    if by_command:
        client.run("HOTKEYS", "STOP")
    client.run("GET", "b")
    assert not client.server.monitor.observes_all
    assert client.server.monitor.reply_bytes == 1 << 20
    fields = report(client)
    assert (fields["tracking-active"], fields["by-net-bytes"][::2]) == (0, ["a"])
    assert fields["collection-duration-ms"] == (1000 if by_command else 2000)
    assert client.raw(b"HOTKEYS RESET\r\nHOTKEYS GET\r\n") == b"+OK\r\n$-1\r\n"


def test_slots_and_sampling_limit_what_is_counted() -> None:
    client = started(f"1 CPU SAMPLE 4 SLOTS 3 2 {slot_of(b'a')} 1")
    client.raw((request("GET", "a") + request("GET", "b")) * 400)
    fields = report(client)
    assert fields["selected-slots"] == [[1, 2], [slot_of(b"a")]]
    assert fields["all-commands-selected-slots-us"] == 1600
    assert fields["by-cpu-time-us"] == ["a", fields["sampled-commands-selected-slots-us"]]
    assert 250 < fields["sampled-commands-selected-slots-us"] < 550


def test_key_that_becomes_hot_late_displaces_old_ones_in_limited_memory() -> None:
    top = TopKeys(8)
    for number in range(800):
        top.add(b"old:%d" % (number % 8), 1)
    for number in range(20_000):
        top.add(b"cold:%d" % number if number % 4 else b"hot", 1)
    ((key, weight),) = top.top(1)
    assert key == b"hot"
    assert 4000 < weight <= 5000
    assert len(top.top(100)) < 16
