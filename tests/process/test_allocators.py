"""A node works with any malloc. The libraries are looked up in the linker's cache and in LD_LIBRARY_PATH."""

from __future__ import annotations

import signal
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


@pytest.mark.parametrize("allocator", ["tcmalloc_minimal", "jemalloc", "mimalloc"])
def test_a_node_fills_and_frees_memory_with_a_preloaded_allocator(
    start_node: Callable[..., NodeProcess], monkeypatch: pytest.MonkeyPatch, allocator: str
) -> None:
    library = find_library(allocator)
    if library is None:
        pytest.skip(f"lib{allocator} is not installed")
    monkeypatch.setenv("LD_PRELOAD", library)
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
