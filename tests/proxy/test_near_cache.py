"""Proxy near cache: staleness limit and invalidation by nodes (consistency.md, rule 18)."""

import random
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.errors import MalformedMessageError
from hypercache.proxy.near_cache.cache import NearReply
from hypercache.resp.replies import NIL2, OK, bulk, integer
from hypercache.slots import slot_of
from tests.proxy.proxies import Proxy
from tests.resp.exchange import request
from tests.routing.routes import LATENCY_SECONDS, Client, RouterNet

if TYPE_CHECKING:
    from hypercache.wire.messages import Invalidate


def settle(net: RouterNet) -> None:
    """Deliver all in-flight messages."""
    for _ in range(5):
        net.clock.advance(LATENCY_SECONDS)


def cached(near: int = 1 << 20, **options: Any) -> tuple[RouterNet, Proxy, bytes]:
    """Return nodes, a proxy with a near cache, and a key of node 2."""
    net = RouterNet(2)
    return net, Proxy(net, near=near, **options), net.key_of(2)


def test_value_is_cached_until_a_node_invalidates_it() -> None:
    net, proxy, key = cached()
    client = proxy.client()
    # All writes in this test bypass the proxy.
    assert net.nodes[1].client().run("SET", key, "old") == OK
    assert client.run("GET", key) == bulk(b"old")
    assert proxy.client().run("GET", key) == bulk(b"old")
    assert proxy.sent() == 1
    assert net.nodes[1].client().run("SET", key, "new") == OK
    settle(net)
    assert client.run("GET", key) == bulk(b"new")
    assert proxy.sent() == 1
    stats = proxy.near.stats()
    assert (stats["near_keys"], stats["near_hits"], stats["near_invalidated"]) == (1, 1, 1)


def test_miss_is_cached_until_the_key_is_set() -> None:
    net, proxy, key = cached()
    client = proxy.client()
    assert client.run("GET", key) == NIL2
    assert client.run("GET", key) == NIL2
    client.session.resp = 3
    assert client.run("GET", key) == b"_\r\n"
    assert proxy.sent() == 1
    net.nodes[2].store.put(key, b"x")
    net.nodes[1].client().run("APPEND", key, "y")
    settle(net)
    assert client.run("GET", key) == bulk(b"xy")


@pytest.mark.parametrize(
    "change",
    [("SET", "{k}", "x"), ("DEL", "{k}"), ("EXPIRE", "{k}", "100"), ("GETDEL", "{k}"), ("RENAME", "{k}", "{k}2"), ("FLUSHALL",)],
)
def test_every_kind_of_change_invalidates(change: tuple[str, ...]) -> None:
    net = RouterNet(2)
    proxy = Proxy(net, near=1 << 20)
    other = net.nodes[3 - net.view(1).primaries[slot_of(b"{k}")]].client()
    other.run("SET", "{k}", "old")
    client = proxy.client()
    assert client.run("GET", "{k}") == bulk(b"old")
    other.run(*change)
    settle(net)
    proxy.sent()
    client.run("GET", "{k}")
    assert proxy.sent() == 1


def test_replicated_change_invalidates() -> None:
    net, proxy, key = cached()
    client = proxy.client()
    store = net.nodes[2].store
    store.put(key, b"old")
    assert client.run("GET", key) == bulk(b"old")
    store.apply_put(key, b"new", 0, store.next_stamp())
    net.nodes[1].client().run("GET", key)
    settle(net)
    assert client.run("GET", key) == bulk(b"new")


def test_read_your_writes_through_one_proxy_despite_lost_invalidations() -> None:
    _, proxy, key = cached()
    for wire in proxy.wires.values():
        wire.back.change = lambda message: []
    client, other = proxy.client(), proxy.client()
    for number in range(20):
        value = b"%d" % number
        assert client.run("SET", key, value) == OK
        assert other.run("GET", key) == bulk(value)
        assert client.run("GET", key) == bulk(value)
        # A read followed by a write in the same pipeline.
        assert client.raw(request("GET", key) + request("INCR", key)) == bulk(value) + integer(number + 1)
        assert other.run("GET", key) == bulk(b"%d" % (number + 1))
    assert client.run("FLUSHALL") == OK
    assert client.run("GET", key) == NIL2


def test_read_in_flight_during_a_write_through_the_proxy_is_not_cached() -> None:
    net, proxy, key = cached()
    proxy.wires[2].back.change = lambda message: []
    reader, writer = proxy.client(), proxy.client()
    net.nodes[2].store.put(key, b"old")
    # Delay the read's response.
    proxy.wires[2].hold_responses = 0.2
    reader.send(request("GET", key))
    net.clock.advance(LATENCY_SECONDS)
    proxy.wires[2].hold_responses = 0.0
    assert writer.run("SET", key, "new") == OK
    assert reader.raw(b"") == bulk(b"old")
    assert writer.run("GET", key) == bulk(b"new")


def test_overtaken_read_is_not_cached_after_a_write() -> None:
    net, proxy, key = cached()
    proxy.wires[2].back.change = lambda message: []
    slow, quick = proxy.client(), proxy.client()
    net.nodes[2].store.put(key, b"old")
    proxy.wires[2].hold_responses = 0.2
    slow.send(request("GET", key))
    net.clock.advance(LATENCY_SECONDS)
    proxy.wires[2].hold_responses = 0.0
    assert quick.run("GET", key) == bulk(b"old")
    assert quick.run("SET", key, "new") == OK
    assert slow.raw(b"") == bulk(b"old")
    assert quick.run("GET", key) == bulk(b"new")


def test_key_is_cached_although_its_reads_overlap() -> None:
    net, proxy, key = cached()
    first, second = proxy.client(), proxy.client()
    proxy.wires[2].hold_responses = 0.1
    first.send(request("GET", key))
    net.clock.advance(LATENCY_SECONDS)
    proxy.wires[2].hold_responses = 0.5
    second.send(request("GET", key))
    reply = first.raw(b"")
    proxy.sent()
    assert first.run("GET", key) == reply
    assert proxy.sent() == 0


def test_response_from_a_former_primary_is_not_cached() -> None:
    net = RouterNet(3, replicas=3)
    proxy = Proxy(net, near=1 << 20)
    key = net.key_of(2)
    for node in net.nodes.values():
        node.store.put(key, b"old")
    proxy.wires[2].hold_responses = 0.2
    client = proxy.client()
    client.send(request("GET", key))
    net.clock.advance(LATENCY_SECONDS)
    net.change(gone={2}, version=2)
    proxy.change(gone={2}, version=2)
    for number in (1, 3):
        net.nodes[number].store.put(key, b"new")
    assert client.raw(b"") == bulk(b"old")
    assert client.run("GET", key) == bulk(b"new")


def test_entry_expires_at_max_age_without_invalidations() -> None:
    net, proxy, key = cached(max_age=5.0)
    proxy.wires[2].back.change = lambda message: []
    client = proxy.client()
    net.nodes[2].store.put(key, b"old")
    began = net.clock.seconds()
    assert client.run("GET", key) == bulk(b"old")
    net.nodes[2].store.put(key, b"new")
    while client.run("GET", key) == bulk(b"old"):
        net.clock.advance(0.05)
    assert net.clock.seconds() - began <= 5.0 + 0.06


@pytest.mark.medium
def test_entry_expires_with_the_key_ttl() -> None:
    net, proxy, key = cached()
    client = proxy.client()
    client.run("SET", key, "x", "PX", "300")
    assert client.run("GET", key) == bulk(b"x")
    proxy.sent()
    net.clock.advance(0.2)
    assert client.run("GET", key) == bulk(b"x")
    assert proxy.sent() == 0
    net.clock.advance(0.15)
    assert client.run("GET", key) == NIL2


def test_gap_in_invalidations_flushes_the_slot() -> None:
    net, proxy, _ = cached()
    keys = [b"{same}%d" % number for number in range(3)]
    client, other = proxy.client(), net.nodes[3 - net.view(1).primaries[slot_of(keys[0])]].client()
    for key in keys:
        other.run("SET", key, "old")
        assert client.run("GET", key) == bulk(b"old")
    wire = next(wire for wire in proxy.wires.values() if wire.commands())
    wire.back.change = lambda message: []
    other.run("SET", keys[0], "new")
    settle(net)
    assert client.run("GET", keys[0]) == bulk(b"old")
    wire.back.change = lambda message: [message]
    other.run("SET", keys[1], "new")
    settle(net)
    assert [client.run("GET", key) for key in keys] == [bulk(b"new"), bulk(b"new"), bulk(b"old")]


def test_read_that_spans_a_flush_is_not_cached() -> None:
    net, proxy, key = cached()
    net.nodes[2].store.put(key, b"old")
    proxy.wires[2].hold_responses = 0.2
    client = proxy.client()
    client.send(request("GET", key))
    net.clock.advance(LATENCY_SECONDS)
    proxy.wires[2].hold_responses = 0.0
    assert net.nodes[1].client().run("FLUSHALL") == OK
    settle(net)
    assert client.raw(b"") == bulk(b"old")
    assert client.run("GET", key) == NIL2


def test_link_loss_drops_all_entries_from_that_node() -> None:
    net, proxy, key = cached()
    client = proxy.client()
    net.nodes[2].store.put(key, b"old")
    assert client.run("GET", key) == bulk(b"old")
    proxy.cut(2)
    net.nodes[2].store.put(key, b"new")
    proxy.restore(2)
    assert client.run("GET", key) == bulk(b"new")
    assert client.run("GET", key) == bulk(b"new")
    assert proxy.pushers[2].stats()["near_caches"] == 1


def test_response_over_a_replaced_link_is_not_cached() -> None:
    net, proxy, key = cached()
    net.nodes[2].store.put(key, b"old")
    proxy.wires[2].hold_responses = 0.2
    client = proxy.client()
    client.send(request("GET", key))
    net.clock.advance(LATENCY_SECONDS)
    proxy.cut(2)
    proxy.restore(2)
    net.nodes[2].store.put(key, b"new")
    assert client.raw(b"") == bulk(b"old")
    assert client.run("GET", key) == bulk(b"new")


def test_slot_is_read_from_its_new_primary() -> None:
    net = RouterNet(3, replicas=3)
    proxy = Proxy(net, near=1 << 20)
    key, other = net.key_of(2), net.key_of(1)
    client = proxy.client()
    for node in net.nodes.values():
        node.store.put(key, b"old")
        node.store.put(other, b"other")
    client.run("GET", key)
    client.run("GET", other)
    net.change(gone={2}, version=2)
    proxy.change(gone={2}, version=2)
    for node in net.nodes.values():
        node.store.put(key, b"new")
    assert client.run("GET", key) == bulk(b"new")
    proxy.sent()
    assert client.run("GET", other) == bulk(b"other")
    assert proxy.sent() == 0


def test_ring_change_at_a_node_invalidates_its_entries() -> None:
    net, proxy, key = cached()
    client = proxy.client()
    net.nodes[2].store.put(key, b"x")
    client.run("GET", key)
    assert len(proxy.wires[2].back.pushed) == 0
    proxy.pushers[2].ring_changed(net.view(2), net.view(2, gone={1}))
    settle(net)
    assert proxy.near.stats()["near_keys"] == 0
    client.run("GET", key)
    assert proxy.near.stats()["near_keys"] == 1


def test_node_limits_tracked_keys_and_invalidates_the_oldest() -> None:
    net, proxy, _ = cached()
    proxy.pushers[2]._tracked_max = 5
    client = proxy.client()
    keys = [net.key_of(2, number) for number in range(8)]
    for key in keys:
        client.run("GET", key)
    settle(net)
    assert proxy.pushers[2].stats()["near_tracked_keys"] == 5
    assert proxy.near.stats()["near_keys"] == 5


def test_slow_proxy_gets_a_full_invalidation_after_overflow(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hypercache.proxy.near_cache.invalidator.NEAR_PENDING_MAX_COUNT", 3)
    net, proxy, _ = cached()
    client = proxy.client()
    keys = [net.key_of(2, number) for number in range(6)]
    for key in keys:
        client.run("GET", key)
    back = proxy.wires[2].back
    back.writable = False
    for key in keys:
        net.nodes[1].client().run("SET", key, "new")
    net.clock.advance(0.1)
    assert back.pushed == []
    back.writable = True
    net.clock.advance(0.1)
    settle(net)
    assert proxy.pushers[2].stats()["near_overflowed"] == 1
    assert [client.run("GET", key) for key in keys] == [bulk(b"new")] * 6


def test_memory_is_bounded_and_a_value_too_large_for_it_is_not_kept() -> None:
    _, proxy, _ = cached(near=8192)
    client = proxy.client()
    for number in range(100):
        client.run("SET", f"key:{number}", "x" * 50)
        client.run("GET", f"key:{number}")
    stats = proxy.near.stats()
    assert 0 < stats["near_bytes"] <= 8192
    assert stats["near_evicted"] == 100 - stats["near_keys"]
    client.run("SET", "large", "x" * 2000)
    proxy.sent()
    client.run("GET", "large")
    client.run("GET", "large")
    assert proxy.sent() == 2


def test_clients_cannot_run_the_near_cache_command() -> None:
    net, proxy, key = cached()
    assert proxy.client().run("HYPERCACHE.NEAR", "GET", key).startswith(b"-ERR unknown command")
    assert net.nodes[1].client().run("HYPERCACHE.NEAR", "GET", key).startswith(b"-ERR unknown command")


@pytest.mark.parametrize(
    "data", [b"", b"*4\r\n", b"*4\r\n:1\r\n:1\r\n:1\r\n$5\r\nx\r\n", b"*3\r\n:1\r\n:1\r\n:1\r\n+x\r\n", b":1\r\n"]
)
def test_malformed_near_reply_is_rejected(data: bytes) -> None:
    with pytest.raises(MalformedMessageError):
        NearReply.parse(data)


def second_proxy(net: RouterNet) -> Client:
    """Return a client of a second proxy that has no near cache."""
    other = Proxy(net)
    return other.client()


@pytest.mark.parametrize("seed", range(25))
def test_no_read_exceeds_max_age_despite_faulty_invalidations(seed: int) -> None:
    """Clients write through this proxy and another. Invalidations are lost, duplicated, delayed and reordered; links break."""
    rng = random.Random(seed)
    net = RouterNet(2)
    proxy = Proxy(net, near=1 << 16, max_age=0.5)
    keys = [b"{a}1", b"{a}2", b"b", b"c"]
    through = [proxy.client() for _ in range(3)]
    second = second_proxy(net)
    late: list[tuple[Any, Invalidate]] = []

    def change(back: Any) -> Any:
        def changed(message: Invalidate) -> list[Invalidate]:
            roll = rng.random()
            if roll < 0.1:
                return []
            if roll < 0.3:
                late.append((back, message))
                return []
            return [message, message] if roll < 0.4 else [message]

        return changed

    def spoil() -> None:
        for wire in proxy.wires.values():
            wire.back.change = change(wire.back)

    spoil()
    history: dict[bytes, list[tuple[float, int]]] = {key: [(-1.0, 0)] for key in keys}
    # Minimum value that any read must return: the last write acknowledged through this proxy.
    minimum: dict[bytes, int] = dict.fromkeys(keys, 0)
    counter = 0
    for _ in range(600):
        key = rng.choice(keys)
        step = rng.random()
        if step < 0.15:
            counter += 1
            assert rng.choice(through).run("SET", key, counter) == OK
            history[key].append((net.clock.seconds(), counter))
            minimum[key] = counter
        elif step < 0.3:
            counter += 1
            assert second.run("SET", key, counter) == OK
            history[key].append((net.clock.seconds(), counter))
        elif step < 0.35 and late:
            back, message = late.pop(rng.randrange(len(late)))
            back.arrive(message)
        elif step < 0.37:
            node = rng.choice(list(proxy.wires))
            proxy.cut(node)
            proxy.restore(node)
            spoil()
        elif step < 0.5:
            net.clock.advance(rng.random() * 0.1)
        else:
            now = net.clock.seconds()
            reply = rng.choice(through).run("GET", key)
            seen = 0 if reply == NIL2 else int(reply.split(b"\r\n")[1])
            oldest = max(value for when, value in history[key] if when <= now - 0.5)
            assert seen >= oldest, f"seed {seed}: a value older than the age allows"
            assert seen >= minimum[key], f"seed {seed}: older than a write that this proxy has answered"
    assert proxy.near.hits > 30
