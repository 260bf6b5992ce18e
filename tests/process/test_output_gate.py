"""With default settings, the log has every change that a client or another node has heard of."""

import contextlib
import os
import signal
import threading
from typing import TYPE_CHECKING

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.certificates import TestAuthority
from tests.conftest import PATIENCE_SECONDS, NodeProcess, wait_until
from tests.harness.processes import ProcessCluster

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    Write = Callable[[redis.Redis, int], object]

pytestmark = pytest.mark.trial
LONG_LOOP = "local n = 0 for i = 1, 1000000 do n = n + i end "


def connect(node: NodeProcess, **options: object) -> redis.Redis:
    return redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS, retry=Retry(NoBackoff(), 0), **options)


def pipelined(client: redis.Redis, number: int) -> None:
    client.pipeline(transaction=False).set("other", number).set("pipelined", number).get("other").execute()


def transaction(client: redis.Redis, number: int) -> None:
    client.pipeline().set("transaction", number).publish("news", number).set("transaction-end", number).execute()


def large(client: redis.Redis, number: int) -> None:
    client.pipeline(transaction=False).set("blob", b"x" * 200_000).set("large", number).get("blob").execute()


def in_python(client: redis.Redis, number: int) -> None:
    # An error reply comes from the Python engine.
    client.pipeline(transaction=False).set("in_python", number).lpush("in_python", 1).execute(raise_on_error=False)


WRITES: dict[str, Write] = {
    "plain": lambda client, number: client.set("plain", number),
    "pipelined": pipelined,
    "transaction": transaction,
    "script": lambda client, number: client.eval("return redis.call('SET', KEYS[1], ARGV[1])", 1, "script", number),
    "long_script": lambda client, number: client.eval(f"redis.call('SET', KEYS[1], ARGV[1]) {LONG_LOOP}", 1, "long_script", number),
    "large": large,
    "in_python": in_python,
}


class Load:
    """Runs each kind of write with increasing numbers until the node is gone, and keeps the last number that was acknowledged."""

    def __init__(self, node: NodeProcess, **options: object) -> None:
        self.acknowledged = dict.fromkeys(WRITES, 0)
        self.heard = 0
        self.threads = [threading.Thread(target=self._write, args=(connect(node, **options), name)) for name in WRITES]
        self.threads.append(threading.Thread(target=self._listen, args=(connect(node, **options),)))
        for thread in self.threads:
            thread.start()

    def _write(self, client: redis.Redis, name: str) -> None:
        with contextlib.suppress(redis.ConnectionError), client:
            first = int(client.get(name) or 0) + 1
            for number in range(first, first + 1_000_000):
                WRITES[name](client, number)
                self.acknowledged[name] = number

    def _listen(self, client: redis.Redis) -> None:
        with contextlib.suppress(redis.ConnectionError), client.pubsub(ignore_subscribe_messages=True) as subscriber:
            subscriber.subscribe("news")
            for message in subscriber.listen():
                self.heard = int(message["data"])


def restart(node: NodeProcess, **options: object) -> redis.Redis:
    node.kill()
    node.start()
    return connect(node.wait_ready(), **options)


@pytest.mark.parametrize("case", ["defaults", "small segments", "TLS"])
def test_a_kill_under_load_loses_no_acknowledged_write(start_node: Callable[..., NodeProcess], tmp_path: Path, case: str) -> None:
    files = TestAuthority(tmp_path).node(1)
    settings = {
        "defaults": (),
        "small segments": ("persistence.segment=256kb", "persistence.rewrite_after=2mb"),
        "TLS": (f"resp_tls.certificate={files.certificate}", f"resp_tls.key={files.key}"),
    }
    options = {"ssl": True, "ssl_cert_reqs": "none", "ssl_check_hostname": False} if case == "TLS" else {}
    node = start_node(*(f"--set={each}" for each in settings[case]))
    for kills in range(1, 3):
        load = Load(node, **options)
        wait_until(lambda load=load, kills=kills: min(load.acknowledged.values()) > 3 * kills, what="enough writes")
        with restart(node, **options) as client:
            for thread in load.threads:
                thread.join(PATIENCE_SECONDS)
            found = {name: int(client.get(name) or 0) for name in WRITES}
            assert all(found[name] >= number for name, number in load.acknowledged.items()), (found, load.acknowledged)
            assert int(client.get("transaction-end")) == found["transaction"] >= load.heard


def logged(node: NodeProcess) -> bytes:
    return b"".join(path.read_bytes() for path in sorted((node.directory / "data" / "stores").glob("log-*.hc")))


def test_a_served_client_and_a_flush_are_logged_before_their_replies(start_node: Callable[..., NodeProcess]) -> None:
    node = start_node()
    with connect(node) as client, connect(node) as worker:
        client.set("flushed", 1)
        blocked = worker.connection_pool.get_connection()
        blocked.send_command("BLMOVE", "jobs", "taken", "LEFT", "LEFT", 0)
        wait_until(lambda: client.info("clients")["blocked_clients"], what="a blocked client")
        client.flushall()
        client.connection_pool.get_connection().send_command("RPUSH", "jobs", "job")
        assert blocked.read_response() == b"job"
        with restart(node) as again:
            assert (again.keys(), again.lrange("taken", 0, -1)) == ([b"taken"], [b"job"])


@pytest.mark.parametrize("command", [("GET", "key"), ("SET", "key", "earlier")], ids=["read", "write"])
def test_a_reply_does_not_wait_for_a_later_script_of_another_client(start_node: Callable[..., NodeProcess], command) -> None:
    node = start_node()
    with connect(node) as client:
        earlier, later = client.connection_pool.get_connection(), client.connection_pool.get_connection()
        client.set("key", "OK")
        # Both commands arrive in the same round of the event loop.
        node.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, node.process.pid, os.WSTOPPED)
        earlier.send_command(*command)
        later.send_command("EVAL", "redis.call('SET', KEYS[1], 1) while true do end", 1, "half")
        node.process.send_signal(signal.SIGCONT)
        assert earlier.read_response() == b"OK"
        with restart(node) as again:
            assert again.mget("key", "half") == [b"earlier" if command[0] == "SET" else b"OK", None]


@pytest.mark.parametrize("tls", [False, True])
def test_forwarded_and_replicated_writes_are_logged_before_their_replies(tmp_path: Path, tls: bool) -> None:
    with ProcessCluster(tmp_path, "persistence.segment=256kb", tls=tls) as cluster:
        nodes = cluster.form()
        clients = [node.client() for node in nodes]
        wait_until(lambda: all(each.set("probe", 1) and each.wait(2, 100) == 2 for each in clients), what="two replicas in sync")
        for number in range(30):
            client, value = clients[number % 3], b"value-%d-end" % number
            client.set(f"key{number}", value)
            assert any(value in logged(node) for node in nodes)
            assert client.wait(2, 0) == 2
            assert all(value in logged(node) for node in nodes)
