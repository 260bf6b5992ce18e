"""A node detects a step of its own clock without messages from peers, which may be idle."""

from unittest.mock import Mock

import pytest

from hypercache.changes.stamps import milliseconds_of
from hypercache.levels import ASYNC
from hypercache.replication.clock_skew import ClockSkewMonitor
from hypercache.ring import RingMember, SlotTable, View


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


@pytest.mark.parametrize("before", [{"live": [2], "syncing": [1]}, {"live": [], "syncing": [1, 2], "synced_until": {2: 1}}])
def test_stamps_overtake_a_failed_primary_even_if_it_was_not_in_sync(before):
    store = Mock(level=ASYNC, log=None)
    clocks = ClockSkewMonitor(Mock(kept=lambda: [store]), Mock(), wall=lambda: 1000.0, skew_max_ms=60_000, steady=lambda: 5.0)
    link = Mock(node_id=2, greeting=Mock(clock=1_005_000 << 16))
    clocks.link_up(link)
    clocks.link_down(link)
    table = SlotTable.of([RingMember(1, 8), RingMember(2, 8)], 2)
    clocks.ring_changed(View(table, 1, **before), View(table, 1, [], syncing=[1]))
    assert [milliseconds_of(call.args[0]) for call in store.observe.call_args_list] == [1_005_001]
