"""Tests against three real nodes, which load the installed plug-in."""

import os
import signal

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

pytestmark = pytest.mark.hypercache_node(nodes=3)


@pytest.fixture
def clients(hypercache_node):
    clients = [redis.Redis(port=node.port, decode_responses=True) for node in hypercache_node.nodes]
    for number in range(30):
        clients[0].hset(f"user:{number}", "city", "Oslo" if number < 3 else "Lima")
    clients[0].execute_command("LOOKUP.CREATE", "city", "user:")
    yield clients
    for client in clients:
        client.close()


def in_oslo(client):
    return client.execute_command("LOOKUP.FIND", "city", "Oslo")


def test_every_node_finds_each_key_once(clients):
    assert [in_oslo(client) for client in clients] == [["user:0", "user:1", "user:2"]] * 3


def test_index_follows_changes(clients):
    clients[0].hset("user:0", "city", "Rome")
    clients[1].delete("user:1")
    clients[2].hset("user:9", "city", "Oslo")
    assert in_oslo(clients[0]) == ["user:2", "user:9"]


def test_user_needs_access_to_the_keys(hypercache_node, clients):
    clients[0].execute_command("ACL SETUSER guest on nopass ~guest:* +@all")
    with redis.Redis(port=hypercache_node.nodes[1].port, username="guest", password="any") as guest:
        for command in ("FIND city Oslo", "DROP city", "CREATE name user:", "CREATE city guest:"):
            with pytest.raises(redis.exceptions.NoPermissionError):
                guest.execute_command(f"LOOKUP.{command}")
        assert guest.execute_command("LOOKUP.CREATE name guest:") == b"OK"


def test_index_survives_a_failover(hypercache_node, clients):
    os.kill(hypercache_node.nodes[0].pid, signal.SIGKILL)
    # The query fails, rather than missing keys, if the failover takes longer than the node retries.
    retry = Retry(ConstantBackoff(0.5), 20, (redis.ResponseError,))
    assert retry.call_with_retry(lambda: in_oslo(clients[1]), lambda error: None) == ["user:0", "user:1", "user:2"]
