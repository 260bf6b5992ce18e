"""A slow script on a raft store of real nodes commits while other clients keep writing its key."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.conftest import wait_until
from tests.harness.processes import Member, ProcessCluster
from tests.process.test_second_faults import start_three

pytestmark = [pytest.mark.process, pytest.mark.trial]
SLOW_ADD = """
local value = redis.call('GET', KEYS[1])
local sum = 0
for i = 1, tonumber(ARGV[1]) do sum = sum + #redis.sha1hex(tostring(i)) end
return redis.call('SET', KEYS[1], value + 1000000)
"""


def test_a_slow_script_commits_at_every_node_while_four_clients_increment_its_key(cluster: ProcessCluster) -> None:
    nodes, stop = start_three(cluster), threading.Event()

    def increment(node: Member) -> int:
        count = 0
        with node.client() as client:
            while not stop.is_set():
                count += bool(client.incr("n"))
        return count

    with nodes[0].client() as admin, ThreadPoolExecutor(4) as pool:
        admin.execute_command("HYPERCACHE.STORE", "CREATE", "jobs", "LEVEL", "raft")
        admin.execute_command("HYPERCACHE.STORE", "MAP", 0, "jobs")
        counts = [pool.submit(increment, node) for node in (*nodes, nodes[0])]
        try:
            wait_until(lambda: admin.get("n"), what="increments")
            for node in nodes:
                with node.client() as client:
                    for steps in (3000, 50_000):
                        assert client.eval(SLOW_ADD, 1, "n", steps) == b"OK"
        finally:
            stop.set()
        assert sum(each.result() for each in counts) + 6_000_000 == int(admin.get("n"))
