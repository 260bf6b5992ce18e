"""Fixtures of the tests with real processes."""

from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

from tests.harness.processes import ProcessCluster

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    import redis


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    """Yield a cluster without members. Their ids will be their numbers, and databases 1 and 2 the stores `quorum` and `raft`."""
    with ProcessCluster(tmp_path, "node.id={number}", "resp.stores=1=quorum,2=raft") as cluster:
        yield cluster


@pytest.fixture
def clients(cluster: ProcessCluster) -> Iterator[list[redis.Redis]]:
    """Yield a RESP2 client of each member."""
    with ExitStack() as stack:
        yield [stack.enter_context(member.client(protocol=2)) for member in cluster.members]


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack
