"""Real nodes with more clients and peers than their file descriptor limit allows."""

import contextlib
import json
import resource
import socket
from typing import TYPE_CHECKING, Any
from urllib.request import urlopen

import psutil
import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, NodeProcess, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.trial]
FULL = b"-ERR max number of clients reached\r\n"


@pytest.fixture(autouse=True)
def sockets_of_its_own() -> Iterator[None]:
    """Raise this process's file descriptor limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 20_000), hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.fixture
def limited(tmp_path: Path) -> Iterator[Callable[..., NodeProcess]]:
    """Return a function that starts nodes with a given file descriptor limit."""
    nodes: list[NodeProcess] = []

    def start(files: int, *options: str) -> NodeProcess:
        class Limited(NodeProcess):
            twistd = ("sh", "-c", f'ulimit -n {files} && exec "$0" "$@"', *NodeProcess.twistd)

        nodes.append(Limited(tmp_path / f"node{len(nodes)}", "--resp", "0", "--listen", "0", "--admin", "0", *options))
        return nodes[-1].wait_ready()

    yield start
    for node in nodes:
        node.kill()


def told(node: NodeProcess) -> Any:
    with urlopen(f"http://{node.admin}/stats", timeout=PATIENCE_SECONDS) as answer:
        return json.load(answer)


def states(node: NodeProcess) -> dict[str, int]:
    return {state: count for state, count in told(node)["links"]["states"].items() if count}


def beats(node: NodeProcess) -> int:
    return int(told(node)["messages"].get("HeartbeatResponse_received", 0))


def test_a_node_without_descriptors_for_its_clients_stays_a_member_and_serves_again(limited: Callable[..., NodeProcess]) -> None:
    node = limited(256)
    other = limited(1024, "--join", node.cluster)
    wait_until(lambda: beats(node) and beats(other), what="heartbeats")
    assert "resp.max_clients is 128 instead of 10000: only 256 files may be open" in node.log.read_text()
    with contextlib.ExitStack() as stack:
        held = [stack.enter_context(socket.create_connection(("127.0.0.1", node.resp_port))) for _ in range(300)]
        for each in held[128:]:
            assert each.recv(100) == FULL
        before = beats(node)
        wait_until(lambda: beats(node) >= before + 10, what="heartbeats while clients take all that there is")
    with redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS) as client:
        wait_until(lambda: _serves(client), what="room for a client")
        assert client.config_get("maxclients") == {"maxclients": "128"}
        with pytest.raises(redis.ResponseError, match="there is room for 128 clients"):
            client.config_set("maxclients", 500)
        assert client.config_set("maxclients", 100)
    assert "Too many open files" not in node.log.read_text()


def _serves(client: redis.Redis) -> bool:
    with contextlib.suppress(redis.ConnectionError):
        return bool(client.ping())
    return False


def test_silent_peer_and_admin_connections_do_not_exhaust_descriptors(limited: Callable[..., NodeProcess]) -> None:
    node = limited(1024, "--set", "cluster.hello_timeout=0.2")
    process = psutil.Process(node.process.pid)
    with contextlib.ExitStack() as stack:
        for count, port in ((1600, node.cluster_port), (200, int(node.admin.rpartition(":")[2]))):
            for _ in range(count):
                stack.enter_context(socket.create_connection(("127.0.0.1", port)))
        # Silent connections are treated as base peers after the Hello timeout.
        wait_until(lambda: states(node) == {"connected": 64}, what="the end of the handshakes")
        assert process.num_fds() < 200
        with redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS) as client:
            assert client.ping()
