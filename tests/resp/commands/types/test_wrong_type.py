"""Generic commands and WRONGTYPE errors on keys of a custom type."""

import pytest

from hypercache.resp.commands.cluster.near_get import near_get
from tests.resp.exchange import EngineClient
from tests.routing.routes import RouterNet
from tests.store.counters import Counter

WRONG_TYPE = b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n"


def holding(client: EngineClient, key: bytes, most: int = 3, count: int = 1) -> Counter:
    """Store a counter under `key`."""
    counter = Counter(most, count)
    client.session.store.put(key, counter)  # type: ignore[arg-type]
    # So that GET runs as any other command does.
    client.session.no_touch = True
    return counter


def test_custom_type_reports_its_name_encoding_and_size() -> None:
    client = EngineClient()
    holding(client, b"K")
    assert client.run("type", "K") == b"+counter\r\n"
    assert client.run("object", "encoding", "K") == b"$7\r\nbounded\r\n"
    client.run("set", "E", "")
    counter, empty = (int(client.run("memory", "usage", key)[1:]) for key in "KE")
    # The overhead of a record differs between the two tables.
    assert 100 <= counter - empty < 150


def test_copy_is_independent_and_rename_keeps_the_value() -> None:
    client = EngineClient()
    counter = holding(client, b"K")
    assert client.run("copy", "K", "L") == b":1\r\n"
    assert client.run("rename", "K", "M") == b"+OK\r\n"
    counter.step()
    held: list[object] = [client.session.store.peek(key) for key in (b"L", b"M", b"K")]
    assert held == [Counter(3, 1), Counter(3, 2), None]


@pytest.mark.parametrize("nodes", [1, 2])
def test_scan_returns_the_keys_of_a_type(nodes: int) -> None:
    net = RouterNet(nodes)
    client = net.nodes[1].client()
    for number, node in net.nodes.items():
        client.run("set", net.key_of(number), "v")
        node.store.put(net.key_of(number, prefix="count"), Counter(3))

    def scanned(*kind: str) -> int:
        cursor, found = b"0", 0
        while True:
            words = client.run("scan", cursor, "count", 10000, *kind).split(b"\r\n")
            cursor, found = words[2], found + int(words[3][1:])
            if cursor == b"0":
                return found

    assert scanned() == 2 * nodes
    assert scanned("type", "Counter") == scanned("type", "string") == nodes
    assert scanned("type", "list") == 0


def test_near_cache_get_returns_wrongtype() -> None:
    client = EngineClient()
    client.server.table = client.server.table.extended([near_get])
    client.connect()
    holding(client, b"K")
    assert client.run("hypercache.near|get", "get", "K") == WRONG_TYPE
