"""Real nodes go idle without requests, and wake for pending work."""

import json
from urllib.request import urlopen

import pytest
import redis

from hypercache.limits import REST_TICK_SECONDS
from hypercache.net._limits import REST_AFTER_SECONDS
from tests.conftest import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.trial, pytest.mark.process]


def figures(node):
    with urlopen(f"http://{node.admin}/stats", timeout=PATIENCE_SECONDS) as page:
        return json.load(page)


def rests(node):
    return figures(node)["node"]["resting"] == 1


def start_two(start_node):
    options = ("--admin", "0", "--set", "cluster.sharding=on")
    leader = start_node(*options)
    follower = start_node(*options, "--join", leader.cluster)
    wait_until(lambda: rests(leader) and rests(follower))
    return leader, follower


def test_request_wakes_its_node_the_replicas_and_the_primary(start_node):
    leader, follower = start_two(start_node)
    with redis.Redis(port=follower.resp_port) as client:
        client.ping()
        assert not rests(follower)
        client.set("key", "value")
        wait_until(lambda: not rests(leader))
        wait_until(lambda: rests(leader) and rests(follower))
        # Some of these keys belong to the other node.
        for number in range(50):
            client.get(f"key{number}")
        assert not rests(leader)


def test_node_does_not_go_idle_just_before_a_key_expires(start_node):
    node = start_node("--admin", "0")
    with redis.Redis(port=node.resp_port) as client:
        # The key expires just after the node could have gone idle.
        client.set("key", "value", px=int((REST_AFTER_SECONDS + REST_TICK_SECONDS) * 1000))
    wait_until(lambda: rests(node))
    assert figures(node)["stores"]["default"]["expired"] == 1
