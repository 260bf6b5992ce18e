"""INFO, /metrics and the start-up log line say which paths are compiled, and why one is not."""

import pytest
import pytest_twisted
from twisted.internet.defer import succeed
from twisted.logger import capturedLogs, formatEvent

from hypercache import Node
from hypercache.admin.prometheus import Exposition
from hypercache.cluster.control.control_plane import ControlPlane
from tests.certificates import CLUSTER, TestAuthority
from tests.net.sockets import until
from tests.roles.test_compiled_paths import FEW, FREQUENT, in_python, write_and_read  # noqa: F401 - a fixture

ALL = "clients, commands, forwarding, links, replication"


def peers_of(node):
    return node._running.parts.data.sharding.replication.replicator.peers.values()


@pytest_twisted.async_yield_fixture
async def start(tmp_path, monkeypatch):
    """Return a function that starts a node and returns it with its log line about the paths."""
    nodes = []

    async def start_node(settings):
        nodes.append(Node({"node.data_dir": tmp_path / str(len(nodes)), "resp.listen": "0", **settings}))
        with capturedLogs() as events:
            await nodes[-1].start()
        (line,) = (text for text in map(formatEvent, events) if text.startswith("compiled paths: "))
        return nodes[-1], line.removeprefix("compiled paths: ")

    yield start_node
    # The last node would wait for another to take over its slots.
    monkeypatch.setattr(ControlPlane, "step_back", lambda self: succeed(False))
    for node in nodes:
        await node.stop()


def tls(files, *sections):
    names = {"certificate": files.certificate, "key": files.key, "ca": files.ca}
    return {f"{section}.{name}": str(path) for section in sections for name, path in names.items()}


async def fallbacks(node):
    """Return the paths that INFO reports as not compiled, after checking that /metrics agrees."""
    text = await node.execute("INFO")
    lines = (text.decode() if isinstance(text, bytes) else text).splitlines()
    fields = dict(line.removeprefix("compiled_").split(":", 1) for line in lines if line.startswith("compiled_"))
    reasons = {path: value.removeprefix("no (")[:-1] for path, value in fields.items() if value != "yes"}
    service = node._running
    metrics = Exposition(service.cluster_port.metrics, service.parts.server.stats.all).render("")[0].decode()
    assert len(fields) >= 5
    for path in fields:
        assert f'hypercache_path_compiled{{path="{path}",reason="{reasons.get(path, "")}"}} {int(path not in reasons)}.0' in metrics
    return reasons


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_cluster_with_tls_and_a_log_is_compiled(start, tmp_path, in_python):  # noqa: F811 - a fixture
    authority, nodes = TestAuthority(tmp_path), []
    for number in (1, 2):
        settings = {"node.id": number, "cluster.id": CLUSTER, "cluster.listen": "0", "persistence.mode": "log"}
        settings |= tls(authority.node(number), "resp_tls", "cluster_tls")
        node, line = await start(settings | ({"cluster.join": [nodes[0].address]} if nodes else {}))
        assert line.startswith("clients, commands, forwarding, links")
        nodes.append(node)
    routers = [node._running.clients.server.router for node in nodes]
    await until(
        lambda: all(
            len(set(router.view.primaries)) == 2 and router.waiting_of(nodes[0]._running.parts.data.keyspace.by_index(0)) is None
            for router in routers
        ),
        30,
    )
    await write_and_read(nodes[1], b"warm")
    in_python.clear()
    await write_and_read(nodes[1], b"value")
    assert {name: in_python[name] for name in FREQUENT if in_python[name] > FEW} == {}
    await until(
        lambda: all(peer.is_steady for node in nodes for peer in peers_of(node)),
        30,
    )
    for node in nodes:
        assert await fallbacks(node) == {}


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_batch_delay_is_reported_once_there_is_a_replica(start):
    first, _ = await start({"cluster.listen": "0", "cluster.batch_delay": 0.001})
    assert await fallbacks(first) == {}
    await start({"cluster.listen": "0", "cluster.join": [first.address]})
    await until(lambda: any(peer.link is not None for peer in peers_of(first)), 30)
    assert await fallbacks(first) == {"replication": "cluster.batch_delay is set"}


@pytest.mark.filterwarnings("ignore:Passing pyOpenSSL (X509|PKey) objects:DeprecationWarning")
@pytest_twisted.ensureDeferred
async def test_ssl_endpoint_is_reported(start, tmp_path):
    files = TestAuthority(tmp_path).node(1)
    node, _ = await start({"resp.listen": f"ssl:0:interface=127.0.0.1:privateKey={files.key}:certKey={files.certificate}"})
    assert (await fallbacks(node))["clients"].startswith("the endpoint of resp.listen wraps its connections")


@pytest_twisted.ensureDeferred
async def test_report_follows_changes_at_run_time(start):
    node, line = await start({})
    assert line == ALL
    await node.execute("CONFIG", "SET", "slowlog-log-slower-than", 0)
    assert (await fallbacks(node))["commands"].endswith("observes every command")
    await node.execute("CONFIG", "SET", "slowlog-log-slower-than", 100)
    assert await fallbacks(node) == {}
    assert "compiled_scripts" not in node._running.paths.info()
    await node.execute("EVAL", "return 1", 0)
    assert node._running.paths.info()["compiled_scripts"] == "yes"


@pytest_twisted.ensureDeferred
async def test_a_reason_is_one_line_without_an_equals_sign(start):
    node, _ = await start({})
    node._running.paths._add_scripts("a=b\nfailed")
    assert await fallbacks(node) == {"scripts": "a b failed"}


@pytest_twisted.ensureDeferred
async def test_keyspace_notifications_leave_all_paths_compiled(start):
    node, _ = await start({})
    await node.execute("CONFIG", "SET", "notify-keyspace-events", "KEA")
    assert await fallbacks(node) == {}


@pytest_twisted.ensureDeferred
async def test_default_ttl_leaves_all_paths_compiled(start):
    node, _ = await start({})
    await node.execute("HYPERCACHE.STORE", "CREATE", "sessions", "TTL", 60)
    assert await fallbacks(node) == {}
