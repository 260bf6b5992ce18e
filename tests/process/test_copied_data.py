"""A node started on a copy of a running node's data directory."""

from typing import TYPE_CHECKING

import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, NodeProcess, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = [pytest.mark.process, pytest.mark.trial]


def client_of(node: NodeProcess) -> redis.Redis:
    return redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS, decode_responses=True)


@pytest.mark.parametrize("count", [1, 2])
def test_duplicate_node_refuses_writes_and_says_why(start_node: Callable[..., NodeProcess], count: int) -> None:
    first = start_node(name="1")
    join = ("--join", first.cluster)
    original = start_node(*join, name="2") if count == 2 else first
    with client_of(first) as asker, client_of(original) as client:
        wait_until(lambda: asker.info("replication")["hypercache_level_members"] == count - 1, what="the members")
        original.copy_data(original.directory.with_name("copy") / "data")
        copy = start_node(*join, name="copy")
        with client_of(copy) as other:
            for command in (
                ("SET", "k", "lost"),
                ("MSET", "a", "1", "b", "2"),
                ("FLUSHALL",),
                ("EVAL", "redis.call('set', 'k', 1)", "0"),
            ):
                with pytest.raises(redis.RedisError, match="another process is running with this node id"):
                    other.execute_command(*command)
            assert other.info("replication")["hypercache_replaced"] == 1
        assert "another process runs as node" in copy.log.read_text()
        for number in range(20):
            assert client.set(f"key{number}", "kept")
            assert asker.get(f"key{number}") == "kept"
