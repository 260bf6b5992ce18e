"""A whole migration from Valkey under load and faults, followed by a backup and a restore."""

import contextlib
import json
import random
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, NodeProcess, newer_server, wait_until
from tests.transfer.data import connect, contents, fill, hypercache
from tests.transfer.test_cluster import start_cluster
from tests.transfer.test_follow import importing, run, source_server, url

pytestmark = pytest.mark.trial

TTL_MAX_MS = 400
TYPES = ("counter", "string", "list", "set", "hash", "zset", "bits", "geo", "stream")
ONE_KEY = [
    "INCR total:{a}:{b}",
    "RPUSH history:{a} {n}",
    "INCR counter:{a}",
    "SET counter:{a} {n} PX {n}",
    "APPEND string:{a} {n}",
    "SET string:{a} {n} XX KEEPTTL",
    "RPUSH list:{a} {n}",
    "SADD set:{a} {n} {b}",
    "SPOP set:{a}",
    "HINCRBY hash:{a} f{b} 1",
    "HPEXPIRE hash:{a} {n} FIELDS 1 f{b}",
    "HPERSIST hash:{a} FIELDS 1 f{b}",
    "ZINCRBY zset:{a} 1 m{b}",
    "SETBIT bits:{a} {n} 1",
    "GEOADD geo:{a} {a} {b} m{n}",
    "PFADD hll:{a} {n}",
    "XADD stream:{a} MAXLEN 20 * f {n}",
    "XREADGROUP GROUP group worker{a} COUNT 1 STREAMS stream >",
    "PEXPIRE {type}:{a} {n}",
    "EXPIRE {type}:{a} 9999",
    "PERSIST {type}:{a}",
]
SEVERAL_KEYS = [
    "LMOVE list:{a} list:{b} LEFT RIGHT",
    "SUNIONSTORE set:{a} set:{a} set:{b}",
    "PFMERGE hll:{a} hll:{b}",
    "RENAME {type}:{a} {type}:{b}",
    "COPY {type}:{a} copy:{b} DB 3 REPLACE",
]


@contextlib.contextmanager
def workload(port, commands, seed):
    """Write until the block ends, and then wait until the short TTLs have passed."""
    stop = threading.Event()

    def write():
        rng, client = random.Random(seed), connect(port)
        while not stop.wait(0.0005):
            values = {"a": rng.randrange(12), "b": rng.randrange(12), "n": rng.randrange(1, TTL_MAX_MS), "type": rng.choice(TYPES)}
            with contextlib.suppress(redis.ResponseError):
                client.execute_command(*rng.choice(commands).format(**values).split())

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    time.sleep(TTL_MAX_MS / 1000)


@contextlib.contextmanager
def importer(source, port):
    command = [Path(sys.executable).with_name("hypercache"), "import", "--from", url(source), "--follow", "--json"]
    with subprocess.Popen([*command, "--url", f"127.0.0.1:{port}"], stdout=subprocess.PIPE) as process:
        try:
            assert "lag_bytes" in json.loads(process.stdout.readline())
            yield process
        finally:
            process.kill()


def wait_for_importer(source, port, process):
    """Wait until a new write has arrived."""
    marker = f"marker:{time.time_ns()}"
    run(source, f"SET {marker} 1")

    def has_arrived():
        assert process.poll() is None
        with contextlib.suppress(redis.RedisError):
            return run(port, f"EXISTS {marker}")

    wait_until(has_arrived)


def data(port):
    """Return the contents, with the count of each HyperLogLog in place of its encoding."""
    return {
        key: run(port, f"PFCOUNT {key[1].decode()}") if key[1].startswith(b"hll") else each for key, each in contents(port).items()
    }


def wait_until_in_sync(port, count):
    def members():
        return [dict(zip(each[::2], each[1::2], strict=True)) for each in run(port, "HYPERCACHE.NODE LIST")]

    wait_until(lambda: sum(bool(each[b"slots"] and each[b"level"] and each[b"state"] == b"up") for each in members()) == count)


def ready_cluster(start_node, count, prefix="node"):
    nodes = start_cluster(start_node, count, prefix)
    wait_until_in_sync(nodes[0].resp_port, count)
    return nodes


@pytest.mark.parametrize("is_sharded", [True, False])
def test_migration_survives_faults_and_then_a_backup_and_restore(start_node, tmp_path, seed, is_sharded):
    nodes = ready_cluster(start_node, 3)
    run(nodes[0].resp_port, f"HYPERCACHE.STORE SET 0 SHARDING {'on' if is_sharded else 'off'}")
    with source_server(tmp_path / "source", binary=newer_server("Valkey")) as source:
        fill(source)
        with contextlib.ExitStack() as stack:
            with workload(source, ONE_KEY if is_sharded else ONE_KEY + SEVERAL_KEYS, seed):
                with importer(source, nodes[0].resp_port) as process:
                    wait_for_importer(source, nodes[0].resp_port, process)
                primary = run(nodes[0].resp_port, "HYPERCACHE.CLUSTER SLOTS")[0][2][1]
                victim = next(each for each in nodes if primary in (each.resp_port, each.cluster_clients_port))
                port = next(each.resp_port for each in nodes if each is not victim)
                process = stack.enter_context(importer(source, victim.resp_port))
                wait_for_importer(source, port, process)
                victim.kill()
                wait_for_importer(source, port, process)
                nodes.append(start_node(name=victim.directory.name, listen=str(victim.cluster_port)))
                wait_until_in_sync(port, 3)
                wait_for_importer(source, port, process)
                # The pause comes last, so that no later copy of a key hides what it has caused.
                process.send_signal(signal.SIGSTOP)
                time.sleep(3 * TTL_MAX_MS / 1000)
                process.send_signal(signal.SIGCONT)
            process.send_signal(signal.SIGINT)
            result = json.loads(process.communicate(timeout=PATIENCE_SECONDS)[0].splitlines()[-1])
        assert (process.returncode, [each.split()[:2] for each in result["notes"]]) == (0, [["resumed", "at"], ["in", "sync"]]), (
            result
        )
        expected = data(source)
        assert data(port) == expected
        hypercache(port, "compare", "--from", url(source))
        assert run(port, "HYPERCACHE.STORE INFO 0")[6:8] == [b"unsharded", not is_sharded]
        if is_sharded:
            return  # the other case has all kinds of data
        hypercache(port, "backup", tmp_path / "backup")
        for node in nodes:
            node.kill()
        port = ready_cluster(start_node, 5, "new")[0].resp_port
        hypercache(port, "restore", tmp_path / "backup")
        assert data(port) == expected
        hypercache(port, "compare", "--from", url(source))


def test_import_starts_again_if_the_only_node_has_lost_its_keys(start_node, tmp_path):
    node = start_node("--set", "persistence.mode=none")
    with source_server(tmp_path / "source") as source:
        fill(source)
        with importing(source, node.resp_port) as follow:
            node.kill()
            start_node("--set", "persistence.mode=none", name="node0", resp=str(node.resp_port))
            assert "lost all copies" in follow()
        assert contents(node.resp_port) == contents(source)


def test_idle_timeouts_do_not_end_an_import(start_node, tmp_path):
    port = start_node("--set", "resp.idle_timeout=1").resp_port
    with source_server(tmp_path / "source", "--timeout", "1", "--repl-diskless-sync-delay", "3") as source:
        fill(source)
        with importing(source, port) as follow:
            run(source, "INCR int")
            assert follow().startswith("in sync")
        assert contents(port) == contents(source)


class Proxy(NodeProcess):
    role = "proxy"


def test_import_through_a_proxy_continues_at_a_node(start_node, tmp_path):
    node = ready_cluster(start_node, 2)[0]
    proxy = Proxy(tmp_path / "proxy", "--resp", "0", "--admin", "off", "--join", node.cluster)
    with contextlib.ExitStack() as stack:
        stack.callback(proxy.kill)
        source = stack.enter_context(source_server(tmp_path / "source"))
        fill(source)
        follow = stack.enter_context(importing(source, proxy.wait_ready().resp_port))
        run(source, "INCR int")
        follow(dies=True)
        proxy.kill()
        run(source, "INCR int")
        assert follow().startswith("in sync")
        assert contents(node.resp_port) == contents(source)
