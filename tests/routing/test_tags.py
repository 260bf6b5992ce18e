"""HYPERCACHE.TAG INVALIDATE reaches all primaries, from any node or proxy."""

import itertools

import pytest

from hypercache.resp.replies import integer
from hypercache.values.tags import Tagged, pack_tags
from tests.proxy.proxies import Proxy
from tests.resp.exchange import request
from tests.routing.routes import LATENCY_SECONDS, RouterNet

COUNT = 600
INVALIDATE = ("HYPERCACHE.TAG", "INVALIDATE", "t")


def filled(net: RouterNet) -> RouterNet:
    """Give every node a copy of every key, and end each time slice after one step."""
    for node in net.nodes.values():
        node.server.monitor.timer = itertools.count(step=10**6).__next__
        for number in range(COUNT):
            node.store.put(b"%d" % number, Tagged(b"v", pack_tags([b"t"])))
    return net


@pytest.mark.parametrize("primary", [0, 2], ids=["sharded", "unsharded"])
@pytest.mark.parametrize("entry", ["node", "proxy", "cluster client"])
def test_each_key_is_invalidated_once_by_its_primary(primary: int, entry: str) -> None:
    net = filled(RouterNet(3, replicas=3, primary=primary))
    client = (Proxy(net) if entry == "proxy" else net.nodes[1]).client()
    client.session.clustered = entry == "cluster client"
    assert client.run(*INVALIDATE, "STALE", 60_000) == integer(COUNT)
    assert sum(node.store.volatile for node in net.nodes.values()) == COUNT
    assert client.run(*INVALIDATE) == integer(COUNT)
    assert sum(len(node.store) for node in net.nodes.values()) == 2 * COUNT
    assert net.nodes[3].client().run("DBSIZE") == integer(0)


def test_an_invalidation_continues_after_its_client_has_disconnected() -> None:
    net = filled(RouterNet(3))
    client = net.nodes[1].client()
    client.send(request(*INVALIDATE))
    client.session.closing = True
    net.clock.pump([LATENCY_SECONDS] * 100)
    assert net.nodes[2].client().run("DBSIZE") == integer(0)


def test_an_unreachable_primary_is_an_error() -> None:
    net = filled(RouterNet(3))
    del net.nodes[1].wires[3]
    assert net.nodes[1].client().run(*INVALIDATE).startswith(b"-CLUSTERDOWN")


def test_the_successor_of_a_failed_primary_finishes_its_part() -> None:
    net = filled(RouterNet(3, replicas=3))
    client = net.nodes[1].client()
    client.send(request(*INVALIDATE))
    while len(net.nodes[2].store) > COUNT - COUNT // 6:
        net.clock.advance(LATENCY_SECONDS)
    assert not client.replies()
    net.change(gone=[3], version=2)
    assert client.raw(b"").startswith(b":")
    assert client.run("DBSIZE") == integer(0)


def test_key_permissions_apply_on_all_primaries() -> None:
    net = filled(RouterNet(3))
    client = net.nodes[1].client()
    client.raw(b"ACL SETUSER app on nopass +@all ~?\r\nAUTH app x\r\n")
    assert client.run(*INVALIDATE) == integer(10)
