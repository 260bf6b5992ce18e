"""The event loop passes changes to the replicas and to direct sinks, such as the log, without a dispatch."""

from contextlib import closing
from math import inf
from typing import TYPE_CHECKING, Any

import pytest

from tests.net.reactor.test_event_loop import Served
from tests.replication.stream.test_change_sender import MESSAGES_PER_UNIT, Steady
from tests.replication.test_change_dispatcher import Recorder
from tests.resp.exchange import request

if TYPE_CHECKING:
    from tests.cluster.network import Network


class Direct(Recorder):
    is_direct = True


def flushed(store: Any) -> bool:
    """Flush a store's journals as the event loop does. Return True if that needs no dispatch."""
    store.table.change_sender.flush_journals(store.table)
    return not store.table.change_sender.has_left(store.table)


def test_local_changes_reach_the_replicas_and_a_direct_sink(net: Network) -> None:
    cluster, sink = Steady(net), Direct()
    cluster.writer.replication.changes.add(sink)
    first, second = cluster.keys[:2]
    cluster.store.set_deadline(first, cluster.writer.now_ms() + 60_000)
    cluster.store.put(second, b"v")
    before = cluster.sent()
    assert flushed(cluster.store)
    assert (sink.seen, cluster.sent() - before) == ([("changed", "default", [second], [first]), ("turned",)], 2 * MESSAGES_PER_UNIT)
    cluster.assert_same()


@pytest.mark.parametrize(("nodes", "batch_ms"), [(2, 1), (3, 1), (4, 2), (5, 3), (7, 4)])
def test_changes_are_batched_for_longer_after_a_flush_to_many_members(net: Network, nodes: int, batch_ms: int) -> None:
    cluster = Steady(net, nodes, nodes)
    cluster.store.replicas = nodes
    commits = cluster.writer.replication.committer.commits
    commits.lease_until = commits.renew_at = inf  # a renewal leaves through Python
    before = cluster.sent()
    with closing(Served()) as served:
        served.node.keyspace = cluster.writer.keyspace
        served.connect().sendall(request("SET", cluster.keys[0], "v"))
        served.event_loop.serve()
    assert (cluster.sent() - before, served.event_loop.batch_ns) == ((nodes - 1) * MESSAGES_PER_UNIT, batch_ms * 1_000_000)


def test_received_changes_reach_a_direct_sink(net: Network) -> None:
    cluster, sink = Steady(net), Direct()
    replica, key = cluster.reader.store(), cluster.keys[0]
    cluster.reader.replication.changes.add(sink)
    # The first dispatch lets the event loop flush the store.
    assert cluster.send()
    cluster.assert_same()
    net.clock.advance(0)
    sink.seen.clear()
    replica.apply_put(key, b"later", 0, cluster.store.next_stamp())
    assert flushed(replica)
    assert sink.seen == [("received", "default", [key]), ("turned",)]


@pytest.mark.parametrize("cause", ["other sink", "other store", "script", "offline replica", "dispatch", "closed", "no event loop"])
def test_a_direct_sink_gets_nothing_if_a_dispatch_is_needed(net: Network, cause: str) -> None:
    cluster, sink = Steady(net), Direct()
    changes = cluster.writer.replication.changes
    changes.add(sink)
    assert flushed(cluster.store)
    if cause == "other sink":
        changes.add(Recorder())
    elif cause == "other store":
        cluster.writer.keyspace.by_name("db1", create=True).put(cluster.keys[0], b"v")
    elif cause == "script":
        changes.script_suspended = lambda: True
    elif cause == "offline replica":
        cluster.away(cluster.nodes[2])
    elif cause == "dispatch":
        changes.schedule_dispatch()
    elif cause == "closed":
        changes.close()
    sink.seen.clear()
    cluster.store.put(cluster.keys[0], b"v")
    assert not (cluster.told() if cause == "no event loop" else flushed(cluster.store))
    assert (sink.seen, list(cluster.store.dirty)) == ([], [cluster.keys[0]])
