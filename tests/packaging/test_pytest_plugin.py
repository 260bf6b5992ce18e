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
