"""Fill leases with real processes: 1,000 clients on three nodes and two proxies."""

import resource
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest
import redis

from tests.conftest import wait_until
from tests.harness.processes import ProcessCluster
from tests.process.test_many_blocked_clients import Crowd
from tests.process.test_proxy import client_of, proxied_cluster, session_of
from tests.routing.test_fill_leases import FETCH, decoded

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from tests.conftest import NodeProcess

pytestmark = [pytest.mark.trial, pytest.mark.process]

CLIENTS_COUNT = 1000
EXPIRIES_COUNT = 3
LONG_MS = 60_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, 8 * CLIENTS_COUNT)), hard))
    try:
        with proxied_cluster(tmp_path_factory.mktemp("leases")) as cluster:
            yield cluster
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def stampede(crowds: list[Crowd], value: bytes, *options: str | int) -> tuple[int, list[bytes]]:
    """Let all clients fetch one key, and those with a token fill it. Return the number of fills and the values of the others."""
    waiting = {(crowd, number) for crowd in crowds for number in range(len(crowd.sockets))}
    holders: list[tuple[Crowd, int]] = []
    values: list[bytes] = []
    for crowd, number in waiting:
        crowd.send(number, FETCH, "hot", LONG_MS, *options)

    def are_served() -> bool:
        for crowd in crowds:
            crowd.read()
        for crowd, number in [(crowd, number) for crowd, number in waiting if decoded(crowd.replies[number]) is not False]:
            reply: Any = decoded(crowd.replies[number])
            crowd.replies[number] = b""
            if (crowd, number) in holders:
                assert reply == b"OK"
            elif reply[2] is None:
                values.append(reply[1])
            else:
                holders.append((crowd, number))
                crowd.send(number, "SET", "hot", value.decode(), "PX", LONG_MS, "IFLEASE", reply[2].decode())
                continue
            waiting.remove((crowd, number))
        return not waiting

    wait_until(are_served, what="a value for every client")
    return len(holders), values


def expire(client: redis.Redis) -> None:
    client.pexpire("hot", 20)
    wait_until(lambda: not client.exists("hot"), what="the expiry")


@pytest.mark.parametrize("through", ["nodes", "proxies"])
def test_a_hot_key_is_filled_once_per_expiry(cluster: ProcessCluster, through: str) -> None:
    servers = cluster.nodes if through == "nodes" else cluster.proxies
    with ExitStack() as stack, client_of(cluster.nodes[0]) as client:
        counts = [len(range(i, CLIENTS_COUNT, len(servers))) for i in range(len(servers))]
        crowds = [stack.enter_context(Crowd(server.resp_port, count)) for server, count in zip(servers, counts, strict=True)]
        for number in range(EXPIRIES_COUNT):
            expire(client)
            value = b"value %d" % number
            assert stampede(crowds, value, "BLOCK", 0) == (1, [value] * (CLIENTS_COUNT - 1))
        client.set("hot", "stale", px=LONG_MS // 4)
        fills, values = stampede(crowds, b"fresh", "STALE", LONG_MS // 4)
        assert (fills, set(values) - {b"stale", b"fresh"}, client.get("hot")) == (1, set(), b"fresh")


@pytest.mark.parametrize("invalidation", ["DEL {}", "UNLINK other {}", "FLUSHALL", "HYPERCACHE.TAG INVALIDATE tag"])
def test_a_fill_that_started_before_an_invalidation_never_lands(cluster: ProcessCluster, invalidation: str) -> None:
    with ExitStack() as stack:
        clients = [stack.enter_context(client_of(each)) for each in cluster.members]
        for number in range(2 * len(clients) ** 2):
            filler, writer = clients[number % len(clients)], clients[number // len(clients) % len(clients)]
            key = f"{invalidation[:3]}:{number}"
            outdated = filler.execute_command(FETCH, key, LONG_MS)[2]
            writer.execute_command(*invalidation.format(key).split())
            assert not filler.execute_command("SET", key, "outdated", "IFLEASE", outdated, "TAGS", 1, "tag")
            state, _, token = filler.execute_command(FETCH, key, LONG_MS)
            assert state == b"miss"
            assert filler.execute_command("SET", key, "current", "IFLEASE", token, "TAGS", 1, "tag")


def test_a_raft_store_refuses_leases(start_node: Callable[..., NodeProcess]) -> None:
    with session_of(start_node()) as client:
        client.execute_command("HYPERCACHE.STORE", "CREATE", "ledger", "LEVEL", "raft")
        client.execute_command("SELECT", "ledger")
        for command in ((FETCH, "k", 1000, "BLOCK", 0), ("EVAL", f"return redis.call('{FETCH}', KEYS[1], 1000)", 1, "k")):
            with pytest.raises(redis.ResponseError, match="fill leases require a store of level quorum or async"):
                client.execute_command(*command)
