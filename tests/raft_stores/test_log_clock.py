"""Keys of raft stores keep expiring while the log's time is ahead of the wall clock."""

import pytest
from twisted.internet.task import Clock

from hypercache.raft_stores.log_clock import LogClock
from tests.harness.simulated import SimulatedCluster


def test_the_clock_continues_from_the_log_until_the_wall_clock_has_caught_up():
    monotonic, log_ms, times = Clock(), [1_010_000], []
    clock = LogClock(lambda: 1000 + monotonic.seconds(), monotonic.seconds, lambda: log_ms[0])
    for _ in range(5):
        times.append(clock())
        log_ms[0] = int(times[-1] * 1000)
        monotonic.advance(40)
    assert times == pytest.approx([1010, 1046, 1082, 1120, 1160])


def test_a_key_expires_after_all_clocks_have_stepped_back():
    cluster = SimulatedCluster(3)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "locks", "LEVEL", "raft") == b"OK"
    client = cluster.client(2, "locks")
    assert client.ask("SET", "before", 1, "PX", 1000) == b"OK"
    cluster.step_clocks(-150)
    assert client.ask("SET", "after", 1, "PX", 1000) == b"OK"
    cluster.run(0.9)
    assert client.ask("EXISTS", "before", "after") == 2
    cluster.run(0.5)
    assert client.ask("EXISTS", "before", "after") == 0
