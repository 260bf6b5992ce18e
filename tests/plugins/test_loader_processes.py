"""The example's loader on real nodes: one load per key across the cluster, with and without the storage tier."""

import os
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import pytest

from tests.conftest import NodeProcess, wait_until
from tests.harness.processes import ProcessCluster
from tests.plugins.conftest import EXAMPLE
from tests.storage_tier.tiers import client_of, figure, forget, is_brought, reads, wait_for_members

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.process
LOADER = ("loading.loader=greeter", "loading.negative_ttl=30", "loading.timeout=5")


@pytest.fixture
def tier(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ProcessCluster]:
    monkeypatch.setenv("PYTHONPATH", str(EXAMPLE / "src"), prepend=os.pathsep)
    with ProcessCluster(tmp_path, "persistence.mode=storage") as cluster:
        yield cluster


def loads(*nodes: NodeProcess) -> int:
    total = 0
    for node in nodes:
        with client_of(node) as client:
            total += client.info("loading")["loading_loads"]
    return total


@pytest.mark.medium
def test_concurrent_misses_on_several_nodes_load_a_key_once(tier: ProcessCluster) -> None:
    nodes = [tier.add("persistence.mode=none", *LOADER) for _ in range(2)]
    wait_for_members(nodes[0], 2)

    def read(number: int) -> Any:
        with client_of(nodes[number % 2]) as client:
            found = client.get("greeting:world")
        assert not isinstance(found, str)
        return found

    with ThreadPoolExecutor(10) as pool:
        assert set(pool.map(read, range(20))) == {b"Hello, world"}
    assert loads(*nodes) == 1
    with client_of(nodes[0]) as client, client_of(nodes[1]) as other:
        assert 0 < client.ttl("greeting:world") <= 60
        assert other.mget("greeting:a", "absent", "greeting:b") == [b"Hello, a", None, b"Hello, b"]
        assert loads(*nodes) == 4
        # Misses at the origin are cached, and written keys are not loaded.
        assert client.get("absent") is None
        client.set("greeting:c", "mine")
        assert other.get("greeting:c") == b"mine"
        assert other.append("greeting:d", "!") == len("Hello, d!")
        assert loads(*nodes) == 5


@pytest.mark.trial
def test_origin_is_queried_only_for_keys_missing_in_the_storage_tier(tier: ProcessCluster) -> None:
    node = tier.add(*LOADER)
    tier.add(role="storage")
    wait_until(is_brought(node), what="the storage tier")
    with client_of(node) as client:
        assert client.get("greeting:world") == b"Hello, world"
        client.set("greeting:mine", "mine")
        client.set("number", 41)
        assert client.get("absent") is None
        assert loads(node) == 2
    wait_until(is_brought(node), what="what was loaded and written in the storage tier")
    node.kill()
    forget(node)
    node.start()
    node.wait_ready()
    wait_until(lambda: figure(node, "storage_nodes_linked") == 1, what="a storage node")
    with client_of(node) as client:
        wait_until(lambda: reads(client, "greeting:world") == b"Hello, world", what="a key that is read through")
        assert client.get("greeting:mine") == b"mine"
        assert client.incr("number") == 42
        assert loads(node) == 0
        assert client.get("greeting:new") == b"Hello, new"
        assert loads(node) == 1
