"""The recorders of outbound feeds."""

import pytest

from hypercache.core._compiled import ChangedKeys
from hypercache.limits import CHANGED_KEY_BYTES
from hypercache.slots import SLOTS, slot_of
from tests.core.tables import NOW_MS, fill


@pytest.fixture
def new_recorder(table):
    """A function that adds a recorder to the table's feeds."""

    def new(limit=1 << 20):
        recorder = ChangedKeys([b""], limit)
        table.feed_keys = (*(table.feed_keys or ()), recorder)
        return recorder

    return new


def slots_of(*keys):
    wanted = set(map(slot_of, keys))
    return bytes(slot in wanted for slot in range(SLOTS))


def put(table, *keys):
    for key in keys:
        table.put(key, b"v", 0, table.next_stamp())


def test_each_feed_records_only_its_slots(table, new_recorder):
    first, second = new_recorder(), new_recorder()
    first.limit_to(slots_of(b"a", b""))
    put(table, b"a", b"{a}x", b"b", b"")
    first.limit_to(slots_of(b"c"))
    put(table, b"{a}y", b"c")
    assert list(first.take()) == [b"a", b"{a}x", b"", b"c"]
    assert list(second.take()) == [b"a", b"{a}x", b"b", b"", b"{a}y", b"c"]


def test_feeds_record_every_kind_of_change_beside_the_recorder_of_plugins(table, new_recorder):
    put(table, b"retimed", b"deleted", b"read", b"replaced")
    plugins, feed = new_recorder(), new_recorder()
    table.changed_keys, table.feed_keys = plugins, (feed,)
    table.retime(b"retimed", NOW_MS + 5, table.next_stamp())
    table.delete(b"deleted")
    table.get(b"read")
    put(table, b"replaced")
    assert list(feed.take()) == list(plugins.take()) == [b"retimed", b"deleted", b"replaced"]
    table.feed_keys = None
    put(table, b"later")
    assert (feed.count, plugins.count) == (0, 1)


def test_count_is_that_of_distinct_keys_and_negative_after_a_flush_or_an_overflow(table, new_recorder):
    recorder = new_recorder(10 * CHANGED_KEY_BYTES)
    put(table, b"a", b"b", b"a")
    assert recorder.count == 2
    table.empty()
    assert (recorder.count, recorder.take(), recorder.count) == (-1, None, 0)
    fill(table, 11)
    assert recorder.count == -1


def test_recorder_that_ignores_floors_keeps_its_keys_until_the_table_is_emptied(table, new_recorder):
    recorder = new_recorder()
    recorder.ignores_floors = True
    floor = table.next_stamp()
    table.put(b"a", b"v", 0, table.next_stamp())
    table.sift(floor)
    assert list(recorder.take()) == [b"a"]
    table.empty()
    assert recorder.take() is None


@pytest.mark.parametrize("changes", [("put", "put", "empty"), ("empty", "put", "empty")])
def test_on_first_is_called_once_between_two_takes(table, new_recorder, changes):
    recorder, calls = new_recorder(), []
    recorder.on_first = lambda: calls.append(None)
    recorder.limit_to(slots_of(b"a"))
    for taken in range(2):
        put(table, b"other")
        assert len(calls) == taken
        for number, change in enumerate(changes):
            put(table, b"{a}%d" % number) if change == "put" else table.empty()
            assert len(calls) == taken + 1
        recorder.take()
