"""Client-side caching (CLIENT TRACKING) through a proxy."""

import pytest

from hypercache.resp.replies import OK, bulk
from tests.proxy.proxies import Proxy
from tests.routing.routes import LATENCY_SECONDS, Client, RouterNet


def tracking(proxy: Proxy, *options: str) -> tuple[Client, list[bytes]]:
    """Return a tracking client and the list of push messages it receives."""
    client = proxy.client()
    client.session.resp = 3
    pushes: list[bytes] = []
    client.session.push = pushes.append
    assert client.run("CLIENT", "TRACKING", "ON", *options) == OK
    return client, pushes


@pytest.mark.parametrize("near", [0, 1 << 20])
def test_noloop_leaves_out_what_the_client_itself_has_changed_through_the_proxy(near: int) -> None:
    net = RouterNet(2)
    proxy = Proxy(net, near=near)
    key = net.key_of(2)
    (client, pushes), (second, second_pushes) = tracking(proxy, "NOLOOP"), tracking(proxy)
    plain = proxy.client()
    invalid = b">2\r\n" + bulk(b"invalidate") + b"*1\r\n" + bulk(key)

    def settle() -> None:
        for _ in range(5):
            net.clock.advance(LATENCY_SECONDS)

    for value in (b"1", b"2"):
        for each in (client, second, plain):
            each.run("GET", key)
        assert client.run("SET", key, value) == OK
        settle()
        assert (pushes, second_pushes) == ([], [invalid])
        # The proxy's near cache is still invalidated.
        assert plain.run("GET", key) == bulk(value)
        second_pushes.clear()
    client.run("GET", key)
    assert plain.run("SET", key, "3") == OK
    settle()
    assert pushes == [invalid]
