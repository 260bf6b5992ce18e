"""A reply follows the messages and invalidations that its command has caused on other nodes, although one of the links is slow."""

import re
import shlex
from pathlib import Path

import pytest

from hypercache.cluster.clients._deliveries import Deliveries
from hypercache.cluster.clients._limits import DELIVERY_MAX_SECONDS
from hypercache.resp._limits import TRACKING_FLUSH_SECONDS
from hypercache.resp.pubsub.tracking import FLUSHED_STORE, REPLACED_STORE
from tests.harness.simulated import SimulatedCluster
from tests.one_server.connections import SimulatedConnection

SCRIPT = ("EVAL", "return redis.call('PUBLISH', 'news', 'P')", 1, "key")
AT_PRIMARY: dict[str, list[tuple[object, ...]]] = {
    "script": [SCRIPT],
    "transaction": [("MULTI",), ("SET", "key", 1), SCRIPT, ("EXEC",)],
    "SPUBLISH": [("SPUBLISH", "news", "P")],
}
AT_CLIENT: list[tuple[object, ...]] = [("PUBLISH", "news", "C")]
INVALIDATION = [b"invalidate", [b"key"]]


class Triangle:
    """A client, the primary and a subscriber on three nodes. The store is `async`, so no reply waits for a slow link's acks."""

    def __init__(self, *settings: str, level: str = "async") -> None:
        self.cluster = cluster = SimulatedCluster(3, "cluster.sharding=off", *settings, level=level)
        self.primary = cluster.primary()
        self.origin, self.third = sorted({1, 2, 3} - {self.primary})
        self.client = cluster.client(self.origin)
        self.subscriber = self.connect(self.third, ("SUBSCRIBE", "news"), ("SSUBSCRIBE", "news"))

    def connect(self, number: int, *commands: tuple[object, ...]) -> SimulatedConnection:
        connection = SimulatedConnection(self.cluster, number)
        for command in (("HELLO", 3), *commands):
            assert not isinstance(connection.ask(*command), Exception)
        return connection

    @property
    def received(self) -> bytes:
        return b"".join(message[-1] for message in self.subscriber.received)

    def delay_messages_of(self, number: int, seconds: float) -> None:
        world = self.cluster.world
        self.cluster.extend_leases()
        world.wires.separate([number], [self.third], one_way=True)
        world.clock.schedule(seconds, world.wires.heal)

    def run(self, commands: list[tuple[object, ...]]) -> float:
        """Run commands one by one, and return the seconds that they took."""
        began = self.cluster.world.clock.seconds()
        for command in commands:
            assert not isinstance(self.client.ask(*command), Exception)
        return float(self.cluster.world.clock.seconds() - began)


@pytest.mark.parametrize("case", AT_PRIMARY)
@pytest.mark.parametrize("order", [b"PC", b"CP"])
def test_a_message_does_not_overtake_one_from_another_node(case: str, order: bytes) -> None:
    triangle = Triangle()
    triangle.delay_messages_of(triangle.primary if order == b"PC" else triangle.origin, 0.2)
    triangle.run(AT_PRIMARY[case] + AT_CLIENT if order == b"PC" else AT_CLIENT + AT_PRIMARY[case])
    assert triangle.received == order


def test_a_subscriber_that_leaves_after_the_reply_has_the_counted_message() -> None:
    triangle = Triangle()
    triangle.delay_messages_of(triangle.origin, 0.2)
    assert triangle.client.ask("PUBLISH", "news", "C") == 1
    triangle.subscriber.ask("UNSUBSCRIBE", "news")
    assert triangle.received == b"C"


def test_a_fragmented_message_arrives_before_its_reply() -> None:
    triangle = Triangle("cluster.max_frame=64kb")
    triangle.cluster.slow_down(0.02)
    triangle.run([("PUBLISH", "news", "L" * 3_000_000), *AT_CLIENT])
    assert [len(message[-1]) for message in triangle.subscriber.received] == [3_000_000, 1]


@pytest.mark.parametrize("command", ["RESET", "QUIT"])
def test_no_node_counts_a_subscriber_after_the_reply_that_ends_its_subscriptions(command: str) -> None:
    triangle = Triangle()
    triangle.cluster.slow_down(0.2)
    triangle.subscriber.send(command)
    triangle.subscriber.await_reply()
    assert triangle.client.ask("PUBSUB", "NUMSUB", "news") == [b"news", 0]


def test_other_clients_do_not_wait_for_a_message() -> None:
    triangle = Triangle()
    triangle.delay_messages_of(triangle.origin, 0.5)
    publisher = triangle.cluster.send(triangle.origin, "PUBLISH", "news", "C")
    assert triangle.run([("SET", "key", 1), ("PUBLISH", "other", 1), ("GET", "key")]) < 0.2
    assert not publisher


def test_a_pipeline_continues_while_its_replies_wait() -> None:
    triangle = Triangle()
    triangle.cluster.slow_down(0.2, [triangle.origin], [triangle.third])
    for _ in range(50):
        triangle.client.send(*AT_CLIENT[0])
        triangle.cluster.run(0.001)
    triangle.cluster.run(0.45)
    assert triangle.client.replies == [1] * 50


@pytest.mark.medium
@pytest.mark.parametrize("command", [SCRIPT, *AT_CLIENT], ids=["script", "PUBLISH"])
def test_a_frozen_node_delays_only_the_first_reply_and_only_up_to_the_limit(command: tuple[object, ...]) -> None:
    triangle = Triangle("cluster.heartbeat=5")
    triangle.cluster.extend_leases()
    triangle.cluster.pause(triangle.third)
    assert DELIVERY_MAX_SECONDS <= triangle.run([command]) < 1.35
    assert triangle.run([command] * 3) < 0.2
    triangle.cluster.resume(triangle.third)
    triangle.cluster.run(1.0)
    triangle.delay_messages_of(triangle.primary if command is SCRIPT else triangle.origin, 0.2)
    triangle.run([command])
    assert len(triangle.received) == 5


@pytest.mark.medium
def test_a_node_that_has_recovered_while_nothing_was_published_is_waited_for() -> None:
    triangle = Triangle("cluster.heartbeat=5")
    triangle.cluster.extend_leases()
    triangle.cluster.pause(triangle.third)
    triangle.run(AT_CLIENT)
    triangle.cluster.resume(triangle.third)
    triangle.cluster.run(0.5)
    triangle.delay_messages_of(triangle.origin, 0.2)
    triangle.run(AT_CLIENT)
    assert triangle.received == b"CC"


def test_messages_behind_a_fragmented_one_share_one_timer() -> None:
    triangle = Triangle("cluster.max_frame=64kb")
    triangle.cluster.slow_down(0.1, [triangle.origin], [triangle.third])
    triangle.cluster.send(triangle.origin, "PUBLISH", "news", "L" * 10_000_000)
    for _ in range(100):
        triangle.client.send(*AT_CLIENT[0])
        triangle.cluster.run(0.001)
    timers = triangle.cluster.node(triangle.origin).server.channels.clock.getDelayedCalls()
    assert sum(isinstance(getattr(each.call, "__self__", None), Deliveries) for each in timers) == 1
    triangle.cluster.wait(lambda: len(triangle.client.replies) == 100)


def test_a_killed_node_releases_the_reply_at_once() -> None:
    triangle = Triangle()
    triangle.cluster.pause(triangle.third)
    triangle.cluster.world.clock.schedule(0.1, lambda: triangle.cluster.kill(triangle.third))
    assert triangle.run(AT_CLIENT) < 0.3


def test_a_delayed_script_keeps_its_place_among_the_commands_of_its_client() -> None:
    triangle = Triangle()
    triangle.delay_messages_of(triangle.origin, 0.2)
    for command in (*AT_CLIENT, ("EVAL", "return redis.call('INCR', KEYS[1])", 1, "key"), ("INCR", "key"), SCRIPT, *AT_CLIENT):
        triangle.client.send(*command)
    triangle.cluster.run(1.0)
    assert (triangle.client.replies[1:3], triangle.received) == ([1, 2], b"CPC")


@pytest.mark.parametrize("is_redirected", [False, True])
def test_a_write_waits_for_the_invalidation_that_an_earlier_write_has_sent(is_redirected: bool) -> None:
    triangle = Triangle()
    reader = triangle.connect(triangle.third)
    tracker = triangle.connect(triangle.primary) if is_redirected else reader
    assert tracker.ask("CLIENT", "TRACKING", "ON", *(("REDIRECT", reader.ask("CLIENT", "ID")) if is_redirected else ())) == b"OK"
    tracker.ask("GET", "key")
    triangle.delay_messages_of(triangle.primary, 0.5)
    triangle.cluster.send(triangle.primary, "SET", "key", 1)
    triangle.cluster.run(0.05)
    assert triangle.run([("SET", "other", 1)]) < 0.1
    triangle.run([("SET", "key", 2)])
    assert reader.received == [INVALIDATION]


def test_an_invalidation_does_not_overtake_a_read_when_the_pipeline_wakes_another_client() -> None:
    triangle = Triangle()
    triangle.cluster.send(triangle.primary, "BLPOP", "list", 0)
    client = triangle.cluster.client(triangle.primary)
    client.ask("HELLO", 3)
    client.ask("CLIENT", "TRACKING", "ON")
    client.send_all(("GET", "key"), ("SET", "key", 1), ("RPUSH", "list", 1))
    triangle.cluster.run(0.1)
    assert client.replies.index(None) < client.replies.index(INVALIDATION)


def test_a_broadcast_client_gets_another_null_if_it_reads_between_the_flushes_of_two_primaries() -> None:
    triangle = Triangle()
    reader = triangle.connect(triangle.third, ("CLIENT", "TRACKING", "ON", "BCAST"))
    trackers = triangle.cluster.node(triangle.third).server.trackers
    for reads, expected in ((False, 1), (False, 0), (True, 1)):
        if reads:
            reader.ask("GET", "key")
        trackers.flushed("default", 5)
        triangle.cluster.run(0.01)
        assert reader.received == [[b"invalidate", None]] * expected
        reader.received.clear()


def test_a_broadcast_client_gets_a_null_after_the_last_primary_has_flushed() -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=on")
    listener, key = SimulatedConnection(cluster, 1), cluster.key_of(3)
    cluster.ask(3, "SET", key, "old")
    listener.ask("HELLO", 3)
    listener.ask("CLIENT", "TRACKING", "ON", "BCAST")
    cluster.slow_down(0.2, [1, 2], [3])
    flushed = cluster.send(1, "FLUSHDB")
    cluster.wait(lambda: cluster.node(1).keyspace.by_index(0).floor, step=0.001)
    cluster.run(0.03)
    # An application reads on other connections, and caches what it gets.
    assert cluster.ask(3, "GET", key) == b"old"
    listener.received.clear()
    cluster.wait_reply(flushed)
    assert listener.received == [[b"invalidate", None]]


def test_a_broadcast_client_gets_a_null_although_a_primary_does_not_report_its_flush() -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=on")
    listener = SimulatedConnection(cluster, 1)
    listener.ask("HELLO", 3)
    listener.ask("CLIENT", "TRACKING", "ON", "BCAST")
    for seconds in (TRACKING_FLUSH_SECONDS + 0.01, 0.01):
        cluster.node(1).server.trackers.flushed("default", 5)
        cluster.run(seconds)
        assert listener.take_all() == [[b"invalidate", None]]


@pytest.mark.parametrize("prefix", [FLUSHED_STORE, REPLACED_STORE + b"default"])
def test_a_tracked_prefix_does_not_pass_for_a_report_on_a_store(prefix: bytes) -> None:
    triangle = Triangle()
    reader = triangle.connect(triangle.third, ("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", prefix))
    triangle.run([("SET", prefix, 1)])
    assert reader.take_all() == [[b"invalidate", [prefix]]]


def test_readers_of_a_raft_store_get_an_entry_that_the_next_command_deletes() -> None:
    cluster = SimulatedCluster(3)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "events", "LEVEL", "raft") == b"OK"
    readers = [cluster.client(number, "events") for number in (1, 2, 3) for _ in range(3)]
    for reader in readers:
        reader.send("XREAD", "BLOCK", 0, "STREAMS", "s", "$")
    cluster.run(0.5)
    cluster.client(2, "events").send_all(("XADD", "s", "1-1", "event", "done"), ("DEL", "s"))
    cluster.run(0.5)
    assert [reader.replies for reader in readers] == [[[[b"s", [[b"1-1", [b"event", b"done"]]]]]]] * 9


@pytest.mark.parametrize("is_local", [True, False])
def test_no_node_counts_a_subscriber_after_the_reply_to_its_kill(is_local: bool) -> None:
    triangle = Triangle()
    client_id = triangle.subscriber.ask("CLIENT", "ID")
    triangle.cluster.slow_down(0.4, [triangle.third], [triangle.origin])
    assert triangle.cluster.ask(triangle.third if is_local else triangle.primary, "CLIENT", "KILL", "ID", client_id) == 1
    assert triangle.client.ask("PUBSUB", "NUMSUB", "news") == [b"news", 0]


def test_the_health_check_of_the_balancer_passes_during_a_pause_and_after_a_rotation() -> None:
    cluster = SimulatedCluster(3, "resp.password=secret")
    admin = cluster.client(1)
    config = (Path(__file__).parents[2] / "etc" / "haproxy.cfg").read_text()
    (create_user,) = re.findall("ACL SETUSER .*", config)
    for command in ("AUTH secret", create_user, "CONFIG SET requirepass rotated", "CLIENT PAUSE 60000"):
        assert admin.ask(*shlex.split(command)) == b"OK"
    check = cluster.client(1)
    steps = re.findall(r'tcp-check send "(.*)\\r\\n"\n.*tcp-check expect string "?\+?([^"\n]*)', config)
    assert len(steps) == 2
    for command, expected in steps:
        assert expected.encode() in check.ask(*shlex.split(command.replace("$CHECK_", "")))


def test_the_timer_of_an_earlier_flush_sends_no_null_for_a_later_one() -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=on")
    listener, trackers = SimulatedConnection(cluster, 1), cluster.node(1).server.trackers
    listener.ask("HELLO", 3)
    listener.ask("CLIENT", "TRACKING", "ON", "BCAST")
    for floor in (5, 5, 5, 6):
        trackers.flushed("default", floor)
        cluster.run(TRACKING_FLUSH_SECONDS / 3.5)
    assert listener.take_all() == [[b"invalidate", None]]


def test_a_client_gets_no_null_for_a_flush_before_its_node_tracked_keys() -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=on")
    assert cluster.client(2).ask("CLIENT", "TRACKING", "ON") == cluster.ask(1, "FLUSHDB") == b"OK"
    listener = SimulatedConnection(cluster, 1)
    listener.ask("HELLO", 3)
    listener.ask("CLIENT", "TRACKING", "ON", "BCAST")
    cluster.run(2 * TRACKING_FLUSH_SECONDS)
    assert listener.take_all() == []


@pytest.mark.parametrize("level", ["async", "quorum"])
def test_the_invalidation_of_a_served_moves_destination_follows_its_reply_unless_that_waits_for_a_commit(level: str) -> None:
    triangle = Triangle(level=level)
    worker = triangle.connect(triangle.third, ("CLIENT", "TRACKING", "ON"), ("LLEN", "from"), ("LLEN", "to"))
    worker.send("BLMOVE", "from", "to", "LEFT", "LEFT", 0)
    triangle.cluster.run(0.1)
    triangle.cluster.renew_leases()
    triangle.run([("RPUSH", "from", "job")])
    source, destination = ([b"invalidate", [key]] for key in (b"from", b"to"))
    assert worker.take_all() == ([source, b"job", destination] if level == "async" else [source, destination, b"job"])
