"""The dashboard in headless Chromium, against real nodes. The screenshots stay in the test's temporary directory."""

import os
import random
import signal
import subprocess
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import redis

from hypercache.transfer.progress_format import ImportProgress
from tests.cli.test_dev import DEV, dev
from tests.conftest import PATIENCE_SECONDS, program, redis_server, wait_until
from tests.harness.processes import member_key

TOUR = Path(__file__).parent / "browser" / "tour.js"
PACKAGES = Path(__file__).parents[2] / ".venv" / "browser" / "node_modules"
MARKUP = "<img/src=x/onerror=alert(1)>"
# With 2 replicas a change of weight moves slots, and at this rate that lasts longer than the test.
SETTINGS = ("resp.password=secret", "replication.replicas=2", "memory.maxmemory=64mb", "replication.rebalance_rate=64kb")

pytestmark = pytest.mark.ecosystem


def send_traffic(client, stopping):
    rng = random.Random(1)
    while not stopping.wait(0.02):
        pipeline = client.pipeline(transaction=False)
        for _ in range(10):
            pipeline.get(f"user:{int(rng.paretovariate(0.5))}")
        pipeline.set(f"user:{rng.randrange(200)}", "profile", ex=600)
        with suppress(redis.RedisError):
            pipeline.execute()


@pytest.fixture
def take_tour(tmp_path):
    """Return a function that runs a tour of tour.js at an admin port, and calls each of the actions when the tour asks for it."""
    if not PACKAGES.exists():
        pytest.skip("the browser tools are not installed; run make browser")
    command = [program("node", "nodejs"), TOUR, program("chromium", "chromium")]

    def take(name, admin, actions):
        arguments, environment = [*command, name, f"http://{admin}/", tmp_path, MARKUP], {**os.environ, "NODE_PATH": str(PACKAGES)}
        with subprocess.Popen(arguments, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as tour:
            try:
                for line in tour.stdout:
                    actions.pop(line.strip())()
                    print(file=tour.stdin, flush=True)
                assert (tour.wait(), actions) == (0, {})
            finally:
                tour.terminate()

    return take


def test_an_operator_sees_load_data_rebalancing_and_a_killed_node(start_node, take_tour, tmp_path):
    nodes = []
    for number in (1, 2, 3):
        settings = [
            part
            for each in (*SETTINGS, "cluster.sharding=on", *member_key(tmp_path), f"node.name=node-{number}")
            for part in ("--set", each)
        ]
        nodes.append(start_node("--admin", "0", *settings, *(("--join", nodes[0].cluster) if nodes else ())))
    with ExitStack() as stack:
        client = stack.enter_context(redis.Redis(port=nodes[1].resp_port, password="secret", client_name=MARKUP))
        stopping = threading.Event()
        traffic = threading.Thread(target=send_traffic, args=(client, stopping))

        def load():
            client.mset({f"blob:{number}": random.Random(number).randbytes(20 * number) for number in range(1000)})
            client.hset(MARKUP, MARKUP, MARKUP)
            client.expire(MARKUP, 3000)
            client.config_set("slowlog-log-slower-than", 0)
            client.echo(MARKUP)
            client.config_set("slowlog-log-slower-than", 10_000)
            traffic.start()
            stack.callback(traffic.join)
            stack.callback(stopping.set)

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
        _, cluster = stack.enter_context(dev("--nodes", 1, "--workers", 2, "--set=resp.password=secret"))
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
