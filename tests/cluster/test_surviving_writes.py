"""Forwarded writes whose primary dies after their unit and before their response: they run once, and get their replies."""

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.core._limits import RECENT_REPLIES_SECONDS, UNIT_REPLY_MAX_BYTES
from hypercache.slots import slot_of
from tests.cluster.test_resent_writes import INCREMENT, Scene
from tests.harness.simulated import KEYS

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.harness.simulated import SimulatedClient

pytestmark = [pytest.mark.few_slots, pytest.mark.medium]


def connect(scene: Scene, entry: str, count: int = 1) -> tuple[int, list[SimulatedClient]]:
    """Return a member's number and clients of it. Only the later requests and units of a link take the compiled path."""
    number = scene.cluster.add_proxy() if entry == "proxy" else getattr(scene, entry)
    clients = [scene.cluster.client(number) for _ in range(count)]
    assert [clients[0].ask("SET", scene.key, 1) for _ in range(2)] == [b"OK"] * 2
    scene.cluster.run(0.05)
    return number, clients


def lose_response(scene: Scene, unreached: Sequence[int], pipelines: dict[SimulatedClient, list[Any]]) -> None:
    """Have the primary run and replicate commands, and kill it. Some members get neither the unit nor the response."""
    scene.cut_off(*unreached)
    for client, commands in pipelines.items():
        client.send_all(*commands)
    scene.cluster.run(0.05)
    scene.cluster.kill(scene.primary)
    scene.cluster.heal()


@pytest.mark.parametrize("sharding", ["on", "off"])
@pytest.mark.parametrize("entry", ["successor", "third", "proxy"])
def test_pipelines_get_their_original_replies(entry: str, sharding: str) -> None:
    scene = Scene(sharding=sharding)
    key, jobs = scene.key, b"{%b}jobs" % scene.key
    number, (counter, worker, other) = connect(scene, entry, 3)
    assert worker.ask("RPUSH", jobs, "a", "b", "c", "d") == 4
    pipelines: Any = {
        counter: [("GET", key), ("INCR", key), ("GET", key), ("INCR", key), ("GET", key)],
        worker: [("RPOP", jobs), ("RPOP", jobs)],
        other: [("LPOP", jobs), ("LPOP", key)],
    }
    lose_response(scene, [number], pipelines)
    assert scene.replies(counter, 5) == [b"1", 2, b"2", 3, b"3"]
    assert scene.replies(worker, 2) == [b"d", b"c"]
    job, failure = scene.replies(other, 2)
    assert (job, str(failure).split()[0]) == (b"a", "WRONGTYPE")
    assert scene.cluster.ask(number, "LRANGE", jobs, 0, -1) == [b"b"]
    assert scene.final_values() == {b"3"}


@pytest.mark.parametrize("entry", ["successor", "third", "proxy"])
@pytest.mark.parametrize("kind", ["transaction", "script"])
def test_transaction_or_script_gets_its_reply(kind: str, entry: str) -> None:
    scene = Scene(sharding="off")
    number, (client,) = connect(scene, entry)
    transaction = [("MULTI",), ("INCR", scene.key), ("INCR", "other"), ("EXEC",)]
    commands: Any = transaction if kind == "transaction" else [("EVAL", INCREMENT, 1, scene.key)]
    lose_response(scene, [number], {client: commands})
    assert scene.replies(client, len(commands))[-1] == ([2, 1] if kind == "transaction" else 2)
    assert scene.final_values() == {b"2"}


@pytest.mark.parametrize("entry", ["successor", "third", "proxy"])
@pytest.mark.parametrize("mode", [("PING",), ("CLIENT", "IMPORT-SOURCE", "ON")], ids=["compiled", "Python"])
def test_write_that_its_primary_has_given_up_gets_its_reply_from_the_next_one(entry: str, mode: tuple[str, ...]) -> None:
    scene = Scene()
    cluster = scene.cluster
    number, (client,) = connect(scene, entry)
    client.ask(*mode)
    scene.cut_off(scene.successor if entry == "third" else scene.third)
    client.send("INCR", scene.key)
    cluster.run(0.05)
    forwarding = cluster.world.machines[number].node.server.router.forwarding
    assert forwarding.waiting == 1
    cluster.node(scene.primary).sharding.replication.committer.discard()
    cluster.wait(lambda: not forwarding.waiting, step=0.0001)
    cluster.kill(scene.primary)
    cluster.heal()
    assert scene.replies(client) == [2]
    assert scene.final_values() == {b"2"}


def test_replies_travel_on_the_python_paths_too() -> None:
    scene = Scene()
    number = scene.cluster.add_proxy()
    client = scene.cluster.client(number)
    # A link's first write has a flag that only Python handles. Python also builds the unit of a large value.
    lose_response(scene, [number], {client: [("INCR", scene.key), ("SETRANGE", scene.key, 2_000_000, "x")]})
    assert scene.replies(client, 2) == [2, 2_000_001]
    assert scene.cluster.ask(number, "GETRANGE", scene.key, 0, 0) == b"2"


def test_replies_are_sent_again_with_a_unit_that_has_failed() -> None:
    scene = Scene()
    number, (client,) = connect(scene, "proxy")
    scene.cut_off(number, scene.successor, scene.third)
    client.send("INCR", scene.key)
    scene.cluster.run(0.02)
    scene.cluster.world.wires.reset(scene.primary, scene.successor)
    scene.cluster.world.wires.heal_pairs([(scene.primary, scene.successor)])
    scene.cluster.wait(lambda: scene.cluster.node(scene.successor).keyspace.stores["default"].get(scene.key) == b"2")
    scene.cluster.kill(scene.primary)
    scene.cluster.heal()
    assert scene.replies(client) == [2]


def test_reply_that_waits_for_an_fsync_is_in_its_unit() -> None:
    scene = Scene()
    number, (client,) = connect(scene, "proxy")
    scene.cluster.node(scene.primary).keyspace.stores["default"].guard = SimpleNamespace(hold=lambda *_: True)
    lose_response(scene, [number], {client: [("INCR", scene.key)]})
    assert scene.replies(client) == [2]


@pytest.mark.parametrize("entry", ["successor", "proxy"])
def test_original_reply_waits_for_the_replicas_of_the_next_primary(entry: str) -> None:
    scene = Scene()
    cluster = scene.cluster
    number, (client,) = connect(scene, entry)
    lose_response(scene, [number], {client: [("INCR", scene.key)]})
    epochs = cluster.node(scene.third).sharding.replication.epochs
    cluster.wait(lambda: scene.primary in epochs.tails, step=0.0002)
    cluster.pause(scene.third)
    cluster.run(0.5)
    assert not client.replies
    cluster.resume(scene.third)
    assert scene.replies(client) == [2]


def test_write_runs_again_if_only_a_member_without_the_slot_has_its_reply() -> None:
    scene = Scene(size=5)
    cluster, view = scene.cluster, scene.cluster.node(1).sharding.ring.view.of("default")
    number, (client, other_client) = connect(scene, "proxy", 2)
    holders = {scene.primary, scene.successor, scene.third}
    other_key = next(
        key
        for key in (b"other%d" % each for each in range(10_000))
        if (others := view.holders(slot_of(key), 3))[0] == scene.primary and scene.successor in others and set(others) != holders
    )
    scene.cut_off(number, scene.successor, scene.third)
    client.send("INCR", scene.key)
    cluster.run(0.02)
    lose_response(scene, [], {other_client: [("INCR", other_key)]})
    store = cluster.node(scene.successor).keyspace.stores["default"]
    assert store.get(scene.key) == b"1"
    assert (scene.replies(client), store.get(scene.key)) == ([2], b"2")
    assert scene.replies(other_client) == [1]
    assert scene.final_values() == {b"2"}


def test_command_that_the_failover_splits_does_not_get_the_whole_reply_for_each_part() -> None:
    scene = Scene()
    view = scene.cluster.node(1).sharding.ring.view.of("default")
    keys = [key for key in KEYS if view.primary(slot_of(key.encode())) == scene.primary]
    assert len({view.holders(slot_of(key.encode()), 3) for key in keys}) == 2
    scene.cluster.fill()
    number, (client,) = connect(scene, "proxy")
    lose_response(scene, [number], {client: [("DEL", *keys)]})
    scene.assert_unknown(client)


@pytest.mark.parametrize(("size", "is_known"), [(UNIT_REPLY_MAX_BYTES - 100, True), (UNIT_REPLY_MAX_BYTES, False)])
def test_large_reply_stays_unknown(size: int, is_known: bool) -> None:
    scene = Scene()
    number, (client,) = connect(scene, "third")
    assert client.ask("SET", scene.key, b"x" * size) == b"OK"
    lose_response(scene, [number], {client: [("GETSET", scene.key, 2)]})
    if is_known:
        assert scene.replies(client) == [b"x" * size]
    else:
        scene.assert_unknown(client)
    assert scene.final_values() == {b"2"}


def test_reply_that_the_client_would_cache_stays_unknown() -> None:
    scene = Scene()
    number, (client,) = connect(scene, "third")
    assert client.ask("CLIENT", "TRACKING", "ON") == b"OK"
    lose_response(scene, [number], {client: [("GET", scene.key), ("INCR", scene.key)]})
    assert all("may or may not" in str(each) for each in scene.replies(client, 2))


def test_primary_and_replicas_drop_old_replies() -> None:
    scene = Scene()
    connect(scene, "third")
    primary, replica = (scene.cluster.node(each).sharding.replication for each in (scene.primary, scene.successor))
    kept = primary.replicator.begun.replies, replica.inbound.by_node[scene.primary].replies
    assert all(each.encode(b"\1", 0, 1000) != b"\1" for each in kept)
    scene.cluster.run(2 * RECENT_REPLIES_SECONDS + 1)
    assert all(each.encode(b"\1", 0, 1000) == b"\1" for each in kept)


def test_each_link_has_its_own_id() -> None:
    scene = Scene()
    replicator = scene.cluster.node(scene.primary).sharding.replication.replicator
    links: Any = [replicator.link_to(each) for each in (scene.successor, scene.third)]
    assert len(set(map(replicator.begun.id_of, links))) == 2
