"""What programs and other members send cannot take a node above ``memory.limit``, as the kernel's `VmHWM` shows."""

import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
import redis
from twisted.internet.defer import DeferredList, ensureDeferred

from hypercache import connect
from hypercache.errors import RequestError, StreamError
from hypercache.limits import KIB, MIB
from tests.harness.processes import Member, ProcessCluster
from tests.net.sockets import until
from tests.process.flood import Download, Fetch, Flood, Piece, Upload
from tests.process.memory_load import peak_mib, reset_peak

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

pytestmark = [pytest.mark.process, pytest.mark.trial]
LIMIT_MIB = 256
PRIMARY_NUMBER = 1  # of an unsharded store, on nodes with the ids 1 to 3


@pytest.fixture(scope="module")
def flooding(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Member]:
    """Yield a node with the plug-in `Flood`."""
    folder = tmp_path_factory.mktemp("flooding")
    (folder / "site/hypercache/plugins").mkdir(parents=True)
    (folder / "site/hypercache/plugins/flood.py").write_text("from tests.process.flood import Flood\n")
    with pytest.MonkeyPatch.context() as patch, ProcessCluster(folder, f"memory.limit={LIMIT_MIB}mb") as cluster:
        patch.setenv("PYTHONPATH", f"{Path(__file__).parents[2]}:{folder / 'site'}", prepend=":")
        yield cluster.add()


@asynccontextmanager
async def connected(node: Member, count: int = 1) -> AsyncIterator[list[Any]]:
    """Yield links to a node. Then close them, even after a failure, and wait until the node has dropped what they held."""
    links = [await connect(node.cluster, Flood.messages, reconnect=False) for _ in range(count)]
    try:
        yield links
    finally:
        for link in links:
            link.cut("done")
    with node.client() as client:
        await until(lambda: client.info("memory")["mem_clients_normal"] < MIB)


@pytest.mark.parametrize(("links_count", "streams_count", "size"), [(1, 200, MIB), (1, 20, 8 * MIB), (5, 400, 40 * KIB)])
@pytest_twisted.ensureDeferred
async def test_streams_that_nobody_reads_are_aborted(flooding: Member, links_count: int, streams_count: int, size: int) -> None:
    reset_peak(flooding)
    async with connected(flooding, links_count) as links:
        read = links[0].stream(Download(1000))
        await anext(read)
        unread = [link.stream(Download(size)) for link in links for _ in range(streams_count)]
        for _ in range(2000):
            await anext(read)
        print("peak resident MiB:", peak_mib(flooding))
        assert peak_mib(flooding) < LIMIT_MIB
        with pytest.raises(StreamError, match=r"near its memory\.limit"):
            for _ in range(200):
                await anext(unread[0])


@pytest_twisted.ensureDeferred
async def test_streams_that_their_handlers_do_not_read_are_aborted(flooding: Member) -> None:
    async def upload() -> None:
        with suppress(StreamError):
            await link.stream(Upload()).send(piece)

    reset_peak(flooding)
    piece = Piece(b"x" * 4 * MIB)
    async with connected(flooding) as [link]:
        for _ in range(60):
            await upload()
            await link.request(Fetch(1))
        await link.request(Fetch(1))
        print("peak resident MiB:", peak_mib(flooding))
        assert LIMIT_MIB - 60 < peak_mib(flooding) < LIMIT_MIB


@pytest_twisted.ensureDeferred
async def test_responses_that_do_not_fit_become_errors(flooding: Member) -> None:
    reset_peak(flooding)
    async with connected(flooding) as [link]:
        results = await DeferredList([ensureDeferred(link.request(Fetch(MIB))) for _ in range(250)], consumeErrors=True)
        print("peak resident MiB:", peak_mib(flooding), sum(ok for ok, _ in results))
        assert all(is_answered or result.check(RequestError) for is_answered, result in results)
        assert sum(is_answered for is_answered, _ in results) > 20
        assert peak_mib(flooding) < LIMIT_MIB


def test_concurrent_large_writes_without_maxmemory(tmp_path: Path) -> None:
    def fill(number: int) -> list[str]:
        """Write until the cluster is full, and return the keys that it has confirmed."""
        confirmed = []
        with nodes[number % 3].client() as client:
            try:
                while client.set(key := f"{number}:{len(confirmed)}", value):
                    confirmed.append(key)
            except redis.OutOfMemoryError, redis.ConnectionError:
                pass
            except redis.ResponseError as error:
                if "does not fit" not in str(error):
                    raise
        return confirmed

    with ProcessCluster(tmp_path, f"memory.limit={LIMIT_MIB}mb", sharded=False) as cluster, ThreadPoolExecutor(9) as threads:
        nodes = cluster.form()
        for mib in (29, 12, 4):
            value = random.Random(mib).randbytes(mib * MIB)
            keys = [key for some in threads.map(fill, range(9)) for key in some]
            print(mib, len(keys), "peak resident MiB:", *map(peak_mib, nodes))
            assert max(map(peak_mib, nodes)) < LIMIT_MIB
            with nodes[0].client() as client:
                assert keys
                assert [client.strlen(key) for key in keys] == [len(value)] * len(keys)
                client.flushall()


def start_unequal(cluster: ProcessCluster, small_role: str) -> tuple[Member, list[Member]]:
    """Start three nodes. Return the one that has a low limit, and the others."""
    small_number = {"primary": PRIMARY_NUMBER, "replica": PRIMARY_NUMBER % 3 + 1}[small_role]
    nodes = [cluster.add(f"node.id={each}", f"memory.limit={LIMIT_MIB if each == small_number else 8192}mb") for each in (1, 2, 3)]
    cluster.wait(lambda: len(nodes[0].page("/status")["voters"]) == 3)
    cluster.wait(
        lambda: int(cluster.ask(1, "SENTINEL", "get-master-addr-by-name", "mymaster")[1]) == nodes[PRIMARY_NUMBER - 1].resp_at
    )
    return nodes.pop(small_number - 1), nodes


@pytest.mark.parametrize("small_role", ["primary", "replica"])
def test_large_writes_from_nodes_with_higher_limits(tmp_path: Path, small_role: str) -> None:
    def fill(number: int) -> None:
        with others[number % 2].client() as client, suppress(redis.ResponseError):
            for step in range(2):
                client.set(f"{number}:{step}", value)

    with ProcessCluster(tmp_path, sharded=False) as cluster, ThreadPoolExecutor(16) as threads:
        (small, others), value = start_unequal(cluster, small_role), random.Random(0).randbytes(15 * MIB)
        list(threads.map(fill, range(16)))
        print("peak resident MiB:", peak_mib(small))
        assert LIMIT_MIB // 2 < peak_mib(small) < LIMIT_MIB


def test_a_unit_that_a_small_replica_cannot_hold_is_committed_without_it(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, sharded=False) as cluster:
        small, _ = start_unequal(cluster, "replica")
        with cluster.node(PRIMARY_NUMBER).client() as client:
            assert client.mset(dict.fromkeys(map(str, range(220)), random.Random(0).randbytes(MIB)))
            assert client.set("later", 1)
        print("peak resident MiB:", peak_mib(small))
        assert LIMIT_MIB // 2 < peak_mib(small) < LIMIT_MIB
