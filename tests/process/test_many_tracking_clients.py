"""1,000 clients that track 1,000 keys each: memory cost, invalidation and service to other clients."""

from typing import TYPE_CHECKING

import pytest
import redis

from tests.conftest import wait_until
from tests.process.test_many_blocked_clients import SLOW_SECONDS, Crowd, most, resident_bytes

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.conftest import NodeProcess

pytestmark = [pytest.mark.trial, pytest.mark.process]
__all__ = ("most",)

CLIENTS_COUNT = 1000
KEYS_COUNT = 1000
TRACKED_MAX_BYTES = 300


@pytest.mark.usefixtures("most")
def test_many_tracked_keys_cost_little_and_each_client_is_invalidated(start_node: Callable[..., NodeProcess]) -> None:
    node = start_node()
    with redis.Redis(port=node.resp_port, socket_timeout=SLOW_SECONDS) as other, Crowd(node.resp_port, CLIENTS_COUNT) as crowd:
        keys = [[f"key:{number}:{place}" for place in range(KEYS_COUNT)] for number in range(CLIENTS_COUNT)]
        for some in keys:
            other.mset(dict.fromkeys(some, "v"))
        for command in (("HELLO", 3), ("CLIENT", "TRACKING", "ON")):
            for number in range(CLIENTS_COUNT):
                crowd.send(number, *command)
            crowd.wait_for_all()
        untracked = resident_bytes(node)
        for number, some in enumerate(keys):
            crowd.send(number, "EXISTS", *some)
            if number % 100 == 0:
                assert other.ping()
        assert set(crowd.wait_for_all()) == {b":1000\r\n"}
        assert other.info("stats")["tracking_total_keys"] == CLIENTS_COUNT * KEYS_COUNT
        assert (resident_bytes(node) - untracked) / (CLIENTS_COUNT * KEYS_COUNT) < TRACKED_MAX_BYTES
        for some in keys:
            other.delete(*some)

        def all_told() -> bool:
            crowd.read(0.1)
            return all(reply.count(b"\r\nkey:") == KEYS_COUNT for reply in crowd.replies)

        wait_until(all_told, what="word of each key for its reader")
        assert all(reply.count(b"\r\nkey:%d:" % number) == KEYS_COUNT for number, reply in enumerate(crowd.replies))
        assert other.info("stats")["tracking_total_keys"] == 0
