"""A forwarded write is acknowledged only when the log of its primary has it, also if that log stalls."""

from functools import partial
from itertools import count

import pytest
import pytest_twisted
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from twisted.internet import reactor
from twisted.internet.threads import blockingCallFromThread, deferToThread

from hypercache.net.peers._response_gate import ResponseGate
from hypercache.routing.command_handler import CommandHandler
from hypercache.routing.forwarding import MAY_HAVE_SURVIVED
from hypercache.slots import slot_of
from hypercache.wire._lost_requests import LostRequest
from hypercache.wire.messages import CommandReply
from tests.conftest import PATIENCE_SECONDS, wait_until
from tests.roles.test_compiled_paths import pair  # noqa: F401 - a fixture
from tests.roles.test_logged_replies import fill_disk_at, logged

pytestmark = pytest.mark.medium
UNKNOWN = r"^UNKNOWN .*the log of the stores cannot be written"


def server_of(node):
    return node._running.clients.server


def connect(node):
    return redis.Redis(port=node.port, socket_timeout=PATIENCE_SECONDS, retry=Retry(NoBackoff(), 0))


def links_of(node):
    return set(node._running.parts.cluster.port.peers.links)


@pytest.fixture
def forwarding(pair):  # noqa: F811 - the fixture
    """Return a function that runs a scenario in a thread, with the primary of a key, a client of the other node, and that key."""

    async def run(scenario, *settings):
        primary, sender = await pair(*settings)
        owned = server_of(primary).router.owned(server_of(primary).keyspace.stores["default"])
        key = next(key for key in (b"{%d}" % number for number in count()) if owned[slot_of(key)])
        with connect(sender) as client:
            # The first write on a link takes the Python path.
            await deferToThread(client.set, key, "before")
            await deferToThread(scenario, primary, client, key)

    return run


@pytest.mark.parametrize(
    ("replicas", "size", "settings"),
    [(1, 1, ()), (2, 1, ()), (1, 100_000, ()), (1, 3_000_000, ()), (1, 1, ("compression.codec=zstd",))],
    ids=["only copy", "all copies", "large reply", "fragmented reply", "frame layer"],
)
@pytest_twisted.ensureDeferred
async def test_a_full_disk_acknowledges_no_forwarded_write(forwarding, monkeypatch, replicas, size, settings):
    def scenario(primary, client, key):
        client.set(key, b"x" * size)
        links = links_of(primary)
        with monkeypatch.context() as full:
            fill_disk_at(full, b"outcome")
            with pytest.raises(redis.ResponseError, match=UNKNOWN):
                client.set(key, "outcome", get=True)
            with pytest.raises(redis.ResponseError, match="MISCONF"):
                client.set(key, "refused")
            assert client.get(key) == b"outcome"
        with connect(primary) as own:
            wait_until(lambda: own.info("persistence")["aof_last_write_status"] == "ok", what="space")
        assert links_of(primary) == links

    await forwarding(scenario, f"replication.replicas={replicas}", "cluster.max_frame=1mb", *settings)


@pytest_twisted.ensureDeferred
async def test_a_lost_link_does_not_reveal_the_reply_to_an_unlogged_write(forwarding, monkeypatch):
    def scenario(primary, client, key):
        monkeypatch.setattr(ResponseGate, "_release", lambda gate, *_: gate._link.cut("a test"))
        with monkeypatch.context() as full:
            fill_disk_at(full, b"outcome")
            with pytest.raises(redis.ResponseError, match=r"^UNKNOWN"):
                client.set(key, "outcome")

    await forwarding(scenario, "replication.replicas=1")


@pytest_twisted.ensureDeferred
async def test_a_response_ahead_of_a_suspended_script_waits_for_the_log(forwarding, tmp_path):
    def scenario(primary, client, key):
        script = client.script_load("for i = 1, tonumber(ARGV[1]) do end redis.call('SET', KEYS[1], 'x')")
        other = key + b"other"
        for _ in range(3):
            client.evalsha(script, 1, other, 1)
        writer, runner = client.connection_pool.get_connection(), client.connection_pool.get_connection()
        # Commands with different protocol versions are forwarded in separate messages.
        for connection, version in ((writer, 2), (runner, 3)):
            connection.send_command("HELLO", version)
            connection.read_response()

        def send_in_one_iteration():
            # A fast script that runs often starts without a write of the log.
            fast = [("EVALSHA", script, 1, other, 1)] * 200
            writer.send_packed_command(writer.pack_commands([*fast, ("SET", key, "ahead of the script")]))
            runner.send_command("EVALSHA", script, 1, other, 60_000_000)

        blockingCallFromThread(reactor, send_in_one_iteration)
        assert [writer.read_response() for _ in range(201)][-1] == b"OK"
        assert b"ahead of the script" in logged(tmp_path / "first")
        runner.read_response()

    await forwarding(scenario, "replication.replicas=1")


@pytest_twisted.ensureDeferred
async def test_a_successor_with_a_full_disk_does_not_give_the_original_replies(forwarding, monkeypatch):
    def scenario(primary, client, key):
        server, lost = server_of(primary), LostRequest(1, 1, 1, 1)._replace(indexes=(0,))
        clock = primary._running.parts.cluster.port.peers.clock
        handler = CommandHandler(server, server.table, clock=clock, wall=float, after=bool, router=server.router)
        monkeypatch.setattr(type(server.router), "original_replies", lambda *_: [b"+OK\r\n"])
        resent = partial(handler._answer_survived, None, server.keyspace.stores["default"], lost, [[b"SET", key, b"x"]], 2)
        assert blockingCallFromThread(reactor, resent) == CommandReply(b"+OK\r\n")
        with monkeypatch.context() as full:
            fill_disk_at(full, b"outcome")
            with pytest.raises(redis.ResponseError, match=UNKNOWN):
                client.set(key, "outcome")
            assert blockingCallFromThread(reactor, resent).message == MAY_HAVE_SURVIVED

    await forwarding(scenario, "replication.replicas=1")
