"""Clients that close or half-close after a pipeline, at a primary, at other nodes and at a proxy with workers."""

import os
import signal
import socket
import time
from pathlib import Path
from typing import TYPE_CHECKING

import hiredis
import pytest

from tests.conftest import PATIENCE_SECONDS, wait_until
from tests.harness.processes import Member, ProcessCluster
from tests.resp.exchange import request

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = [pytest.mark.process, pytest.mark.slow]
COUNT = 150
BETWEEN = {
    "nothing": [],
    "MULTI": [("MULTI",), ("SET", "other", 1), ("EXEC",)],
    "PUBLISH": [("PUBLISH", "news", "hello")],
    "WAIT": [("WAIT", 1, 0)],
    "EVAL": [("EVAL", "return redis.call('GET', KEYS[1])", 1, "other")],
}


@pytest.fixture(scope="module")
def members(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Member]]:
    with ProcessCluster(tmp_path_factory.mktemp("closing"), sharded=False) as cluster:
        cluster.form()
        cluster.add("proxy.workers=1", role="proxy")
        with cluster.node(2).client() as client, client.pubsub() as subscriber:
            subscriber.subscribe("news")
            cluster.wait(lambda: cluster.ask(1, "WAIT", 2, 1000) == 2)
            yield cluster.members


def half_closed(member: Member, commands: list[tuple[object, ...]]) -> list[object]:
    """Return the replies that a client reads after it has closed its own direction."""
    reader = hiredis.Reader()
    with socket.create_connection(("127.0.0.1", member.resp_at), PATIENCE_SECONDS) as client:
        client.sendall(b"".join(request(*each) for each in commands))
        client.shutdown(socket.SHUT_WR)
        while data := client.recv(1 << 16):
            reader.feed(data)
    replies = []
    while (reply := reader.gets()) is not False:
        replies.append(reply)
    return replies


@pytest.mark.parametrize("between", BETWEEN)
def test_a_half_closed_client_gets_all_replies(members: list[Member], between: str) -> None:
    for member in members:
        step = [("INCR", f"half:{between}:{member.number}"), *BETWEEN[between]]
        replies = half_closed(member, step * COUNT)
        assert (len(replies), replies[:: len(step)]) == (len(step) * COUNT, list(range(1, COUNT + 1)))


@pytest.mark.parametrize("between", BETWEEN)
def test_all_commands_of_a_closed_client_run(members: list[Member], between: str) -> None:
    for member in members:
        key = f"closed:{between}:{member.number}"
        with socket.create_connection(("127.0.0.1", member.resp_at)) as client:
            client.sendall(request("CLIENT", "SETNAME", "closed"))
            assert client.recv(100) == b"+OK\r\n"
            client.sendall(b"".join(request(*each) for each in [("INCR", key), *BETWEEN[between]] * COUNT))
        with member.client() as observer:
            wait_until(lambda: "closed" not in [each["name"] for each in observer.client_list()])
            assert observer.get(key) == b"%d" % COUNT


def test_a_blocked_client_that_closes_takes_nothing_and_its_later_commands_run(members: list[Member]) -> None:
    for member in members:
        key = f"queue:{member.number}"
        assert half_closed(member, [("BLPOP", key, 0), ("RPUSH", key, "job"), ("BLPOP", key, 0), ("LLEN", key)]) == [
            None,
            1,
            None,
            1,
        ]


def primary_port(member: Member) -> int:
    with member.client() as client:
        return int(client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[1])


@pytest.mark.parametrize("frozen", ["proxy", "replica", "primary"])
def test_abandoned_writes_do_not_run_after_a_freeze(members: list[Member], frozen: str) -> None:
    *nodes, proxy = members
    port = primary_port(nodes[0])
    primary, replica, other = sorted(nodes, key=lambda node: node.resp_at != port)
    member, address = {"proxy": proxy, "replica": replica, "primary": primary}[frozen], "127.0.0.1"
    with socket.create_connection((address, member.resp_at), PATIENCE_SECONDS) as early, other.client() as retry:
        early.sendall(request("SET", frozen, "first"))
        assert early.recv(100) == b"+OK\r\n"
        pids = [member.process.pid]
        pids += map(int, Path(f"/proc/{pids[0]}/task/{pids[0]}/children").read_text().split())
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        try:
            os.waitid(os.P_PID, pids[0], os.WSTOPPED)
            time.sleep(0.1)
            with socket.create_connection((address, member.resp_at), PATIENCE_SECONDS) as queued:
                early.sendall(request("SET", frozen, "old"))
                queued.sendall(request("DEL", frozen))
                # The clients' timeout.
                time.sleep(0.5)
                early.shutdown(socket.SHUT_WR)
                queued.shutdown(socket.SHUT_WR)
                assert retry.set(frozen, "new")
                for pid in pids:
                    os.kill(pid, signal.SIGCONT)
                assert [early.recv(100), queued.recv(100)] == [b"-ERR the client has disconnected\r\n"] * 2
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)
        assert retry.get(frozen) == b"new"
    wait_until(lambda: all(each.is_ready() for each in members))
