"""Helpers for cache nodes and storage nodes as real processes."""

import shutil
from typing import TYPE_CHECKING

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.conftest import PATIENCE_SECONDS, NodeProcess, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable


class StorageProcess(NodeProcess):
    """A storage node."""

    role = "storage"


def client_of(node: NodeProcess) -> redis.Redis:
    # Do not retry: an unanswered command is a test failure.
    return redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS, retry=Retry(NoBackoff(), 0))


def forget(node: NodeProcess) -> None:
    """Delete a dead node's write-behind queue, keeping its identity."""
    shutil.rmtree(node.directory / "data" / "queue")


def figure(node: NodeProcess, name: str) -> int:
    """Return a field of `INFO storage`."""
    with client_of(node) as client:
        return int(client.info("storage")[name])


def is_brought(node: NodeProcess) -> Callable[[], bool]:
    """Return a predicate that is true once every storage node has all writes of ``node``."""

    def brought() -> bool:
        with client_of(node) as client:
            told = client.info("storage")
        return bool(told["storage_nodes"] and not told["storage_queue_keys"] and not told["storage_slots_unsettled"])

    return brought


def reads(client: redis.Redis, key: str) -> bytes | None:
    """Return a key's value, or None if it is missing or the storage tier is unreadable."""
    try:
        found = client.get(key)
    except redis.ResponseError:
        return None
    assert not isinstance(found, str)
    return found


def restarted(node: NodeProcess) -> NodeProcess:
    node.start()
    return node.wait_ready()


def wait_for_members(node: NodeProcess, count: int) -> None:
    """Wait until the cluster state is ok and ``count`` nodes own slots."""
    with client_of(node) as client:

        def settled() -> bool:
            info = client.execute_command("HYPERCACHE.CLUSTER", "INFO")
            text = info.decode() if isinstance(info, bytes) else str(info)
            return "cluster_state:ok" in text and f"cluster_size:{count}" in text

        wait_until(settled, what=f"{count} nodes with slots")
