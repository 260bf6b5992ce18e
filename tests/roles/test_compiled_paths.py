"""Forwarding, replication and Raft stay on the compiled path whatever is configured. The tests count what Python handles."""

from collections import Counter
from itertools import count
from math import inf
from types import SimpleNamespace

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import succeed
from twisted.internet.task import deferLater

from hypercache import Node
from hypercache.cluster.control.control_plane import ControlPlane
from hypercache.net.layers.built_in import built_in_layers
from hypercache.net.layers.stack import FrameLayer
from hypercache.net.peers.dispatcher import Dispatcher
from hypercache.net.peers.sender import SendingLink
from hypercache.resp import built_in_commands
from hypercache.roles.wiring import cluster_port
from hypercache.wire import events
from hypercache.wire.messages import SCHEMA
from tests.harness.simulated import SimulatedCluster
from tests.net.peers.secured.nodes import credential, hmac
from tests.net.sockets import until

COUNT = 40
# The first request on a link, and a few during a sync, take the Python path.
FEW = COUNT // 5
TEXT = b"a line that occurs again and again, " * 60
FREQUENT = ("Command", "CommandReply", "ReplicateData", "AppendEntries", "Propose")


@pytest.fixture
def in_python(monkeypatch):
    """Count the messages that Python receives or sends, by name."""
    counts = Counter()
    dispatch, expect = Dispatcher.dispatch, SendingLink._expect

    def counting_dispatch(self, received, now_ms):
        counts.update(type(each.message).__name__ for each in received if isinstance(each, events.Extended))
        dispatch(self, received, now_ms)

    def counting_expect(self, message_type, *arguments):
        counts[SCHEMA.by_type(message_type).__name__] += 1
        expect(self, message_type, *arguments)

    monkeypatch.setattr(Dispatcher, "dispatch", counting_dispatch)
    monkeypatch.setattr(SendingLink, "_expect", counting_expect)
    return counts


@pytest.fixture
def pair(tmp_path, monkeypatch):
    """Return a function that starts a sharded cluster of two nodes."""
    nodes = []

    async def start(*overrides):
        given = dict(each.split("=", 1) for each in ("cluster.sharding=on", *overrides))
        for name in ("first", "second"):
            join = {"cluster.join": [nodes[0].address]} if nodes else {}
            nodes.append(Node({"node.data_dir": tmp_path / name, "replication.last_copy_wait": 0, **given, **join}))
            await nodes[-1].start()
        servers = [node._running.clients.server for node in nodes]
        await until(lambda: all(map(serves_its_half, servers)))
        return nodes

    yield start
    # The last node would wait for another to take over its slots.
    monkeypatch.setattr(ControlPlane, "step_back", lambda self: succeed(False))
    for node in reversed(nodes):
        pytest_twisted.blockon(node.stop())


def serves_its_half(server):
    store = server.keyspace.stores["default"]
    return len(set(server.router.primaries(store))) == 2 and server.router.waiting_of(store) is None


async def write_and_read(node, value):
    for number in range(COUNT):
        assert await node.set(f"key:{number}", value + b"%d" % number)
        assert await node.get(f"key:{number}") == value + b"%d" % number
        await deferLater(reactor, 0)


def extend_leases(*nodes):
    """Stop the renewals. Python handles a few per second, so they would make the counts depend on the test's duration."""
    for node in nodes:
        commits = node._running.parts.data.keyspace.stores["default"].table.commits
        commits.lease_until = commits.renew_at = inf


class Numbering(FrameLayer):
    """Appends a sequence number to each frame, so that the link fails if a frame bypasses the layer or changes its position."""

    def __init__(self):
        self._sent, self._received = count(), count()

    def send(self, frames):
        self.below.send([(kind, payload + next(self._sent).to_bytes(4)) for kind, payload in frames])

    def receive(self, frames):
        assert [payload[-4:] for _, payload in frames] == [next(self._received).to_bytes(4) for _ in frames]
        self.above.receive([(kind, payload[:-4]) for kind, payload in frames])


@pytest.mark.medium
@pytest.mark.parametrize("signature", ["aes-gmac", "hmac-sha256"])
@pytest_twisted.ensureDeferred
async def test_links_stay_compiled_with_every_layer(pair, in_python, tmp_path, monkeypatch, signature):
    plugin = SimpleNamespace(name="numbering", order=50, capability=0, base_peers=False, layer=lambda link: Numbering())
    monkeypatch.setattr(cluster_port, "built_in_layers", lambda *args, **kwargs: [*built_in_layers(*args, **kwargs), plugin])
    first, second = await pair(
        *hmac(tmp_path / "keys", credential()),
        f"security.signature={signature}",
        "compression.codec=zstd",
        "rate.per_second=1000000",
    )
    await first.execute("HYPERCACHE.STORE", "CREATE", "jobs", "LEVEL", "raft")
    await write_and_read(second, b"warm")
    extend_leases(first, second)
    in_python.clear()
    await write_and_read(second, TEXT)
    await second.execute("SELECT", "jobs")
    await write_and_read(second, TEXT)
    assert {name: in_python[name] for name in FREQUENT if in_python[name] > FEW} == {}
    await until(
        lambda: all(node._running.parts.data.keyspace.stores["default"].peek(b"key:7") == TEXT + b"7" for node in (first, second))
    )


@pytest.mark.medium
@pytest.mark.parametrize("setting", ["persistence.mode=none", "persistence.mode=log"])
@pytest_twisted.ensureDeferred
async def test_large_values_are_forwarded_and_replicated_by_the_core(pair, in_python, setting):
    first, second = await pair(setting)
    await write_and_read(second, b"warm")
    extend_leases(first, second)
    in_python.clear()
    await write_and_read(second, TEXT * 50)
    assert {name: in_python[name] for name in FREQUENT if in_python[name] > FEW} == {}
    await until(
        lambda: all(
            node._running.parts.data.keyspace.stores["default"].peek(b"key:7") == TEXT * 50 + b"7" for node in (first, second)
        )
    )


def test_a_node_replaces_the_function_of_no_built_in_command_because_the_core_would_ignore_that():
    table, built_in = SimulatedCluster(1).node(1).server.table, built_in_commands()
    assert [name for name, entry in built_in.commands.items() if table.commands[name].function is not entry.function] == []
