"""A node works with any malloc. The libraries are looked up in the linker's cache and in LD_LIBRARY_PATH."""

import signal
import subprocess
import sys
from ctypes.util import find_library
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
import redis

from tests.conftest import wait_until

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.conftest import NodeProcess

pytestmark = [pytest.mark.trial, pytest.mark.process]


FILL_AND_FREE = """
import random
from hypercache.store import Store

store = Store("", origin=0, rng=random.Random(0))
for number in range(30_000):
    store.put(b"%d" % number, bytes(number % 1500))
    store.release_one()
store.flush()
while store.release_one():
    pass
print(store.used_bytes())
"""


@pytest.fixture(params=["tcmalloc_minimal", "jemalloc", "mimalloc"])
def allocator(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """The name of the allocator that child processes preload."""
    library = find_library(request.param)
    if library is None:
        pytest.skip(f"lib{request.param} is not installed")
    monkeypatch.setenv("LD_PRELOAD", library)
    return str(request.param)


@pytest.mark.usefixtures("allocator")
def test_memory_is_released_at_every_size_of_the_heap() -> None:
    result = subprocess.run([sys.executable, "-c", FILL_AND_FREE], capture_output=True, check=False)
    assert (result.returncode, result.stdout) == (0, b"0\n")


def test_a_node_fills_and_frees_memory(start_node: Callable[..., NodeProcess], allocator: str) -> None:
    node = start_node()
    assert allocator in Path(f"/proc/{node.process.pid}/maps").read_text()
    with redis.Redis(port=node.resp_port) as client:
        for _ in range(2):
            for batch in range(20):
                members = [b"%d" % number * 20 for number in range(1000)]
                client.mset({b"%d:%b" % (batch, member): bytes(1000) for member in members})
                client.sadd(f"set{batch}", *members)
                client.rpush(f"list{batch}", *members)
            assert client.dbsize() == 20_040
            client.flushall()
            wait_until(lambda: client.info("memory")["used_memory"] < 1 << 20, what="freeing the flushed keys")
            assert client.memory_purge()
    assert node.terminate() == -signal.SIGTERM
