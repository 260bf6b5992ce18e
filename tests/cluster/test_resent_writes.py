"""Writes that are in flight to a primary when it fails: they run once at the next primary, or their outcome is unknown."""

from typing import TYPE_CHECKING, Any

import pytest

from hypercache.changes.stamps import milliseconds_of
from hypercache.cluster_state.commands import MemberLevel, SetMemberState
from hypercache.cluster_state.state import MemberState
from hypercache.routing.bundles import Bundles
from hypercache.slots import slot_of
from tests.harness.simulated import KEYS, SimulatedCluster

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.harness.simulated import SimulatedClient

pytestmark = [pytest.mark.few_slots, pytest.mark.medium]

INCREMENT = "return redis.call('incr', KEYS[1])"


class Scene:
    """A key with the value 1, its primary, the primary's successor and a third node."""

    def __init__(self, *settings: str, size: int = 3, sharding: str = "on") -> None:
        self.cluster = cluster = SimulatedCluster(size, *settings)
        cluster.set_sharding(sharding)
        cluster.wait(lambda: cluster.state.plan is None)
        view = cluster.node(1).sharding.ring.view.of("default")
        self.key = cluster.key_of(2)
        self.primary, self.successor, self.third = view.holders(slot_of(self.key), 3)
        assert cluster.ask(self.primary, "SET", self.key, 1) == b"OK"
        cluster.run(0.1)

    def cut_off(self, *others: int) -> None:
        """Let the primary receive, but not send to some members."""
        self.cluster.partition([self.primary], others, one_way=True)

    def replies(self, client: SimulatedClient, count: int = 1) -> list[Any]:
        self.cluster.wait(lambda: len(client.replies) >= count)
        return client.replies

    def assert_unknown(self, client: SimulatedClient, count: int = 1) -> None:
        assert "may or may not" in str(self.replies(client, count)[-1])
        assert not client.is_closed

    def final_values(self) -> set[bytes]:
        """Repair all faults, and return the value of the key at each node."""
        cluster = self.cluster
        cluster.heal()
        cluster.resume(self.primary)
        if self.primary not in cluster.running():
            cluster.start(self.primary)
        cluster.wait(cluster.world.is_healthy)
        cluster.run(0.5)
        return {cluster.node(each).keyspace.stores["default"].get(self.key) for each in (self.primary, self.successor, self.third)}


def lose_writes(scene: Scene, entry: int, *commands: Sequence[object]) -> SimulatedClient:
    """Have the primary run commands, and kill it before it has replicated them or replied."""
    cluster, client = scene.cluster, scene.cluster.client(entry)
    scene.cut_off(*(each for each in cluster.world.machines if each != scene.primary))
    client.send_all(*commands)
    cluster.wait(lambda: cluster.node(scene.primary).keyspace.stores["default"].get(scene.key) != b"1")
    cluster.kill(scene.primary, durable=True)
    cluster.heal()
    return client


def test_write_that_waits_at_a_primary_which_is_cut_off_does_not_run_after_it_was_resent() -> None:
    scene = Scene()
    cluster, client = scene.cluster, scene.cluster.client(scene.third)
    assert cluster.client(scene.primary, clustered=True).ask("CLIENT", "PAUSE", 2200, "WRITE") == b"OK"
    client.send("SET", scene.key, "first")
    cluster.run(0.05)
    cluster.partition([scene.primary], [scene.successor, scene.third])
    assert (scene.replies(client).pop(), client.ask("SET", scene.key, "second")) == (b"OK", b"OK")
    cluster.run(3.0)
    assert scene.final_values() == {b"second"}


@pytest.mark.parametrize("sharding", ["on", "off"])
@pytest.mark.parametrize("entry", ["successor", "third", "proxy"])
def test_lost_pipeline_runs_once_and_in_order_although_the_primary_has_logged_it(entry: str, sharding: str) -> None:
    scene = Scene(sharding=sharding)
    number = scene.cluster.add_proxy() if entry == "proxy" else getattr(scene, entry)
    key = scene.key
    client = lose_writes(scene, number, ("INCR", key), ("GET", key), ("APPEND", key, 0), ("INCR", key))
    assert scene.replies(client, 4) == [2, b"2", 2, 21]
    assert scene.final_values() == {b"21"}
    assert not client.is_closed


@pytest.mark.parametrize("entry", ["successor", "third", "proxy"])
@pytest.mark.parametrize("kind", ["transaction", "eval", "evalsha", "fcall"])
def test_lost_transaction_or_script_runs_once(kind: str, entry: str) -> None:
    scene = Scene(sharding="off")
    cluster, key = scene.cluster, scene.key
    number = cluster.add_proxy() if entry == "proxy" else getattr(scene, entry)
    library = "#!lua name=lib\nredis.register_function('bump', function(KEYS) " + INCREMENT + " end)"
    assert cluster.ask(number, "FUNCTION", "LOAD", library) == b"lib"
    commands: Any = {
        "transaction": [("MULTI",), ("INCR", key), ("EVAL", INCREMENT, 1, "other"), ("EXEC",)],
        "eval": [("EVAL", INCREMENT, 1, key)],
        "evalsha": [("EVALSHA", cluster.ask(number, "SCRIPT", "LOAD", INCREMENT), 1, key)],
        "fcall": [("FCALL", "bump", 1, key)],
    }[kind]
    assert scene.replies(lose_writes(scene, number, *commands), len(commands))[-1] == ([2, 1] if kind == "transaction" else 2)
    assert scene.final_values() == {b"2"}


def test_write_to_a_frozen_primary_runs_at_its_successor_only() -> None:
    scene = Scene()
    client = scene.cluster.client(scene.third)
    scene.cluster.pause(scene.primary)
    client.send("INCR", scene.key)
    assert scene.replies(client) == [2]
    assert scene.final_values() == {b"2"}


@pytest.mark.parametrize("is_replicated", [False, True])
def test_write_runs_once_if_its_primary_steps_down_and_is_then_marked_down(is_replicated: bool) -> None:
    scene = Scene()
    cluster, client = scene.cluster, scene.cluster.client(scene.third)
    scene.cut_off(scene.third, *[scene.successor] * (not is_replicated))
    client.send("INCR", scene.key)
    cluster.run(0.05)
    cluster.pause(scene.primary)
    cluster.world.log.append(MemberLevel(scene.primary, cluster.state.members[scene.primary].boot, level=False))
    cluster.run(0.05)
    cluster.world.log.append(SetMemberState(scene.primary, MemberState.DOWN))
    assert scene.replies(client) == [2]
    assert scene.final_values() == {b"2"}


def test_parts_of_a_split_write_go_to_their_new_primaries() -> None:
    scene = Scene(size=5)
    cluster = scene.cluster
    cluster.fill()
    cluster.run(0.1)
    client = cluster.client(scene.third)
    cluster.pause(scene.primary)
    client.send("DEL", scene.key, *KEYS)
    assert scene.replies(client) == [1 + len(KEYS)]


def test_write_runs_once_if_the_primary_restarts_before_it_is_suspected() -> None:
    scene = Scene()
    client = lose_writes(scene, scene.third, ("INCR", scene.key))
    scene.cluster.start(scene.primary)
    assert scene.replies(client) == [2]
    assert scene.final_values() == {b"2"}


def test_later_merge_of_the_first_run_does_not_add_to_the_second() -> None:
    scene = Scene()
    client = scene.cluster.client(scene.third)
    scene.cut_off(scene.successor, scene.third)
    client.send("INCR", scene.key)
    assert scene.replies(client) == [2]
    assert scene.final_values() == {b"2"}


@pytest.mark.parametrize("reached", ["successor", "third"])
@pytest.mark.parametrize("entry", ["node", "proxy"])
def test_write_that_one_replica_has_is_not_run_again(reached: str, entry: str) -> None:
    scene = Scene()
    cluster, other = scene.cluster, scene.third if reached == "successor" else scene.successor
    number = cluster.add_proxy() if entry == "proxy" else other
    client = cluster.client(number)
    # Only the later requests and units of a link take the compiled path.
    assert [client.ask("SET", scene.key, 1) for _ in range(2)] == [b"OK"] * 2
    cluster.run(0.1)
    scene.cut_off(other, number)
    client.send("INCR", scene.key)
    cluster.run(0.05)
    cluster.kill(scene.primary)
    cluster.heal()
    assert scene.replies(client) == [2]
    assert scene.final_values() == {b"2"}


def test_write_that_waits_in_a_replaced_primary_does_not_run_when_its_slots_return() -> None:
    scene = Scene("cluster.forward_timeout=30")
    cluster, client = scene.cluster, scene.cluster.client(scene.third)
    assert cluster.client(scene.primary, clustered=True).ask("CLIENT", "PAUSE", 12_000, "WRITE") == b"OK"
    client.send("INCR", scene.key)
    cluster.run(0.05)
    cluster.pause(scene.primary)
    assert scene.replies(client) == [2]
    assert scene.final_values() == {b"2"}
    assert cluster.client(scene.primary, clustered=True).ask("CLIENT", "UNPAUSE") == b"OK"
    assert scene.final_values() == {b"2"}


ANNOUNCE = "redis.call('pub' .. 'lish', 'news', 1) "


@pytest.mark.parametrize("entry", ["successor", "third"])
@pytest.mark.parametrize("sharding", ["on", "off"])
@pytest.mark.parametrize("script", [ANNOUNCE + "return 2", ANNOUNCE + INCREMENT], ids=["only", "before a write"])
def test_lost_script_publishes_once(script: str, sharding: str, entry: str) -> None:
    scene = Scene(sharding=sharding)
    cluster, proxy = scene.cluster, scene.cluster.add_proxy()
    subscriber, client = cluster.client(proxy), cluster.client(getattr(scene, entry))
    subscriber.ask("SUBSCRIBE", "news")
    # The lease is valid, so no renewal holds the message.
    assert client.ask("GET", scene.key) == b"1"
    scene.cut_off(scene.successor, scene.third)
    client.send("EVAL", script, 1, scene.key)
    cluster.run(0.05)
    assert subscriber.replies == []
    cluster.kill(scene.primary)
    cluster.heal()
    assert scene.replies(client) == [2]
    cluster.run(0.5)
    assert subscriber.replies == [[b"message", b"news", b"1"]]


def test_script_that_has_only_published_gets_its_original_reply() -> None:
    scene = Scene(sharding="off")
    cluster, proxy = scene.cluster, scene.cluster.add_proxy()
    subscriber, client = cluster.client(scene.third), cluster.client(proxy)
    subscriber.ask("SUBSCRIBE", "news")
    scene.cut_off(proxy)
    client.send("EVAL", ANNOUNCE + "return 2", 1, scene.key)
    cluster.wait(lambda: subscriber.replies)
    cluster.kill(scene.primary)
    cluster.heal()
    assert scene.replies(client) == [2]
    assert subscriber.replies == [[b"message", b"news", b"1"]]


def test_subscribers_are_disconnected_if_the_message_of_a_forwarded_script_is_dropped() -> None:
    scene = Scene(sharding="off")
    cluster = scene.cluster
    subscribers = [cluster.client(each) for each in (scene.primary, scene.third)]
    for each in subscribers:
        each.ask("SUBSCRIBE", "news")
    cluster.pause(scene.successor)
    cluster.send(scene.third, "EVAL", ANNOUNCE + INCREMENT, 1, scene.key)
    cluster.run(0.05)
    cluster.node(scene.primary).sharding.replication.committer.discard()
    cluster.wait(lambda: all(each.is_closed for each in subscribers), 1.0)


def test_lost_script_of_an_async_store_is_not_run_again() -> None:
    scene = Scene(sharding="off")
    assert scene.cluster.ask(scene.primary, "HYPERCACHE.STORE", "SET", "default", "LEVEL", "async") == b"OK"
    scene.assert_unknown(lose_writes(scene, scene.third, ("EVAL", ANNOUNCE + INCREMENT, 1, scene.key)))


def test_lost_script_that_selects_another_database_runs_once() -> None:
    scene = Scene("cluster.sharding=off", sharding="off")
    script = "redis.call('incr', KEYS[1]) redis.call('select', 1) " + INCREMENT
    client = lose_writes(scene, scene.third, ("EVAL", script, 1, scene.key))
    assert scene.replies(client).pop() == 1
    assert scene.final_values() == {b"2"}
    assert (client.ask("SELECT", 1), client.ask("GET", scene.key)) == (b"OK", b"1")


def test_write_of_an_aborted_connection_is_not_run_again() -> None:
    scene = Scene()
    lose_writes(scene, scene.third, ("INCR", scene.key)).close()
    scene.cluster.wait(lambda: scene.primary not in scene.cluster.node(scene.third).sharding.ring.view.live)
    scene.cluster.run(0.5)
    assert scene.final_values() == {b"1"}


@pytest.mark.parametrize("entry", ["third", "proxy"])
def test_writes_of_a_half_closed_client_do_not_run_after_a_long_failover(entry: str) -> None:
    scene = Scene()
    cluster = scene.cluster
    client = cluster.client(cluster.add_proxy() if entry == "proxy" else scene.third)
    cluster.pause(scene.primary)
    client.send("INCR", scene.key)
    cluster.run(0.1)
    client.send("INCR", scene.key)
    client.half_close()
    first, second = map(str, scene.replies(client, 2))
    assert (first.split()[0], second) == ("UNKNOWN", "ERR the client has disconnected")
    assert scene.final_values() == {b"1"}


def test_wait_confirms_a_resent_write() -> None:
    scene = Scene()
    client = lose_writes(scene, scene.third, ("INCR", scene.key))
    assert scene.replies(client).pop() == 2
    assert [client.ask("WAIT", 1, 1000) for _ in range(2)][-1] == 1


def test_outcome_is_unknown_if_no_primary_follows() -> None:
    scene = Scene()
    client = lose_writes(scene, scene.third, ("INCR", scene.key))
    scene.cluster.kill(scene.successor)
    scene.assert_unknown(client)


def with_fast_primary(seconds: float) -> Scene:
    """Return a scene in which the others know the primary's clock only from its heartbeats."""
    scene = Scene("resp.databases=8")
    scene.cluster.world.machines[scene.primary].ahead = seconds
    scene.cluster.run(2.0)
    return scene


@pytest.mark.parametrize("seconds", [5, 50])
@pytest.mark.parametrize("database", [0, 7])
@pytest.mark.parametrize("entry", ["successor", "third"])
def test_first_run_at_a_primary_with_a_fast_clock_does_not_replace_later_writes(entry: str, database: int, seconds: float) -> None:
    scene = with_fast_primary(seconds)
    client = scene.cluster.client(getattr(scene, entry))
    assert client.ask("SELECT", database) == b"OK"
    scene.cut_off(scene.successor, scene.third)
    assert (client.ask("SET", scene.key, "first"), client.ask("SET", scene.key, "second")) == (b"OK", b"OK")
    scene.final_values()
    assert client.ask("GET", scene.key) == b"second"


@pytest.mark.parametrize(("seconds", "is_overtaken"), [(50, True), (70, False)])
def test_failover_moves_the_stamps_past_a_clock_that_is_within_the_limit(seconds: float, is_overtaken: bool) -> None:
    scene = with_fast_primary(seconds)
    cluster, successor = scene.cluster, scene.cluster.node(scene.successor)
    cluster.kill(scene.primary)
    cluster.wait(lambda: scene.primary not in successor.sharding.ring.view.live)
    ahead_ms = milliseconds_of(successor.keyspace.stores["default"].next_stamp()) - successor.keyspace.now_ms
    assert (ahead_ms >= 49_000) == is_overtaken


def test_writes_that_are_sent_while_two_nodes_dial_each_other_run_once() -> None:
    cluster = SimulatedCluster(3)
    cluster.set_sharding("on")
    cluster.wait(lambda: cluster.state.plan is None)
    cluster.world.wires.jitter = 0.1
    keys = {2: cluster.key_of(3), 3: cluster.key_of(2)}
    replies: dict[int, list[list[Any]]] = {2: [], 3: []}
    for _ in range(40):
        cluster.world.wires.reset(2, 3)
        cluster.run(0.11)
        for _ in range(75):
            for number, key in keys.items():
                replies[number].append(cluster.send(number, "INCR", key))
            cluster.run(0.01)
        cluster.wait(lambda: all(all(each) for each in replies.values()))
    for each in replies.values():
        assert {reply for (reply,) in each} == set(range(1, len(each) + 1))


@pytest.mark.parametrize("entry", ["successor", "third", "proxy"])
@pytest.mark.parametrize("command", ["COPY", "DUMP"])
def test_command_that_may_have_killed_its_node_does_not_run_at_the_next(
    command: str, entry: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("hypercache.routing._resending.REPEATED_MEMORY_MAX_BYTES", 10_000, raising=False)
    scene = Scene()
    cluster, key = scene.cluster, scene.key
    client = cluster.client(cluster.add_proxy() if entry == "proxy" else getattr(scene, entry))
    large, copy = (b"{%b}%b" % (key, each) for each in (b"large", b"copy"))
    assert cluster.ask(scene.primary, "SET", large, bytes(20_000)) == b"OK"
    scene.cut_off(*(each for each in cluster.world.machines if each != scene.primary))
    client.send_all(*([("COPY", large, copy)] if command == "COPY" else [("GET", key), ("DUMP", large), ("DUMP", key)]))
    cluster.run(0.05)
    cluster.kill(scene.primary)
    cluster.heal()
    replies = scene.replies(client, 1 if command == "COPY" else 3)
    assert "may have caused the failure" in str(replies.pop(command == "DUMP"))
    assert all(type(each) is bytes for each in replies)
    assert cluster.ask(scene.successor, "EXISTS", copy) == 0


def test_write_that_was_bundled_before_a_stall_is_not_sent_if_its_client_has_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    scene = Scene()
    node, send = scene.cluster.node(scene.third), Bundles.send
    gone, other = scene.cluster.client(scene.third), scene.cluster.client(scene.third)

    def send_after_stall(bundles: Bundles, bundle: Any) -> None:
        node.clients.on_stall()
        send(bundles, bundle)

    monkeypatch.setattr(Bundles, "send", send_after_stall)
    node.server.router.forward_queue.connections = {}
    gone._connection.session.is_disconnected = lambda: True
    gone.send("INCRBY", scene.key, 10)
    other.send("INCR", scene.key)
    assert (str(scene.replies(gone)[0]), scene.replies(other)) == ("ERR the client has disconnected", [2])
