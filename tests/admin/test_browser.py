"""The dashboard in headless Chromium, against real nodes. The screenshots stay in the test's temporary directory."""

import json
import os
import random
import signal
import subprocess
import threading
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest
import redis

from hypercache.transfer.progress_format import ImportProgress
from tests.cli.test_dev import DEV, dev
from tests.conftest import PATIENCE_SECONDS, free_port, program, redis_server, wait_until
from tests.harness.processes import member_key

TOUR = Path(__file__).parent / "browser" / "tour.js"
PACKAGES = Path(__file__).parents[2] / ".venv" / "browser" / "node_modules"
MARKUP = "<img/src=x/onerror=alert(1)>"
# With 2 replicas a change of weight moves slots, and at this rate that lasts longer than the test.
SETTINGS = ("resp.password=secret", "replication.replicas=2", "memory.maxmemory=64mb", "replication.rebalance_rate=64kb")
# Pairs and triples of names that a careless display makes equal.
LOOK_ALIKES = [
    *(b"\xff", b"\\xff", b"\x00", b"\\x00", b"\x85", "\x85".encode(), b"", b" "),
    *(
        each.encode()
        for each in ("ab", "ab ", "ab\n", "a\u200bb", "ab\ufe0f", "\u0430b", "a b", "a\tb", "a\xa0b", "\xe9", "e\u0301")
    ),
    *(b"x" * 5000 + end for end in (b"1", b"2")),
]

pytestmark = pytest.mark.ecosystem


@contextmanager
def repeating(send):
    """Call a function 50 times per second in a thread."""
    stopping = threading.Event()

    def repeat():
        while not stopping.wait(0.02):
            with suppress(redis.RedisError):
                send()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join()


def send_traffic(client, rng):
    pipeline = client.pipeline(transaction=False)
    for _ in range(10):
        pipeline.get(f"user:{int(rng.paretovariate(0.5))}")
    pipeline.set(f"user:{rng.randrange(200)}", "profile", ex=600)
    pipeline.execute()


def connect(node, **options):
    return redis.Redis(port=node.resp_port, single_connection_client=True, retry=None, **options)


@pytest.fixture
def start_cluster(start_node, tmp_path):
    """Return a function that starts nodes with the given settings."""

    def start(*settings, names=("node-1", "node-2", "node-3")):
        nodes = []
        for name in names:
            options = [part for each in (*settings, *member_key(tmp_path), f"node.name={name}") for part in ("--set", each)]
            join = ("--join", nodes[0].cluster) if nodes else ()
            # A node keeps its cluster port when it restarts.
            nodes.append(start_node("--admin", "0", *options, *join, listen=str(free_port())))
        return nodes

    return start


@pytest.fixture
def take_tour(tmp_path):
    """Return a function that runs a tour of tour.js at an admin port, and calls each of the actions when the tour requests it.

    The tour receives the result of an action if that is a string.
    """
    if not PACKAGES.exists():
        pytest.skip("the browser tools are not installed; run make browser")
    command = [program("node", "nodejs"), TOUR, program("chromium", "chromium")]

    def take(name, admin, actions):
        arguments, environment = [*command, name, f"http://{admin}/", tmp_path, MARKUP], {**os.environ, "NODE_PATH": str(PACKAGES)}
        with subprocess.Popen(arguments, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as tour:
            try:
                for line in tour.stdout:
                    result = actions.pop(line.strip())()
                    print(result if isinstance(result, str) else "", file=tour.stdin, flush=True)
                assert (tour.wait(), actions) == (0, {})
            finally:
                tour.terminate()

    return take


def test_an_operator_sees_load_data_rebalancing_and_a_killed_node(start_cluster, take_tour):
    nodes = start_cluster(*SETTINGS, "cluster.sharding=on")
    with ExitStack() as stack:
        client = stack.enter_context(redis.Redis(port=nodes[1].resp_port, password="secret", client_name=MARKUP))

        def load():
            client.mset({f"blob:{number}": random.Random(number).randbytes(20 * number) for number in range(1000)})
            client.hset(MARKUP, MARKUP, MARKUP)
            client.expire(MARKUP, 3000)
            client.config_set("slowlog-log-slower-than", 0)
            client.echo(MARKUP)
            client.config_set("slowlog-log-slower-than", 10_000)
            stack.enter_context(repeating(partial(send_traffic, client, random.Random(1))))

        def members():
            return [dict(zip(each[::2], each[1::2], strict=True)) if isinstance(each, list) else each for each in listed()]

        def listed():
            return client.execute_command("HYPERCACHE.NODE", "LIST")

        def rebalance():
            client.execute_command("HYPERCACHE.NODE", "WEIGHT", members()[0][b"id"], 512)

        wait_until(lambda: all(member[b"slots"] and member[b"state"] == b"up" for member in members()))
        actions = {"load": load, "rebalance": rebalance, "kill": nodes[2].kill, "stop": nodes[0].kill}
        take_tour("operation", nodes[0].admin, actions)


def test_an_operator_sees_a_migration_indexes_and_one_proxy(take_tour, tmp_path):
    with ExitStack() as stack:
        settings = ("--set=resp.password=secret", "--set=resp.replica_exclude=filters,indexes")
        _, cluster = stack.enter_context(dev("--nodes", 1, "--workers", 2, *settings))
        node, proxy = cluster["members"]
        url, binary = f"redis://:secret@{proxy['resp']}", program("redis-server", "redis-server")
        port = stack.enter_context(redis_server(binary, tmp_path, "--requirepass", "secret", "--repl-diskless-sync-delay", "0"))
        source = stack.enter_context(redis.Redis(port=port, password="secret", db=3))
        client, other = (stack.enter_context(redis.from_url(f"{url}/3", single_connection_client=True)) for _ in range(2))
        imports = []

        def start_import():
            for number in range(1000):
                source.hset(f"user:{number}", "age", number)
            command = [DEV[0], "import", "--from", f"redis://:secret@127.0.0.1:{port}", "--follow", "--url", url]
            imports.append(stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL)))
            stack.callback(imports[0].kill)
            other.client_setname(ImportProgress(MARKUP, "importing", done=1 << 20, total=4 << 20, rate=1 << 20).client_name())

        def finish():
            imports[0].terminate()
            assert imports[0].wait(PATIENCE_SECONDS) == 0
            other.client_setname("operator")
            assert other.select(5) and other.get("missing") is None
            client.execute_command("FT.CREATE", MARKUP, "PREFIX", 1, "user:", "SCHEMA", "age", "NUMERIC", MARKUP, "TAG")

        def roll_back():
            client.execute_command("BF.ADD", "filter", "element")
            source.config_set("masterauth", "secret")
            source.replicaof(*node["resp"].split(":"))

        take_tour("migration", proxy["admin"], {"import": start_import, "finish": finish, "roll back": roll_back})


def test_an_operator_sees_a_promotion_and_a_lost_source(take_tour):
    with ExitStack() as stack:
        _, cluster = stack.enter_context(dev("--nodes", 1, "--standby"))
        (first,), (second,) = cluster["members"], cluster["standby"]["members"]
        source, standby = (stack.enter_context(redis.from_url(f"redis://{each['resp']}")) for each in (first, second))
        source.execute_command("HYPERCACHE.STORE", "CREATE", "ledger", "LEVEL", "raft")
        stack.callback(os.kill, second["pid"], signal.SIGCONT)
        actions = {
            "promote": lambda: standby.execute_command("HYPERCACHE.REMOTE", "PROMOTE", "dr"),
            "freeze": lambda: os.kill(second["pid"], signal.SIGSTOP),
        }
        take_tour("standby", first["admin"], actions)


def test_a_visitor_from_another_machine_logs_in_first(start_node, take_tour):
    take_tour("visitor", start_node("--admin", "0", "--set", "resp.password=secret").admin, {})


def test_actions_and_links_name_the_store_of_the_key_shown(start_node, take_tour):
    node = start_node("--admin", "0")
    with ExitStack() as stack:
        first, third, reader = (stack.enter_context(connect(node, db=number)) for number in (0, 3, 3))
        first.mset({"config": "in default", "only-0": ""})
        third.mset({"config": "in db3", "only-3": "in db3"})

        def map_first():
            first.execute_command("HYPERCACHE.STORE", "CREATE", "jobs")
            first.execute_command("HYPERCACHE.STORE", "MAP", 0, "jobs")

        actions = {
            "load": lambda: stack.enter_context(repeating(lambda: reader.get("config"))),
            "remove": lambda: third.delete("only-3"),
            "map": map_first,
        }
        take_tour("stores", node.admin, actions)
        assert third.keys() == []


def test_a_frozen_or_killed_node_shows_at_once_on_its_own_page(start_cluster, take_tour):
    node, *_ = start_cluster()
    freeze, thaw = (partial(node.process.send_signal, each) for each in (signal.SIGSTOP, signal.SIGCONT))
    take_tour("outage", node.admin, {"freeze": freeze, "thaw": thaw, "kill": node.kill})


def test_statistics_are_right_or_marked_as_partial(start_cluster, take_tour):
    nodes = start_cluster("memory.maxmemory=64mb", "memory.policy=lru")
    with ExitStack() as stack:
        client, *readers = (stack.enter_context(connect(node, protocol=2)) for node in (nodes[0], *nodes))
        wait_until(lambda: repr(client.execute_command("HYPERCACHE.NODE", "LIST")).count("b'up'") == 3)
        client.execute_command("HYPERCACHE.STORE", "CREATE", "sharded", "SHARDING", "on")
        client.execute_command("HYPERCACHE.STORE", "CREATE", "ledger", "LEVEL", "raft")
        client.execute_command("HYPERCACHE.STORE", "CREATE", "small", "LEVEL", "raft", "MAXMEMORY", "100kb", "EVICTION", "lru")
        for store in ("default", "sharded", "ledger"):
            client.execute_command("SELECT", store)
            client.set("kept", 1)
            for number in range(100):
                client.set(f"brief:{number}", 1, px=500)
            assert (client.getset("kept", 2), client.get("absent")) == (b"1", None)
        client.execute_command("SELECT", "small")
        for number in range(50):
            client.set(f"large:{number}", bytes(10_000))

        def count_evictions():
            kept = client.dbsize()
            assert kept < 50
            return json.dumps({"Keys": str(kept), "Evicted": str(50 - kept)})

        def read(replica):
            for _ in range(5):
                replica.get("at-replica")
            for reader in readers:
                reader.get("everywhere")

        def load():
            _, primary = client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "default")
            replica = stack.enter_context(connect(next(each for each in nodes if each.resp_port != int(primary))))
            replica.readonly()
            for reader in readers:
                reader.execute_command("SELECT", "ledger")
            stack.enter_context(repeating(partial(read, replica)))

        actions = {"count evictions": count_evictions, "load": load, "kill": nodes[2].kill, "restart": nodes[2].start}
        take_tour("statistics", nodes[0].admin, actions)


def test_long_names_push_no_column_out_of_view(start_cluster, take_tour):
    nodes = start_cluster(f"node.zone={'z' * 63}", "memory.maxmemory=64mb", names=("m" * 63, "n" * 63))
    store, key, user = "s" * 64, "k" * 200, "u" * 64
    with connect(nodes[0], client_name="c" * 100) as client:
        client.client_setinfo("LIB-NAME", "l" * 100)
        client.execute_command("ACL", "SETUSER", user, "on", ">secret", "~*", "+@all")
        client.auth("secret", user)
        client.execute_command("HYPERCACHE.STORE", "CREATE", store, "TTL", 5_400_000, "EVICTION", "volatile-random")
        client.execute_command("SELECT", store)
        client.execute_command("FT.CREATE", "i" * 64, "PREFIX", 1, "p" * 64, "SCHEMA", "f" * 64, "TAG")
        client.config_set("slowlog-log-slower-than", 0)
        client.hset(key, "f" * 100, "v" * 100)
        client.config_set("slowlog-log-slower-than", 10_000)
        with repeating(lambda: client.hlen(key)):
            take_tour("longNames", nodes[0].admin, {})


def test_every_type_is_shown_and_different_bytes_look_different(start_node, take_tour):
    node = start_node("--admin", "0")
    with connect(node) as client, connect(node, db=1) as other:
        client.execute_command("JSON.SET", "document", "$", json.dumps({"id": 2**53 + 1, "path": "C:\\é\u202e"}))
        client.execute_command("JSON.SET", "long-document", "$", json.dumps(["€" * 6000]))
        client.set("long-string", "€" * 6000)
        client.execute_command("BF.MADD", "bloom", "a", "b")
        client.execute_command("CF.ADD", "cuckoo", "a")
        client.hset("hash", mapping=dict.fromkeys(LOOK_ALIKES, 1))
        client.sadd("set", *LOOK_ALIKES)
        client.zadd("zset", dict.fromkeys(LOOK_ALIKES, 1))
        client.rpush("list", *LOOK_ALIKES)
        client.xadd("stream", dict.fromkeys(LOOK_ALIKES, 1))
        other.mset({name: name for name in LOOK_ALIKES})
        take_tour("values", node.admin, {"count names": lambda: str(len(LOOK_ALIKES))})
