"""A node detects a step of its own clock without messages from peers, which may be idle."""

from unittest.mock import Mock

from hypercache.replication.clock_skew import ClockSkewMonitor


def test_writes_are_refused_only_while_the_clock_is_stepped_ahead():
    times = {"wall": 1000.0, "steady": 5.0}
    clocks = ClockSkewMonitor(Mock(), Mock(), wall=lambda: times["wall"], skew_max_ms=60_000, steady=lambda: times["steady"])
    clocks.link_up(Mock(node_id=2, greeting=Mock(clock=1_000_000 << 16)))
    times = {name: seconds + 3600 for name, seconds in times.items()}
    assert not clocks.refusal()
    times["wall"] += 3600
    assert clocks.refusal().startswith("CLOCKAHEAD the clock of this node is 3600 seconds ahead")
    times["wall"] -= 3600
    assert not clocks.refusal()
