"""Thousands of blocked clients: their cost, and service to other clients."""

import os
import re
import resource
import select
import socket
import time
from pathlib import Path
from typing import TYPE_CHECKING, Self

import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, wait_until
from tests.resp.exchange import request

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from tests.conftest import NodeProcess

pytestmark = [pytest.mark.trial, pytest.mark.process]

MOST_COUNT = 10_000
OWN_DESCRIPTORS_COUNT = 3_000
"""Descriptors that a node reserves for members, logs and handshakes."""

BLOCKED_MAX_BYTES = 8192
SLOW_SECONDS = 5.0
"""Upper limit for any reply, even on a loaded machine."""

WAYS = (
    lambda key: (("BLPOP", key, 0), ("RPUSH", key, "v")),
    lambda key: (("BLMOVE", key, key + "{" + key + "}", "LEFT", "RIGHT", 600), ("RPUSH", key, "v")),
    lambda key: (("BZPOPMIN", key, 600), ("ZADD", key, 1, "v")),
    lambda key: (("XREAD", "BLOCK", 600_000, "STREAMS", key, "$"), ("XADD", key, "*", "f", "v")),
)


class Crowd:
    """Many clients in one loop."""

    def __init__(self, port: int, count: int) -> None:
        self._epoll = select.epoll()
        self._numbers: dict[int, int] = {}
        self.sockets: list[socket.socket] = []
        self.replies = [b""] * count
        for number in range(count):
            each = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)
            self._numbers[each.fileno()] = number
            self._epoll.register(each.fileno(), select.EPOLLIN)
            self.sockets.append(each)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for each in self.sockets:
            each.close()
        self._epoll.close()

    def send(self, number: int, *command: str | int) -> None:
        self.sockets[number].sendall(request(*command))

    def neglect(self, number: int) -> None:
        """Stop reading from one client, and shrink its receive buffer."""
        each = self.sockets[number]
        self._epoll.unregister(each.fileno())
        each.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)

    def read(self, seconds: float = 0.0) -> None:
        for descriptor, _ in self._epoll.poll(seconds, MOST_COUNT):
            number = self._numbers[descriptor]
            data = self.sockets[number].recv(65536)
            assert data, f"client {number} was cut"
            self.replies[number] += data

    def wait_for_all(self) -> list[bytes]:
        """Wait for a reply to each client. Return and clear the replies."""

        def all_there() -> bool:
            self.read(0.1)
            return all(self.replies)

        wait_until(all_there, what="a reply for everybody")
        replies, self.replies = self.replies, [b""] * len(self.replies)
        return replies


@pytest.fixture
def most() -> Iterator[int]:
    """Raise the file limit of this process and its nodes, and return the number of clients that fit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    allowed = 4 * MOST_COUNT if hard == resource.RLIM_INFINITY else hard
    resource.setrlimit(resource.RLIMIT_NOFILE, (allowed, hard))
    yield min(MOST_COUNT, allowed - OWN_DESCRIPTORS_COUNT)
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def resident_bytes(node: NodeProcess) -> int:
    found = re.search(r"VmRSS:\s+(\d+) kB", Path(f"/proc/{node.process.pid}/status").read_text())
    assert found is not None
    return int(found[1]) * 1024


def seconds_for_pushes(node: NodeProcess, client: redis.Redis) -> float:
    """Return the CPU time of 20,000 pushes to a key without blocked clients."""
    stat = Path(f"/proc/{node.process.pid}/stat")

    def used() -> float:
        fields = stat.read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    before = used()
    for _ in range(200):
        pipeline = client.pipeline(transaction=False)
        for _ in range(100):
            pipeline.rpush("free", "v")
        pipeline.execute()
    client.delete("free")
    return used() - before


def wait_for_blocked(client: redis.Redis, count: int) -> None:
    wait_until(lambda: client.info("clients")["blocked_clients"] == count, what=f"{count} clients that wait")


def test_many_blocked_clients_cost_little_and_each_gets_its_reply(most: int, start_node: Callable[..., NodeProcess]) -> None:
    node = start_node("--set", f"resp.max_clients={most + 16}")
    with redis.Redis(port=node.resp_port, socket_timeout=SLOW_SECONDS) as other, Crowd(node.resp_port, most) as crowd:
        for number in range(most):
            crowd.send(number, "PING")
        crowd.wait_for_all()
        free, idle = seconds_for_pushes(node, other), resident_bytes(node)
        ways = [WAYS[number % len(WAYS)](f"key{number}") for number in range(most)]
        for number, (waits, _) in enumerate(ways):
            crowd.send(number, *waits)
            if number % 500 == 0:
                assert other.ping()
        wait_for_blocked(other, most)
        assert (resident_bytes(node) - idle) / most < BLOCKED_MAX_BYTES
        assert seconds_for_pushes(node, other) < 2 * free + 0.2
        for number, (_, fills) in enumerate(ways):
            other.execute_command(*fills)
            if number % 500 == 0:
                crowd.read()
        replies = crowd.wait_for_all()
        assert all(b"\r\nv\r\n" in reply for reply in replies)
        assert other.info("clients")["blocked_clients"] == 0


def test_clients_blocked_on_one_key_are_served_in_order(most: int, start_node: Callable[..., NodeProcess]) -> None:
    node = start_node("--set", f"resp.max_clients={most + 16}")
    some = 500
    with redis.Redis(port=node.resp_port, socket_timeout=SLOW_SECONDS) as other, Crowd(node.resp_port, most) as crowd:
        for number in range(most):
            crowd.send(number, "BLPOP", "key", 0)
            if (number + 1) % some == 0:
                # Clients that arrive together have no observable order.
                wait_for_blocked(other, number + 1)
        wait_for_blocked(other, most)
        for number in range(most):
            other.rpush("key", number)
            if number % some == 0:
                crowd.read()
        got = [int(reply.split(b"\r\n")[4]) for reply in crowd.wait_for_all()]
        assert sorted(got) == list(range(most))
        assert [number // some for number in got] == [number // some for number in range(most)]


def test_clients_blocked_on_remote_keys_do_not_stall_peer_links(most: int, start_node: Callable[..., NodeProcess]) -> None:
    nodes = [start_node("--set=cluster.sharding=on")]
    nodes += [start_node("--join", nodes[0].cluster) for _ in range(2)]
    count = min(most, 6000)
    clients = [redis.Redis(port=node.resp_port, socket_timeout=SLOW_SECONDS) for node in nodes]
    wait_until(
        lambda: all(b"cluster_size:3" in client.execute_command("HYPERCACHE.CLUSTER", "INFO") for client in clients),
        what="a share of the slots for each",
    )
    with Crowd(nodes[0].resp_port, count) as crowd:
        for number in range(count):
            crowd.send(number, "BLPOP", f"key{number}", 0)
        wait_for_blocked(clients[0], count)
        end = time.monotonic() + 8
        while time.monotonic() < end:
            for number, client in enumerate(clients):
                assert client.set(f"other{number}", "v")
        for number in range(count):
            clients[number % 3].rpush(f"key{number}", "v")
            if number % 500 == 0:
                crowd.read()
        assert all(reply.startswith(b"*2\r\n") for reply in crowd.wait_for_all())
    for client in clients:
        client.close()
