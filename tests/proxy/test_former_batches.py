"""The batch helpers of earlier releases work on today's router."""

from __future__ import annotations

import pytest

from hypercache.proxy.batches import Batches
from hypercache.resp.replies import NIL2, OK
from hypercache.ring import NO_NODE
from hypercache.routing.forwarded_batches import ForwardedBatch, spread
from hypercache.routing.pending_batch import collect_replies
from hypercache.slots import SLOTS
from hypercache.wire.messages import CommandReply
from tests.proxy.test_near_cache import cached, settle


def test_batch_is_spread_and_forwarded():
    net, proxy, key = cached()
    session, done = proxy.client().session, []
    requests = [[b"INCR", each] for each in (key, net.key_of(1), key)]
    entries = [session.server.table.resolve(each) for each in requests]
    assert spread(entries, requests, [NO_NODE] * SLOTS) is None
    by_node = spread(entries, requests, proxy.router.primaries(session.store))
    assert by_node == {2: [0, 2], 1: [1]}
    pending = collect_replies(3, done.extend, net.clock.seconds() + 1)
    for node, indexes in by_node.items():
        proxy.router.forwarding.send_forwarded_batch(node, ForwardedBatch(session, entries, requests, pending, indexes))
    settle(net)
    assert done == [b":1\r\n", b":1\r\n", b":2\r\n"]
    assert proxy.router.batches is None


@pytest.mark.parametrize(("replies", "delivered"), [(OK, [OK]), (b"-ERR\r\n", []), (OK + OK, [])])
def test_batch_delivers_only_complete_replies_without_errors(replies, delivered):
    done = []
    batch = ForwardedBatch(None, [None], [[b"PING"]], collect_replies(1, done.extend, 0), [0])
    assert batch.commands() == b"*1\r\n$4\r\nPING\r\n"
    assert batch.deliver(CommandReply(replies=replies)) == bool(delivered)
    assert done == delivered


def test_pending_batch_takes_several_replies_at_once():
    done = []
    collect_replies(2, done.append, 0).put_some([1, 0], [OK, NIL2])
    collect_replies(2, done.append, 0).put_all(OK + NIL2)
    assert done == [[NIL2, OK], OK + NIL2]


def test_near_cache_fills_a_pending_batch():
    _, proxy, key = cached()
    client, done = proxy.client(), []
    batch = client.session, [client.session.server.table.find(b"GET")], [[b"GET", key]], collect_replies(1, done.extend, 0)
    assert not proxy.router.reads.serve_near(*batch)
    client.run("GET", key)
    assert proxy.router.reads.serve_near(*batch)
    assert done == [NIL2]


def test_batches_forward_and_coalesce():
    net, proxy, key = cached()
    session, done = proxy.client().session, []
    batches = Batches(proxy.router.forwarding, session.server.table.find(b"GET"), coalesce=True)

    def run(*requests):
        entries = [session.server.table.resolve(each) for each in requests]
        pending = collect_replies(len(requests), done.append, net.clock.seconds() + 1)
        return batches.run(session, entries, requests, pending, proxy.router.primaries(session.store))

    assert not run([b"PING"])
    assert run([b"SET", key, b"v"], [b"INCR", net.key_of(1)])
    settle(net)
    assert run([b"GET", key], [b"GET", net.key_of(1)])
    assert run([b"GET", key])
    assert (batches.joined, batches.waiting) == (1, 1)
    batches.writes(session.store.name, [key])
    assert run([b"GET", key])
    settle(net)
    assert (batches.joined, batches.waiting, batches.lane_for(session.store, 2)) == (1, 0, {})
    value = b"$1\r\nv\r\n"
    assert sorted(done) == sorted([[OK, b":1\r\n"], [value, b"$1\r\n1\r\n"], [value], [value]])
