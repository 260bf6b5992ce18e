"""A storage node stays within ``memory.limit`` over each backend, as the kernel's `VmHWM` shows."""

import random
from typing import TYPE_CHECKING

import pytest

from tests.conftest import wait_until
from tests.harness.processes import ProcessCluster
from tests.process.memory_load import Connection, peak_mib
from tests.storage_tier.tiers import forget, is_brought, reads, restarted

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.trial]
LIMIT_MIB = 200


@pytest.mark.parametrize("kind", ["lmdb", "redis", "postgres"])
def test_a_transaction_and_a_read_that_are_larger_than_the_memory(
    tmp_path: Path, request: pytest.FixtureRequest, kind: str
) -> None:
    backend = () if kind == "lmdb" else (f"storage.backend={kind}", f"storage.url={request.getfixturevalue(f'{kind}_url')}")
    values = {b"{large}%d" % number: random.Random(number).randbytes((300_000, 1_000_000)[number % 2]) for number in range(200)}
    with ProcessCluster(tmp_path, "persistence.mode=storage", "resp.stores=0=large") as cluster:
        node, storage = cluster.add(), cluster.add(f"memory.limit={LIMIT_MIB}mb", *backend, role="storage")
        with node.client(db=1) as other, node.client() as client:
            other.execute_command("HYPERCACHE.STORE", "CREATE", "large")
            wait_until(lambda: client.set("first", "v"), what="a first write")
            assert client.mset(values)
        wait_until(is_brought(node), what="everything in the storage tier")
        print("peak resident MiB:", peak_mib(storage))
        node.kill()
        forget(node)
        with restarted(node).client() as client, Connection(node) as connection:
            wait_until(lambda: reads(client, "first"), what="a key that is read through")
            assert connection.run([[b"MGET", *values]]) == [list(values.values())]
        print("peak resident MiB:", peak_mib(storage))
        assert peak_mib(storage) < LIMIT_MIB
