"""Clients of another node while the primary of an unsharded store fails."""

import pytest

from hypercache.limits import FORWARD_TIMEOUT_SECONDS
from tests.harness.simulated import SimulatedCluster

pytestmark = pytest.mark.few_slots


def test_exec_after_a_failover_runs_unless_a_watched_key_was_written() -> None:
    cluster = SimulatedCluster(3)
    cluster.set_sharding("off")
    primary = cluster.primary()
    other = next(number for number in cluster.running() if number != primary)
    keys = ["kept", "changed", "missing", "gone before", "gone after"]
    assert cluster.ask(other, "MSET", "kept", 1, "changed", 1) == b"OK"
    clients = [cluster.client(other) for _ in keys]
    for client, key in zip(clients, keys, strict=True):
        assert client.ask("WATCH", key, "another slot") == b"OK"
    for command in (("INCR", "changed"), ("INCR", "gone before"), ("DEL", "gone before")):
        cluster.ask(other, *command)
    cluster.run(0.1)
    cluster.kill(primary)
    cluster.wait(lambda: len(cluster.serving()) == 1)
    for command in (("INCR", "gone after"), ("DEL", "gone after")):
        assert cluster.ask(other, *command) == 1
    results = [[client.ask(*command) for command in (("MULTI",), ("INCR", "n"), ("EXEC",))][-1] for client in clients]
    assert results == [[1], None, [2], None, None]


@pytest.mark.medium
def test_commands_in_flight_to_a_frozen_primary_end_with_the_failover() -> None:
    cluster = SimulatedCluster(3)
    cluster.set_sharding("off")
    primary = cluster.primary()
    other = next(number for number in cluster.running() if number != primary)
    assert cluster.ask(other, "SET", "k", 1) == b"OK"
    cluster.run(0.1)
    reader, writer = cluster.client(other), cluster.client(other)
    cluster.pause(primary)
    reader.send("GET", "k")
    writer.send("INCR", "n")
    cluster.wait(lambda: reader.replies and writer.replies, FORWARD_TIMEOUT_SECONDS - 1)
    assert reader.replies == [b"1"]
    assert writer.replies == [1]


def test_script_load_in_a_forwarded_transaction_replies_with_the_digest() -> None:
    cluster = SimulatedCluster(3)
    cluster.set_sharding("off")
    client = cluster.client(cluster.primary() % 3 + 1)
    for command in (["MULTI"], ["SCRIPT", "LOAD", "return 1"], ["INCR", "a"]):
        client.ask(*command)
    assert client.ask("EXEC") == [b"e0e1f9fabfc9d4800c877a703b823ac0578ff8db", 1]
