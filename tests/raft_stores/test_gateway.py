"""The gateway between clients and the Raft log: batching, errors, expiry and eviction."""

from typing import Any

import pytest
from twisted.logger import globalLogPublisher

from hypercache.cluster_state.entries import split_entry
from hypercache.errors import BusyError, NotLeaderError, OutcomeUnknownError, StorageError
from hypercache.limits import EXPIRY_TICK_SECONDS, RAFT_APPEND_MAX_BYTES
from hypercache.raft_stores._limits import RAFT_COMMAND_MAX_BYTES
from hypercache.raft_stores.batches import CURRENT_RULES, batch_entry, decode_batch, encode_unit
from hypercache.raft_stores.gateway import BUSY, NO_LEADER, UNKNOWN
from hypercache.raft_stores.maintenance import RaftMaintenance
from hypercache.resp import RequestParser, Session, engine_for
from hypercache.resp.replies import OK
from hypercache.resp.table import command
from tests.raft_stores.raft_log import RaftNode
from tests.resp.commands.types.test_strings_against_redis import Pair
from tests.resp.data_commands import COMMANDS, STATES
from tests.resp.exchange import NOW_MS, request


def node(now_ms: int = NOW_MS) -> RaftNode:
    made = RaftNode(others=1, now_ms=now_ms)
    made.create()
    assert made.run("select", "accounts") == OK
    return made


class Another:
    """Another connection to the same node."""

    def __init__(self, node: RaftNode, store: str = "accounts") -> None:
        client = node.client
        self.session = session = Session(2, client.keyspace, client.server, client.now_ms)
        session.store = node.store(store)
        self.engine = engine_for(session, client.server.table, RequestParser())
        self.node = node

    def raw(self, data: bytes) -> bytes:
        return self.engine.feed(data, self.node.client.now_ms)


def units(node: RaftNode) -> list[list[tuple[int, int, list[list[bytes]]]]]:
    batches = [decode_batch(split_entry(entry)[3]) for entry in node.log.entries[1:]]
    return [[unit for unit in batch if unit != CURRENT_RULES] for batch in batches]


def test_writes_of_one_iteration_share_a_proposal_and_get_their_own_replies() -> None:
    one = node()
    others = [Another(one) for _ in range(20)]
    one.client.raw(request("incr", "a") + request("set", "b", 1))
    for other in others:
        other.raw(request("incr", "a"))
    assert one.log.waiting == []
    one.clock.advance(0)
    assert len(one.log.waiting) == 1
    one.log.deliver()
    assert one.client.raw(b"") == b":1\r\n" + OK
    assert [other.raw(b"") for other in others] == [b":%d\r\n" % number for number in range(2, 22)]
    assert [len(each) for each in units(one)] == [21]


def test_reads_of_one_iteration_share_one_read_index() -> None:
    one = node()
    others = [Another(one) for _ in range(20)]
    one.client.raw(request("get", "a"))
    for other in others:
        other.raw(request("get", "a") * 3)
    one.turn()
    assert one.log.reads == 1
    assert one.client.raw(b"") == b"$-1\r\n"
    assert {other.raw(b"") for other in others} == {3 * b"$-1\r\n"}
    assert len(one.log.entries) == 1


def test_writes_and_reads_of_one_connection_keep_their_order() -> None:
    one = node()
    data = b"".join(request("set", "a", number) + request("get", "a") for number in range(50))
    assert one.raw(data) == b"".join(OK + b"$%d\r\n%d\r\n" % (len(str(number)), number) for number in range(50))


def test_pipeline_is_not_interleaved_with_other_connections() -> None:
    one = node()
    other = Another(one)
    one.client.raw(b"".join(request("append", "a", "x") for _ in range(10)))
    other.raw(b"".join(request("append", "a", "y") for _ in range(10)))
    one.turn()
    assert one.store().get(b"a") == b"x" * 10 + b"y" * 10


def test_writes_over_the_size_limit_go_into_the_next_proposal() -> None:
    one = node()
    others = [Another(one) for _ in range(5)]
    for number, other in enumerate(others):
        other.raw(request("set", f"k{number}", "v" * (RAFT_APPEND_MAX_BYTES // 3)))
    one.turn()
    assert [len(each) for each in units(one)] == [2, 2, 1]
    assert [other.raw(b"") for other in others] == [OK] * 5
    assert max(map(len, one.log.entries)) < RAFT_APPEND_MAX_BYTES


@pytest.mark.medium
def test_a_command_too_large_for_an_entry_is_refused_before_it_is_proposed() -> None:
    one = node()
    value = "v" * (RAFT_COMMAND_MAX_BYTES - 20)
    assert one.run("set", "a", value) == OK
    refused = one.client.raw(request("set", "a", value + 20 * "v"))
    assert refused == b"-ERR a command on a store of level raft has at most %d bytes\r\n" % RAFT_COMMAND_MAX_BYTES
    assert len(one.log.entries) == 2


def test_plugin_writes_that_defer_their_reply_are_refused_and_plugin_reads_run() -> None:
    @command("plug.write", arity=2, flags="write", group="generic", summary="", answers_later=True)
    def write(session: Any, args: list[bytes]) -> bytes:
        raise AssertionError

    @command("plug.read", arity=2, flags="readonly", group="generic", summary="")
    def read(session: Any, args: list[bytes]) -> bytes:
        return OK

    one = node()
    one.client.server.table = one.client.server.table.extended([write, read])
    store = one.client.session.store
    one.client.connect()
    one.client.session.store = store
    assert one.run("plug.write", "a").startswith(b"-ERR 'plug.write' does not run on a store of level raft")
    assert one.run("plug.read", "a") == OK


@pytest.mark.parametrize(
    ("error", "write", "read"),
    [
        (NotLeaderError(0), NO_LEADER, NO_LEADER),
        (BusyError("full"), BUSY, BUSY),
        (OutcomeUnknownError("late"), UNKNOWN, NO_LEADER),
    ],
)
def test_a_failure_says_whether_a_write_may_have_happened(error: Exception, write: str, read: str) -> None:
    one = node()
    # Other clients would be disconnected.
    one.client.session.clustered = True
    one.client.raw(request("set", "a", 1) * 2)
    one.clock.advance(0)
    one.log.fail(error)
    assert one.client.raw(b"") == 2 * (b"-%b\r\n" % write.encode())
    one.client.raw(request("get", "a"))
    one.clock.advance(0)
    one.log.fail(error)
    assert one.client.raw(b"") == b"-%b\r\n" % read.encode()
    assert one.run("get", "a") == b"$-1\r\n"


def test_a_failure_of_another_kind_counts_as_an_unknown_outcome() -> None:
    seen: list[Any] = []
    observe: Any = seen.append
    globalLogPublisher.addObserver(observe)
    one = node()
    one.client.raw(request("set", "a", 1))
    one.clock.advance(0)
    one.log.fail(StorageError("broken"))
    globalLogPublisher.removeObserver(observe)
    assert one.client.raw(b"") == b"-%b\r\n" % UNKNOWN.encode()
    assert any("log_failure" in event for event in seen)


def test_maxmemory_refuses_writes_before_they_are_proposed() -> None:
    one = RaftNode(others=1)
    one.create(maxmemory=1_000_000)
    one.run("select", "accounts")
    while (reply := one.run("append", "a", "x" * 10_000))[:1] == b":":
        pass
    assert reply.startswith(b"-OOM ")
    entries = len(one.log.entries)
    assert one.run("set", "b", 1).startswith(b"-OOM ")
    assert len(one.log.entries) == entries
    assert one.run("del", "a") == b":1\r\n"
    assert one.run("set", "b", 1) == OK


# Leader maintenance


def test_leader_proposes_a_tick_only_if_keys_are_due() -> None:
    one = node()
    upkeep = RaftMaintenance(one.log, one.machine.stores, one.clock, lambda: one.client.now_ms / 1000)
    upkeep.start()
    one.run("set", "a", 1, "px", 150)
    entries = len(one.log.entries)
    one.clock.advance(EXPIRY_TICK_SECONDS)
    assert one.log.waiting == []
    one.client.now_ms += 150
    one.log.leads = False
    one.clock.advance(EXPIRY_TICK_SECONDS)
    assert one.log.waiting == []
    one.log.leads = True
    one.clock.advance(EXPIRY_TICK_SECONDS)
    one.clock.advance(EXPIRY_TICK_SECONDS)
    assert len(one.log.waiting) == 1
    one.turn()
    assert len(one.log.entries) == entries + 1
    assert [len(machine.stores.stores["accounts"]) for machine in one.log.machines] == [0, 0]
    one.clock.advance(EXPIRY_TICK_SECONDS)
    assert one.log.waiting == []
    upkeep.stop()


def test_ttl_uses_the_clock_of_the_queried_node() -> None:
    one = node()
    one.run("set", "a", 1, "px", 5000)
    one.client.now_ms += 3000
    assert one.run("pttl", "a") == b":2000\r\n"
    one.client.now_ms += 3000
    assert one.run("pttl", "a") == b":0\r\n"
    assert one.run("get", "a") == b"$1\r\n1\r\n"


def test_a_tick_that_finds_no_leader_is_tried_again() -> None:
    one = node()
    upkeep = RaftMaintenance(one.log, one.machine.stores, one.clock, lambda: one.client.now_ms / 1000)
    one.run("set", "a", 1, "px", 150)
    one.client.now_ms += 150
    upkeep.poll()
    one.log.fail(NotLeaderError(0))
    upkeep.poll()
    one.turn()
    assert len(one.store()) == 0


def test_evictions_are_proposed_by_the_leader_and_applied_everywhere() -> None:
    one = RaftNode(others=2)
    one.create(maxmemory=400_000, eviction="lru")
    one.run("select", "accounts")
    upkeep = RaftMaintenance(one.log, one.machine.stores, one.clock, lambda: one.client.now_ms / 1000)
    refused = 0
    for number in range(400):
        refused += one.run("set", f"k{number}", "v" * 3000) != OK
        one.client.now_ms += 100
        upkeep.poll()
        one.turn()
    assert refused == 0
    assert one.store().used_bytes() < 425_000
    assert len({machine.stores.digest() for machine in one.log.machines}) == 1
    assert one.run("exists", "k399") == b":1\r\n"


@pytest.mark.medium
@pytest.mark.parametrize(("together", "policy"), [(1, "lru"), (500, "lru"), (500, "s3fifo")])
def test_writes_carry_enough_evictions_to_fit(together: int, policy: str) -> None:
    one = RaftNode(others=2)
    one.create(maxmemory=1_000_000, eviction=policy)
    one.run("select", "accounts")
    # No maintenance runs between the writes.
    for first in range(0, 4000, together):
        run = b"".join(request("set", f"k{number}", "v" * 1000) for number in range(first, first + together))
        assert one.raw(run) == OK * together
    assert one.store().used_bytes() < 1_050_000 + 2 * 1200 * together
    assert len({machine.stores.digest() for machine in one.log.machines}) == 1
    assert one.run("exists", "k3999") == b":1\r\n"


def test_evictions_in_flight_are_not_repeated() -> None:
    one = RaftNode()
    one.create(maxmemory=1_000_000, eviction="random")
    store = one.store()
    while store.used_bytes() < 1_050_000:
        one.log.commit(batch_entry([encode_unit(1, 2, [[b"SET", b"k%d" % len(store), b"v" * 1000]])]))
    clients = [Another(one) for _ in range(40)]
    for client in clients:
        client.raw(request("set", "k", 1))
        one.clock.advance(1)
    assert len(one.log.waiting) > 10
    one.turn()
    assert 950_000 < store.used_bytes() < 1_040_000


def test_writes_are_refused_if_nothing_is_evictable() -> None:
    one = RaftNode()
    one.create(maxmemory=1_000_000, eviction="volatile-lru")
    one.run("select", "accounts")
    replies = [one.run("set", f"k{number}", "v" * 1000) for number in range(1000)]
    assert replies[0] == OK
    assert replies[-1].startswith(b"-OOM")
    assert one.run("del", *(f"k{number}" for number in range(300))) == b":300\r\n"
    assert one.run("set", "k", 1, "ex", 100) == OK


def test_nothing_is_proposed_if_nothing_is_evictable() -> None:
    one = RaftNode()
    one.create(maxmemory=10, eviction="volatile-lru")
    one.log.commit(batch_entry([encode_unit(1, 2, [[b"SET", b"a", b"1"]])]))
    upkeep = RaftMaintenance(one.log, one.machine.stores, one.clock, lambda: one.client.now_ms / 1000)
    assert one.machine.stores.over_bound()
    upkeep.poll()
    assert one.log.waiting == []


# Against Redis


class RaftPair(Pair):
    """A Redis server paired with a raft store."""

    def __init__(self, port: int, resp: int) -> None:
        super().__init__(port, resp)
        one = node(self.ours.now_ms)
        if resp == 3:
            one.run("hello", 3)
        one.run("select", "accounts")
        self.ours: Any = Raftly(one)


class Raftly:
    """Runs commands on a node as an `EngineClient` does."""

    def __init__(self, one: RaftNode) -> None:
        self.one = one
        self.failures = one.client.failures

    @property
    def now_ms(self) -> int:
        return self.one.client.now_ms

    @now_ms.setter
    def now_ms(self, now_ms: int) -> None:
        self.one.client.now_ms = now_ms

    def run(self, *args: bytes | str | int) -> bytes:
        return self.one.run(*args)


def comparable(args: list[bytes]) -> bool:
    """Return whether a command behaves the same in a raft store, which has no other databases and a lower value limit."""
    return args[0] != b"move" and not (args[0] == b"copy" and b"db" in [arg.lower() for arg in args]) and b"536870911" not in args


@pytest.mark.slow
@pytest.mark.parametrize(("state", "resp"), [("expiring", 2), ("with a neighbour", 3)])
def test_every_command_answers_as_in_redis(redis_port: int, state: str, resp: int) -> None:
    pair = RaftPair(redis_port, resp)
    differences = []
    for args in filter(comparable, COMMANDS):
        differences += [f"{args} → {line}" for line in pair.after(STATES[state], args)]
    pair.clear()
    pair.redis.close()
    assert not differences, "\n".join(differences)
    assert not pair.ours.failures
