"""Random command sequences get the same replies as from redis-server, on one node and on three."""

import random
from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from tests.conftest import wait_until
from tests.resp.exchange import SocketClient
from tests.resp.sequences import Sent, encoded, pipeline, shown

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.conftest import NodeProcess

pytestmark = pytest.mark.trial

TAGS_COUNT = 60
PIPELINES_COUNT = 20


@pytest.mark.parametrize("level", ["async", "quorum", "raft"])
@pytest.mark.parametrize("nodes", [1, 3])
def test_any_sequence_is_answered_as_redis_does(
    start_node: Callable[..., NodeProcess], redis_port: int, seed: int, nodes: int, level: str
) -> None:
    options = ("--resp", "0", "--listen", "0", "--admin", "off", "--set=cluster.sharding=on")
    first = last = start_node(*options).wait_ready()
    for _ in range(nodes - 1):
        last = start_node(*options, "--join", first.cluster).wait_ready()
    with closing(SocketClient(last.resp_port)) as ours, closing(SocketClient(redis_port)) as theirs:
        compare(ours, theirs, random.Random(seed), nodes, level)


def test_watch_of_an_expired_key_aborts_nothing_in_a_quorum_store_of_one_node(start_node: Callable[..., NodeProcess]) -> None:
    node = start_node("--resp", "0", "--listen", "0", "--admin", "off").wait_ready()
    with closing(SocketClient(node.resp_port)) as client:
        for command in ("hypercache.store create books level quorum", "select books"):
            assert client.run(*command.split()) == b"+OK\r\n"
        client.socket.sendall(b"set k v pxat 5\r\nwatch k\r\nmulti\r\nexec\r\n")
        assert [client.reply() for _ in range(4)] == [b"+OK\r\n"] * 3 + [b"*0\r\n"]


def compare(ours: SocketClient, theirs: SocketClient, rng: random.Random, nodes: int, level: str) -> None:
    wait_until(lambda: b"cluster_size:%d" % nodes in ours.run("HYPERCACHE.CLUSTER", "info"), what="a share of the slots for each")
    theirs.run("flushall")
    if level != "async":
        assert ours.run("hypercache.store", "create", "books", "level", level) == b"+OK\r\n"
        assert ours.run("select", "books") == b"+OK\r\n"
    for number in range(TAGS_COUNT):
        for client in (ours, theirs):
            client.run("hello", 2 + number % 2)
        for _ in range(PIPELINES_COUNT):
            sent = pipeline(rng, b"{%d}" % number)
            if level == "raft":
                # A number with 4,933 digits would exceed the limit of LCS in such a store.
                sent = [Sent([b"1e300" if arg == b"1e4932" else arg for arg in each.args], each.ordered) for each in sent]
            for client in (ours, theirs):
                client.socket.sendall(encoded(sent))
            answers = [[client.reply() for _ in sent] for client in (ours, theirs)]
            for each, got, expected in zip(sent, *answers, strict=True):
                assert shown(each, got) == shown(each, expected), each.args
