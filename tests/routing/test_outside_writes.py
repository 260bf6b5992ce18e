"""ReplicateData from outside the cluster takes the path of a client's write."""

from unittest.mock import Mock

import pytest

from hypercache.changes.apply import FULL, NO_STORE, NOT_A_MEMBER, REFUSED, RETRY_LATER
from hypercache.routing.outside import handler
from hypercache.wire import Operation, tracing
from hypercache.wire.messages import DONE, ReplicateData
from tests.harness.simulated import SimulatedCluster
from tests.routing.outside import change, copies, send, stamp_at, write


@pytest.fixture
def cluster():
    return SimulatedCluster(3)


@pytest.mark.parametrize("is_stamped", [False, True])
def test_a_node_without_the_slot_passes_the_write_on_and_keeps_nothing(is_stamped):
    cluster = SimulatedCluster(3, "replication.replicas=1")
    key = cluster.key_of(2)
    assert write(cluster, 1, change(key, b"v"), is_stamped and stamp_at(cluster, 1)) == DONE
    assert copies(cluster, key) == [None, b"v", None]


@pytest.mark.parametrize("is_stamped", [False, True])
@pytest.mark.parametrize("through", ["primary", "replica", "proxy"])
@pytest.mark.parametrize("level", ["quorum", "async"])
def test_success_waits_for_a_slow_replica(level, through, is_stamped):
    cluster = SimulatedCluster(3, level=level)
    key = cluster.key_of(1)
    number = cluster.add_proxy() if through == "proxy" else {"primary": 1, "replica": 2}[through]
    cluster.run(1.0)
    cluster.slow_down(0.2, [1], [3])
    assert write(cluster, number, change(key, b"v"), is_stamped and stamp_at(cluster, 1)) == DONE
    assert copies(cluster, key) == [b"v"] * 3
    assert ("cmdstat_wait" in str(cluster.ask(number, "INFO", "commandstats"))) == (level == "async")


def test_success_does_not_wait_for_a_replica_that_is_down(cluster):
    key = cluster.key_of(1)
    cluster.kill(3)
    cluster.wait(lambda: not cluster.state.members[3].is_alive)
    cluster.run(0.5)
    responses = send(cluster, 2, change(key, b"v"))
    cluster.run(0.1)
    assert responses == [DONE]


@pytest.mark.parametrize("primary", [2, 3])
def test_a_node_that_is_cut_off_answers_retry_later(cluster, primary):
    key = cluster.key_of(primary)
    cluster.partition([3], [1, 2])
    assert [write(cluster, 3, change(key, b"v")) for _ in range(2)] == [RETRY_LATER] * 2


@pytest.mark.parametrize("level", ["quorum", "raft"])
def test_stores_of_other_levels_take_plain_writes(cluster, level):
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "safe", "LEVEL", level) == b"OK"
    cluster.run(2.0)
    for number in (1, 2, 3):
        assert write(cluster, number, change(b"k", b"%d" % number, "safe")) == DONE
        assert cluster.client(1, "safe").ask("GET", "k") == b"%d" % number


def test_a_raft_store_refuses_a_stamp(cluster):
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "safe", "LEVEL", "raft") == b"OK"
    assert write(cluster, 2, change(b"k", b"v", "safe"), stamp_at(cluster, 1)) == REFUSED
    assert cluster.client(1, "safe").ask("GET", "k") is None


@pytest.mark.parametrize("store", ["db1", "sessions"])
def test_a_store_is_created_at_its_first_write(cluster, store):
    responses = [send(cluster, number, change(b"%d" % number, b"v", store)) for number in (1, 2, 3)]
    cluster.wait(lambda: all(responses))
    assert responses == [[DONE]] * 3
    assert cluster.client(1, store).ask("MGET", 1, 2, 3) == [b"v"] * 3


@pytest.mark.parametrize("store", ["1", "no such name"])
def test_an_invalid_store_name_writes_to_no_other_store(cluster, store):
    assert write(cluster, 1, change(b"k", b"v", store)) == NO_STORE
    assert [cluster.client(1, db).ask("GET", "k") for db in (0, 1)] == [None, None]


@pytest.mark.parametrize("operation", [Operation.APPLY, Operation.SET_TYPED, 99])
@pytest.mark.parametrize("is_stamped", [False, True])
def test_the_operations_of_members_are_refused(cluster, operation, is_stamped):
    message = ReplicateData(operation, 0, "", b"k", b"*1\r\n$7\r\nFLUSHDB\r\n")
    assert write(cluster, 1, message, is_stamped and stamp_at(cluster, 1)) == REFUSED


@pytest.mark.parametrize("is_stamped", [False, True])
def test_a_full_primary_refuses_a_set_and_takes_a_deletion(is_stamped):
    cluster = SimulatedCluster(1, "memory.policy=noeviction")
    assert write(cluster, 1, change(b"k", b"v")) == DONE
    cluster.node(1).keyspace.maxmemory = 1
    assert write(cluster, 1, change(b"l", b"v"), is_stamped and stamp_at(cluster, 1)) == FULL
    assert write(cluster, 1, change(b"k", None), is_stamped and stamp_at(cluster, 1)) == DONE
    assert copies(cluster, b"k") == copies(cluster, b"l") == [None]


@pytest.mark.parametrize("is_stamped", [False, True])
def test_a_read_only_store_refuses(is_stamped):
    cluster = SimulatedCluster(1)
    cluster.node(1).keyspace.refuse_writes(lambda name: "READONLY this store is a copy")
    assert write(cluster, 1, change(b"k", b"v"), is_stamped and stamp_at(cluster, 1)) == NOT_A_MEMBER
    assert copies(cluster, b"k") == [None]


@pytest.mark.parametrize("is_stamped", [False, True])
def test_writes_publish_keyspace_events(is_stamped):
    cluster = SimulatedCluster(1, "resp.notify_keyspace_events=KA")
    events = cluster.client(1).send("SUBSCRIBE", "__keyspace@0__:k")
    expire, persist = (ReplicateData(Operation.EXPIRE, ttl, "", b"k", b"") for ttl in (10**10, 0))
    for count, message in enumerate((change(b"k", b"v"), expire, persist, change(b"k", None)), 1):
        assert write(cluster, 1, message, is_stamped and stamp_at(cluster, count)) == DONE
    cluster.run(0.1)
    assert [each[2] for each in events[1:]] == [b"set", b"expire", b"persist", b"del"]


def test_a_trace_continues_in_the_command():
    cluster = SimulatedCluster(1)
    tracer = cluster.node(1).env.tracer
    trace, tracer.execute = tracer.root(), Mock(wraps=tracer.execute)
    assert write(cluster, 1, change(b"k", b"v"), trace=trace) == DONE
    assert tracing.trace_id(tracer.execute.call_args.args[0]) == tracing.trace_id(trace)


def test_a_link_is_not_read_while_too_many_bytes_wait(cluster, monkeypatch):
    monkeypatch.setattr(handler, "OUTSIDE_QUEUED_MAX_BYTES", 150)
    link = Mock(member=False)
    responses = [send(cluster, 1, change(b"k", bytes(100)), link=link) for _ in range(2)]
    cluster.wait(lambda: all(responses))
    assert responses == [[DONE]] * 2
    assert [name for name, *_ in link.method_calls] == ["pause_reading", "resume_reading"]


def test_each_write_of_a_pipeline_gets_its_own_response():
    cluster = SimulatedCluster(1)
    trace = cluster.node(1).env.tracer.root()
    stamps = [0, stamp_at(cluster, 10**9), 0, 0, stamp_at(cluster, 10**9)]
    responses = [
        send(cluster, 1, change(b"k", b"%d" % index), stamp, trace=trace if index % 2 else None)
        for index, stamp in enumerate(stamps)
    ]
    cluster.wait(lambda: all(responses))
    assert responses == [[RETRY_LATER if stamp else DONE] for stamp in stamps]
    assert copies(cluster, b"k") == [b"3"]


def test_no_connection_remains_after_the_response(cluster):
    assert write(cluster, 1, change(b"k", b"v")) == DONE
    cluster.run(0.1)
    assert not cluster.node(1).clients.connections()
