"""Replication between two nodes, including link failures."""

from functools import partial
from typing import TYPE_CHECKING

import msgspec
import pytest

from hypercache.replication.sync._limits import ANTI_ENTROPY_MESSAGE_BYTES
from hypercache.wire.messages import StreamReset
from tests.cluster.nodes import GivenRing

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.cluster.network import Network
    from tests.cluster.nodes import Replica


LONG = b"v" * ANTI_ENTROPY_MESSAGE_BYTES
"""Too large for a batched message."""


@pytest.fixture
def pair(net: Network) -> tuple[Replica, Replica]:
    one = net.replica(1)
    two = net.replica(2, join=(one,))
    net.until(lambda: one.linked() and two.linked())
    net.run(0.2)
    return one, two


def wait_in_sync(net: Network, *nodes: Replica, seconds: float = 10.0) -> None:
    def same() -> bool:
        return all(node.is_in_sync() for node in nodes) and len({tuple(sorted(node.contents().items())) for node in nodes}) == 1

    net.until(same, seconds)


@pytest.mark.parametrize("writer", [0, 1])
def test_a_key_set_on_either_node_is_on_the_other(net: Network, pair: tuple[Replica, Replica], writer: int) -> None:
    source, target = pair[writer], pair[1 - writer]
    source.store().put(b"k", b"v")
    net.run(0.05)
    assert target.store().get(b"k") == b"v"
    assert target.store().record(b"k") == source.store().record(b"k")


@pytest.mark.parametrize("writer", [0, 1])
def test_expire_persist_delete_and_flush_replicate_both_ways(net: Network, pair: tuple[Replica, Replica], writer: int) -> None:
    source, target = pair[writer], pair[1 - writer]
    store = source.store()
    deadline = store.now_ms + 60_000
    store.put(b"born mortal", b"v", deadline)
    store.put(b"made mortal", b"v")
    store.put(b"gone", b"v")
    net.run(0.05)
    assert target.store().deadline(b"born mortal") == deadline
    source.store().set_deadline(b"made mortal", deadline)
    source.store().set_deadline(b"born mortal", 0)
    source.store().delete(b"gone")
    net.run(0.05)
    assert target.contents() == {b"made mortal": (b"v", deadline), b"born mortal": (b"v", 0)}
    source.store().flush()
    source.store().put(b"after", b"v")
    net.run(0.05)
    assert target.contents() == {b"after": (b"v", 0)} == source.contents()


def test_named_store_is_created_at_the_peer(net: Network, pair: tuple[Replica, Replica]) -> None:
    pair[0].store("db3").put(b"k", b"v")
    net.run(0.05)
    assert pair[1].contents("db3") == {b"k": (b"v", 0)}
    assert pair[1].contents() == {}


def test_replicated_writes_are_not_echoed(net: Network, pair: tuple[Replica, Replica]) -> None:
    one, two = pair
    sent = two.metrics.meter(0x20).sent
    for number in range(100):
        one.store().put(b"%d" % number, b"v")
    wait_in_sync(net, one, two)
    assert two.metrics.meter(0x20).sent == sent


def test_deadline_change_is_sent_without_the_value(net: Network, pair: tuple[Replica, Replica]) -> None:
    one, two = pair
    one.store().put(b"k", b"x" * 100_000)
    net.run(0.1)
    link = one.membership.links()[0]
    before = link.transport.written
    one.store().set_deadline(b"k", one.now_ms() + 9_000)
    net.run(0.1)
    assert two.store().deadline(b"k") == one.store().deadline(b"k")
    assert link.transport.written - before < 1000


def one_holder(net: Network) -> tuple[Replica, Replica, Callable[[], None]]:
    """Return a node with all slots, one without any, and a function that begins the plan that gives the latter a copy."""
    ring = GivenRing(2)
    one = net.replica(1, ring=ring)
    two = net.replica(2, join=(one,), ring=ring)
    net.until(lambda: one.linked() and two.linked())
    ring.become([one])
    return one, two, partial(ring.become, [one], live=[one, two], pending=[one, two])


def test_joining_node_gets_existing_data(net: Network) -> None:
    one, two, begin_plan = one_holder(net)
    for number in range(3000):
        one.store().put(b"key%d" % number, b"v%d" % number, one.now_ms() + 100_000 if number % 2 else 0)
    net.run(0.01)
    begin_plan()
    wait_in_sync(net, one, two)
    assert len(two.contents()) == 3000


@pytest.mark.parametrize(("value", "count", "streams"), [(b"v", 3000, 0), (LONG, 300, 1)])
def test_new_writes_overtake_backfill_and_large_values_use_a_stream(net: Network, value: bytes, count: int, streams: int) -> None:
    one, two, begin_plan = one_holder(net)
    for number in range(count):
        one.store().put(b"%d" % number, value)
    net.run(0.01)
    begin_plan()
    net.until(lambda: len(two.store()) > count // 30)
    (link,) = one.membership.links()
    assert len(link.streams) == streams
    one.store().put(b"new", b"v")
    net.until(lambda: two.store().get(b"new") == b"v")
    assert len(two.store()) < count * 0.97
    net.until(lambda: len(two.store()) == count + 1, 60)
    net.run(0.1)
    assert [len(each.streams) for each in (*one.membership.links(), *two.membership.links())] == [0, 0]


def test_backfill_is_sent_inline_if_the_peer_refuses_streams(net: Network) -> None:
    one, two, begin_plan = one_holder(net)
    one.store().put(b"k", LONG)
    net.run(0.01)
    begin_plan()
    two.peers.settings = msgspec.structs.replace(two.peers.settings, streams_max=0)
    net.until(lambda: two.store().get(b"k") == LONG, 60)
    wait_in_sync(net, one, two)


def test_backfill_continues_inline_if_the_peer_resets_its_stream(net: Network) -> None:
    one, two, begin_plan = one_holder(net)
    for number in range(100):
        one.store().put(b"%d" % number, LONG)
    net.run(0.01)
    begin_plan()
    net.until(lambda: len(two.store()) > 10)
    assert [len(link.streams) for link in one.membership.links()] == [1]
    (link,) = two.membership.links()
    for stream_id in (1, 2):
        link.send(StreamReset(stream_id, 1, "no"))
    net.until(lambda: len(two.store()) == 100, 60)
    wait_in_sync(net, one, two)


def test_missed_writes_sync_both_ways_after_a_reconnect(net: Network, pair: tuple[Replica, Replica]) -> None:
    one, two = pair
    for key in (b"a", b"b", b"c"):
        one.store().put(key, b"old")
    wait_in_sync(net, one, two)
    net.cut(one, two)
    net.reset(one, two)
    net.run(1)
    assert not one.linked()
    one.store().delete(b"a")
    two.store().put(b"b", b"new")
    one.store().set_deadline(b"c", one.now_ms() + 50_000)
    net.run(9)
    net.heal()
    wait_in_sync(net, one, two, seconds=10)
    assert one.contents().keys() == {b"b", b"c"}
    assert one.store().get(b"b") == b"new"
    assert one.store().deadline(b"c") is not None


def test_a_flush_that_a_peer_missed_empties_it_when_it_is_back(net: Network, pair: tuple[Replica, Replica]) -> None:
    one, two = pair
    one.store().put(b"old", b"v")
    wait_in_sync(net, one, two)
    net.cut(one, two)
    net.reset(one, two)
    net.run(0.5)
    one.store().flush()
    one.store().put(b"new", b"v")
    net.run(0.05)
    two.store().put(b"theirs", b"v")
    net.heal()
    wait_in_sync(net, one, two)
    assert one.contents().keys() == {b"new", b"theirs"}


def test_a_half_open_connection_is_cut_and_replaced(net: Network, pair: tuple[Replica, Replica]) -> None:
    one, two = pair
    net.cut(one, two)
    one.store().put(b"k", b"v")
    net.run(10)
    assert not one.linked()
    assert not two.linked()
    net.heal()
    wait_in_sync(net, one, two, seconds=10)
    assert two.store().get(b"k") == b"v"


def test_node_restarted_at_another_address_is_relinked(net: Network, pair: tuple[Replica, Replica]) -> None:
    one, two = pair
    two.kill()
    moved = net.replica(2, join=(one,), host="10.0.7.7")
    net.until(lambda: moved.linked() and one.linked())
    assert [member.address for member in one.membership.members] == [moved.address]
    net.reset(one, moved)
    net.until(lambda: moved.linked() and one.linked())
    assert len(one.membership.members) == 1


def test_single_node_tracks_no_changes(net: Network) -> None:
    one = net.replica(1)
    one.store().put(b"k", b"v")
    one.store().delete(b"k")
    assert one.store().dirty is None
    assert not one.store().tombstone(b"k")


def test_flush_waits_for_recent_writes(net: Network, pair: tuple[Replica, Replica]) -> None:
    one, two = pair
    one.store().put(b"k", b"v")
    fired: list[bool] = []
    one.replicator.flush().addCallback(lambda _: fired.append(two.store().get(b"k") == b"v"))
    assert not fired
    net.run(0.1)
    assert fired == [True]


def test_flush_of_a_lone_node_fires_at_once(net: Network) -> None:
    fired: list[object] = []
    net.replica(1).replicator.flush().addCallback(fired.append)
    assert fired


def test_a_node_that_stops_says_goodbye_and_is_dialled_when_it_is_back(net: Network, pair: tuple[Replica, Replica]) -> None:
    one, two = pair
    one.membership.stop()
    one.port._heartbeats.stop()
    net.run(0.1)
    assert not two.linked()
    assert two.metrics.meter(0x05).received == 1
    one.kill()
    again = net.replica(1)
    net.until(lambda: two.linked() and again.linked())


def test_replication_to_a_full_peer_backs_off_until_memory_is_free(net: Network) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,))
    net.until(lambda: one.linked() and two.linked())
    # A store allocates its fixed overhead with its first key.
    one.store().put(b"0", b"v")
    wait_in_sync(net, one, two)
    two.keyspace.maxmemory = two.keyspace.used_bytes() + 150_000
    for number in range(50):
        one.store().put(b"%d" % number, b"x" * 10_000)
        net.run(0.01)
    net.run(3)
    count = len(two.contents())
    assert 0 < count < 50
    sent = one.metrics.meter(0x20).sent
    net.run(10)
    assert one.metrics.meter(0x20).sent - sent < 50 * 10
    # Deletes are always accepted, because they free memory.
    for number in range(40):
        one.store().delete(b"%d" % number)
    wait_in_sync(net, one, two, seconds=12)
    assert len(two.contents()) == 10


def test_stamps_far_ahead_move_the_clock_in_a_write_but_not_in_hello(net: Network) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,), ahead=90.0)
    net.until(lambda: one.linked() and two.linked())
    assert one.store().next_stamp() >> 80 < one.now_ms() + 1000
    two.store().put(b"k", b"v")
    net.until(lambda: one.store().get(b"k") == b"v")
    one.store().put(b"k", b"later")
    net.until(lambda: two.store().get(b"k") == b"later")


def test_later_stamps_exceed_the_clock_in_hello(net: Network) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,), ahead=30.0)
    net.until(lambda: one.linked() and two.linked())
    assert one.store().next_stamp() >> 80 >= two.now_ms() - 1000


def test_stamps_of_a_store_defined_after_linking_exceed_the_clock_in_hello(net: Network) -> None:
    one = net.replica(1)
    one.keyspace.begin_loading(None)
    undefined = one.keyspace.fill("books")
    one.keyspace.end_loading()
    two = net.replica(2, join=(one,), ahead=30.0)
    net.until(lambda: one.linked() and two.linked())
    assert undefined is not None
    assert undefined.next_stamp() >> 80 >= two.now_ms() - 1000


def test_value_above_the_peer_frame_limit_is_fragmented(net: Network) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,), max_frame=10_000)
    net.until(lambda: one.linked() and two.linked())
    one.store().put(b"k", b"small")
    net.run(0.1)
    one.store().put(b"k", b"x" * 20_000)
    one.store().put(b"other", b"v")
    net.run(1)
    assert two.contents() == {b"k": (b"x" * 20_000, 0), b"other": (b"v", 0)}
    assert [feed.oversized for feed in one.replicator.feeds.values()] == [0]
