"""Real nodes that nobody asks rest, and are awake for whatever is due."""

from __future__ import annotations

import json
from urllib.request import urlopen

import pytest
import redis

from hypercache.limits import REST_AFTER_SECONDS, REST_TICK_SECONDS
from tests.conftest import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.trial, pytest.mark.process]


def figures(node):
    with urlopen(f"http://{node.admin}/stats", timeout=PATIENCE_SECONDS) as page:
        return json.load(page)


def rests(node):
    return figures(node)["node"]["resting"] == 1


def start_two(start_node):
    leader = start_node("--admin", "0")
    follower = start_node("--admin", "0", "--join", leader.cluster)
    wait_until(lambda: rests(leader) and rests(follower))
    return leader, follower


def test_a_request_ends_the_rest_of_its_node_of_replicas_and_of_who_runs_it(start_node):
    leader, follower = start_two(start_node)
    with redis.Redis(port=follower.resp_port) as client:
        client.ping()
        assert not rests(follower)
        client.set("key", "value")
        wait_until(lambda: not rests(leader))
        wait_until(lambda: rests(leader) and rests(follower))
        # Some of these are the other node's.
        for number in range(50):
            client.get(f"key{number}")
        assert not rests(leader)


def test_no_node_rests_just_before_a_deadline(start_node):
    node = start_node("--admin", "0")
    with redis.Redis(port=node.resp_port) as client:
        # It is due when a rest could have begun.
        client.set("key", "value", px=int((REST_AFTER_SECONDS + REST_TICK_SECONDS) * 1000))
    wait_until(lambda: rests(node))
    assert figures(node)["stores"]["default"]["expired"] == 1
