"""Client ids are unique in the cluster, and CLIENT commands reach a client on any node or proxy."""

from itertools import permutations
from typing import Any

import pytest

from hypercache.cluster.clients import _client_commands
from hypercache.cluster.clients._limits import CLIENT_COMMAND_MAX_SECONDS
from hypercache.cluster_state._client_ids import RANGE_COUNT, base_id, id_range
from hypercache.wire.messages import ClientCommand
from tests.harness.simulated import SimulatedClient, SimulatedCluster

NO_TARGET = "ERR The client ID you want redirect to does not exist"


def with_proxy(*settings: str) -> tuple[SimulatedCluster, list[int]]:
    cluster = SimulatedCluster(3, *settings)
    members = [1, 2, 3, cluster.add_proxy(*settings)]
    cluster.run(0.5)
    return cluster, members


def connect(cluster: SimulatedCluster, number: int, resp: int = 2) -> tuple[SimulatedClient, int]:
    client = cluster.client(number)
    client.ask("HELLO", resp)
    return client, client.ask("CLIENT", "ID")


def listed(reply: bytes) -> list[int]:
    return [int(line.split()[0].removeprefix(b"id=")) for line in reply.splitlines()]


def transaction(client: SimulatedClient, *commands: tuple[object, ...]) -> Any:
    for command in (("MULTI",), *commands):
        client.ask(*command)
    return client.ask("EXEC")


def is_unreachable(reply: object, number: int) -> bool:
    return str(reply).startswith("ERR cannot reach the clients of member") and f"({number})" in str(reply)


# Ids


def test_ids_are_above_those_of_earlier_releases_and_exact_in_javascript() -> None:
    ranges = [id_range(node_id, boot) for node_id in (1, 2, (1 << 64) - 1) for boot in range(1000)]
    assert len({each.start for each in ranges}) == len(ranges)
    assert all(each.start >= RANGE_COUNT and each.stop + RANGE_COUNT < 1 << 53 for each in ranges)


def test_a_repeated_boot_number_gets_other_ids() -> None:
    assert base_id(1, 1, 1001.0) - base_id(1, 1, 1000.0) > 1_000_000


@pytest.mark.parametrize("durable", [True, False])
def test_a_stale_id_hits_nobody_after_a_restart(durable: bool) -> None:
    cluster = SimulatedCluster(3)
    stale = [connect(cluster, 3)[1] for _ in range(3)]
    assert stale == sorted(set(stale))
    cluster.kill(3, durable=durable)
    cluster.start(3)
    cluster.wait_ready(3)
    strangers = [connect(cluster, number) for number in (1, 2, 3) for _ in range(3)]
    assert len({*stale, *(each for _, each in strangers)}) == 12
    assert [cluster.ask(number, "CLIENT", "KILL", "ID", *stale) for number in (1, 3)] == [0, 0]
    assert cluster.ask(1, "CLIENT", "KILL", "ID", strangers[-1][1]) == 1


# Commands that name a client


def test_list_unblock_and_kill_reach_a_client_anywhere() -> None:
    cluster, members = with_proxy()
    for here, there in permutations(members, 2):
        operator, (worker, number) = cluster.client(here), connect(cluster, there)
        assert listed(operator.ask("CLIENT", "LIST", "ID", number)) == [number]
        assert operator.ask("CLIENT", "UNBLOCK", number) == 0
        for reason, reply in (("TIMEOUT", "None"), ("ERROR", "UNBLOCKED client unblocked via CLIENT UNBLOCK")):
            worker.send("BLPOP", "empty", 0)
            cluster.run(0.05)
            assert operator.ask("CLIENT", "UNBLOCK", number, reason) == 1
            cluster.wait_reply(worker.replies)
            assert str(worker.replies.pop()) == reply
        assert operator.ask("CLIENT", "KILL", "ID", number, "TYPE", "pubsub") == 0
        assert operator.ask("CLIENT", "KILL", "ID", number) == 1
        assert worker.is_closed
        assert (operator.ask("CLIENT", "KILL", "ID", number), operator.ask("CLIENT", "LIST", "ID", number)) == (0, b"")


def test_one_command_names_clients_of_all_members_and_its_caller() -> None:
    cluster, members = with_proxy()
    clients, ids = zip(*(connect(cluster, number, 3) for number in members), strict=True)
    assert listed(clients[0].ask("CLIENT", "LIST", "ID", *ids, 99)) == sorted(ids)
    assert clients[0].ask("CLIENT", "KILL", "ID", *ids, "NOT-ID", ids[1], "SKIPME", "no") == 3
    cluster.run(0.05)
    assert [each.is_closed for each in clients] == [True, False, True, True]


def test_a_refused_command_reaches_no_other_member() -> None:
    cluster, _ = with_proxy()
    caller, (victim, number) = cluster.client(1), connect(cluster, 2)
    assert str(caller.ask("CLIENT", "KILL", "ID", number, "TYPE")) == "ERR syntax error"
    assert "should be TIMEOUT or ERROR" in str(caller.ask("CLIENT", "UNBLOCK", number, "NOW"))
    caller.ask("ACL", "SETUSER", "plain", "on", "nopass", "+@all", "-client|kill")
    caller.ask("AUTH", "plain", "any")
    assert str(caller.ask("CLIENT", "KILL", "ID", number)).startswith("NOPERM")
    assert victim.ask("PING") == b"PONG"


def test_a_member_runs_no_other_command_for_its_peer() -> None:
    cluster, _ = with_proxy()
    link, outcomes = cluster.node(1).cluster_port.link_to(2), []
    assert link is not None
    for request in ([b"flushall"], [b"client"], [b"client", b"unblock"]):
        link.request(ClientCommand(request, [])).addBoth(outcomes.append)
    cluster.run(0.1)
    assert ["does not concern" in each.getErrorMessage() for each in outcomes] == [True] * 3


@pytest.mark.parametrize("data", [(), (("SET", "key", 1),), (("EVAL", "return 1", 0),)], ids=["alone", "write", "script"])
def test_a_transaction_gets_the_replies_of_other_members(data: Any) -> None:
    cluster, members = with_proxy()
    for here, there in zip(members, [*members[1:], members[0]], strict=True):
        (caller, own), (victim, number) = connect(cluster, here, 3), connect(cluster, there)
        kill = ("CLIENT", "KILL", "ID", number)
        replies = transaction(caller, ("CLIENT", "LIST", "ID", number), kill, kill, *data, ("ECHO", "last"))
        assert (listed(replies[0]), replies[1:3], replies[-1], victim.is_closed) == ([number], [1, 0], b"last", True)
        assert transaction(caller, ("CLIENT", "KILL", "ID", own, connect(cluster, there)[1], "SKIPME", "no"), *data)[0] == 2
        cluster.run(0.05)
        assert caller.is_closed


# The scope of the other filters


def test_other_filters_and_pauses_cover_only_the_node_with_the_scope_node() -> None:
    cluster = SimulatedCluster(2, "resp.client_scope=node")
    (caller, own), (other, _) = connect(cluster, 1), connect(cluster, 2)
    assert listed(caller.ask("CLIENT", "LIST")) == [own]
    assert (caller.ask("CLIENT", "KILL", "TYPE", "normal"), caller.ask("CLIENT", "PAUSE", 60_000)) == (0, b"OK")
    assert other.ask("PING") == b"PONG"


def test_other_filters_and_pauses_cover_all_members_by_default() -> None:
    cluster, members = with_proxy()
    for here in members:
        (caller, own), others = connect(cluster, here), [connect(cluster, number) for number in members]
        assert listed(caller.ask("CLIENT", "LIST")) == sorted([own, *(each for _, each in others)])
        assert caller.ask("CLIENT", "PAUSE", 60_000) == b"OK"
        replies = [client.send("PING") for client, _ in others]
        cluster.run(0.1)
        assert not any(replies)
        assert caller.ask("CLIENT", "UNPAUSE") == b"OK"
        cluster.wait(lambda replies=replies: all(replies), 0.1)
        assert str(caller.ask("CLIENT", "KILL", "10.9.9.9:1")) == "ERR No such client"
        assert caller.ask("CLIENT", "KILL", "USER", "default") == len(others)
        assert all(client.is_closed for client, _ in others)
        caller.close()
        cluster.run(0.01)


def test_a_redis_cluster_client_keeps_the_scope_of_its_node() -> None:
    cluster = SimulatedCluster(2)
    connect(cluster, 2)
    assert len(listed(cluster.client(1, clustered=True).ask("CLIENT", "LIST"))) == 1


def test_a_list_may_exceed_a_frame() -> None:
    cluster = SimulatedCluster(2)
    client, number = connect(cluster, 2)
    client.ask("CLIENT", "SETNAME", "n" * 300_000)
    assert listed(cluster.ask(1, "CLIENT", "LIST", "NAME", "n" * 300_000)) == [number]


# Failures


@pytest.mark.parametrize("fault", ["kill", "stop"])
@pytest.mark.parametrize("member", [2, 3], ids=["node", "proxy"])
def test_a_member_that_has_ended_has_no_clients(fault: str, member: int) -> None:
    cluster, members = with_proxy()
    (caller, own), (_, number) = connect(cluster, 1), connect(cluster, members[member])
    getattr(cluster, fault)(members[member])
    assert (caller.ask("CLIENT", "KILL", "ID", number), listed(caller.ask("CLIENT", "LIST"))) == (0, [own])
    assert str(caller.ask("CLIENT", "TRACKING", "on", "REDIRECT", number)) == NO_TARGET


@pytest.mark.parametrize("member", [2, 3], ids=["node", "proxy"])
def test_a_silent_member_fails_kills_and_commands_with_its_ids_and_is_left_out_of_the_others(member: int) -> None:
    cluster, members = with_proxy()
    (caller, own), (_, number) = connect(cluster, 1), connect(cluster, members[member])
    cluster.pause(members[member])
    began = cluster.world.clock.seconds()
    assert listed(caller.ask("CLIENT", "LIST")) == [own]
    for command in (("KILL", "ID"), ("UNBLOCK",), ("LIST", "ID"), ("TRACKING", "on", "REDIRECT")):
        assert is_unreachable(caller.ask("CLIENT", *command, number), members[member])
    assert is_unreachable(caller.ask("CLIENT", "KILL", "USER", "default"), members[member])
    assert cluster.world.clock.seconds() - began < CLIENT_COMMAND_MAX_SECONDS
    assert caller.ask("CLIENT", "KILL", "ID", connect(cluster, 2)[1]) == 1


def test_a_node_that_is_cut_off_does_not_report_its_own_clients_as_all() -> None:
    cluster = SimulatedCluster(3)
    caller = cluster.client(3)
    cluster.partition([3], [1, 2])
    assert is_unreachable(caller.ask("CLIENT", "KILL", "USER", "default"), 1)


def test_an_overlapping_range_of_a_silent_member_does_not_fail_a_command(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = SimulatedCluster(3)
    monkeypatch.setattr(_client_commands, "id_range", lambda *_, of_workers=False: range(0 if of_workers else 1 << 53))
    cluster.pause(3)
    assert cluster.ask(1, "CLIENT", "KILL", "ID", connect(cluster, 2)[1]) == 1


# Redirected invalidations


def redirected(cluster: SimulatedCluster, here: int, there: int, *mode: str) -> tuple[SimulatedClient, SimulatedClient, int]:
    (reader, _), (target, number) = connect(cluster, here, 3), connect(cluster, there, 3)
    assert reader.ask("CLIENT", "TRACKING", "on", "REDIRECT", number, *mode) == b"OK"
    reader.ask("GET", "key")
    return reader, target, number


@pytest.mark.parametrize("mode", [(), ("BCAST",)], ids=["default", "broadcast"])
def test_invalidations_reach_a_target_anywhere_until_it_is_gone(mode: tuple[str, ...]) -> None:
    cluster, members = with_proxy()
    for here, there in permutations(members, 2):
        reader, target, number = redirected(cluster, here, there, *mode)
        assert reader.ask("CLIENT", "GETREDIR") == reader.ask("CLIENT", "TRACKINGINFO")[b"redirect"] == number
        cluster.ask(1, "SET", "key", 1)
        cluster.run(0.1)
        assert (target.replies, reader.replies) == ([[b"invalidate", [b"key"]]], [])
        target.close()
        for _ in range(2):
            reader.ask("GET", "key")
            cluster.ask(1, "SET", "key", 2)
            cluster.run(0.1)
            assert reader.replies == [[b"tracking-redir-broken", number]]
            reader.replies.clear()
        assert b"broken_redirect" in reader.ask("CLIENT", "TRACKINGINFO")[b"flags"]
        for missing in (number, number + 1000, 1, -1):
            assert str(reader.ask("CLIENT", "TRACKING", "on", "REDIRECT", missing, *mode)) == NO_TARGET
        reader.close()


def test_a_resp2_subscriber_gets_keys_and_flushes() -> None:
    cluster, _ = with_proxy()
    reader, (target, number) = cluster.client(1), connect(cluster, 2)
    target.ask("SUBSCRIBE", "__redis__:invalidate")
    reader.ask("CLIENT", "TRACKING", "on", "REDIRECT", number, "BCAST")
    keys = [b"{k}%01000d" % each for each in range(200)]
    cluster.ask(3, "MSET", *[word for key in keys for word in (key, 1)])
    cluster.run(0.1)
    assert sorted(key for _, _, batch in target.replies for key in batch) == keys
    cluster.ask(3, "FLUSHALL")
    cluster.run(0.1)
    assert target.replies[-1] == [b"message", b"__redis__:invalidate", None]
    reader.close()


def test_a_transaction_redirects_its_own_reads_and_refuses_a_missing_target() -> None:
    cluster, _ = with_proxy()
    reader, (target, number) = cluster.client(1), connect(cluster, 2, 3)
    missing = ("CLIENT", "TRACKING", "on", "REDIRECT", number + 1000)
    assert (str(transaction(reader, missing)[0]), reader.ask("CLIENT", "GETREDIR")) == (NO_TARGET, -1)
    assert transaction(reader, ("CLIENT", "TRACKING", "on", "REDIRECT", number)) == [b"OK"]
    assert (str(transaction(reader, missing)[0]), reader.ask("CLIENT", "GETREDIR")) == (NO_TARGET, number)
    reader.ask("GET", "key")
    cluster.ask(3, "SET", "key", 1)
    cluster.run(0.1)
    assert target.replies == [[b"invalidate", [b"key"]]]
    reader.close()


@pytest.mark.parametrize(("fault", "closes"), [("kill", True), ("pause", True), ("stop", False)])
def test_a_target_is_closed_if_it_may_have_missed_invalidations(fault: str, closes: bool) -> None:
    cluster = SimulatedCluster(3)
    (_, target, _), (bystander, _) = redirected(cluster, 3, 2), connect(cluster, 2)
    getattr(cluster, fault)(3)
    cluster.wait(lambda: cluster.node(2).cluster_port.link_to(3) is None)
    cluster.run(0.1)
    assert (target.is_closed, bystander.is_closed) == (closes, False)


def test_a_redirect_breaks_with_the_node_of_its_target() -> None:
    cluster = SimulatedCluster(3)
    reader, _, number = redirected(cluster, 2, 3)
    cluster.kill(3)
    assert cluster.wait_reply(reader.replies) == [b"tracking-redir-broken", number]


def test_a_target_of_broadcasts_is_closed_if_the_tracking_node_has_missed_changes() -> None:
    cluster = SimulatedCluster(3)
    reader, target, _ = redirected(cluster, 1, 2, "BCAST")
    cluster.kill(3)
    cluster.wait(lambda: target.is_closed)
    assert not reader.is_closed
