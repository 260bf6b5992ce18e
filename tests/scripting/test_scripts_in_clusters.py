"""Scripts in a cluster: they run at their keys' primary, and a script cached on one node is available on all."""

import hashlib

import pytest

from hypercache.resp.replies import NIL2, OK, bulk, integer
from tests.proxy.proxies import Proxy
from tests.resp.exchange import request
from tests.routing.routes import RouterNet

SET = "redis.call('set', KEYS[1], ARGV[1]) return redis.call('get', KEYS[1])"
COUNT = "return redis.call('incr', KEYS[1])"
NO_SCRIPT = b"-NOSCRIPT No matching script. Please use EVAL.\r\n"


def digest(script: str) -> str:
    return hashlib.sha1(script.encode()).hexdigest()


@pytest.mark.medium
@pytest.mark.parametrize("proxied", [False, True])
def test_a_script_runs_at_the_primary_of_its_keys(proxied: bool) -> None:
    net = RouterNet(3)
    client = Proxy(net).client() if proxied else net.nodes[1].client()
    for node in net.nodes:
        key = net.key_of(node)
        assert client.run("EVAL", SET, 1, key, "v") == bulk(b"v")
        assert net.nodes[node].store.get(key) == b"v"
    assert client.run("EVAL", "return 7", 0) == integer(7)
    assert client.run("EVAL", "return 7", 2, net.key_of(1), net.key_of(2)).startswith(b"-CROSSSLOT ")


@pytest.mark.parametrize("proxied", [False, True])
def test_script_cached_on_one_node_runs_on_all(proxied: bool) -> None:
    net = RouterNet(3)
    client = Proxy(net).client() if proxied else net.nodes[1].client()
    assert net.nodes[2].client().run("SCRIPT", "LOAD", COUNT) == bulk(digest(COUNT).encode())
    net.nodes[3].client().run("EVAL", "return 7", 0)
    for node in net.nodes:
        assert client.run("EVALSHA", digest(COUNT).upper(), 1, net.key_of(node)) == integer(1)
    assert client.run("SCRIPT", "EXISTS", digest(COUNT), digest("return 7"), "f" * 40) == b"*3\r\n:1\r\n:1\r\n:0\r\n"
    assert client.run("EVALSHA", "f" * 40, 0) == NO_SCRIPT
    assert client.run("SCRIPT", "FLUSH") == OK
    for node in net.nodes:
        assert client.run("EVALSHA", digest(COUNT), 1, net.key_of(node)) == NO_SCRIPT


def test_script_loaded_after_a_miss_is_found() -> None:
    net = RouterNet(2)
    client = net.nodes[1].client()
    assert client.run("EVALSHA", digest(COUNT), 1, net.key_of(1)) == NO_SCRIPT
    assert client.run("SCRIPT", "EXISTS", digest(COUNT)) == b"*1\r\n:0\r\n"
    net.nodes[2].client().run("SCRIPT", "LOAD", COUNT)
    assert client.run("EVALSHA", digest(COUNT), 1, net.key_of(1)) == integer(1)


@pytest.mark.parametrize("nodes", [1, 2])
def test_a_transaction_may_call_scripts_that_another_node_knows(nodes: int) -> None:
    net = RouterNet(nodes)
    net.nodes[nodes].client().run("SCRIPT", "LOAD", COUNT)
    client = net.nodes[1].client()
    for node in net.nodes:
        key = net.key_of(node)
        sent = (
            request("MULTI"),
            request("SET", key, 5),
            request("EVALSHA", digest(COUNT), 1, key),
            request("GET", key),
            request("EXEC"),
        )
        assert client.raw(b"".join(sent)).endswith(b"*3\r\n" + OK + integer(6) + bulk(b"6"))


def test_undeclared_keys_must_be_local_and_with_a_shebang_in_the_same_slot() -> None:
    net = RouterNet(2)
    client = net.nodes[1].client()
    read = "return redis.call('get', ARGV[1])"
    assert client.run("EVAL", read, 1, net.key_of(1), net.key_of(1, 1)) == NIL2
    assert b"non local key" in client.run("EVAL", read, 1, net.key_of(1), net.key_of(2))
    assert b"same slot" in client.run("EVAL", "#!lua\n" + read, 1, net.key_of(1), net.key_of(1, 1))
    assert b"SELECT is not allowed" in client.run("EVAL", "return redis.call('select', 1)", 0)


def test_script_of_a_cluster_client_sees_only_local_keys_and_cannot_flush() -> None:
    net = RouterNet(2, replicas=2)
    client = net.nodes[1].client()
    for node in net.nodes:
        client.run("SET", net.key_of(node), "v")
    client.session.clustered = True
    for name in ("keys", "dbsize", "scan", "randomkey"):
        assert client.run("EVAL", f"return redis.call('{name}', unpack(ARGV))", 0, *{"keys": "*", "scan": "0"}.get(name, "")).find(
            b"-"
        ), name
    assert client.run("EVAL", "return redis.call('keys', '*')", 0) == b"*1\r\n" + bulk(net.key_of(1))
    assert client.run("EVAL", "return redis.call('dbsize')", 0) == integer(1)
    assert client.run("EVAL", "return redis.call('randomkey')", 0) == bulk(net.key_of(1))
    assert b"cannot flush" in client.run("EVAL", "return redis.call('flushall')", 0)
    assert net.nodes[1].client().run("DBSIZE") == integer(2)
