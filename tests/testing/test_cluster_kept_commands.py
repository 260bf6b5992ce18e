"""Value references: a large value that a replica forwards to the primary is not replicated back to it in full."""

import random
from collections import Counter

import pytest

from hypercache.limits import KEPT_VALUE_MIN_BYTES
from hypercache.net.peers import value_references
from hypercache.routing import forwarding
from hypercache.slots import slot_of
from hypercache.testing.cluster.wires import ConnectionEnd
from tests.harness.simulated import SimulatedCluster

ASKED, PRIMARY, THIRD = 1, 2, 3
VALUE = random.Random(1).randbytes(KEPT_VALUE_MIN_BYTES)


class Counted(SimulatedCluster):
    """Three nodes, with a count of the bytes sent between each pair."""

    def __init__(self, monkeypatch):
        super().__init__(3)
        self.written = Counter()
        write = ConnectionEnd.write

        def counting(end, data):
            self.written[end.host.number, end.peer.number] += len(data)
            write(end, data)

        monkeypatch.setattr(ConnectionEnd, "write", counting)
        primaries = self.node(ASKED).sharding.ring.view.primaries
        self.key = next(key for number in range(99) if primaries[slot_of(key := b"{%d}" % number)] == PRIMARY)

    def kept(self, at, peer):
        return self.node(at).cluster_port.link_to(peer).kept

    def copies(self, key):
        """Return a key's value, deadline and stamp, which must be equal on all nodes."""
        records = [self.node(number).keyspace.by_name("default").record(key) for number in (ASKED, PRIMARY, THIRD)]
        (copy,) = {(each.value, each.deadline, each.stamp) for each in records}
        return copy

    def values_sent(self, source, target):
        return self.written[source, target] // len(VALUE)


@pytest.fixture
def cluster(monkeypatch):
    return Counted(monkeypatch)


@pytest.mark.parametrize(
    "words", [b"SET key value", b"SET key value EX 100 GET", b"SETEX key 100 value", b"MSET other 1 key value"]
)
def test_value_is_sent_once_to_each_node(cluster, words):
    named = {b"key": cluster.key, b"other": cluster.key + b"2", b"value": VALUE}
    cluster.ask_and_run(ASKED, *(named.get(word, word) for word in words.split()))
    value, deadline, _ = cluster.copies(cluster.key)
    assert value == VALUE
    assert bool(deadline) == (b"100" in words)
    assert [cluster.values_sent(*way) for way in ((ASKED, PRIMARY), (PRIMARY, THIRD), (PRIMARY, ASKED))] == [1, 1, 0]


def test_the_forwarding_node_stores_the_argument_that_it_has_received(cluster, monkeypatch):
    arguments, parts_of = [], forwarding.request_parts
    monkeypatch.setattr(forwarding, "request_parts", lambda request: arguments.append(request[-1]) or parts_of(request))
    kept, resolved = cluster.kept(ASKED, PRIMARY), []
    value_at = kept.value_at
    kept.value_at = lambda reference: resolved.append(value_at(reference)) or resolved[-1]
    cluster.ask_and_run(ASKED, b"SET", cluster.key, VALUE * 5)
    assert resolved == [VALUE * 5]
    assert resolved[0] is arguments[0]


@pytest.mark.medium
def test_each_value_of_a_command_gets_to_its_key(cluster):
    values = {cluster.key + b"a": VALUE, cluster.key + b"b": VALUE[::-1], cluster.key + b"c": VALUE}
    cluster.ask_and_run(ASKED, b"MSET", *(each for pair in values.items() for each in pair))
    assert {key: cluster.copies(key)[0] for key in values} == values
    assert cluster.values_sent(PRIMARY, ASKED) == 0


@pytest.mark.medium
def test_referenced_value_is_recorded_as_a_base_for_deltas(cluster):
    cluster.ask_and_run(ASKED, b"SET", cluster.key, VALUE)
    feed = cluster.node(PRIMARY).sharding.replication.replicator.feeds[ASKED]
    assert feed.writer.versions.of("default", cluster.key) == cluster.copies(cluster.key)[2]


@pytest.mark.medium
def test_hash_collision_is_not_treated_as_a_reference(cluster, monkeypatch):
    monkeypatch.setattr(value_references, "xxh3_64_intdigest", lambda value: 7)
    cluster.ask_and_run(ASKED, b"SET", cluster.key, b"!")
    cluster.ask_and_run(ASKED, b"APPEND", cluster.key, VALUE)
    assert cluster.copies(cluster.key)[0] == b"!" + VALUE


def test_unresolvable_reference_is_resent_in_full_at_once(cluster):
    kept = cluster.kept(ASKED, PRIMARY)
    kept.value_at = lambda reference: None
    cluster.send(ASKED, b"SET", cluster.key, VALUE)
    cluster.run(0.15)
    assert cluster.copies(cluster.key)[0] == VALUE
    assert cluster.values_sent(PRIMARY, ASKED) == 1


@pytest.mark.medium
def test_commands_whose_value_was_not_stored_are_released(cluster):
    cluster.ask_and_run(ASKED, b"SET", cluster.key, VALUE, b"XX")
    assert not cluster.kept(ASKED, PRIMARY)._sent
    assert not cluster.kept(PRIMARY, ASKED)._received


def test_values_over_the_limit_are_replicated_in_full(cluster, monkeypatch):
    monkeypatch.setattr(value_references, "KEPT_COMMANDS_MAX_BYTES", 3 * len(VALUE))
    values = {cluster.key + b"%d" % number: VALUE + b"%d" % number for number in range(4)}
    clients = [cluster.client(ASKED) for _ in values]
    for client, (key, value) in zip(clients, values.items(), strict=True):
        client.send(b"SET", key, value)
    cluster.run(1.0)
    assert {key: cluster.copies(key)[0] for key in values} == values
    assert cluster.values_sent(PRIMARY, ASKED) == 2


@pytest.mark.parametrize("reference", [b"", bytes(12), b"\xff" * 12, bytes(13)])
def test_invalid_reference_resolves_to_none(cluster, reference):
    assert cluster.kept(ASKED, PRIMARY).value_at(reference) is None
