"""Trace propagation to replicas: a traced command's changes carry a child of its trace."""

from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.changes.traced_keys import TracedKeys
from hypercache.changes.units import PART
from hypercache.wire import Capability, Extension, Operation
from hypercache.wire.messages import ReplicateData
from hypercache.wire.tracing import parent_span_id, span_id, trace_id
from tests.changes.pipes import NOW_MS
from tests.cluster.network import Network
from tests.cluster.nodes import Replica
from tests.cluster.test_base_peers import join
from tests.net.tracing.recording import TRACE_ID, TRACEPARENT, RecordingTracer
from tests.replication.stream.feeds import SMALL_FRAME, Source
from tests.resp.exchange import EngineClient, request

if TYPE_CHECKING:
    from hypercache.wire.extension import Trace


def trace_node(node: Replica) -> RecordingTracer:
    """Enable tracing of a node's outgoing and incoming messages."""
    tracer = RecordingTracer(node_id=node.identity.node_id, seed=node.number)
    node.replicator.tracer, tracer.changed = tracer, node.replicator.traced
    # A joining node already replicates; a founder starts when its first member joins.
    tracer.replicates = node.store().dirty is not None
    node.peers.tracer = tracer
    return tracer


def compiled_event_loop(node: Replica, tracer: RecordingTracer) -> EngineClient:
    client = EngineClient()
    client.keyspace = client.server.keyspace = node.keyspace
    client.server.process.tracer = tracer
    client.now_ms = node.now_ms()
    client.connect()
    return client


def run(node: Replica, client: EngineClient, *args: str | int) -> bytes:
    client.now_ms = node.now_ms()
    reply = client.run(*args)
    node.replicator.poke()
    return reply


def traced_changes(tracer: RecordingTracer) -> list[Any]:
    return [span for span in tracer.spans if span.name == "ReplicateData"]


class TracedReplicas:
    """Two or three nodes with tracing enabled."""

    def __init__(self, net: Network, count: int) -> None:
        self.net = net
        first = net.replica(1)
        self.nodes = [first, *(net.replica(number, join=(first,)) for number in range(2, count + 1))]
        self.tracers = [trace_node(node) for node in self.nodes]
        net.until(lambda: all(len(node.linked()) == count - 1 for node in self.nodes))
        net.run(0.3)
        self.client = compiled_event_loop(self.nodes[0], self.tracers[0])

    def run(self, *args: str | int, traced: bool = False) -> None:
        if traced:
            assert run(self.nodes[0], self.client, "HYPERCACHE.TRACE", TRACEPARENT) == b"+OK\r\n"
        assert not run(self.nodes[0], self.client, *args).startswith(b"-")
        self.net.run(0.1)


def test_a_traced_write_is_seen_on_every_replica_as_the_commands_child(net: Network) -> None:
    cluster = TracedReplicas(net, 3)
    cluster.run("SET", "k", "v", traced=True)
    (command,) = cluster.tracers[0].spans
    changes = [traced_changes(tracer) for tracer in cluster.tracers[1:]]
    assert [len(each) for each in changes] == [1, 1]
    for node, tracer, (span,) in zip(cluster.nodes[1:], cluster.tracers[1:], changes, strict=True):
        assert trace_id(span.trace).hex() == trace_id(command.trace).hex() == TRACE_ID
        assert parent_span_id(span.trace) == span_id(command.trace)
        assert span.trace.parent_id == command.trace.request_id
        assert span.trace.path == (cluster.nodes[0].identity.node_id,)
        assert span.attributes["hypercache.peer"] == str(cluster.nodes[0].identity.node_id)
        assert node.store().get(b"k") == b"v"
        tracer.admit(span.trace)
    assert len({span.trace.request_id for (span,) in changes}) == 2


def test_untraced_changes_carry_nothing_and_a_trace_is_used_once(net: Network) -> None:
    cluster = TracedReplicas(net, 2)
    cluster.run("SET", "k", "1")
    cluster.run("SET", "k", "2", traced=True)
    cluster.run("SET", "k", "3")
    cluster.run("GET", "k", traced=True)
    cluster.run("SET", "k", "4")
    assert cluster.nodes[1].store().get(b"k") == b"4"
    assert len(traced_changes(cluster.tracers[1])) == 1


def test_expiry_deletion_and_multi_key_changes_are_traced(net: Network) -> None:
    cluster = TracedReplicas(net, 2)
    cluster.run("MSET", "a", 1, "b", 2, traced=True)
    cluster.run("EXPIRE", "a", 100, traced=True)
    cluster.run("DEL", "a", "b", "none", traced=True)
    spans = traced_changes(cluster.tracers[1])
    assert len(spans) == 2 + 1 + 2
    assert {trace_id(span.trace).hex() for span in spans} == {TRACE_ID}
    assert cluster.nodes[1].contents() == {}


def test_a_traced_command_that_changes_nothing_leaves_no_trace_for_a_later_change(net: Network) -> None:
    cluster = TracedReplicas(net, 2)
    cluster.run("SET", "k", "v")
    refused = request("HYPERCACHE.TRACE", TRACEPARENT) + request("SET", "k", "w", "NX")
    assert cluster.client.raw(request("SET", "other", "v") + refused) == b"+OK\r\n+OK\r\n$-1\r\n"
    cluster.nodes[0].replicator.poke()
    net.run(0.1)
    cluster.run("SET", "k", "x")
    assert traced_changes(cluster.tracers[1]) == []
    assert cluster.tracers[0].changed.traces == {}


def test_same_key_in_another_store_is_not_traced(net: Network) -> None:
    cluster = TracedReplicas(net, 2)
    cluster.run("SELECT", 2)
    cluster.run("SET", "k", "v")
    refused = request("HYPERCACHE.TRACE", TRACEPARENT) + request("SET", "k", "w", "NX")
    cluster.client.raw(request("SELECT", 0) + request("SET", "k", "v") + request("SELECT", 2) + refused)
    cluster.nodes[0].replicator.poke()
    net.run(0.1)
    cluster.run("SET", "k", "x")
    assert traced_changes(cluster.tracers[1]) == []
    cluster.run("SET", "k", "y", traced=True)
    assert len(traced_changes(cluster.tracers[1])) == 1
    assert cluster.nodes[1].contents("db2") == {b"k": (b"y", 0)}


def test_change_from_a_member_is_not_propagated(net: Network) -> None:
    cluster = TracedReplicas(net, 2)
    sent = cluster.nodes[1].metrics.meter(ReplicateData.TYPE).sent
    cluster.run("SET", "k", "v", traced=True)
    assert cluster.nodes[1].metrics.meter(ReplicateData.TYPE).sent == sent
    assert cluster.tracers[1].changed.traces == {}
    assert traced_changes(cluster.tracers[0]) == []


def test_a_base_peer_gets_its_change_without_a_trace(net: Network) -> None:
    node = net.replica(1)
    tracer = trace_node(node)
    peer = join(net, node)
    client = compiled_event_loop(node, tracer)
    run(node, client, "HYPERCACHE.TRACE", TRACEPARENT)
    run(node, client, "SET", "k", "w")
    net.run(0.2)
    assert [(message.key, message.value) for message in peer.of(ReplicateData)] == [(b"k", b"w")]
    assert [span.name for span in tracer.spans] == ["set"]
    assert tracer.changed.traces == {}


def test_peer_without_the_tracing_capability_gets_no_trace(net: Network) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,))
    two.membership.facts = msgspec.structs.replace(
        two.membership.facts, capabilities=two.membership.facts.capabilities & ~Capability.TRACING
    )
    tracers = [trace_node(one), trace_node(two)]
    net.until(lambda: one.linked() and two.linked())
    net.run(0.3)
    client = compiled_event_loop(one, tracers[0])
    run(one, client, "HYPERCACHE.TRACE", TRACEPARENT)
    run(one, client, "SET", "k", "v")
    net.run(0.2)
    assert two.store().get(b"k") == b"v"
    assert (len(tracers[0].spans), tracers[1].spans) == (1, [])


def test_trace_at_the_hop_limit_is_dropped_and_the_change_replicates(net: Network) -> None:
    cluster = TracedReplicas(net, 2)
    node, tracer = cluster.nodes[0], cluster.tracers[0]
    node.store().put(b"k", b"v")
    tracer.changed.add("default", b"k", some_trace(16))
    net.run(0.1)
    assert cluster.nodes[1].store().get(b"k") == b"v"
    assert traced_changes(cluster.tracers[1]) == []


# Feed only


def parts_of(source: Source) -> list[tuple[int, bytes, Extension]]:
    return [(each.message.operation & ~PART, each.message.key, each.extension) for each in source.events()]


def some_trace(hops: int = 1) -> Trace:
    trace = RecordingTracer(node_id=1000, seed=99).root()
    for node in range(hops):
        trace = RecordingTracer(node_id=node, seed=node).child(trace)
    return trace


def test_each_kind_of_change_can_carry_a_trace_beside_its_stamp() -> None:
    source, trace = Source(SMALL_FRAME), some_trace()
    source.store.put(b"set", b"v")
    source.feed.traced("default", b"set", trace)
    ((operation, _, extension),) = parts_of(source)
    record = source.store.record(b"set")
    assert record is not None
    assert (operation, extension) == (Operation.SET, Extension(1, stamp=record.stamp, trace=trace))
    source.store.set_deadline(b"set", NOW_MS + 1000)
    source.feed.traced("default", b"set", trace)
    ((operation, _, extension),) = parts_of(source)
    assert (operation, extension.trace) == (Operation.EXPIRE, trace)
    assert extension.more is not None
    assert extension.more.follows == record.stamp
    source.store.delete(b"set")
    source.feed.traced("default", b"set", trace)
    ((operation, _, extension),) = parts_of(source)
    assert (operation, extension.trace) == (Operation.DELETE, trace)


def test_flush_discards_the_stores_traces() -> None:
    source = Source(SMALL_FRAME)
    source.store.put(b"k", b"v")
    source.feed.traced("default", b"k", some_trace())
    source.store.flush()
    source.store.put(b"k", b"w")
    assert [extension.trace for _, _, extension in parts_of(source)] == [None, None]


def test_trace_is_omitted_if_the_record_only_fits_without_it() -> None:
    trace = some_trace(16)
    body = b"v" * 3900
    roomy, tight = Source(4200), Source(4100)
    for source in (roomy, tight):
        source.store.put(b"k", body)
        source.feed.traced("default", b"k", trace)
    ((_, _, extension),) = parts_of(roomy)
    assert extension.trace == trace
    ((operation, _, extension),) = parts_of(tight)
    assert (operation, extension.trace) == (Operation.SET, None)
    assert tight.feed.oversized == 0


def test_traced_keys_are_bounded_and_the_oldest_goes_first() -> None:
    keys, trace = TracedKeys(3), some_trace()
    for key in (b"a", b"b", b"c", b"a", b"d"):
        keys.add("s", key, trace)
    assert [key for _, key in keys.traces] == [b"c", b"a", b"d"]
    keys.add("t", b"e", trace)
    keys.forget_store("s")
    assert list(keys.pop_all()) == [("t", b"e")]
    assert keys.traces == {}
