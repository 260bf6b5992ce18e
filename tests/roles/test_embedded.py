"""An embedded node: it starts, serves and stops without ending the host program."""

import gc
import socket
import time
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.task import deferLater

from hypercache import Node
from hypercache.client.connection import Connection
from hypercache.errors import CommandError, ConfigurationError, LinkLostError
from hypercache.limits import WORK_AT_ONCE_BYTES
from tests.conftest import PATIENCE_SECONDS


@pytest.fixture
def make(tmp_path):
    nodes = []

    def make(name="node", **settings):
        given = {name.replace("__", "."): value for name, value in settings.items()}
        nodes.append(Node({"node.data_dir": tmp_path / name, **given}))
        return nodes[-1]

    yield make
    for node in nodes:
        pytest_twisted.blockon(node.stop())


@pytest_twisted.ensureDeferred
async def test_host_program_runs_commands_on_its_node(make):
    node = make()
    await node.start()
    assert await node.get("greeting") is None
    assert await node.set("greeting", "hello", ttl=60) is True
    assert await node.set("greeting", "other", if_new=True) is False
    assert await node.get("greeting") == b"hello"
    assert 0 < await node.execute("PTTL", "greeting") <= 60_000
    assert await node.execute("HSET", "user:1", "name", "Ada", "age", 36) == 2
    assert await node.execute("HGETALL", "user:1") == {b"name": b"Ada", b"age": b"36"}
    assert await node.delete("greeting", "user:1", "nothing") == 2
    with pytest.raises(CommandError, match="unknown command"):
        await node.execute("NOTHING")


@pytest_twisted.ensureDeferred
async def test_password_applies_to_redis_clients_but_not_the_host_program(make):
    node = make(resp__password="secret")
    await node.start()
    assert await node.execute("PING") == b"PONG"
    client = await connectProtocol(TCP4ClientEndpoint(reactor, "127.0.0.1", node.port), Connection())
    with pytest.raises(CommandError, match="NOAUTH"):
        await client.request("GET", "a")
    client.transport.loseConnection()


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_keys_of_other_nodes_are_answered_as_well(make):
    first = make("first")
    await first.start()
    second = make("second", cluster__join=[first.address])
    await second.start()
    for number in range(50):
        assert await first.set(f"key:{number}", number)
    assert [await second.get(f"key:{number}") for number in range(50)] == [b"%d" % number for number in range(50)]


@pytest_twisted.ensureDeferred
async def test_a_node_that_cannot_start_says_why_and_may_be_started_again(make):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        node = make(resp__listen=f"127.0.0.1:{taken.getsockname()[1]}")
        with pytest.raises(ConfigurationError, match="cannot listen"):
            await node.start()
    await node.start()
    assert await node.execute("PING") == b"PONG"


@pytest_twisted.ensureDeferred
async def test_wrong_settings_are_named_all_at_once(make):
    node = make(memory__maxmemory="much", memory__polcy="lru")
    with pytest.raises(ConfigurationError) as caught:
        await node.start()
    assert "memory.maxmemory" in str(caught.value)
    assert "did you mean memory.policy?" in str(caught.value)


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_stopped_node_leaks_no_file_descriptors(make):
    def descriptors():
        gc.collect()
        return len(list(Path("/proc/self/fd").iterdir()))

    async def live():
        await node.start()
        assert await node.execute("PING") == b"PONG"
        await node.stop()

    node = make()
    # The first start may open process-wide descriptors: libraries, the random source.
    await live()
    before = descriptors()
    await live()
    await live()
    deadline = time.monotonic() + PATIENCE_SECONDS
    while descriptors() > before:
        # Timers still refer to the node for a moment.
        assert time.monotonic() < deadline
        await deferLater(reactor, 0.05)


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_persisted_data_survives_a_stop(make):
    node = make(persistence__mode="log")
    await node.start()
    await node.set("kept", "value")
    await node.stop()
    with pytest.raises(LinkLostError, match="is not running"):
        await node.get("kept")
    await node.start()
    assert await node.get("kept") == b"value"


@pytest_twisted.ensureDeferred
async def test_named_store_is_selected_by_its_configured_number(make):
    node = make(resp__stores=["3 = jobs"])
    await node.start()
    with pytest.raises(CommandError, match="no such store 'jobs'"):
        await node.execute("SELECT", 3)
    await node.execute("HYPERCACHE.STORE", "CREATE", "jobs", "LEVEL", "raft")
    await node.execute("SELECT", 3)
    await node.set("job", 1)
    await node.execute("SELECT", 4)
    assert await node.get("job") is None
    await node.execute("SELECT", "jobs")
    assert await node.get("job") == b"1"


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_blocking_command_delays_no_other_and_uses_the_selected_store(make):
    node = make()
    await node.start()
    await node.execute("SELECT", 2)
    jobs = [node.execute("BLPOP", "jobs", 0) for _ in range(3)]
    read = node.execute("XREAD", "BLOCK", 0, "STREAMS", "log", "$")
    assert await node.execute("PING") == b"PONG"
    assert not any(job.called for job in (*jobs, read))
    await node.execute("RPUSH", "jobs", 1, 2, 3)
    assert sorted([(await job)[1] for job in jobs]) == [b"1", b"2", b"3"]
    await node.execute("XADD", "log", "1-1", "what", "done")
    assert await read == {b"log": [[b"1-1", [b"what", b"done"]]]}
    await node.execute("SELECT", 0)
    await node.execute("RPUSH", "jobs", "other")
    assert await node.execute("BLPOP", "jobs", 0) == [b"jobs", b"other"]


@pytest_twisted.ensureDeferred
async def test_incremental_reads_of_a_raft_store_get_their_replies(tmp_path):
    value = b"\x01" * (WORK_AT_ONCE_BYTES + 1)
    node = Node({"node.data_dir": str(tmp_path)})
    await node.start()
    try:
        await node.execute("HYPERCACHE.STORE", "CREATE", "jobs", "LEVEL", "raft")
        await node.execute("SELECT", "jobs")
        await node.execute("SET", "key", value)
        assert await node.execute("BITCOUNT", "key") == len(value)
        assert await node.execute("GETRANGE", "key", 0, -1) == value
    finally:
        await node.stop()
