"""Command latency histograms, in both engines and for delayed replies."""

from typing import Any

from hypercache.resp.stats.histogram import Durations
from tests.resp.exchange import EngineClient
from tests.resp.execution.test_raft_stores import LoggedClient, many


class Timer:
    """Manually advanced nanosecond timer."""

    def __init__(self, client: EngineClient) -> None:
        self.now = 0
        client.server.monitor.timer = lambda: self.now


def durations(client: EngineClient, name: str) -> Durations:
    client.server.stats.settle()
    return client.server.table.commands[name].durations


def test_duration_is_counted_in_its_bucket_and_in_the_sum() -> None:
    took = Durations()
    for nanoseconds, count in ((0, 1), (1023, 1), (1024, 2), (5_000_000, 3), (10**15, 1)):
        took.record(nanoseconds, count)
    within = took.within()
    assert list(within) == sorted(within, key=float)
    assert [within[bound] for bound in ("1.02e-06", "4.1e-06", "0.00419", "0.0168", "68.7", "+Inf")] == [2, 4, 4, 7, 7, 8]
    assert took.total_ns == 1023 + 2 * 1024 + 3 * 5_000_000 + 10**15


def test_every_pipelined_call_is_timed() -> None:
    client = EngineClient()
    # Some run in the compiled engine, others in the Python fallback.
    client.raw(many(("set", "a", 1), ("get", "a"), ("object", "encoding", "a"), ("get", "a"), ("lcs", "a", "a"), ("get", "a")) * 50)
    client.raw(many(("get", "a")) * 1000)
    for name, calls in (("set", 50), ("get", 1150), ("lcs", 50)):
        assert sum(durations(client, name).counts) == client.server.table.commands[name].calls == calls
    client.run("config", "resetstat")
    assert not sum(durations(client, "get").counts)


def test_duration_includes_the_wait_for_the_log() -> None:
    client: Any = LoggedClient()
    timer = Timer(client)
    client.raw(many(("set", "a", 1), ("set", "b", 1), ("incr", "c")))
    timer.now += 3_000_000
    client.answered([b"+OK\r\n", b"+OK\r\n", b":1\r\n"])
    assert (durations(client, "set").total_ns, sum(durations(client, "set").counts)) == (6_000_000, 2)
    assert (durations(client, "incr").total_ns, sum(durations(client, "incr").counts)) == (3_000_000, 1)
    # Reads run locally after the log's read barrier.
    client.raw(many(("get", "a"), ("get", "b")))
    timer.now += 7_000_000
    client.answered(None)
    assert durations(client, "get").total_ns == 14_000_000
    client.run("ping")
    assert durations(client, "ping").total_ns < 1_000_000_000
    assert client.session.waited_ns == 0


def test_percentiles_fall_within_the_bucket_bounds() -> None:
    took = Durations()
    took.record(3_000, 98)
    took.record(900_000, 2)
    assert 1.024 <= took.percentile(0.5) <= took.percentile(0.98) <= 4.096
    assert 262 <= took.percentile(0.99) <= took.percentile(0.999) <= 1049
    assert took.by_microseconds() == {4: 98, 1048: 100}
