"""Import mode keeps expired keys and fields for importers, and hides them from other clients."""

import random
import shlex

import pytest

from hypercache.resp.replies import OK
from hypercache.store import Store, built_in_policies
from tests.raft_stores.raft_log import RaftNode, make_machine
from tests.resp.exchange import NOW_MS, request

REFUSED = b"-ERR Server is not in import mode\r\n"


class Target(RaftNode):
    """A node in import mode with one store of a given level."""

    def __init__(self, level):
        super().__init__(others=1)
        self.machine._is_importing = lambda: self.client.keyspace.importing
        self.client.keyspace.importing = True
        self.create(level=level)
        assert self.run("SELECT", "accounts") == OK

    def other(self, commands):
        return self.raw(b"".join(request(*shlex.split(each)) for each in commands.split(";")))

    def importer(self, commands):
        assert self.other("CLIENT IMPORT-SOURCE ON") == OK
        replies = self.other(commands)
        assert self.other("CLIENT IMPORT-SOURCE OFF") == OK
        return replies

    def wait(self):
        """Let ten seconds pass, with everything that removes expired keys."""
        self.client.now_ms += 10_000
        self.other("DEL tick")
        if self.store().log is None:
            self.store().maintain(lambda: False)
            self.store().expire_fields()


@pytest.fixture(params=["async", "quorum", "raft"])
def target(request):
    target = Target(request.param)
    yield target
    assert not target.client.failures
    assert len({machine.stores.digest() for machine in target.log.machines}) == 1


@pytest.mark.parametrize(
    ("early", "late", "read", "expected"),
    [
        ("SET k 5 PX 9", "INCR k; EXPIRE k 3600", "GET k; TTL k", b"$1\r\n6\r\n:3600\r\n"),
        ("SET k 5 PXAT 9", "MULTI; INCR k; PERSIST k; EXEC", "GET k", b"$1\r\n6\r\n"),
        ("SET k 5 PXAT 9", "WATCH k; MULTI; INCR k; PERSIST k; EXEC", "GET k", b"$1\r\n6\r\n"),
        ("SET k 5; PEXPIREAT k 9", "EVAL \"redis.call('incr', 'k')\" 1 k; PERSIST k", "GET k", b"$1\r\n6\r\n"),
        ("SET k 5; EVAL \"redis.call('pexpireat', 'k', 9)\" 1 k", "PERSIST k", "GET k", b"$1\r\n5\r\n"),
        ("SET k 5; GETEX k PXAT 9", "RENAME k n; PERSIST n", "EXISTS k n", b":1\r\n"),
        ("SADD k a b; PEXPIRE k 9", "SUNIONSTORE n k", "SCARD k; SCARD n", b":0\r\n:2\r\n"),
        ("PFADD k a b; PEXPIRE k 9", "PFMERGE n k", "PFCOUNT k; PFCOUNT n", b":0\r\n:2\r\n"),
        ("HSET k f 5; HPEXPIRE k 9 FIELDS 1 f", "HINCRBY k f 1; HPERSIST k FIELDS 1 f", "HGET k f", b"$1\r\n6\r\n"),
        ("HSET k f 5; HPEXPIREAT k 9 FIELDS 1 f", "HPERSIST k FIELDS 1 f", "HLEN k", b":1\r\n"),
        ("HSETEX k PXAT 9 FIELDS 1 f 5", "HPERSIST k FIELDS 1 f", "HVALS k", b"*1\r\n$1\r\n5\r\n"),
    ],
)
def test_late_commands_find_what_has_expired_and_is_hidden_from_others(target, early, late, read, expected):
    missing = target.other(read)
    target.importer(early)
    target.wait()
    assert target.other(read) == missing
    target.importer(late)
    assert target.other(read) == expected


def test_only_an_importer_lists_expired_keys(target):
    commands = "KEYS *; SCAN 0; RANDOMKEY"
    target.other("SET k v PX 9")
    before = target.other(commands)
    target.wait()
    assert b"k" not in target.other(commands)
    assert target.importer(commands) == before


def test_any_client_can_restore_an_expired_key(target):
    target.other("RPUSH l a")
    payload = target.other("DUMP l").partition(b"\r\n")[2][:-2]
    assert target.run("RESTORE", "k", 9, payload, "ABSTTL") == OK
    assert (target.other("LLEN k"), target.importer("LLEN k")) == (b":0\r\n", b":1\r\n")


def test_the_writes_of_other_clients_start_from_what_they_see(target):
    target.importer("SET k 5 PXAT 9; SET d 5 PXAT 9; HSET h f 5 g 5; HPEXPIREAT h 9 FIELDS 1 f")
    assert target.other("INCR k; TTL k; HINCRBY h f 1; DEL d; DBSIZE") == b":1\r\n:-1\r\n:1\r\n:0\r\n:2\r\n"


def test_the_end_of_the_mode_removes_expired_keys_and_stops_importers(target):
    target.other("CLIENT IMPORT-SOURCE ON; SET k 5 PXAT 9; HSETEX h PXAT 9 FIELDS 1 f 5")
    target.client.keyspace.importing = False
    assert target.other("INCR k; SET k v; CLIENT IMPORT-SOURCE OFF; CLIENT IMPORT-SOURCE ON") == REFUSED * 2 + OK + REFUSED
    target.wait()
    assert len(target.store()) == 0


def test_a_read_after_a_raft_snapshot_removes_nothing():
    target, late = Target("raft"), make_machine()
    target.importer("SET k 5 PXAT 9")
    late.adopt(late.load(target.machine.freeze()))
    assert late.stores.stores["accounts"].get(b"k") is None
    assert late.stores.digest() == target.machine.stores.digest()


def test_a_replica_keeps_and_compares_expired_records():
    replica = Store("replica", origin=2, rng=random.Random(0))
    replica.advance(NOW_MS)
    replica.importing = True
    assert replica.apply_put(b"k", b"v", 9, 1)
    assert replica.apply_deadline(b"k", 10, 2, 1)
    assert (replica.get(b"k"), replica.record(b"k").deadline) == (None, 10)
    assert replica.slot_digest(replica.slots_in_use()[0])


def test_an_expired_key_that_is_dropped_for_memory_counts_as_evicted():
    target = Target("async")
    store = target.store()
    store.policy, store.maxmemory = built_in_policies()["lru"], store.used_bytes() + 50_000
    for send in (target.other, target.importer):
        send(";".join(f"SET {send.__name__}{i} {'v' * 500} PXAT 9" for i in range(200)))
    assert len(store) < 200
    assert (store.expired, store.evicted) == (0, 400 - len(store))
