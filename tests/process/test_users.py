"""ACL users on real nodes and a proxy: the same at every endpoint, and after restarts."""

from functools import partial
from typing import TYPE_CHECKING

import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, NodeProcess, wait_until

if TYPE_CHECKING:
    from tests.harness.processes import ProcessCluster

pytestmark = pytest.mark.process


def client_of(node: NodeProcess, name: str = "admin") -> redis.Redis:
    return redis.Redis(port=node.resp_port, username=name, password=name, socket_timeout=PATIENCE_SECONDS)


def lets_in(node: NodeProcess, name: str) -> bool:
    with client_of(node, name) as client:
        try:
            return bool(client.execute_command("ACL", "WHOAMI"))
        except redis.AuthenticationError:
            return False


@pytest.mark.trial
def test_user_created_anywhere_applies_everywhere_and_persists(cluster: ProcessCluster) -> None:
    cluster.has_key = True
    first = cluster.add()
    with redis.Redis(port=first.resp_port) as client:
        client.acl_setuser("admin", enabled=True, passwords=["+admin"], categories=["+@all"], keys=["*"], channels=["*"])
        client.execute_command("ACL", "SETUSER", "default", "off")
    second = cluster.add()
    proxy = cluster.add(role="proxy")
    everywhere = (first, second, proxy)
    for node in everywhere:
        wait_until(partial(lets_in, node, "admin"), what="a user that was there before the node")
        with redis.Redis(port=node.resp_port) as client, pytest.raises(redis.AuthenticationError):
            client.ping()

    # Change a user through the proxy, and run scripts on keys of every node.
    with client_of(proxy) as client:
        wait_until(
            lambda: b"cluster_size:2" in client_of(first).execute_command("HYPERCACHE.CLUSTER", "INFO"), what="slots for both"
        )
        client.execute_command("ACL", "SETUSER", "app", "on", ">app", "~app:*", "+@all", "-flushall")
        assert client.execute_command("ACL", "GETUSER", "app")
    with client_of(first) as client:
        digest = client.script_load("return redis.call('get', KEYS[1])")
    for node in everywhere:
        wait_until(partial(lets_in, node, "app"), what="a new user")
        with client_of(node, "app") as client:
            for number in range(8):
                key = f"app:{number}"
                assert client.eval("return redis.call('set', KEYS[1], ARGV[1])", 1, key, "x") == b"OK"
                refused = client.eval("return redis.pcall('get', 'x{' .. KEYS[1] .. '}').err", 1, key)
                assert b"ACL failure in script: No permissions to access a key" in refused
                with client.pipeline() as pipeline:
                    assert pipeline.get(key).evalsha(digest, 1, key).execute() == [b"x", b"x"]
            with pytest.raises(redis.exceptions.NoPermissionError):
                client.get("other")
            with pytest.raises(redis.exceptions.NoPermissionError):
                client.flushall()

    # A restarted node enforces the ACLs from its first reply.
    second.kill()
    second.start()
    second.wait_ready()
    with redis.Redis(port=second.resp_port) as client, pytest.raises(redis.AuthenticationError):
        client.ping()
    assert lets_in(second, "app")
    with client_of(first) as client:
        assert client.acl_deluser("app") == 1
    for node in everywhere:
        wait_until(lambda node=node: not lets_in(node, "app"), what="a deleted user to be forgotten")
