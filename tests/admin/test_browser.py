"""The dashboard in headless Chromium, against three real nodes. The screenshots stay in the test's temporary directory."""

from __future__ import annotations

import os
import random
import subprocess
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import redis

from tests.conftest import program, wait_until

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


def test_an_operator_sees_load_data_rebalancing_and_a_killed_node(start_node, tmp_path):
    if not PACKAGES.exists():
        pytest.skip("the browser tools are not installed; run make browser")
    command = [program("node", "nodejs"), TOUR, program("chromium", "chromium")]
    nodes = []
    for number in (1, 2, 3):
        settings = [part for each in (*SETTINGS, f"node.name=node-{number}") for part in ("--set", each)]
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
        arguments = [*command, f"http://{nodes[0].admin}/", tmp_path, MARKUP]
        environment = {**os.environ, "NODE_PATH": str(PACKAGES)}
        tour = stack.enter_context(
            subprocess.Popen(arguments, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        )
        stack.callback(tour.terminate)
        for line in tour.stdout:
            actions.pop(line.strip())()
            print(file=tour.stdin, flush=True)
        assert (tour.wait(), actions) == (0, {})
