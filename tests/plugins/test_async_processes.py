"""Asynchronous and scatter/gather commands on three real nodes and a proxy, on stores of every level."""

import os
import socket
from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from hypercache.resp.replies import bulks
from tests.conftest import free_port, wait_until
from tests.harness.processes import ProcessCluster, SocketClient
from tests.plugins.conftest import ROOT

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.trial

LEVELS = ("async", "quorum", "raft")
KEYS = sorted(b"doc:%d" % number for number in range(30))


@pytest.fixture(scope="module")
def ports(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, int]]:
    """Start the cluster, and return a port of each kind."""
    directory: Path = tmp_path_factory.mktemp("async")
    (plugins := directory / "site" / "hypercache" / "plugins").mkdir(parents=True)
    (plugins / "async_commands.py").write_text("from tests.plugins.async_plugin import *")
    with pytest.MonkeyPatch.context() as patch, ProcessCluster(directory, "plugins.strict=true") as cluster:
        patch.setenv("PYTHONPATH", os.pathsep.join((str(ROOT), str(directory / "site"))))
        clustered = free_port()
        nodes = [cluster.add(f"resp_cluster.listen={clustered}"), cluster.add(), cluster.add()]
        cluster.wait_ready(1, 2, 3)
        for level in LEVELS:
            options = ("SHARDING", "on") if level == "async" else ()
            assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", level, "LEVEL", level, *options) == b"OK"
        assert cluster.ask(1, "ACL", "SETUSER", "ann", "on", "nopass", "~doc:1*", "%R~doc:2*", "+@all") == b"OK"
        proxy = cluster.add(role="proxy")
        cluster.wait_ready(proxy.number)
        yield {"node": nodes[1].resp_at, "proxy": proxy.resp_at, "cluster port": clustered}


def connect(port: int, level: str) -> closing[SocketClient]:
    client = SocketClient(port)
    assert client.ask("SELECT", level) == b"OK"
    return closing(client)


@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize("kind", ["node", "proxy", "cluster port"])
def test_commands_work_through_every_port(ports: dict[str, int], kind: str, level: str) -> None:
    with connect(ports["node"], level) as plain, connect(ports[kind], level) as client, connect(ports[kind], level) as ann:
        assert plain.ask("MSET", *[word for key in KEYS for word in (key, key)]) == b"OK"
        assert client.ask("T.KEYS", "doc:") == KEYS
        assert ann.ask("AUTH", "ann", "-") == b"OK"
        for request in (("T.KEYS", "doc:"), ("T.DROP", "doc:2"), ("T.WIDECALL", "-", "DEL", "doc:2")):
            assert str(ann.ask(*request)).startswith("NOPERM")
        if kind != "cluster port":
            assert [client.ask("T.UPPER", key) for key in KEYS] == [key.upper() for key in KEYS]
            assert str(ann.ask("T.KEYCALL", "doc:1", "DEL", "doc:2")).startswith("NOPERM")
            replies = [ann.ask(*each) for each in (("MULTI",), ("T.KEYCALL", "doc:1", "APPEND", "doc:1", "!"), ("EXEC",))]
            assert replies[-1] == [6]
        assert ann.ask("T.DROP", "doc:1") == 11
        assert client.ask("T.DROP", "doc:") == 19
        assert plain.ask("DBSIZE") == 0


def test_closing_a_proxys_client_cancels_its_share_queries(ports: dict[str, int]) -> None:
    with closing(SocketClient(ports["node"])) as observer:
        before = len(observer.ask("T.EVENTS"))
        with socket.create_connection(("127.0.0.1", ports["proxy"])) as client:
            client.sendall(bulks([b"SELECT", b"async"]) + bulks([b"T.KEYS", b"", b"gate"]))
            wait_until(lambda: observer.ask("T.EVENTS")[before:] == [b"share"], what="the share query")
        wait_until(lambda: observer.ask("T.EVENTS")[before:] == [b"share", b"cancelled", b"closed"], what="its cancellation")
