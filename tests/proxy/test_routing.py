"""Proxy routing of commands by key."""

from typing import Any

import pytest

from hypercache.levels import ASYNC, QUORUM
from hypercache.resp.replies import NIL2, OK, bulk, integer
from hypercache.resp.reply_scanner import elements
from hypercache.ring import SlotTable, View
from tests.proxy.proxies import Proxy
from tests.resp.exchange import request
from tests.routing.routes import LATENCY_SECONDS, RouterNet

both = pytest.mark.parametrize("options", [{}, {"percentile": 99.0}], ids=["runs", "single reads"])
"""The compiled core forwards the reads, unless they may be hedged."""


def test_proxy_stores_nothing_and_routes_each_command_to_its_primary() -> None:
    net = RouterNet(3)
    proxy = Proxy(net)
    client = proxy.client()
    keys = [net.key_of(node, number) for number in range(3) for node in net.nodes]
    assert client.raw(b"".join(request("SET", key, key) for key in keys)) == OK * 9
    assert client.raw(b"".join(request("GET", key) for key in keys)) == b"".join(map(bulk, keys))
    assert len(proxy.keyspace.stores["default"]) == 0
    assert [len(node.store) for node in net.nodes.values()] == [3, 3, 3]
    assert client.run("MGET", *keys, "missing") == b"*10\r\n" + b"".join(map(bulk, keys)) + NIL2
    assert client.run("DEL", *keys[:5]) == integer(5)
    assert client.run("DBSIZE") == integer(4)
    assert len(elements(client.run("KEYS", "*"))) == 4
    assert client.run("RENAME", keys[5], keys[6]).startswith(b"-CROSSSLOT ")
    assert client.run("FLUSHALL") == OK
    assert [len(node.store) for node in net.nodes.values()] == [0, 0, 0]


@pytest.mark.medium
@pytest.mark.parametrize("words", ["MSETEX 0 k v", "MSETEX x k v", "MSETEX 9 k v", "ZUNION 0 k", "SWAPDB 0 1"])
def test_command_without_keys_gets_the_error_of_a_node(words: str) -> None:
    net = RouterNet(2)
    expected = net.nodes[1].client().run(*words.split())
    assert expected.startswith(b"-ERR")
    assert Proxy(net).client().run(*words.split()) == expected


@both
def test_commands_after_an_http_line_never_reach_a_node(options: dict[str, Any]) -> None:
    net = RouterNet(2)
    for entry_point in (Proxy(net, **options), net.nodes[1]):
        client = entry_point.client()
        assert client.raw(request("SET", "before", 1) + b"POST / HTTP/1.1\r\n" + request("SET", "behind", 1)) == OK
        assert client.session.closing
        assert net.nodes[1].client().run("EXISTS", "before", "behind") == integer(1)


@pytest.mark.parametrize("options", [{}, {"percentile": 99.0}, {"near": 1 << 20}])
def test_pipeline_order_is_kept(options: dict[str, Any]) -> None:
    net = RouterNet(2)
    proxy = Proxy(net, **options)
    key = net.key_of(1)
    client = proxy.client()
    sent = request("GET", key) + request("SET", key, "1") + request("GET", key) + request("INCR", key) + request("GET", key)
    assert client.raw(sent) == NIL2 + OK + bulk(b"1") + integer(2) + bulk(b"2")
    assert client.raw(request("GET", key) + request("GET", key)) == bulk(b"2") * 2


@both
@pytest.mark.parametrize("read", [request("GET", "k"), b"GET k\r\n"], ids=["array", "inline"])
@pytest.mark.parametrize("level", [QUORUM, ASYNC])
def test_read_sees_a_write_that_bypassed_the_proxy(options: dict[str, Any], read: bytes, level: str) -> None:
    net = RouterNet(1)
    proxy = Proxy(net, level=level, **options)
    first, second = proxy.client(), proxy.client()
    proxy.wires[1].hold_responses = 0.5
    first.send(read)
    net.clock.advance(LATENCY_SECONDS)
    proxy.wires[1].hold_responses = 0.0
    assert net.nodes[1].client().run("SET", "k", "new") == OK
    assert second.raw(read) == bulk(b"new")
    assert first.raw(b"") == NIL2


def test_reads_that_the_core_does_not_forward_are_retried() -> None:
    net = RouterNet(2)
    proxy = Proxy(net)
    clients = [proxy.client(), proxy.client()]
    proxy.cut(1)
    for client in clients:
        client.send(b"GET %b\r\n" % net.key_of(1))
    proxy.restore(1)
    assert [client.raw(b"") for client in clients] == [NIL2] * 2
    assert proxy.sent() == 2


@both
def test_reads_at_a_silent_node_fail(options: dict[str, Any]) -> None:
    net = RouterNet(2)
    proxy = Proxy(net, **options)
    proxy.wires[2].fault = "lost"
    clients = [proxy.client() for _ in range(3)]
    for client in clients:
        client.send(request("GET", net.key_of(2)))
    assert {client.raw(b"")[:13] for client in clients} == {b"-CLUSTERDOWN "}


@pytest.mark.parametrize("options", [{}, {"percentile": 99.0}, {"near": 1 << 20}])
def test_read_refused_by_a_former_primary_is_retried_on_the_new_one(options: dict[str, Any]) -> None:
    net = RouterNet(3, replicas=3)
    proxy = Proxy(net, **options)
    key = net.key_of(2)
    for node in net.nodes.values():
        node.store.put(key, b"x")
    net.change(gone={2}, version=2)
    client, other = proxy.client(), proxy.client()
    client.send(request("GET", key) + request("GET", key))
    other.send(request("GET", key))
    net.clock.advance(0.05)
    assert client.replies() == b""
    proxy.change(gone={2}, version=2)
    assert client.raw(b"") == bulk(b"x") * 2
    assert other.raw(b"") == bulk(b"x")


def test_error_replies_are_counted_but_error_like_values_are_not() -> None:
    net = RouterNet(1)
    proxy = Proxy(net)
    client = proxy.client()
    assert client.run("SET", "k", "x\r\n-ERR no error\r\n") == OK
    assert client.raw(request("GET", "k") + request("INCR", "k")).endswith(b"-ERR value is not an integer or out of range\r\n")
    assert proxy.server.stats.error_replies == 1
    assert proxy.server.table.commands["incr"].failures == 1
    assert proxy.server.table.commands["get"].failures == 0


@pytest.mark.medium
@pytest.mark.parametrize("size", [0, 1, 1023, 1024, 5000])
def test_keys_of_any_length_are_read_alone_and_among_others(size: int) -> None:
    net = RouterNet(2)
    proxy = Proxy(net)
    client = proxy.client()
    key = b"k" * size
    assert client.run("SET", key, "x") == OK
    assert client.run("GET", key) == bulk(b"x")
    sent = request("GET", key) + request("get", "other") + request("GET", "{a}") + request("STRLEN", key)
    assert client.raw(sent) == bulk(b"x") + NIL2 * 2 + integer(1)
    assert client.raw(sent[: sent.index(b"*2\r\n$6")]) == bulk(b"x") + NIL2 * 2


def test_client_reply_skip_suppresses_a_reply() -> None:
    proxy = Proxy(RouterNet(1))
    client = proxy.client()
    sent = request("CLIENT", "REPLY", "SKIP") + request("SET", "k", "1") + request("GET", "k")
    assert client.raw(sent) == bulk(b"1")


def test_proxy_without_a_ring_waits_for_one() -> None:
    net = RouterNet(2)
    proxy = Proxy(net)
    known, proxy.ring.view = proxy.ring.view, View(SlotTable.of((), 1), 99, ())
    client = proxy.client()
    client.send(request("SET", "k", "1") + request("GET", "k"))
    net.clock.advance(0.1)
    assert client.replies() == b""
    proxy.ring.view = known
    assert client.raw(b"") == OK + bulk(b"1")


def test_large_pipeline_is_split_into_several_frames() -> None:
    net = RouterNet(1)
    proxy = Proxy(net)
    client = proxy.client()
    value = b"x" * 300_000
    sent = b"".join(request("SET", f"k{number}", value) for number in range(10)) + request("GET", "k9")
    assert client.raw(sent) == OK * 10 + bulk(value)
    assert len(proxy.wires[1].frames) > 1


@pytest.mark.parametrize("command", [("INCR", "n"), ("SET", "n", "1")])
def test_a_write_whose_answer_is_lost_is_never_sent_twice(command: tuple[str, ...]) -> None:
    net = RouterNet(1)
    proxy = Proxy(net)
    proxy.wires[1].fault = "unanswered"
    assert proxy.client().gets_unknown(*command)
    assert proxy.sent() == 1
    assert net.nodes[1].store.get(b"n") == b"1"


def test_breaker_opens_for_a_silent_node_and_probes_one_request_at_a_time() -> None:
    net = RouterNet(2)
    proxy = Proxy(net, failures=2)
    key, other = net.key_of(2), net.key_of(1)
    proxy.wires[2].fault = "lost"
    clients = [proxy.client() for _ in range(4)]
    for client in clients:
        client.send(request("SET", key, "x"))
    assert all(client.gets_unknown() for client in clients)
    clients = [proxy.client() for _ in range(4)]
    assert proxy.breakers.is_open(2)
    proxy.sent()
    began = net.clock.seconds()
    assert clients[0].run("GET", key).startswith(b"-CLUSTERDOWN node 2")
    assert net.clock.seconds() == began
    assert clients[0].run("SET", other, "x") == OK
    assert proxy.sent() == 1
    # Half-open: only one of the requests is sent.
    net.clock.advance(0.3)
    for client in clients:
        client.send(request("SET", key, "x"))
    assert proxy.sent() == 1
    assert [client.replies()[:8] for client in clients].count(b"-CLUSTER") == 3
    assert clients.pop(0).gets_unknown()
    proxy.wires[2].fault = ""
    net.clock.advance(0.3)
    assert clients[0].run("GET", key).startswith(b"-CLUSTERDOWN node 2")
    net.clock.advance(0.3)
    assert clients[0].run("SET", key, "x") == OK
    assert clients[1].run("GET", key) == bulk(b"x")


def test_a_short_outage_opens_no_breaker() -> None:
    net = RouterNet(2)
    proxy = Proxy(net, failures=2)
    key = net.key_of(2)
    client = proxy.client()
    proxy.cut(2)
    client.send(request("SET", key, "x"))
    net.clock.advance(1.0)
    proxy.restore(2)
    assert client.raw(b"") == OK
    assert proxy.breakers.stats()["breakers_opened"] == 0
