"""A replica gets each kind of data or is refused, unless the operator has excluded that kind."""

import pytest
from msgspec.structs import replace

from hypercache.config.data_kinds import KINDS
from hypercache.external_replicas import replica as replica_module
from hypercache.external_replicas.outbound.subscriber import Subscriber
from tests.external_replicas.simulated import FAR, SimulatedReplica, following, report
from tests.search.nodes import simulated

pytestmark = pytest.mark.few_slots

LARGE = "x" * 3_000_000
INDEX = ("FT.CREATE", "idx", "SCHEMA", "t", "TEXT")
CREATED = [each.encode() for each in INDEX]
LIBRARY = "#!lua name=jumps\nredis.register_function('f', function() goto done ::done:: end)"
# The kind, the store, and the command that writes it.
CASES = {
    "document": ("json", None, ("JSON.SET", "k", "$", "[1]")),
    "Bloom filter": ("filters", None, ("BF.ADD", "k", "a")),
    "large cuckoo filter": ("filters", None, ("CF.RESERVE", "k", 3_000_000)),
    "index": ("indexes", None, INDEX),
    "field TTL": ("field-ttls", None, ("HSETEX", "k", "PXAT", FAR, "FIELDS", 1, "f", "v")),
    "field TTL of a large hash": ("field-ttls", None, ("HSETEX", "k", "PXAT", FAR, "FIELDS", 1, "f", LARGE)),
    "tag": ("tags", None, ("SET", "k", "v", "TAGS", 1, "t")),
    "tag of a large string": ("tags", None, ("SET", "k", LARGE, "TAGS", 1, "t")),
    "added tag": ("tags", None, ("HYPERCACHE.TAG", "ADD", "plain", "t")),
    "library": ("functions", None, ("FUNCTION", "LOAD", LIBRARY)),
    "named store": ("stores", "named", ("SET", "k", "v")),
    "raft store": ("stores", "logged", ("SET", "k", "v")),
    "index of a named store": ("stores", "named", INDEX),
}


def started(*settings):
    cluster = simulated(1, *settings)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "named") == b"OK"
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "logged", "LEVEL", "raft") == b"OK"
    assert cluster.ask(1, "SET", "plain", "v") == b"OK"
    return cluster


def write(cluster, store, command):
    assert not isinstance(reply := cluster.client(1, store).ask(*command), Exception), reply


def refusal_of(cluster, replica):
    cluster.wait(lambda: replica.refusal)
    assert replica.refusal.startswith(b"NOMASTERLINK the replica would lack ")
    assert len(replica.refusal) < 250
    return replica.refusal.decode()


@pytest.mark.parametrize("is_streamed", [False, True], ids=["full copy", "stream"])
@pytest.mark.parametrize("case", CASES)
def test_replica_that_would_lack_data_is_refused_and_keeps_its_own(case, is_streamed):
    (kind, store, command), cluster = CASES[case], started()
    replica = following(cluster, version="") if is_streamed else None
    write(cluster, store, command)
    replica = replica or SimulatedReplica(cluster, version="")
    assert f"add {kind} to resp.replica_" in refusal_of(cluster, replica)
    assert (replica.full_copies, list(replica.contents())) == ((1, [b"plain"]) if is_streamed else (0, []))
    assert (report(cluster).state, report(cluster).lag) == ("refused", -1)


@pytest.mark.parametrize("case", CASES)
def test_replica_goes_without_the_kind_that_is_excluded(case):
    kind, store, command = CASES[case]
    cluster = started(f"resp.replica_exclude={kind}")
    write(cluster, store, command)
    replica = following(cluster, version="")
    cluster.wait(lambda: report(cluster).lag == 0)
    assert (replica.get(b"plain"), replica.refusal, replica.libraries, replica.commands) == (b"v", b"", {}, [])


@pytest.mark.parametrize("store", ["named", "logged"])
def test_replica_follows_once_the_store_without_a_number_is_dropped(store):
    cluster = started()
    write(cluster, store, ("SET", "k", "v"))
    refusal_of(cluster, replica := SimulatedReplica(cluster))
    write(cluster, None, ("HYPERCACHE.STORE", "DROP", store))
    cluster.wait(lambda: replica.is_online)


def test_other_exclusions_do_not_cover_a_kind():
    cluster = started(f"resp.replica_exclude={','.join(each for each in KINDS if each != 'json')}")
    write(cluster, *CASES["document"][1:])
    assert "JSON documents, such as 'k'" in refusal_of(cluster, SimulatedReplica(cluster))


def test_refusal_after_the_start_of_a_full_copy_is_the_reply_to_the_next_attempt(monkeypatch):
    monkeypatch.setattr(replica_module, "_WITHHELD_MAX_BYTES", 0)
    cluster = started()
    write(cluster, *CASES["document"][1:])
    replica = SimulatedReplica(cluster)
    assert "JSON documents" in refusal_of(cluster, replica)
    assert cluster.ask(1, "DEL", "k") == 1
    cluster.wait(lambda: replica.is_online)
    assert (replica.full_copies, report(cluster).state) == (1, "online")


@pytest.mark.medium
def test_keys_that_only_another_node_has_are_noticed():
    cluster = simulated(2, "replication.replicas=1")
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "named", "REPLICAS", 1) == b"OK"
    replica = following(cluster)
    write(cluster, "named", ("SET", cluster.key_of(2), "v"))
    assert "without a database number, such as 'named'" in refusal_of(cluster, replica)


def test_keys_that_a_feed_of_the_previous_release_leaves_out_refuse_the_replica(monkeypatch):
    take = Subscriber._take
    monkeypatch.setattr(Subscriber, "_take", lambda self, node, member, page: take(self, node, member, replace(page, left_out=1)))
    cluster = started()
    assert "finish the upgrade" in refusal_of(cluster, SimulatedReplica(cluster))


def test_index_definitions_follow_as_commands_and_return_after_any_flush():
    def sent():
        cluster.wait(lambda: report(cluster).lag == 0)
        commands, replica.commands = replica.commands, []
        return [each for each in commands if each[0].startswith(b"FT.")]

    cluster = started("resp.replica_supports=indexes")
    write(cluster, None, INDEX)
    write(cluster, 1, ("SET", "k", "v"))
    replica = following(cluster, version="")
    assert sent() == [CREATED]
    write(cluster, 1, ("FLUSHDB",))
    cluster.run(0.5)
    assert sent() == [CREATED]
    write(cluster, None, ("FT.DROPINDEX", "idx"))
    assert sent() == [[b"FT.DROPINDEX", b"idx"]]
    write(cluster, 1, INDEX)
    assert "only in database 0" in refusal_of(cluster, replica)


@pytest.mark.parametrize("case", ["Bloom filter", "index"])
def test_valkey_gets_no_data_in_the_formats_of_the_modules_of_redis(case):
    cluster = started("resp.replica_supports=filters,indexes")
    write(cluster, *CASES[case][1:])
    refusal_of(cluster, SimulatedReplica(cluster))
