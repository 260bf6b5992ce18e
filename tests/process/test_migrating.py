"""MIGRATE to redis-server and to other nodes: each key ends up complete on one side."""

import socketserver
import threading
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING

import pytest
import redis

from hypercache.resp import RequestParser
from hypercache.values.rdb_modules import foreign_type
from tests.conftest import NodeProcess, wait_until
from tests.harness.processes import ProcessCluster, SocketClient

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.trial]
OPTIONS = ("--resp", "0", "--listen", "0", "--admin", "off", "--set=cluster.sharding=on")
DATABASE = 5


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[NodeProcess]]:
    """Start a two-node cluster, and a single node that requires a password."""
    started: list[NodeProcess] = []
    try:
        for options in ((), ("--join", "first"), ("--set", "resp.password=secret")):
            given = [started[0].cluster if option == "first" else option for option in options]
            started.append(NodeProcess(tmp_path_factory.mktemp("node"), *OPTIONS, *given).wait_ready())
        with redis.Redis(port=started[0].resp_port) as client:
            wait_until(
                lambda: b"cluster_size:2" in client.execute_command("HYPERCACHE.CLUSTER", "INFO"),
                what="a share of the slots for each",
            )
        yield started
    finally:
        for node in started:
            node.kill()


def migrate(client: redis.Redis, port: int, keys: list[str], *options: object, database: int = DATABASE) -> object:
    return client.execute_command("MIGRATE", "127.0.0.1", port, "", database, 5000, *options, "KEYS", *keys)


def test_values_of_every_type_go_to_redis_and_come_back(nodes: list[NodeProcess], redis_port: int) -> None:
    here = redis.Redis(port=nodes[0].resp_port, decode_responses=True)
    there = redis.Redis(port=redis_port, db=DATABASE, decode_responses=True)
    here.set("text", "x" * 300_000, px=1_000_000)
    here.rpush("list", *range(200))
    here.hset("hash", mapping={"a": 1, "b": "two"})
    here.zadd("scores", {"a": 1.5, "b": -2})
    here.xadd("stream", {"a": 1})
    keys = ["text", "list", "hash", "scores", "stream"]
    assert migrate(here, redis_port, [*keys, "none"]) == "OK"
    assert here.exists(*keys) == 0
    assert 900_000 < there.pttl("text") <= 1_000_000
    assert there.ttl("list") == -1
    assert there.lrange("list", 0, -1) == [str(number) for number in range(200)]
    assert migrate(there, nodes[0].resp_port, keys, database=0) == "OK"
    assert there.exists(*keys) == 0
    assert here.get("text") == "x" * 300_000
    assert here.hgetall("hash") == {"a": "1", "b": "two"}
    assert here.zrange("scores", 0, -1, withscores=True) == [("b", -2.0), ("a", 1.5)]
    assert here.xlen("stream") == 1
    assert here.info("stats")["migrate_cached_sockets"] == 1


def test_options_and_refusals_are_those_of_redis(nodes: list[NodeProcess], redis_port: int) -> None:
    here = redis.Redis(port=nodes[0].resp_port, decode_responses=True)
    closed = redis.Redis(port=nodes[2].resp_port, password="secret", decode_responses=True)
    here.mset({"k": "new", "other": "1"})
    closed.set("k", "old")
    port = nodes[2].resp_port
    with pytest.raises(redis.ResponseError, match="Target instance replied with error: NOAUTH"):
        migrate(here, port, ["k"], database=0)
    with pytest.raises(redis.ResponseError, match="Target instance replied with error: WRONGPASS"):
        migrate(here, port, ["k"], "AUTH", "wrong", database=0)
    with pytest.raises(redis.ResponseError, match="Target instance replied with error: BUSYKEY"):
        migrate(here, port, ["k", "other"], "AUTH", "secret", database=0)
    # The migrated key is deleted here, and the refused one stays.
    assert (here.get("k"), here.exists("other"), closed.get("other")) == ("new", 0, "1")
    assert migrate(here, port, ["k"], "COPY", "REPLACE", "AUTH2", "default", "secret", database=0) == "OK"
    assert (here.get("k"), closed.get("k")) == ("new", "new")
    assert migrate(here, port, ["none"], database=0) == "NOKEY"
    with pytest.raises(redis.ResponseError, match="IOERR error or timeout connecting to the client"):
        migrate(here, 1, ["k"])
    both = redis.Redis(port=redis_port, decode_responses=True)
    for wrong in (("k", 0, 1000, "KEYS", "a"), ("", 0, 1000, "AUTH"), ("k", "x", 1000), ("k", 0, 1000, "MOVE")):
        errors = []
        for client in (here, both):
            with pytest.raises(redis.ResponseError) as caught:
                client.execute_command("MIGRATE", "127.0.0.1", port, *wrong)
            errors.append(str(caught.value))
        assert errors[0] == errors[1]


class SlowTarget(socketserver.StreamRequestHandler):
    """Fake target that accepts everything, and calls a hook before it replies to the first RESTORE."""

    happens: Callable[[], object]
    seen: list[list[bytes]]

    def handle(self) -> None:
        parser = RequestParser()
        while data := self.request.recv(1 << 16):
            parser.feed(data)
            for command in parser.requests():
                self.seen.append(command)
                if command[0] == b"RESTORE" and len(self.seen) == 2:
                    self.happens()
                self.wfile.write(b":1\r\n" if command[0] == b"DEL" else b"+OK\r\n")


@pytest.mark.parametrize("change", ["set", "delete"])
def test_key_changed_during_migration_arrives_in_its_final_state(nodes: list[NodeProcess], change: str) -> None:
    here = redis.Redis(port=nodes[0].resp_port)
    here.set("moving", "first")
    other = redis.Redis(port=nodes[0].resp_port)
    seen: list[list[bytes]] = []
    happens = (lambda: other.set("moving", "second")) if change == "set" else (lambda: other.delete("moving"))
    handler = type("Handler", (SlowTarget,), {"happens": staticmethod(happens), "seen": seen})
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        assert migrate(here, server.server_address[1], ["moving"]) == b"OK"
        server.shutdown()
    assert here.exists("moving") == 0
    assert [command[0] for command in seen] == [b"SELECT", b"RESTORE", b"SELECT", b"RESTORE" if change == "set" else b"DEL"]
    if change == "set":
        assert b"second" in seen[-1][3]
        assert seen[-1][-1] == b"REPLACE"


def test_keys_of_a_raft_store_move_through_every_node_and_a_proxy(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path) as cluster:
        members = [*cluster.form(), cluster.add(role="proxy")]
        cluster.wait_ready(4)
        assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "r", "LEVEL", "raft") == b"OK"
        for member in members:
            with closing(SocketClient(member.resp_at)) as client, closing(SocketClient(member.resp_at)) as other:
                assert client.ask("SELECT", "r") == other.ask("SELECT", "r") == b"OK"
                assert client.ask("MSET", "moving", "first", "large", "x" * 300_000) == b"OK"
                assert client.ask("JSON.SET", "document", "$", "[1]") == b"OK"
                seen: list[list[bytes]] = []
                happens = partial(other.ask, "SET", "moving", "second")
                handler = type("Handler", (SlowTarget,), {"happens": staticmethod(happens), "seen": seen})
                with socketserver.ThreadingTCPServer(("127.0.0.1", 0), handler) as server:
                    server.daemon_threads = True
                    threading.Thread(target=server.serve_forever, daemon=True).start()
                    keys = ("moving", "large", "document")
                    assert client.ask("MIGRATE", *server.server_address, "", 0, 5000, "KEYS", *keys) == b"OK"
                    server.shutdown()
                assert client.ask("DBSIZE") == 0
                payloads = {command[1]: command[3] for command in seen if command[0] == b"RESTORE"}
                assert b"second" in payloads[b"moving"]
                assert foreign_type(payloads[b"document"]) == "ReJSON-RL"
