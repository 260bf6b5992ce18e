"""The pytest fixture that ships with the distribution."""

import pytest

pytest_plugins = ["pytester"]
pytestmark = [pytest.mark.process, pytest.mark.ecosystem]

TESTS = """
import redis

def test_one(hypercache_node):
    client = redis.Redis(port=hypercache_node.port)
    assert client.dbsize() == 0
    assert client.set("key", "value")

def test_other(hypercache_node):
    client = redis.Redis.from_url(hypercache_node.url)
    assert client.get("key") is None
"""


def test_each_test_finds_an_empty_node(pytester):
    pytester.makepyfile(TESTS)
    pytester.runpytest_subprocess("-p", "no:cacheprovider").assert_outcomes(passed=2)


CACHED = """
import os
import pytest, redis
from hypercache import cached

clients, source = [], {}

@cached(lambda: clients[0], ttl=60, local=10, secret="test")
def price():
    return source["price"]

@pytest.mark.parametrize("number", range(4))
def test_price(hypercache_node, number):
    clients[:] = clients or [redis.Redis.from_url(hypercache_node.url)]
    source["price"], before = number, price.cache_stats()
    assert (price(), price()) == (number, number)
    assert price.cache_stats().computations == before.computations + 1
    while price.cache_stats().local_hits == before.local_hits:
        price()
    if number == 1:
        os.kill(hypercache_node.pid, 9)
        while not price.cache_stats().errors:
            price()
    else:
        # As if the server's message about the next flush were late.
        from hypercache.caching.tracking import Tracker
        Tracker._clear = lambda self: None
"""


def test_the_caching_library_starts_each_test_without_local_copies_and_outages(pytester):
    pytester.makepyfile(CACHED)
    pytester.runpytest_subprocess("-p", "no:cacheprovider", timeout=120).assert_outcomes(passed=4)


CHANGES = """
import contextlib
import pytest
import redis

seen = []

@pytest.mark.parametrize(
    "change",
    [
        "SCRIPT LOAD return",
        "HYPERCACHE.STORE CREATE jobs LEVEL raft",
        "ACL SETUSER app on",
        "CONFIG SET maxmemory 1",
        "ACL SETUSER default off",
        "SHUTDOWN NOSAVE",
        "PING",
    ],
)
def test_change(hypercache_node, change):
    client = redis.Redis(port=hypercache_node.port, retry=None)
    seen.append((hypercache_node.port, client.info()["run_id"]))
    assert client.execute_command("HYPERCACHE.STORE LIST") == []
    assert client.acl_users() == ["default"]
    assert client.config_get("maxmemory") == {"maxmemory": "0"}
    assert client.script_exists("63143b6f8007b98c53ca2149822777b3566f9241") == [False]
    with contextlib.suppress(redis.ConnectionError):
        client.execute_command(change)

def test_the_port_stays_and_a_node_is_replaced_only_if_necessary():
    assert len({port for port, _ in seen}) == 1
    assert seen[0] == seen[1]
"""


def test_stores_users_settings_and_scripts_do_not_leak_between_tests(pytester):
    pytester.makepyfile(CHANGES)
    pytester.runpytest_subprocess("-p", "no:cacheprovider").assert_outcomes(passed=8)


def run(pytester, tests, *arguments):
    pytester.makepyfile(tests)
    return pytester.runpytest_subprocess("-p", "no:cacheprovider", "--strict-markers", *arguments)


LEFTOVERS = """
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

pytestmark = pytest.mark.hypercache_node(nodes=NODES)
left = {}

def connect(node, command, reply=b""):
    connection = socket.create_connection((node.host, node.port), 60)
    connection.sendall(command + b"\\r\\n")
    assert not reply or reply in connection.recv(1024)
    return connection

def test_leave_clients_behind(hypercache_node):
    left["idle"] = connect(hypercache_node, b"PING", b"PONG")
    left["subscriber"] = connect(hypercache_node, b"SUBSCRIBE news", b"subscribe")
    left["monitor"] = connect(hypercache_node.nodes[-1], b"MONITOR", b"OK")
    left["pipelined"] = [connect(node, b"BLPOP jobs 0\\r\\nBLPOP jobs 0") for node in hypercache_node.nodes]
    # This client repeats its command if it loses the connection.
    worker = redis.Redis(port=hypercache_node.port, retry=Retry(NoBackoff(), 3), socket_timeout=None)
    left["worker"] = ThreadPoolExecutor().submit(worker.blpop, "jobs")
    left["clients"] = [redis.Redis(port=node.port) for node in hypercache_node.nodes]
    while sum(each["flags"] == "b" for client in left["clients"] for each in client.client_list()) < NODES + 1:
        time.sleep(0.01)
    left["pid"] = hypercache_node.pid

def test_they_get_nothing(hypercache_node):
    client = left["clients"][0]
    assert hypercache_node.pid == left["pid"]
    client.rpush("jobs", *range(10))
    assert client.llen("jobs") == 10
    assert left["worker"].result(60) is None
    for connection in (left["subscriber"], left["monitor"], *left["pipelined"]):
        assert b"RPUSH" not in connection.makefile("rb").read()
    assert client.publish("news", "text") == 0
    left["idle"].sendall(b"PING\\r\\n")
    assert left["idle"].recv(1024) == b"+PONG\\r\\n"
"""


@pytest.mark.parametrize("nodes", [1, 3])
def test_blocked_and_listening_clients_are_disconnected_and_idle_ones_are_not(pytester, nodes):
    run(pytester, LEFTOVERS.replace("NODES", str(nodes))).assert_outcomes(passed=2)


OPTIONS = """
import pytest
import redis

pytestmark = pytest.mark.hypercache_node(settings={"memory.maxmemory": "10mb", "resp.databases": 4})
seen = []

def test_module(hypercache_node):
    client = redis.Redis.from_url(hypercache_node.url)
    assert client.config_get("maxmemory", "databases") == {"maxmemory": str(10 << 20), "databases": "4"}

@pytest.mark.parametrize("change", ["SET key value", "CONFIG SET maxmemory 0", "PING"])
@pytest.mark.hypercache_node(
    tls=True,
    settings={"resp.databases": 2, "resp.password": "p@ss/w rd", "resp.sentinel_names": ["a", "b"], "resp.sentinel_auth": False},
)
def test_closest_marker_wins(hypercache_node, change):
    seen.append(hypercache_node)
    client = redis.Redis.from_url(seen[0].url)
    assert client.config_get("maxmemory", "databases") == {"maxmemory": str(10 << 20), "databases": "2"}
    assert set(client.sentinel_masters()) == {"a", "b", "default"}
    assert client.dbsize() == 0
    client.execute_command(change)
    with pytest.raises(redis.AuthenticationError):
        redis.Redis(hypercache_node.host, hypercache_node.port, ssl=True, ssl_ca_certs=hypercache_node.ca, retry=None).get("key")

def test_the_url_survives_a_replacement():
    assert seen[0].url.startswith("rediss://")
    assert len({each.url for each in seen}) == 1
    assert seen[0].pid == seen[1].pid != seen[2].pid
"""


def test_markers_give_settings_and_tls(pytester):
    run(pytester, OPTIONS).assert_outcomes(passed=5)


CLUSTER = """
import os
import signal

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

pytestmark = pytest.mark.hypercache_node(nodes=3, tls=True)
seen = []

@pytest.fixture
def clients(hypercache_node):
    seen.append([(node.port, node.pid) for node in hypercache_node.nodes])
    clients = [redis.Redis.from_url(node.url, protocol=2) for node in hypercache_node.nodes]
    assert [client.dbsize() for client in clients] == [0, 0, 0]
    assert is_unsharded(clients[0])
    return clients

def is_unsharded(client):
    reply = client.execute_command("HYPERCACHE.STORE INFO default")
    return reply[reply.index(b"unsharded") + 1]

def test_shard(clients):
    clients[1].execute_command("HYPERCACHE.STORE SET default SHARDING on")
    assert not is_unsharded(clients[0])

def test_cluster_client(clients, hypercache_node):
    client = redis.RedisCluster(hypercache_node.host, hypercache_node.redis_cluster_port)
    assert len(client.get_primaries()) == 1
    assert client.set("a", 1)

def test_failover(clients, hypercache_node):
    keys = [f"key:{i}" for i in range(20)]
    for key in keys:
        clients[1].set(key, 1)
    assert clients[1].wait(2, 60_000) == 2
    os.kill(hypercache_node.pid, signal.SIGKILL)
    retry = Retry(ConstantBackoff(0.1), 600, (redis.RedisError,))
    assert retry.call_with_retry(lambda: clients[1].mget(keys), lambda _: None) == [b"1"] * 20

def test_only_the_failover_has_replaced_the_nodes(clients):
    assert seen[0] == seen[1] == seen[2] != seen[3]
    assert [port for port, _ in seen[3]] == [port for port, _ in seen[0]]
"""


def test_a_cluster_fails_over_and_is_reset(pytester):
    run(pytester, CLUSTER).assert_outcomes(passed=4)


PAUSED = """
import os
import signal

import pytest
import redis

@pytest.mark.parametrize("fault", ["stop", "pause", "none"])
def test_fault(hypercache_node, fault):
    client = redis.Redis.from_url(hypercache_node.url)
    assert client.incr("count") == 1
    assert client.config_get("maxmemory") == {"maxmemory": "1000000000"}
    if fault == "stop":
        os.kill(hypercache_node.pid, signal.SIGSTOP)
    elif fault == "pause":
        client.client_pause(600_000)
"""


def test_a_paused_node_is_usable_again_and_settings_come_from_the_environment_too(pytester, monkeypatch, tmp_path):
    (tmp_path / "password").write_text("secret\n")
    monkeypatch.setenv("HYPERCACHE_RESP_PASSWORD_FILE", str(tmp_path / "password"))
    monkeypatch.setenv("HYPERCACHE_MEMORY_MAXMEMORY", "1g")
    run(pytester, PAUSED).assert_outcomes(passed=3)


USERS = """
import pathlib

import pytest
import redis

USERS = pathlib.Path("users.acl").absolute()
USERS.write_text("user default off\\nuser app on >secret ~* +@all\\n")

@pytest.mark.parametrize("time", [1, 2])
@pytest.mark.hypercache_node(settings={"resp.users_file": USERS})
def test_count(hypercache_node, time):
    assert redis.Redis(port=hypercache_node.port, username="app", password="secret").incr("count") == 1
"""


def test_a_node_that_refuses_the_default_user_is_replaced_for_each_test(pytester):
    run(pytester, USERS).assert_outcomes(passed=2)


MANY = """
import psutil
import pytest

seen = []

@pytest.mark.parametrize(
    "_", [0, *(pytest.param(i, marks=pytest.mark.hypercache_node(settings={"resp.databases": i})) for i in (1, 2, 3, 4, 5, 1))]
)
def test_use(hypercache_node, _):
    seen.append(hypercache_node)

def test_running():
    assert [psutil.pid_exists(each.pid) for each in seen] == [True, False, False, True, True, True, True]
    assert seen[1].port == seen[-1].port
"""


def test_only_the_default_node_and_the_recently_used_ones_keep_running(pytester):
    run(pytester, MANY).assert_outcomes(passed=8)


MISTAKES = {
    "3": "the marker takes the keyword arguments nodes, tls, settings and plugins, not 3",
    "node=3": "the marker takes * not 'node'",
    "nodes=0": "nodes must be a number from 1 to 20, not 0",
    "plugins='nowhere'": "plugins: 'nowhere' is no directory that contains hypercache/plugins*",
    "nodes=2, plugins=[None]": "plugins must be one directory, or a list of 2: one for each node",
    "tls='no'": "tls must be True or False, not 'no'",
    "settings=['memory.maxmemory=1']": "settings must be a dict *",
    "settings={'memory.maxmemroy': 1}": "unknown setting memory.maxmemroy*memory.maxmemory*",
    "settings={'memory.maxmemory': 'much'}": "memory.maxmemory = 'much': must be a number of bytes*",
    "settings={'resp.listen': 6379}": "resp.listen cannot be set, because the fixture chooses it",
    "settings={'resp.users_file': 'missing.acl'}": "node-1 did not start: *missing.acl*",
}


def test_a_mistake_in_the_marker_is_reported_in_one_line(pytester):
    tests = [f"@pytest.mark.hypercache_node({each})\ndef test_{i}(hypercache_node): pass" for i, each in enumerate(MISTAKES)]
    result = run(pytester, "\n".join(["import pytest", *tests]))
    result.assert_outcomes(errors=len(MISTAKES))
    result.stdout.fnmatch_lines([f"hypercache_node: {message}" for message in MISTAKES.values()])
    result.stdout.no_fnmatch_line("*During handling*")


def test_the_plugin_loads_nothing_of_the_server_until_a_test_needs_a_node(pytester):
    test = "import sys\ndef test_modules(): assert not {'hypercache.cli', 'hypercache.config'} & set(sys.modules)"
    run(pytester, test).assert_outcomes(passed=1)
