"""Every command on every level of three real nodes, compared with a single node: alone, in MULTI and in a script."""

import random
import re
from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from tests.conftest import wait_until
from tests.resp.exchange import SocketClient, request
from tests.resp.levels import MODES, TABLE, is_refused, outcome, prepare, sample

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.conftest import NodeProcess

pytestmark = pytest.mark.trial

LEVELS = ["async", "quorum", "raft"]
BY_CLOCK = re.compile(r"h?p?(ttl|expiretime)|xpending|xinfo.*|object.idletime")
"""Their replies may differ in numbers. `tests/resp/test_levels.py` compares them under a simulated clock."""
DUMP_WITH_TIMES = re.compile(rb"\$\d+\r\n[\x0f\x13\x15-\x19]")
"""By RDB type: streams, and hashes with field expiry."""


def start_three(start_node: Callable[..., NodeProcess], level: str, *options: str) -> list[int]:
    """Start a cluster with a store `books`; return the client ports."""
    options = ("--set=cluster.sharding=on", *options)
    first = start_node(*options)
    ports = [node.resp_port for node in (first, *(start_node(*options, "--join", first.cluster) for _ in range(2)))]
    for port in ports:
        with closing(SocketClient(port)) as client:
            wait_until(lambda: b"cluster_size:3" in client.run("HYPERCACHE.CLUSTER", "info"), what="a share of the slots for each")
    with closing(SocketClient(ports[0])) as client:
        assert client.run("hypercache.store", "create", "books", "level", level) == b"+OK\r\n"
    return ports


def connect(port: int) -> closing[SocketClient]:
    client = SocketClient(port)
    assert client.run("select", "books") == b"+OK\r\n"
    return closing(client)


def without_times(name: str, replies: list[bytes]) -> list[bytes]:
    """Mask clock readings, and the dumps that contain some, whichever command has produced the value."""
    shown = [b"dump" if DUMP_WITH_TIMES.match(each) else each for each in replies]
    shown = [re.sub(rb"\b\d{13,}\b", b"time", each) for each in shown]
    return [re.sub(rb":\d+", b":n", shown[0]), *shown[1:]] if BY_CLOCK.fullmatch(name) else shown


@pytest.mark.parametrize("level", LEVELS)
def test_three_nodes_answer_as_one_does(start_node: Callable[..., NodeProcess], seed: int, level: str) -> None:
    with closing(SocketClient(start_node().resp_port)) as reference, connect(start_three(start_node, level)[-1]) as ours:
        for number, case in enumerate(sample(random.Random(seed), 1)):
            for mode in MODES:
                entry = TABLE.resolve(case.request)
                assert entry is not None
                tag = b"{%d}" % number
                for client in (reference, ours):
                    if entry.everywhere:
                        client.run("flushall")
                    prepare(client, case, tag)
                got, expected = (without_times(case.name, outcome(client, case, mode, tag)) for client in (ours, reference))
                assert b"internal error" not in got[0], f"{mode}: {case}"
                assert got == expected or is_refused(case, mode, level, sharded=True), f"{mode}: {case}"


@pytest.mark.parametrize("level", LEVELS)
def test_watch_and_blocked_clients_through_any_node(start_node: Callable[..., NodeProcess], level: str) -> None:
    ports = start_three(start_node, level, "--set", "persistence.mode=log", "--set", "persistence.fsync=always")
    for one in ports:
        for other in ports:
            with connect(one) as first, connect(other) as second:
                for changed, reply in (("{k}watched", b"*-1\r\n"), ("{k}other", b"*1\r\n:0\r\n")):
                    first.run("watch", "{k}watched")
                    assert [second.run("set", changed, 1), second.run("del", changed)] == [b"+OK\r\n", b":1\r\n"]
                    assert [first.run(*each) for each in (["multi"], ["exists", "{k}watched"], ["exec"])][-1] == reply
                first.socket.sendall(request("blpop", "jobs", 5))
                with connect(one) as observer:
                    wait_until(lambda: b"blocked_clients:1" in observer.run("info", "clients"), what="a blocked client")
                    # On the link to the key's primary, this follows the node's subscription request.
                    observer.run("llen", "jobs")
                    # In a raft store every member has to register it, after a read barrier.
                    second.run("llen", "jobs")
                    second.run("llen", "jobs")
                second.socket.sendall(request("rpush", "jobs", "job") + request("lpop", "jobs"))
                assert [second.reply(), second.reply()] == [b":1\r\n", b"$-1\r\n"]
                assert first.reply() == b"*2\r\n$4\r\njobs\r\n$3\r\njob\r\n"
