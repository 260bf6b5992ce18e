"""CLIENT PAUSE, CLIENT KILL, ACL LOG and the limits on clients cover all members, with default settings."""

from random import Random
from typing import Any

import pytest

from hypercache.cluster.clients import _client_commands
from hypercache.limits import FORWARD_TIMEOUT_SECONDS
from hypercache.wire.messages import ClientCommand
from tests.cluster.test_client_commands import is_unreachable, with_proxy
from tests.harness.simulated import SimulatedCluster

PAUSE = ("CLIENT", "PAUSE", 600_000, "WRITE")
pytestmark = pytest.mark.medium


def writers(cluster: SimulatedCluster, members: list[int]) -> list[int]:
    """Return the members at which a command that counts as a write, and needs no other member, gets a reply."""
    clients = [cluster.client(each) for each in members]
    replies = [client.send("PUBLISH", "channel", 1) for client in clients]
    cluster.run(0.1)
    for client in clients:
        client.close()
    return [member for member, reply in zip(members, replies, strict=True) if reply]


def cut_off(cluster: SimulatedCluster, number: int, members: list[int], seconds: float = 5.0) -> None:
    cluster.partition([number], [each for each in members if each != number])
    cluster.run(seconds)


def heal(cluster: SimulatedCluster, number: int, members: list[int]) -> None:
    cluster.heal()
    cluster.wait(lambda: all(cluster.node(each).cluster_port.link_to(number) for each in members[:3] if each != number))
    cluster.run(3.0)


@pytest.mark.parametrize("level", ["async", "quorum", "raft"])
@pytest.mark.parametrize("seed", range(2))
def test_no_write_takes_effect_or_fails_during_a_pause(level: str, seed: int) -> None:
    (cluster, members), rng = with_proxy(), Random(seed)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "s", "LEVEL", level) == b"OK"
    cluster.run(1.0)
    keys = [f"key{each}" for each in range(6)]
    clients = [(cluster.client(member, "s"), key) for member in members for key in keys]
    operator, reader = cluster.client(rng.choice(members)), cluster.client(rng.choice(members), "s")
    for client, key in clients:
        client.ask("INCR", key)
    cluster.slow_down(0.02)
    for client, key in clients:
        client.send_all(*[rng.choice([("INCR", key), ("EVAL", "return redis.call('INCR', KEYS[1])", 1, key)])] * 3)
        cluster.run(rng.random() / 500)
        if client is clients[-6][0]:
            operator.send(*PAUSE)
    assert cluster.wait_reply(operator.replies) == b"OK"
    before = reader.ask("MGET", *keys)
    cluster.run(3 * FORWARD_TIMEOUT_SECONDS)
    assert reader.ask("MGET", *keys) == before
    assert cluster.ask(rng.choice(members), "CLIENT", "UNPAUSE") == b"OK"
    cluster.wait(lambda: all(len(client.replies) == 3 for client, _ in clients))
    assert [each for client, _ in clients for each in client.replies if not isinstance(each, int)] == []
    assert reader.ask("MGET", *keys) == [b"16"] * len(keys)


def test_a_pause_is_confirmed_only_after_a_running_script() -> None:
    cluster = SimulatedCluster(3)
    scheduler = cluster.node(2).server.scheduler
    scheduler.suspended = True
    replies = cluster.send(1, *PAUSE)
    cluster.run(1.0)
    assert not replies
    scheduler.suspended = False
    assert cluster.wait_reply(replies) == b"OK"


def test_a_write_that_waits_for_a_failover_does_not_pass_the_pause() -> None:
    cluster = SimulatedCluster(3)
    key = cluster.key_of(3)
    cluster.pause(3)
    cluster.run(0.8)
    cluster.kill(3)
    replies = [cluster.send(each, "INCR", key) for each in (1, 2)]
    assert cluster.ask(1, *PAUSE) == b"OK"
    before = sum(map(len, replies))
    cluster.run(3 * FORWARD_TIMEOUT_SECONDS)
    assert sum(map(len, replies)) == before == 0
    cluster.ask(2, "CLIENT", "UNPAUSE")
    assert sorted(map(cluster.wait_reply, replies)) == [1, 2]


@pytest.mark.parametrize("fault", ["kill", "stop"])
def test_members_that_start_during_a_pause_continue_it_until_its_end(fault: str) -> None:
    cluster = SimulatedCluster(3)
    assert cluster.ask(3, "CLIENT", "PAUSE", 30_000, "WRITE") == b"OK"
    getattr(cluster, fault)(3)
    cluster.start(3)
    cluster.wait_ready(3)
    members = [1, 2, 3, cluster.add_proxy()]
    assert writers(cluster, members) == []
    cluster.run(30.0)
    assert writers(cluster, members) == members


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_a_member_that_returns_follows_the_latest_command(seed: int) -> None:
    (cluster, members), rng = with_proxy(), Random(seed)
    for is_paused in (True, False, rng.random() < 0.5):
        absent = rng.choice(members)
        cut_off(cluster, absent, members, rng.choice([4.0, 12.0]))
        for pauses in (*(rng.random() < 0.5 for _ in range(rng.randrange(3))), is_paused):
            here = rng.choice([each for each in members if each != absent])
            assert cluster.ask(here, *(PAUSE if pauses else ("CLIENT", "UNPAUSE"))) == b"OK"
        heal(cluster, absent, members)
        assert writers(cluster, members) == ([] if is_paused else members)


def test_the_pause_of_a_redis_cluster_client_stays_on_its_node() -> None:
    cluster = SimulatedCluster(3)
    cluster.ask(1, "CLIENT", "UNPAUSE")
    assert cluster.client(2, clustered=True).ask(*PAUSE) == b"OK"
    members = [1, 2, 3, cluster.add_proxy()]
    assert writers(cluster, members) == [1, 3, members[3]]


def test_an_unpause_of_the_previous_release_ends_the_pause_for_later_members() -> None:
    cluster = SimulatedCluster(2)
    cluster.ask(1, *PAUSE)
    for sender, receiver in ((1, 2), (2, 1)):
        link: Any = cluster.node(sender).cluster_port.link_to(receiver)
        link.request(ClientCommand([b"client", b"unpause"], []))
    members = [1, 2, cluster.add_proxy()]
    assert writers(cluster, members) == members


@pytest.mark.parametrize("command", [PAUSE, ("CLIENT", "KILL", "USER", "default"), ("ACL", "LOG")], ids=lambda each: each[1])
def test_a_node_that_restarts_cut_off_confirms_nothing(command: tuple[object, ...]) -> None:
    cluster = SimulatedCluster(3, "resp.password=secret")
    cluster.kill(3, durable=True)
    cut_off(cluster, 3, [1, 2, 3], 0.1)
    cluster.start(3)
    cluster.run(1.0)
    client = cluster.client(3)
    client.ask("AUTH", "secret")
    assert is_unreachable(client.ask(*command), 1)


@pytest.mark.parametrize("resp", [2, 3])
def test_acl_log_has_the_denials_of_all_members(resp: int) -> None:
    cluster, members = with_proxy()
    for member in members:
        cluster.client(member).ask("AUTH", f"user{member}", "wrong")
        cluster.run(0.01)
    client = cluster.client(2)
    client.ask("HELLO", resp)
    entries = [each if resp == 3 else dict(zip(each[::2], each[1::2], strict=True)) for each in client.ask("ACL", "LOG", 3)]
    assert [each[b"username"] for each in entries] == [b"user%d" % each for each in members[:0:-1]]
    assert {type(each[b"age-seconds"]) for each in entries} == {float if resp == 3 else bytes}
    assert len(cluster.client(1, clustered=True).ask("ACL", "LOG")) == 1
    assert (client.ask("ACL", "LOG", "RESET"), cluster.ask(3, "ACL", "LOG")) == (b"OK", [])


def test_acl_log_leaves_out_members_of_the_previous_release(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = SimulatedCluster(2)
    for member in (1, 2):
        cluster.client(member).ask("AUTH", "nobody", "wrong")
    commands: Any = type("Sendable", (dict,), {"__contains__": lambda _, name: name != "acl|log"})(_client_commands._COMMANDS)
    monkeypatch.setattr(_client_commands, "_COMMANDS", commands)
    assert len(cluster.ask(1, "ACL", "LOG")) == 1


def test_the_limits_of_each_client_apply_on_all_members() -> None:
    cluster, members = with_proxy()
    limits = {b"timeout": b"70", b"client-query-buffer-limit": b"2000000"}
    limits[b"client-output-buffer-limit"] = b"normal 3000000 0 0 slave 0 0 0 pubsub 3000000 0 0"
    for name, value in limits.items():
        assert cluster.ask(members[3], "CONFIG", "SET", name, value) == b"OK"
        assert [cluster.ask(each, "CONFIG", "GET", name) for each in members] == [[name, value]] * 4
