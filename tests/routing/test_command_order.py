"""The order in which the commands of one connection take effect."""

import random
from itertools import count
from typing import TYPE_CHECKING

import pytest
from twisted.internet.task import Clock

from hypercache.resp.execution.failover import SLOT_LOST
from hypercache.routing.command_handler import CommandHandler
from hypercache.slots import SLOTS
from tests.conftest import seeds
from tests.harness.simulated import SimulatedCluster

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
def test_pushes_to_one_primary_and_plain_writes_take_one_round_trip(path: str) -> None:
    cluster = SimulatedCluster(3)
    client, keys = cluster.client(1), [cluster.key_of(each) for each in (1, 2, 3)]
    if path == "Python":
        client.ask("CLIENT", "TRACKING", "ON")
    cluster.slow_down(ROUND_TRIP_SECONDS)
    pushes = [command for _ in range(50) for command in (["SET", b"{%b}" % keys[1], "v"], ["RPUSH", keys[1], "v"])]
    client.send_all(*pushes, *(["SET", key, "v"] for key in keys))
    cluster.run(1.5 * ROUND_TRIP_SECONDS)
    assert len(client.replies) == 103
