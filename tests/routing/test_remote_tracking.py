"""Client-side caching across nodes: invalidations for keys on other nodes."""

from typing import TYPE_CHECKING, Any

import pytest

from hypercache.changes.dispatcher import Changes
from hypercache.cluster.clients.tracking import RemoteTracking
from hypercache.cluster.clients.tracking_sink import TrackingSink
from hypercache.proxy.near_cache.invalidator import Invalidator
from hypercache.resp.replies import NIL3, OK, bulk
from hypercache.routing.command_handler import CommandHandler
from hypercache.wire.messages import Interests, Invalidate, InvalidKey
from tests.routing.routes import LATENCY_SECONDS, Client, Context, Node, RouterNet

if TYPE_CHECKING:
    from collections.abc import Callable


class Link:
    """One-way link for messages that have no response."""

    extended = usable = writable = True
    is_late = reports_positions = ended = False
    waiting_bytes = held_bytes = 0
    greeting = None

    def __init__(self, net: RouterNet, take: Callable[[Any], None]) -> None:
        self._net = net
        self._take = take
        self.outgoing = self.departures = self

    def carries(self, message_type: int) -> int:
        return 1 << 20

    def send(self, message: Any) -> None:
        self._net.clock.callLater(LATENCY_SECONDS, self._take, type(message).decode_payload(message.encode_payload()))


class RecordingLink:
    """Two nodes that exchange invalidations, wired as in `hypercache.roles.wiring.sharding`."""

    def __init__(self) -> None:
        self.net = RouterNet(2)
        self.changes: dict[int, Changes] = {}
        self.elsewhere: dict[int, RemoteTracking] = {}
        self.tracked: dict[int, TrackingSink] = {}
        for number, node in self.net.nodes.items():
            self._equip(number, node)
        self.links = {(a, b): Link(self.net, self._taker(a, b)) for a in self.net.nodes for b in self.net.nodes if a != b}
        for (sender, receiver), link in self.links.items():
            context = Context()
            context.link = link  # type: ignore[assignment]
            # Invalidations for the receiver's forwarded commands return over this link.
            self.net.nodes[receiver].wires[sender].context = context
            self.elsewhere[sender].link_up(link)  # type: ignore[arg-type]

    def _equip(self, number: int, node: Node) -> None:
        clock = self.net.clock
        server = node.server
        changes = self.changes[number] = Changes(node.keyspace, clock)
        server.trackers.clock = clock
        server.cluster.near = Invalidator(changes, clock=clock, view_of=lambda slot: 1)
        self.elsewhere[number] = RemoteTracking(server.trackers)
        self.tracked[number] = TrackingSink(server.trackers, changes)
        node.handler = CommandHandler(server, server.table, clock=clock, wall=self.net.wall, after=changes.schedule_dispatch)

    def _taker(self, sender: int, receiver: int) -> Callable[[Any], None]:
        def take(message: Any) -> None:
            link: Any = self.links[receiver, sender]
            if isinstance(message, Invalidate):
                self.elsewhere[receiver].on_invalidate(link, message)
            elif isinstance(message, Interests):
                for each in message.interests:
                    self.tracked[receiver].interested(link, each.name, each.listeners)
            else:
                self.elsewhere[receiver].on_tracked_keys(message.message)

        return take

    def client(self, node: int, *options: str) -> tuple[Client, Callable[[], bytes]]:
        """Return a tracking client, and a function that returns its push messages since the last call."""
        client = self.net.nodes[node].client()
        client.session.resp = 3
        pushed: list[bytes] = []
        client.session.push = pushed.append
        if options:
            assert client.run("CLIENT", "TRACKING", *options) == OK

        def pushes() -> bytes:
            for _ in range(5):
                for changes in self.changes.values():
                    changes.schedule_dispatch()
                self.net.clock.advance(LATENCY_SECONDS)
            messages = b"".join(pushed)
            pushed.clear()
            return messages

        return client, pushes


def invalid(key: bytes) -> bytes:
    return b">2\r\n" + bulk(b"invalidate") + b"*1\r\n" + bulk(key)


@pytest.mark.parametrize("options", [("ON",), ("ON", "BCAST", "PREFIX", "key")])
@pytest.mark.parametrize("writer_at", [1, 2])
def test_client_gets_invalidations_for_a_remote_key(options: tuple[str, ...], writer_at: int) -> None:
    cluster = RecordingLink()
    key = cluster.net.key_of(2)
    client, pushes = cluster.client(1, *options)
    pushes()
    assert client.run("GET", key) == NIL3
    writer, _ = cluster.client(writer_at)
    assert writer.run("SET", key, "new") == OK
    assert pushes() == invalid(key)
    assert client.run("GET", key) == bulk(b"new")
    # Expiry is also reported, because only the primary knows when it happens.
    assert writer.run("PEXPIRE", key, 500) == b":1\r\n"
    assert pushes() == invalid(key)
    client.run("GET", key)
    node = cluster.net.nodes[2]
    node.keyspace.advance(cluster.net.now_ms() + 1000)
    node.keyspace.maintain(lambda: False)
    assert pushes() == invalid(key)


def test_invalidation_that_overtakes_the_reply_is_delivered_after_it() -> None:
    cluster = RecordingLink()
    key = cluster.net.key_of(2)
    client, pushes = cluster.client(1, "ON")
    client.send(b"*2\r\n$3\r\nGET\r\n" + bulk(key))
    link: Any = None
    cluster.elsewhere[1].on_invalidate(link, Invalidate(0, 1, 0, "default", (InvalidKey(key),)))
    cluster.net.clock.advance(0)
    assert client.replies() == b""
    assert pushes() == b""
    assert client.replies() == NIL3 + invalid(key)


def test_link_loss_or_primary_change_invalidates_the_keys_by_name() -> None:
    cluster = RecordingLink()
    client, pushes = cluster.client(1, "ON")
    client.run("GET", cluster.net.key_of(2))
    cluster.elsewhere[1].link_down(cluster.links[1, 2])  # type: ignore[arg-type]
    assert pushes() == invalid(cluster.net.key_of(2))
    client.run("GET", cluster.net.key_of(1))
    cluster.elsewhere[1].ring_changed(cluster.net.view(1), cluster.net.view(1, gone={2}))
    assert pushes() == invalid(cluster.net.key_of(1))
    cluster.elsewhere[1].ring_changed(cluster.net.view(1), cluster.net.view(1, gone={2}))
    assert pushes() == b""


@pytest.mark.parametrize("mode", [(), ("BCAST",)])
def test_noloop_suppresses_the_clients_own_remote_writes(mode: tuple[str, ...]) -> None:
    cluster = RecordingLink()
    key = cluster.net.key_of(2)
    client, pushes = cluster.client(1, "ON", "NOLOOP", *mode)
    local, local_pushes = cluster.client(1, "ON", *mode)
    remote, remote_pushes = cluster.client(2, "ON", *mode)
    other, _ = cluster.client(2)
    pushes()
    for write in (("SET", key, "1"), ("INCR", key), ("EVAL", "return redis.call('incr', KEYS[1])", 1, key)):
        for each in (client, local, remote):
            each.run("GET", key)
        assert client.run(*write)[:1] in (b"+", b":")
        assert pushes() == b""
        assert local_pushes() == invalid(key)
        assert remote_pushes() == invalid(key)
    # Other clients' writes just before and after are still reported.
    client.run("GET", key)
    other.run("SET", key, "5")
    assert client.run("INCR", key) == b":6\r\n"
    assert pushes() == invalid(key)
    client.run("GET", key)
    assert client.run("SET", key, "7", "NX") == NIL3
    assert pushes() == b""
    other.run("SET", key, "8")
    assert pushes() == invalid(key)
