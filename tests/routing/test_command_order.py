"""The order in which the commands of one connection take effect."""

import gc
import random
from itertools import count
from typing import TYPE_CHECKING

import pytest
from twisted.internet.task import Clock

from hypercache.resp.execution.failover import SLOT_LOST
from hypercache.resp.replies import OK
from hypercache.routing.command_handler import CommandHandler
from hypercache.slots import SLOTS, slot_of
from hypercache.wire.messages import Command, CommandReply
from tests.conftest import seeds
from tests.cycles.probe import cycles_with_data
from tests.harness.simulated import SimulatedCluster
from tests.resp.exchange import request
from tests.routing.routes import RouterNet

if TYPE_CHECKING:
    from tests.harness.simulated import SimulatedClient

pytestmark = pytest.mark.medium

PUSH_SCRIPT = "return redis.call('rpush', KEYS[1], ARGV[1])"
ROUND_TRIP_SECONDS = 0.1


def appending(rng: random.Random, key: str, number: int) -> list[list[object]]:
    """Return one of the ways to append a number to a list."""
    push: list[object] = ["RPUSH", key, number]
    return rng.choice([[push], [["EVAL", PUSH_SCRIPT, 1, key, number]], [["MULTI"], push, ["EXEC"]]])


@pytest.mark.parametrize("seed", seeds(1, 8, pytest.mark.slow))
def test_the_commands_of_a_connection_take_effect_in_order_in_an_unsharded_store(seed: int) -> None:
    cluster, rng, numbers = SimulatedCluster(3), random.Random(seed), count()
    cluster.set_sharding("off")
    members = [1, 2, 3, cluster.add_proxy()]
    clients: dict[int, tuple[SimulatedClient, str]] = {}
    keys: list[str] = []

    def load(seconds: float) -> None:
        for _ in range(int(seconds / 0.2)):
            for member in members:
                if member not in clients or clients[member][0].is_closed:
                    keys.append(f"list:{len(keys)}")
                    clients[member] = cluster.client(member), keys[-1]
                client, key = clients[member]
                client.send_all(*(each for _ in range(3) for each in appending(rng, key, next(numbers))))
            cluster.run(0.2)

    for _ in range(3):
        node = rng.choice((cluster.primary(), rng.choice(members)))
        sides = [[node], [each for each in members if each != node]]
        cluster.partition(*rng.choice((sides, sides, sides[::-1])), one_way=True)
        load(rng.choice((0.6, 1.2, 2.0, 6.0)))
        cluster.heal()
        load(2.0)
    cluster.run(5.0)
    lists = [list(map(int, cluster.ask(1, "LRANGE", key, 0, -1))) for key in keys]
    assert sum(map(len, lists)) > 100
    for found in lists:
        assert found == sorted(set(found))


def test_no_command_overtakes_one_that_the_primary_has_returned(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = SimulatedCluster(3)
    key, other = cluster.key_of(2), cluster.key_of(3)
    router = cluster.node(1).server.router
    # Node 1 has an outdated ring, in which node 2 is the primary of all slots.
    with monkeypatch.context() as patch:
        patch.setattr(router, "primaries", lambda _: (2,) * SLOTS)
        client = cluster.client(1)
        signals = [["RPUSH", key, 1], ["EVAL", PUSH_SCRIPT, 1, key, 2], ["BITOP", "OR", b"{%b}" % key, b"{%b}" % key]]
        client.send_all(["SET", other, "v"], *signals)
        cluster.run(0.2)
        assert cluster.ask(2, "EXISTS", key) == 0
    cluster.wait(lambda: len(client.replies) == 4)
    assert client.replies == [b"OK", 1, 2, 0]


@pytest.mark.parametrize("later", [("SET", "KEY", "v"), ("EVAL", "return redis.call('set', KEYS[1], 'v')", 1, "KEY")])
def test_a_primary_runs_no_command_after_one_that_it_has_returned(later: tuple[str | int, ...]) -> None:
    net = RouterNet(2)
    node, key = net.nodes[1], net.key_of(1)
    commands = request("SET", net.key_of(2), "v") + request(*(key if each == "KEY" else each for each in later))
    # A command that is not a data command ends the batch.
    commands += request("DBSIZE") + request("SET", key, "v")
    responses: list[CommandReply] = []
    net.nodes[2].wires[1].ask(Command(2, 0, "default", commands), lambda _, reply: responses.append(reply), timeout=5)
    net.clock.pump([0.01] * 5)
    assert responses[0].replies.startswith(b"-MOVED ")
    assert node.store.get(key) is None


def test_the_commands_after_a_returned_one_stay_in_no_reference_cycle() -> None:
    net = RouterNet(2)
    commands = request("SET", net.key_of(2), "v") + request("DBSIZE") + request("SET", net.key_of(1), "v")
    thresholds = gc.get_threshold()
    # This also turns the garbage collector off.
    cycles_with_data()
    try:
        net.nodes[2].wires[1].ask(Command(2, 0, "default", commands), lambda *_: None, timeout=5)
        net.clock.pump([0.01] * 5)
        assert net.nodes[2].wires[1].answered == 1
        assert not cycles_with_data()
    finally:
        gc.set_threshold(*thresholds)


@pytest.mark.parametrize("cause", ["is not served yet", "has moved before a script runs"])
def test_no_local_command_overtakes_one_whose_slot(cause: str, monkeypatch: pytest.MonkeyPatch) -> None:
    net = RouterNet(2)
    node, keys, ran = net.nodes[1], [net.key_of(1, each) for each in range(2)], list[bytes]()
    words = [b"GET"] if cause == "is not served yet" else [b"EVAL", b"return 1", b"1"]
    requests = [[*words, key] for key in keys]

    def call(entry: object, command: list[bytes]) -> bytes:
        ran.append(command[-1])
        return OK

    is_first = bytearray(slot == slot_of(keys[0]) for slot in range(SLOTS))
    with monkeypatch.context() as patch:
        if cause == "is not served yet":
            patch.setattr(node.router, "waiting_of", lambda _: is_first)
            patch.setattr(node.router, "refusal", lambda *_: "")
        patch.setattr(node.router, "owned", lambda _: bytes(not each for each in is_first))
        entries = [node.server.table.commands[words[0].decode().lower()]] * 2
        node.router.run(node.client().session, entries, requests, call, lambda _: None)
        net.clock.pump([0.01] * 5)
    net.clock.pump([0.1] * 5)
    assert ran == keys


def test_a_command_that_has_waited_for_the_timeout_of_its_sender_is_interrupted() -> None:
    cluster = SimulatedCluster(1)
    server, clock = cluster.node(1).server, Clock()
    handler = CommandHandler(server, server.table, clock=clock, wall=float, after=bool, timeout=5, router=server.router)
    interruption = handler.watch_failovers(None)
    clock.advance(4.9)
    assert not interruption()
    clock.advance(0.2)
    assert interruption() == SLOT_LOST


# Commands that make KEY exist, or publish to it.
SIGNALS = [
    "RPUSH KEY v",
    "XADD KEY * f v",
    "ZADD KEY 1 v",
    "MULTI|SET KEY v|EXEC",
    "EVAL return(redis.call('set',KEYS[1],1)) 1 KEY",
    "SPUBLISH KEY v",
    "PUBLISH KEY v",
]


@pytest.mark.parametrize("write", ["SET DATA v", "MSET DATA v {DATA}2 v", "MULTI|SET DATA v|EXEC"])
@pytest.mark.parametrize("path", ["compiled", "Python"])
def test_a_signal_waits_for_the_earlier_writes_at_other_primaries(path: str, write: str) -> None:
    cluster = SimulatedCluster(3)
    cluster.slow_down(ROUND_TRIP_SECONDS, [1], [2])
    for number, (signal, primary) in enumerate((each, primary) for each in SIGNALS for primary in (1, 3)):
        key, data = (f"{{{cluster.key_of(each).decode()}}}{number}" for each in (primary, 2))
        client, reader, subscriber = cluster.client(1), cluster.client(primary), cluster.client(primary)
        subscriber.ask("SSUBSCRIBE" if "SPUBLISH" in signal else "SUBSCRIBE", key)
        if path == "Python":
            client.ask("CLIENT", "TRACKING", "ON")
        lines = f"{write}|{signal}".replace("{DATA}", data).replace("DATA", data).replace("KEY ", f"{key} ").split("|")
        client.send_all(*([key if word == "KEY" else word for word in line.split()] for line in lines))
        cluster.run(ROUND_TRIP_SECONDS / 4)
        assert (reader.ask("EXISTS", key), subscriber.replies) == (0, []), (signal, primary)
        cluster.run(3 * ROUND_TRIP_SECONDS)
        assert reader.ask("EXISTS", key) or subscriber.replies, (signal, primary)


@pytest.mark.parametrize("path", ["compiled", "Python"])
@pytest.mark.parametrize(("level", "commit_round_trips"), [("async", 0), ("quorum", 1)])
def test_pushes_to_one_primary_and_plain_writes_take_one_round_trip_and_one_commit(
    path: str, level: str, commit_round_trips: int
) -> None:
    cluster = SimulatedCluster(3, level=level)
    client, keys = cluster.client(1), [cluster.key_of(each) for each in (1, 2, 3)]
    if path == "Python":
        client.ask("CLIENT", "TRACKING", "ON")
    cluster.renew_leases()
    cluster.slow_down(ROUND_TRIP_SECONDS)
    pushes = [command for _ in range(50) for command in (["SET", b"{%b}" % keys[1], "v"], ["RPUSH", keys[1], "v"])]
    client.send_all(*pushes, *(["SET", key, "v"] for key in keys))
    cluster.run((1.5 + commit_round_trips) * ROUND_TRIP_SECONDS)
    assert len(client.replies) == 103
