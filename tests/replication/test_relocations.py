"""Replicas repeat RENAME, MOVE and SWAPDB on their own copies, and get the whole values if they cannot."""

import random

import pytest

from hypercache.cluster_state.commands import SetWeight, proposal
from hypercache.replication.stream.handler import ReplicateHandler
from hypercache.replication.stream.unit_feed import UnitFeed
from hypercache.store import Store
from tests.harness.relocations import DATABASES_COUNT, contents, create, random_command
from tests.harness.simulated import SimulatedCluster
from tests.replication.outages import await_in_sync
from tests.scripting.long_scripts import LONG, Busy

pytestmark = pytest.mark.medium


class Unsharded(SimulatedCluster):
    """The databases have the same primary. Database 0 has the lists a and b, and each has a key with its number."""

    def __init__(self, size=3, *settings):
        super().__init__(size, f"resp.databases={DATABASES_COUNT}", "cluster.sharding=off", *settings)
        self.first = self.primary()
        self.writer = self.client(self.first)
        self.send_commands(create("a"), create("b", "other"), "SET k 0", "SELECT 1", "SET k 1", "SELECT 2", "SET k 2", "SELECT 0")

    @property
    def replicas(self):
        view = self.node(self.primary()).sharding.ring.view.of("default")
        return list(view.targets(0, 3))

    def send_commands(self, *commands, seconds=0.1):
        self.writer.send_all(*(each.split() if isinstance(each, str) else each for each in commands))
        self.run(seconds)

    def contents(self, number):
        keyspace = self.node(number).keyspace
        keyspace.advance(max(self.node(each).keyspace.now_ms for each in self.running()))
        return contents(keyspace)

    def values(self, number):
        return [{key: each[0] for key, each in some.items()} for some in self.contents(number)]

    def assert_equal(self):
        self.wait(lambda: all(self.contents(each) == self.contents(self.primary()) for each in self.replicas), 0.2)

    def failures(self):
        return sum(feed.failures for feed in self.node(self.first).sharding.replication.replicator.feeds.values())


@pytest.fixture
def received_bytes(monkeypatch):
    """The sizes of the messages that Python handles at the replicas. The compiled core takes no large collections."""
    sizes, original = [], ReplicateHandler.handle

    def handle(self, context, message):
        sizes.append(len(message.value))
        return original(self, context, message)

    monkeypatch.setattr(ReplicateHandler, "handle", handle)
    return sizes


@pytest.mark.parametrize(
    "commands",
    [
        "RENAME a b",
        "MOVE a 1",
        "RPUSH a x,RENAME a b,RPUSH b y,EXPIRE b 100",
        "EXPIRE a 100,RPUSH b x,RENAME b c,RENAME a b,RENAME c a",
        "MOVE a 1,FLUSHDB",
        "SWAPDB 0 1",
        "SET k new,DEL b,SWAPDB 0 1,SELECT 1,RPUSH a x,RENAME a c,SELECT 0,FLUSHDB",
        "SELECT 1,FLUSHDB,SWAPDB 0 1,SWAPDB 1 2,SELECT 2,EXPIRE a 100",
    ],
)
def test_replicas_get_no_large_value_again(received_bytes, commands):
    cluster = Unsharded()
    received_bytes.clear()
    failures = cluster.failures()
    cluster.send_commands("MULTI", *commands.split(","), "EXEC")
    cluster.assert_equal()
    assert (0 < sum(received_bytes) < 1000, cluster.failures()) == (True, failures)


@pytest.mark.parametrize("commands", ["RENAME a c", "RPUSH a x,RPUSH a y", "LPOP a,RENAME a c"])
@pytest.mark.parametrize("event", ["new primary", "restarted primary", "restarted replica"])
def test_value_is_not_sent_again_after_a_restart_or_a_failover(monkeypatch, received_bytes, event, commands):
    monkeypatch.setattr("hypercache.replication.stream._assumed_bases.ASSUMED_BASE_MIN_BYTES", 0)
    cluster = Unsharded()
    stopped = cluster.replicas[0] if event == "restarted replica" else cluster.first
    cluster.stop(stopped, durable=True)
    if event != "new primary":
        cluster.start(stopped)
        await_in_sync(cluster, stopped)
    cluster.run(1)
    received_bytes.clear()
    for command in commands.split(","):
        cluster.ask_and_run(cluster.primary(), *command.split())
    assert all(cluster.contents(each) == cluster.contents(cluster.primary()) for each in cluster.running())
    assert sum(received_bytes) < 1000


def test_base_is_guessed_again_after_another_node_has_changed_the_value(monkeypatch, received_bytes):
    monkeypatch.setattr("hypercache.replication.stream._assumed_bases.ASSUMED_BASE_MIN_BYTES", 0)
    cluster = Unsharded()
    for number in cluster.running():
        store = cluster.node(number).keyspace.by_index(0)
        store.apply_put(b"a", store.record(b"a").value, 0, (store.table.stamp_of(b"a") | (1 << 64) - 1) + 100)
    received_bytes.clear()
    cluster.send_commands("RPUSH a x")
    cluster.assert_equal()
    assert sum(received_bytes) < 1000


def test_base_of_a_new_value_is_not_guessed(monkeypatch):
    monkeypatch.setattr("hypercache.replication.stream._assumed_bases.ASSUMED_BASE_MIN_BYTES", 0)
    cluster = Unsharded()
    failures = cluster.failures()
    cluster.send_commands("MULTI", create("c"), "RPUSH c x", "EXEC")
    cluster.assert_equal()
    assert cluster.failures() == failures


@pytest.mark.parametrize("command", ["RENAME a c", "SWAPDB 0 1"])
def test_replica_with_another_version_gets_the_whole_values(command):
    cluster = Unsharded()
    store = cluster.node(cluster.replicas[0]).keyspace.by_index(0)
    store.table.put(b"a", b"outdated", 0, store.table.stamp_of(b"a") - (1 << 64))
    cluster.send_commands(command)
    cluster.assert_equal()


def test_key_that_is_deleted_after_an_unacknowledged_swap_stays_deleted():
    cluster = Unsharded()
    cluster.partition(cluster.replicas[:1], [cluster.first], one_way=True)
    cluster.send_commands("SWAPDB 0 1")
    cluster.send_commands("DEL k")
    cluster.node(cluster.first).sharding.links.link_to(cluster.replicas[0]).transport.abortConnection()
    cluster.heal()
    cluster.run(1)
    cluster.assert_equal()


def test_members_without_the_stores_get_only_the_floors():
    cluster = Unsharded(4)
    cluster.send_commands("SWAPDB 0 1")
    cluster.assert_equal()
    (other,) = {*cluster.running()} - {cluster.first, *cluster.replicas}
    floors = [cluster.node(each).keyspace.by_index(0).floor for each in (other, cluster.first)]
    assert (cluster.contents(other), floors[0]) == ([{}] * DATABASES_COUNT, floors[1])


def test_keys_are_not_listed_for_a_member_that_is_down(monkeypatch):
    monkeypatch.setattr("hypercache.replication.stream._store_operations.SWAP_HINTS_MAX_COUNT", 1)
    cluster = Unsharded()
    down = cluster.replicas[0]
    cluster.stop(down, durable=True)
    with monkeypatch.context() as patches:
        patches.delattr(Store, "keys")
        cluster.send_commands("SWAPDB 0 1")
    cluster.start(down)
    await_in_sync(cluster, down)
    cluster.assert_equal()


@pytest.mark.parametrize("command", ["RENAME a c", "SWAPDB 0 1"])
@pytest.mark.parametrize("successor_has_it", [False, True])
def test_operation_that_one_replica_has_survives_only_at_the_successor(command, successor_has_it):
    cluster = Unsharded()
    (successor, other), before = cluster.replicas, cluster.contents(cluster.first)
    cluster.partition([cluster.first], [other if successor_has_it else successor], one_way=True)
    cluster.send_commands(command)
    expected = cluster.contents(cluster.first) if successor_has_it else before
    cluster.kill(cluster.first)
    cluster.heal()
    cluster.run(6)
    assert [cluster.contents(each) for each in cluster.running()] == [expected] * 2


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("command", ["RENAME a c", "SWAPDB 0 1"])
def test_operation_that_no_replica_has_is_discarded_as_a_whole(command, restarts):
    cluster = Unsharded()
    expected = cluster.values(cluster.first)
    cluster.partition([cluster.first], cluster.replicas)
    cluster.send_commands(command)
    assert cluster.values(cluster.first) != expected
    if restarts:
        cluster.kill(cluster.first, durable=True)
    cluster.wait(lambda: cluster.primary() != cluster.first)
    cluster.heal()
    if restarts:
        cluster.start(cluster.first)
    await_in_sync(cluster, cluster.first)
    cluster.run(6)
    assert [cluster.values(each) for each in cluster.running()] == [expected] * 3


@pytest.mark.parametrize("waits_for_lease", [False, True])
def test_swap_that_only_a_member_without_the_stores_has_seen_deletes_nothing(waits_for_lease):
    # The lease outlasts the detection of the failure.
    cluster = Unsharded(4, "replication.lease=0.6")
    expected = cluster.values(cluster.first)
    (other,) = {*cluster.running()} - {cluster.first, *cluster.replicas}
    cluster.partition([cluster.first], cluster.replicas)
    cluster.send_commands("SWAPDB 0 1")
    assert cluster.node(other).keyspace.by_index(0).floor
    cluster.kill(cluster.first)
    cluster.heal()
    cluster.wait(lambda: cluster.primary() != cluster.first)
    (replica,) = {*cluster.running()} - {cluster.primary(), other}
    if not waits_for_lease:
        cluster.wait(cluster.serving)
    assert cluster.serving() == ([] if waits_for_lease else [cluster.primary()])
    cluster.slow_down(0.2, [other], [cluster.primary()])
    cluster.node(other).control.propose(proposal(SetWeight(cluster.first, 0)))

    def has_moved():
        assert cluster.values(replica) == expected
        return other in (cluster.primary(), *cluster.replicas) and not cluster.node(replica).sharding.ring.view.pending

    cluster.wait(has_moved, 60)
    assert [cluster.values(each) for each in cluster.running()] == [expected] * 3


def test_swapped_copy_is_merged_if_it_is_the_only_one():
    cluster = Unsharded()
    cluster.send_commands("SWAPDB 0 1")
    expected, replicas = cluster.values(cluster.first), cluster.replicas
    cluster.kill(cluster.first, durable=True)
    cluster.kill(*replicas)
    cluster.start(*replicas)
    cluster.wait_ready(*replicas)
    cluster.start(cluster.first)
    await_in_sync(cluster, cluster.first)
    cluster.run(2)
    assert [cluster.values(each) for each in cluster.running()] == [expected] * 3


@pytest.mark.parametrize("seed", range(4))
def test_random_commands_with_slow_and_lost_links_leave_equal_copies(seed):
    rng, cluster = random.Random(seed), Unsharded(3, "replication.repair_interval=3600", "replication.window=4")
    for _ in range(25):
        for _ in range(rng.randint(1, 4)):
            commands = [random_command(rng) for _ in range(rng.randint(1, 4))]
            cluster.send_commands(*(("MULTI", *commands, "EXEC") if rng.random() < 0.3 else commands), seconds=rng.random() / 100)
            if rng.random() < 0.1:
                cluster.slow_down(rng.choice((0, 0.05)), [cluster.first], [rng.choice(cluster.replicas)])
            if rng.random() < 0.04 and (link := cluster.node(cluster.first).sharding.links.link_to(rng.choice(cluster.replicas))):
                link.transport.abortConnection()
        if rng.random() < 0.3:
            cluster.run(1)
            cluster.assert_equal()
    assert cluster.primary() == cluster.first


@pytest.mark.deterministic
@pytest.mark.parametrize("seed", range(4))
def test_single_failures_neither_lose_nor_duplicate_a_value_that_is_moved_around(seed):
    def all_values(number):
        return sorted(value for some in cluster.values(number) for value in some.values())

    rng, cluster = random.Random(seed), Unsharded(3 + seed % 2)
    expected = all_values(cluster.first)
    for _ in range(3):
        primary, failing = cluster.primary(), rng.choice((cluster.primary(), cluster.primary(), *cluster.replicas))
        others = [each for each in cluster.running() if each != failing]
        cluster.writer = cluster.client(primary)
        for step in range(12):
            if step == 6:
                cluster.partition([failing], rng.sample(others, rng.randint(1, len(others))), one_way=rng.random() < 0.5)
            one, other = rng.sample(range(DATABASES_COUNT), 2)
            key, new_key = rng.sample("abc", 2)
            commands = (("SWAPDB", one, other), ("RENAMENX", key, new_key), ("MOVE", key, other))
            cluster.send_commands(("SELECT", one), rng.choice(commands), seconds=rng.random() / 100)
        if is_killed := rng.random() < 0.6:
            cluster.kill(failing, durable=rng.random() < 0.7)
        cluster.run(rng.choice((0.1, 5)))
        cluster.heal()
        if is_killed:
            cluster.start(failing)
        cluster.run(2)
        await_in_sync(cluster, *cluster.running())
        cluster.run(6)
        cluster.assert_equal()
        assert all_values(cluster.primary()) == expected


@pytest.mark.parametrize("which", [0, 1])
def test_swap_that_one_replica_got_in_full_survives_only_at_the_successor(monkeypatch, which):
    cluster = Unsharded()
    before = cluster.values(cluster.first)
    monkeypatch.setattr(UnitFeed, "takes_relocations", False)
    cluster.partition([cluster.first], [cluster.replicas[which]], one_way=True)
    cluster.send_commands("SWAPDB 0 1")
    expected = cluster.values(cluster.first) if which else before
    cluster.kill(cluster.first)
    cluster.heal()
    cluster.run(8)
    assert [cluster.values(each) for each in cluster.running()] == [expected] * 2


def test_replica_that_reconnects_does_not_empty_a_lagging_replica():
    cluster = Unsharded()
    before = cluster.values(cluster.first)
    behind, ahead = cluster.replicas
    cluster.partition([cluster.first], [behind], one_way=True)
    cluster.send_commands("SWAPDB 0 1")
    after = cluster.values(cluster.first)
    cluster.node(ahead).sharding.links.link_to(behind).transport.abortConnection()
    cluster.run(0.5)
    assert cluster.values(behind) in (before, after)


def test_write_of_a_long_script_before_its_swap_is_replicated():
    # The checksum omits keys that expire soon.
    ttl = ",'ex',50"
    cluster = Unsharded(3, "replication.repair_interval=3600")
    cluster.send_commands(("EVAL", f"redis.call('set','k','old'{ttl})", 0))
    server = cluster.node(cluster.first).server
    server.scheduler.clock = Busy(server.scheduler.clock)
    server.scripting.seconds = server.scheduler.clock.seconds
    script = f"redis.call('set','k','new'{ttl}) {LONG} redis.call('swapdb',0,1) return 1"
    cluster.send_commands(("EVAL", script, 0), seconds=2)
    assert cluster.writer.replies[-1] == 1
    assert [cluster.contents(each)[1][b"k"] for each in cluster.replicas] == [cluster.contents(cluster.first)[1][b"k"]] * 2


@pytest.mark.deterministic
def test_lost_swap_deletes_nothing_if_its_node_returns_after_sharding():
    cluster = Unsharded(4)
    others = [each for each in cluster.running() if each != cluster.first]
    cluster.partition([cluster.first], others)
    cluster.send_commands("SWAPDB 0 1")
    cluster.kill(cluster.first, durable=True)
    cluster.heal()
    cluster.wait(lambda: cluster.primary() != cluster.first)
    cluster.run(2)
    cluster.node(others[0]).control.propose(proposal(SetWeight(cluster.first, 0)))
    cluster.run(15)
    reply = cluster.send(others[0], "HYPERCACHE.STORE", "SET", "default", "SHARDING", "on")
    cluster.run(30)
    assert reply == [b"OK"]
    assert not cluster.node(others[0]).sharding.ring.view.of("default").unsharded
    assert cluster.ask(others[0], "GET", "k") == b"0"
    cluster.start(cluster.first)
    cluster.run(10)
    assert [cluster.ask(others[0], "EXISTS", key) for key in "abk"] == [1] * 3


def test_swap_of_other_stores_after_a_rename_is_not_refused():
    cluster = Unsharded()
    failures = cluster.failures()
    cluster.send_commands("MULTI", "RENAME a c", "SWAPDB 1 2", "RPUSH c x", "EXEC")
    cluster.assert_equal()
    assert cluster.failures() == failures


def test_node_gets_in_sync_while_swaps_are_frequent_on_a_slow_link():
    cluster = Unsharded()
    down = cluster.replicas[0]
    cluster.stop(down, durable=True)
    cluster.send_commands("SET x 1")
    cluster.slow_down(0.03)
    cluster.start(down)
    for step in range(1000):
        cluster.send_commands("SWAPDB 0 1", seconds=0.02)
        if step > 50 and down in cluster.node(cluster.first).sharding.ring.view.live:
            return
    pytest.fail("not in sync after 20 s")


@pytest.mark.deterministic
@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("delay", [0, 0.3, 6])
@pytest.mark.parametrize("primary_first", [False, True])
def test_swap_is_whole_after_all_nodes_restart(size, delay, primary_first):
    cluster = Unsharded(size)
    before, replicas = cluster.values(cluster.first), cluster.replicas
    cluster.partition([cluster.first], replicas)
    cluster.send_commands("SWAPDB 0 1")
    after = cluster.values(cluster.first)
    cluster.kill(cluster.first, *replicas, durable=True)
    cluster.heal()
    one, two = ([cluster.first], replicas) if primary_first else (replicas, [cluster.first])
    cluster.start(*one)
    cluster.run(delay)
    cluster.start(*two)
    cluster.run(12)
    found = [cluster.values(each) for each in cluster.running()]
    assert found in ([before] * size, [after] * size), [[sorted(db) for db in each] for each in found]
