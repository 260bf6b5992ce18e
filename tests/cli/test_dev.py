"""``hypercache dev``, with real processes."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
from itertools import takewhile
from pathlib import Path

import psutil
import pytest
import redis

from hypercache.cli.dev.cluster import LocalCluster
from hypercache.cli.dev.standby import LocalPair
from tests.conftest import PATIENCE_SECONDS, free_port, program, wait_until

pytestmark = pytest.mark.trial

DEV = [str(Path(sys.executable).with_name("hypercache")), "dev", "--json"]


@contextlib.contextmanager
def dev(*options, port=0):
    with subprocess.Popen([*DEV, "--port", str(port), *map(str, options)], stdout=subprocess.PIPE) as process:
        try:
            yield process, json.loads(process.stdout.readline())
        finally:
            process.terminate()
            process.wait(PATIENCE_SECONDS)


def client(cluster, index):
    tls = {"ssl": True, "ssl_ca_certs": cluster["ca"]} if cluster["ca"] else {}
    return redis.Redis(port=int(cluster["members"][index]["resp"].rpartition(":")[2]), **tls)


def is_alive(pid):
    with contextlib.suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    return False


def test_secure_cluster_of_all_roles_serves_survives_a_kill_and_stops_cleanly():
    with dev("--tls", "--proxies", "--storage", "--load") as (process, cluster):
        assert [each["role"] for each in cluster["members"]] == ["node", "node", "node", "proxy", "storage"]
        proxy = client(cluster, 3)
        wait_until(lambda: proxy.exists("leaderboard"))
        assert client(cluster, 0).pipeline(transaction=False).set("k", "v").wait(2, 0).execute() == [True, 2]
        os.kill(cluster["members"][1]["pid"], signal.SIGKILL)
        assert client(cluster, 2).get("k") == b"v"
        process.send_signal(signal.SIGINT)
        assert process.wait(PATIENCE_SECONDS) == 0
    assert not any(is_alive(each["pid"]) for each in cluster["members"])
    assert not Path(cluster["directory"]).exists()


def test_workers_imply_a_proxy_and_stop_with_the_command():
    with dev("--nodes", 1, "--workers", 2, "--tls") as (_, cluster):
        assert [each["role"] for each in cluster["members"]] == ["node", "proxy"]
        clients = [client(cluster, 1) for _ in range(2)]
        assert [each.incr("k") for each in clients] == [1, 2]
        assert clients[0].info("proxy")["workers"] == 2
        workers = psutil.Process(cluster["members"][1]["pid"]).children()
    assert [is_alive(each.pid) for each in workers] == [False, False]


def test_no_member_gets_the_cluster_port_of_a_worker(tmp_path):
    members = LocalCluster(tmp_path, {"node": 1, "proxy": 2, "storage": 1}, free_port(), ["proxy.workers=3"], tls=False).members
    ports = [port for each in members for port in each.ports.values()]
    ports += [each.ports["cluster"] + number for each in members if each.role == "proxy" for number in (1, 2, 3)]
    assert len(set(ports)) == len(ports)


def test_the_printed_drill_swaps_the_roles_and_back():
    program("redis-cli", "redis-tools")
    environment = os.environ | {"PATH": f"{Path(DEV[0]).parent}:{os.environ['PATH']}"}
    with subprocess.Popen([*DEV[:2], "--port=0", "--nodes=1", "--standby", "--tls"], stdout=subprocess.PIPE, text=True) as process:
        try:
            drill = [line for line in takewhile(lambda line: " ready: " not in line, process.stdout) if "  # " in line]
            printed = subprocess.check_output(["sh", "-ec", "".join(drill)], env=environment, text=True, timeout=PATIENCE_SECONDS)
        finally:
            process.terminate()
    assert printed.count("promoted dr") == 2
    assert printed.endswith("hello, again\n")


def test_a_pair_keeps_its_swapped_roles_across_runs_with_other_ports(tmp_path):
    options = ("--nodes", 1, "--standby", "--dir", tmp_path)
    with dev(*options) as (_, cluster):
        client(cluster["standby"], 0).execute_command("HYPERCACHE.REMOTE", "PROMOTE", "dr")
    with dev(*options) as (_, cluster):
        client(cluster["standby"], 0).set("k", "v")
        wait_until(lambda: client(cluster, 0).get("k") == b"v")


def test_the_clusters_of_a_pair_share_no_port_name_or_id(tmp_path):
    # The workers' ports reach those that the standby would choose.
    pair = LocalPair(tmp_path, {"node": 2, "proxy": 2, "storage": 0}, 20_000, ["proxy.workers=49"], tls=False)
    members = [*pair.source.members, *pair.standby.members]
    used = [value for each in members for value in (each.name, each.node_id, *each.ports.values())]
    used += [each.ports["cluster"] + number for each in members if each.role == "proxy" for number in range(1, 50)]
    assert len(set(used)) == len(used)


def test_directory_keeps_the_cluster_across_runs(tmp_path):
    options = ("--nodes", 2, "--dir", tmp_path)
    with dev(*options) as (_, cluster):
        client(cluster, 0).set("k", "v")
    with dev(*options) as (_, cluster):
        assert client(cluster, 1).get("k") == b"v"


def test_busy_port_is_replaced_and_nodes_do_not_outlive_the_command(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as busy:
        with dev("--nodes", 1, "--dir", tmp_path, port=busy.getsockname()[1]) as (process, cluster):
            assert client(cluster, 0).ping()
            process.kill()
        wait_until(lambda: not is_alive(cluster["members"][0]["pid"]))


def test_member_that_cannot_start_ends_the_command_with_its_reason():
    result = subprocess.run(
        [*DEV, "--port", "0", "--nodes", "1", "--set", "memory.policy=lur"], capture_output=True, text=True, check=False
    )
    assert result.returncode == 1
    assert "node-1 did not start: " in result.stderr
    assert "did you mean lru" in result.stderr
