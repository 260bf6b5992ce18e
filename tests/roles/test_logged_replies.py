"""The output gate of a node with default settings: when the log is written, and what clients get if it cannot be."""

import errno
import threading
from contextlib import suppress

import pytest
import pytest_twisted
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from twisted.internet.threads import deferToThread

from hypercache.persistence.stores.segments import StoreSegments
from hypercache.roles.embedded import Node
from hypercache.wire.messages import LogBatch
from tests.conftest import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.medium
# The magic, the version and the type of its frame.
BATCH_END = LogBatch(0).encode_frame()[:6]


async def with_client(directory, scenario):
    """Run a function in a thread, with a client of a new node."""
    node = Node({"node.data_dir": str(directory)})
    await node.start()
    try:
        with redis.Redis(port=node.port, socket_timeout=PATIENCE_SECONDS, retry=Retry(NoBackoff(), 0)) as client:
            await deferToThread(scenario, client)
    finally:
        await node.stop()


def logged(directory):
    with max(directory.glob("stores/log-*.hc")).open("rb") as file:
        return file.read(1 << 16)


def fill_disk_at(monkeypatch, value):
    """Let the disk refuse the batch that has a value. The log retries that batch, so it writes no later one."""
    add = StoreSegments._add

    def refusing(segments, *buffers):
        return OSError(errno.ENOSPC, "No space left on device") if value in b"".join(buffers) else add(segments, *buffers)

    monkeypatch.setattr(StoreSegments, "_add", refusing)


def are_in_one_batch(directory, first, last):
    data = logged(directory)
    return BATCH_END not in data[data.index(first) : data.index(last)]


@pytest_twisted.ensureDeferred
async def test_a_pipeline_is_one_batch(tmp_path):
    def scenario(client):
        client.set("first", "earlier")
        pipeline = client.pipeline(transaction=False)
        for number in range(50):
            pipeline.set(f"key{number}", f"value{number}").get("first")
        pipeline.execute()
        assert are_in_one_batch(tmp_path, b"value0", b"value49")
        assert not are_in_one_batch(tmp_path, b"earlier", b"value0")

    await with_client(tmp_path, scenario)


@pytest.mark.parametrize("middle", [("PUBLISH", "news", "x" * 300_000), ("EVAL", "return 1", 0)], ids=["message", "script"])
@pytest_twisted.ensureDeferred
async def test_a_transaction_is_one_batch(tmp_path, middle):
    def scenario(client):
        with client.pubsub() as subscriber:
            subscriber.subscribe("news")
            subscriber.get_message(timeout=PATIENCE_SECONDS)
            for number in range(3):
                first, last = b"first%d" % number, b"last%d" % number
                client.pipeline().set("a", first).execute_command(*middle).set("b", last).execute()
                assert are_in_one_batch(tmp_path, first, last)

    await with_client(tmp_path, scenario)


@pytest_twisted.ensureDeferred
async def test_replies_do_not_wait_for_a_running_sync_and_are_logged(tmp_path, monkeypatch):
    began, ended = threading.Event(), threading.Event()
    monkeypatch.setattr("hypercache.persistence.stores.segments.Sync.append", lambda *_: None)
    monkeypatch.setattr("hypercache.persistence.stores.segments.Sync.write", lambda *_: began.set() or ended.wait())

    def scenario(client):
        try:
            client.set("first", 1)
            assert began.wait(PATIENCE_SECONDS)
            client.set("key", "during the sync")
            assert b"during the sync" in logged(tmp_path)
        finally:
            ended.set()

    await with_client(tmp_path, scenario)


@pytest_twisted.ensureDeferred
async def test_a_full_disk_acknowledges_no_write_and_still_serves_reads(tmp_path, monkeypatch):
    def scenario(client):
        client.set("key", "before")
        number = client.client_id()
        with monkeypatch.context() as full:
            fill_disk_at(full, b"outcome")
            with pytest.raises(redis.ResponseError, match=r"^UNKNOWN the log"):
                client.set("unknown", "outcome")
            assert client.client_id() == number
            with pytest.raises(redis.ResponseError, match="MISCONF"):
                client.set("key", "refused")
            assert client.get("key") == b"before"
        wait_until(lambda: client.info("persistence")["aof_last_write_status"] == "ok", what="space")
        client.set("key", "afterwards")
        assert b"afterwards" in logged(tmp_path)
        assert client.info("compiled")["compiled_commands"] == "yes"

    await with_client(tmp_path, scenario)


@pytest_twisted.ensureDeferred
async def test_a_reply_ahead_of_a_suspended_script_waits_for_the_log(tmp_path):
    def scenario(client):
        script = client.script_load("for i = 1, tonumber(ARGV[1]) do end redis.call('SET', KEYS[1], 'x')")
        # A script that has been fast starts without a write of the log.
        for _ in range(3):
            client.evalsha(script, 1, "other", 1)
        connection = client.connection_pool.get_connection()
        commands = [("SET", "key", "ahead of the script"), ("EVALSHA", script, 1, "other", 30_000_000)]
        connection.send_packed_command(connection.pack_commands(commands))
        assert connection.read_response() == b"OK"
        assert b"ahead of the script" in logged(tmp_path)
        connection.read_response()

    await with_client(tmp_path, scenario)


@pytest.mark.parametrize("ending", [("UNBLOCK",), ("UNBLOCK", "ERROR"), ("KILL",)], ids=" ".join)
@pytest_twisted.ensureDeferred
async def test_a_transaction_that_ends_the_wait_of_a_client_is_one_batch(tmp_path, ending):
    def scenario(client):
        blocked = client.connection_pool.get_connection()
        blocked.send_command("CLIENT", "ID")
        number = blocked.read_response()
        blocked.send_packed_command(blocked.pack_commands([("BLPOP", "jobs", 0), ("MGET", "a", "b")]))
        wait_until(lambda: client.info("clients")["blocked_clients"], what="the blocked client")
        middle = ("KILL", "ID", number) if ending == ("KILL",) else ("UNBLOCK", number, *ending[1:])
        client.pipeline().set("a", "first").execute_command("CLIENT", *middle).set("b", "last").execute()
        assert are_in_one_batch(tmp_path, b"first", b"last")
        if ending != ("KILL",):
            with suppress(redis.ResponseError):
                assert blocked.read_response() is None
            assert blocked.read_response() == [b"first", b"last"]

    await with_client(tmp_path, scenario)


WRITES = {
    "script": lambda client: client.eval("return redis.call('SET', KEYS[1], 'refused')", 1, "key"),
    "script without keys": lambda client: client.eval("return redis.call('SET', 'key', 'refused')", 0),
    "transaction": lambda client: client.pipeline().set("key", "refused").execute(),
    "transaction in another store": lambda client: client.pipeline().select(1).set("key", "refused").select(0).execute(),
    "flush": lambda client: client.flushdb(),
    "flush of all": lambda client: client.flushall(),
    "swap": lambda client: client.swapdb(0, 1),
    "move": lambda client: client.move("key", 1),
    "blocking pop": lambda client: client.blpop(["jobs"], 1),
}


@pytest.mark.parametrize("kind", WRITES)
@pytest_twisted.ensureDeferred
async def test_a_full_disk_refuses_each_kind_of_write(tmp_path, monkeypatch, kind):
    def scenario(client):
        client.set("key", "before")
        client.rpush("jobs", "job")
        with monkeypatch.context() as full:
            fill_disk_at(full, b"outcome")
            with pytest.raises(redis.ResponseError, match=r"^UNKNOWN"):
                client.set("unknown", "outcome")
            with pytest.raises(redis.ResponseError, match="MISCONF"):
                WRITES[kind](client)
            assert (client.get("key"), client.llen("jobs")) == (b"before", 1)
            assert client.eval_ro("return redis.call('GET', KEYS[1])", 1, "key") == b"before"

    await with_client(tmp_path, scenario)
