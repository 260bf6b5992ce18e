"""Real nodes in zones."""

from typing import TYPE_CHECKING, Any

import pytest
import redis

from hypercache.slots import SLOTS
from tests.conftest import wait_until

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.conftest import NodeProcess

pytestmark = [pytest.mark.process, pytest.mark.trial]


def test_a_zone_with_one_node_has_a_vote_and_a_copy_of_every_key(start_node: Callable[..., NodeProcess]) -> None:
    first = start_node("--set=cluster.sharding=on", "--set", "replication.replicas=2")
    client = redis.Redis(port=first.resp_port, protocol=2)
    keys = [f"key:{number}" for number in range(200)]
    assert all(client.set(key, key) for key in keys)
    start_node("--join", first.cluster)
    start_node("--join", first.cluster)
    start_node("--join", first.cluster, "--set", "node.zone=elsewhere", "--set", "node.name=remote")

    def remote() -> dict[bytes, Any]:
        members = (dict(zip(row[::2], row[1::2], strict=True)) for row in client.execute_command("HYPERCACHE.NODE", "LIST"))
        return next(each for each in members if each[b"name"] == b"remote")

    wait_until(lambda: remote()[b"slots"] == SLOTS and remote()[b"role"] not in (b"learner", b"none"))
    assert [client.get(key) for key in keys] == [key.encode() for key in keys]
