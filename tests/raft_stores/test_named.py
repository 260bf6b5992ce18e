"""HYPERCACHE.STORE and SELECT: creating, selecting and dropping stores on every member."""

import pytest
from twisted.internet.task import Clock

from hypercache.changes.version_vectors import Version
from hypercache.errors import NotLeaderError, OutcomeUnknownError
from hypercache.limits import JOIN_TIMEOUT_SECONDS, STORE_NAME_MAX_BYTES
from hypercache.raft_stores.machine import ClusterMachine
from hypercache.raft_stores.named_stores import ClusterStores
from hypercache.resp.replies import OK
from hypercache.store import Keyspace, built_in_policies
from tests.raft_stores.raft_log import ListLog, RaftNode, make_machine
from tests.resp.exchange import EngineClient, request

STORE = "hypercache.store"


class Follower:
    """Another member's machine and keyspace."""

    def __init__(self, node: RaftNode) -> None:
        self.client = EngineClient()
        self.machine: ClusterMachine = make_machine()
        self.keyspace: Keyspace = self.client.keyspace
        self.stores = ClusterStores(ListLog(), self.machine, self.keyspace, built_in_policies(), Clock())
        self.machine.on_control.subscribe(self.stores.changed)
        node.log.machines.append(self.machine)


@pytest.mark.parametrize("level", ["raft", "async"])
def test_store_is_created_on_every_member_with_its_options(level: str) -> None:
    node = RaftNode()
    other = Follower(node)
    options = ("level", level, "maxmemory", 1 << 20, "EVICTION", "allkeys-lru", "TTL", 5000)
    assert node.run(STORE, "create", "things", *options) == OK
    for keyspace in (node.client.keyspace, other.keyspace):
        store = keyspace.named("things")
        assert store is not None
        assert (store.maxmemory, store.policy.name, store.ttl_ms) == (1 << 20, "lru", 5000)
        assert (store.log is not None) == (level == "raft")
    assert node.run(STORE, "list") == b"*1\r\n$6\r\nthings\r\n"
    assert node.run("select", "things") == OK
    assert node.run("set", "a", 1) == OK
    assert node.run("pttl", "a") == b":5000\r\n"
    info = node.run(STORE, "info", "things")
    for word in (b"things", level.encode(), b":1048576", b"lru", b":5000", b"keys\r\n:1\r\n", b"expires\r\n:1\r\n"):
        assert word in info
    assert b"store_things:keys=1,expires=1,avg_ttl=5000" in node.run("info", "keyspace")


def test_maxmemory_accepts_units() -> None:
    node = RaftNode()
    assert node.run(STORE, "create", "things", "maxmemory", "64MB") == OK
    store = node.client.keyspace.named("things")
    assert store is not None
    assert store.maxmemory == 64 << 20


class Joined:
    """A resolver."""

    def resolve(self, store: str, key: bytes, earlier: Version, later: Version) -> Version:
        return Version((earlier.value or b"") + (later.value or b""))


def test_version_vector_store_uses_its_resolver_on_members_that_have_it() -> None:
    node = RaftNode(resolvers={"Joined": Joined()})
    lacking = Follower(node)
    assert node.run(STORE, "create", "merged", "conflict", "version-vector", "resolver", "Joined") == OK
    assert node.run(STORE, "create", "latest", "conflict", "version-vector") == OK
    assert node.run(STORE, "create", "plain") == OK
    assert [node.store(name).conflict_resolver.name for name in ("merged", "latest")] == ["Joined", "later-stamp"]
    assert node.store("plain").conflict_resolver is None
    store = lacking.keyspace.named("merged")
    assert store is not None
    assert store.conflict_resolver.lacks_resolver
    info = node.run(STORE, "info", "merged")
    for word in (b"version-vector", b"Joined", b"resolver_missing\r\n:0", b"resolver_failures\r\n:0", b"conflicts\r\n:0"):
        assert word in info
    assert b"conflict\r\n$11\r\nlater-stamp" in node.run(STORE, "info", "plain")


def test_storage_tier_mode_refuses_version_vector_stores() -> None:
    node = RaftNode(tiered=True)
    refusal = node.run(STORE, "create", "s", "conflict", "version-vector")
    assert refusal.startswith(b"-ERR a store in the storage tier keeps no version vectors")
    assert node.run(STORE, "create", "s") == OK


@pytest.mark.parametrize("level", ["raft", "async"])
def test_dropped_store_is_gone_for_clients_that_selected_it(level: str) -> None:
    node = RaftNode()
    other = Follower(node)
    node.run(STORE, "create", "things", "level", level)
    node.run("select", "things")
    node.run("set", "a", 1)
    assert node.run(STORE, "drop", "things") == OK
    refused = b"-ERR no such store 'things': it was dropped\r\n"
    assert node.raw(request("set", "a", 1) + request("get", "a") + request("ping")) == 2 * refused + b"+PONG\r\n"
    assert node.run("select", "things") == b"-ERR no such store 'things'\r\n"
    assert node.run(STORE, "list") == b"*0\r\n"
    assert other.keyspace.named("things") is None
    assert node.run(STORE, "create", "things", "level", level) == OK
    assert node.run("get", "a") == (refused if level == "raft" else b"$-1\r\n")
    assert node.run("select", "things") == OK
    assert node.run("get", "a") == b"$-1\r\n"
    assert node.run("dbsize") == b":0\r\n"


def test_name_of_a_dropped_async_store_can_be_used_for_a_raft_store() -> None:
    node = RaftNode()
    node.run(STORE, "create", "things")
    node.run(STORE, "drop", "things")
    node.run(STORE, "create", "things", "level", "raft")
    assert [node.run("select", "things"), node.run("incr", "a")] == [OK, b":1\r\n"]


def test_recreated_async_store_rejects_records_of_the_old_one() -> None:
    node = RaftNode()
    other = Follower(node)
    node.run(STORE, "create", "things")
    node.run("select", "things")
    node.run("set", "a", 1)
    store = node.store("things")
    record = store.record(b"a")
    assert record is not None
    node.run(STORE, "drop", "things")
    node.client.now_ms += 10
    node.run(STORE, "create", "things")
    for keyspace in (node.client.keyspace, other.keyspace):
        made = keyspace.named("things")
        assert made is not None
        assert made.floor == node.client.now_ms << 80
        assert not made.apply_put(b"a", record.value, record.deadline, record.stamp)
        made.put(b"a", b"2")
        assert made.get(b"a") == b"2"


@pytest.mark.medium
def test_late_replication_to_a_dropped_async_store_is_freed() -> None:
    node = RaftNode()
    node.run(STORE, "create", "things")
    store = node.store("things")
    node.run(STORE, "drop", "things")
    assert store.apply_put(b"late", b"x", 0, store.next_stamp())
    node.client.keyspace.maintain(lambda: False)
    assert len(store) == 0


def test_async_replication_never_enters_a_raft_store() -> None:
    node = RaftNode()
    node.run(STORE, "create", "things", "level", "raft")
    assert node.client.keyspace.by_name("things", create=True) is None
    assert list(node.client.keyspace.stores) == ["default"]


def test_flushall_leaves_stores_of_level_raft_alone_and_empties_the_others() -> None:
    node = RaftNode()
    for name, level in (("kept", "raft"), ("things", "async")):
        node.run(STORE, "create", name, "level", level)
        node.run("select", name)
        node.run("set", "a", 1)
    assert node.run("flushall") == OK
    assert node.run("dbsize") == b":0\r\n"
    node.run("select", "kept")
    assert node.run("dbsize") == b":1\r\n"
    node.run("select", 0)
    node.run("flushall")
    node.run("select", "kept")
    assert node.run("dbsize") == b":1\r\n"
    assert node.run("flushall") == OK
    assert node.run("dbsize") == b":0\r\n"


def test_a_store_can_have_the_policy_s3fifo() -> None:
    node = RaftNode()
    assert node.run(STORE, "create", "things", "eviction", "S3FIFO") == OK
    assert b"s3fifo" in node.run(STORE, "info", "things")


def test_node_eviction_policy_does_not_override_a_store_policy() -> None:
    node = RaftNode()
    node.run(STORE, "create", "things", "eviction", "lfu")
    keyspace = node.client.keyspace
    keyspace.policy = built_in_policies()["random"]
    store = keyspace.named("things")
    assert store is not None
    assert store.policy.name == "lfu"
    assert keyspace.stores["default"].policy.name == "random"


def test_select_finds_a_new_store_after_a_read_barrier() -> None:
    node = RaftNode()
    node.client.raw(request("select", "things") + request("ping"))
    assert node.client.engine.waiting
    node.create("things")
    node.turn()
    assert node.client.raw(b"") == OK + b"+PONG\r\n"
    assert node.client.session.store is node.store("things")


def test_select_accepts_numbers_and_names_of_numbered_stores() -> None:
    node = RaftNode()
    assert node.run("select", 3) == OK
    assert node.client.session.store.name == "db3"
    assert node.run("select", "default") == OK
    assert node.client.session.store.name == "default"
    assert node.run("select", 16) == b"-ERR DB index is out of range\r\n"
    assert node.run("select", "x" * 1000) == b"-ERR no such store\r\n"


@pytest.mark.parametrize(
    ("arguments", "refusal"),
    [
        (("create", "s", "level"), b"-ERR syntax error"),
        (("create", "s", "color", "red"), b"-ERR syntax error"),
        (("create", "s", "ttl", 1, "ttl", 2), b"-ERR syntax error"),
        (("create", "s", "ttl", "x"), b"-ERR value is not an integer"),
        (("create", "s", "maxmemory", "64 parsecs"), b"-ERR value is not an integer"),
        (("create", "s", "maxmemory", -1), b"-ERR value is out of range"),
        (("create", "s", "maxmemory", 64), b"-ERR MAXMEMORY is 64 bytes, and a store with a single key takes"),
        (("create", "s", "ttl", -1), b"-ERR value is out of range"),
        (("create", "s", "level", "best"), b"-ERR a store's level is one of"),
        (("create", "s", "level", "raft", "replicas", 2), b"-ERR a store of level raft is replicated to every member"),
        (("create", "s", "eviction", "best"), b"-ERR unknown eviction policy 'best'"),
        (("create", "s", "conflict", "best"), b"-ERR CONFLICT is later-stamp or version-vector"),
        (("create", "s", "resolver", "later-stamp"), b"-ERR a RESOLVER needs CONFLICT version-vector"),
        (
            ("create", "s", "conflict", "version-vector", "resolver", "best"),
            b"-ERR unknown conflict resolver 'best'; there are: later-stamp",
        ),
        (("create", "s", "level", "raft", "conflict", "version-vector"), b"-ERR a store of level raft has no"),
        (("create", "db3"), b"-ERR the name 'db3' belongs to a built-in store"),
        (("create", "3"), b"-ERR a store's name has"),
        (("create", "x" * (STORE_NAME_MAX_BYTES + 1)), b"-ERR a store's name has at most"),
        (("create", "there"), b"-ERR store 'there' exists already"),
        (("drop", "s"), b"-ERR no such store"),
        (("drop", "default"), b"-ERR store 'default' is built in"),
        (("info", "s"), b"-ERR no such store 's'"),
        (("info",), b"-ERR wrong number of arguments"),
        (("rename", "s", "t"), b"-ERR unknown subcommand 'rename'"),
    ],
)
def test_invalid_commands_are_refused_with_the_reason(arguments: tuple[str | int, ...], refusal: bytes) -> None:
    node = RaftNode()
    node.create("there")
    version = node.machine.control.state.version
    assert node.run(STORE, *arguments).startswith(refusal)
    assert node.machine.control.state.version == version


def test_a_failure_says_whether_the_change_may_have_happened() -> None:
    node = RaftNode()
    # Other clients would be disconnected.
    node.client.session.clustered = True
    for error, answer in ((NotLeaderError(0), b"-CLUSTERDOWN "), (OutcomeUnknownError("late"), b"-UNKNOWN the change ")):
        for args in ((STORE, "create", "s"), (STORE, "drop", "s")):
            node.client.raw(request(*args))
            node.clock.advance(0)
            node.log.fail(error)
            assert node.client.raw(b"").startswith(answer)
    node.client.session.clustered = False
    node.client.raw(request("select", "s"))
    node.clock.advance(JOIN_TIMEOUT_SECONDS)
    node.log.fail(NotLeaderError(0))
    assert node.client.raw(b"").startswith(b"-CLUSTERDOWN ")


def test_select_waits_while_the_node_is_joining() -> None:
    node = RaftNode()
    node.client.raw(request("select", "accounts"))
    node.clock.advance(0)
    node.log.fail(NotLeaderError(0))
    assert node.client.raw(b"") == b""
    node.create()
    node.clock.advance(1)
    assert node.rest() == OK


def test_without_a_raft_group_only_numbered_stores_exist() -> None:
    client = EngineClient()
    assert client.run(STORE, "list").startswith(b"-ERR this node is not in the Raft group")
    assert client.run("select", "things") == b"-ERR value is not an integer or out of range\r\n"
    assert client.run(STORE, "help").startswith(b"*")
