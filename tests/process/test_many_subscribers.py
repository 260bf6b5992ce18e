"""10,000 subscribers, some of them stalled: memory cost, complete delivery and service to other clients."""

import time
from typing import TYPE_CHECKING

import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, wait_until
from tests.process.test_many_blocked_clients import SLOW_SECONDS, Crowd, most, resident_bytes

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.conftest import NodeProcess

pytestmark = [pytest.mark.trial, pytest.mark.process]
__all__ = ("most",)

DEAF_SHARE = 10
"""One in this many subscribers reads nothing."""

MESSAGES_COUNT = 60
LISTENING_MAX_BYTES = 12 * 1024
UNREAD_MAX_BYTES = 128 * 1024
STOP_SECONDS = 8.0


def message(channel: str, text: str) -> bytes:
    return b"*3\r\n" + b"".join(b"$%d\r\n%b\r\n" % (len(each), each.encode()) for each in ("message", channel, text))


def publish_to_all(client: redis.Redis, crowd: Crowd, deaf: int) -> None:
    """Publish to all, and much more to the stalled subscribers. Check each reader's bytes, and that SET stays responsive."""
    most = len(crowd.sockets)
    texts = [f"{number}:{'x' * 1000}" for number in range(MESSAGES_COUNT)]
    expected = b"".join([message("all", text) for text in texts])
    had = [0] * most

    def read(seconds: float = 0.0) -> None:
        crowd.read(seconds)
        for number in range(deaf, most):
            reply = crowd.replies[number]
            if reply:
                assert expected.startswith(reply, had[number])
                had[number] += len(reply)
                crowd.replies[number] = b""

    slowest = 0.0
    for text in texts:
        assert client.publish("all", text) == most
        assert client.publish("deaf", "x" * 40_000) == deaf
        for _ in range(10):
            begin = time.monotonic()
            assert client.set("key", text)
            slowest = max(slowest, time.monotonic() - begin)
            read()
    assert slowest < SLOW_SECONDS

    def all_read() -> bool:
        read(0.1)
        return had[deaf:] == [len(expected)] * (most - deaf)

    wait_until(all_read, what="every message for every reader")


def test_many_subscribers_get_every_message_and_cost_little(most: int, start_node: Callable[..., NodeProcess]) -> None:
    node = start_node("--set", f"resp.max_clients={most + 16}")
    deaf = most // DEAF_SHARE
    left = []
    with redis.Redis(port=node.resp_port, socket_timeout=SLOW_SECONDS) as client:
        client.ping()
        free = resident_bytes(node)
        for _ in range(3):
            with Crowd(node.resp_port, most) as crowd:
                for number in range(most):
                    crowd.send(number, "SUBSCRIBE", "all", "deaf" if number < deaf else f"own{number}")
                wait_until(lambda: client.pubsub_numsub("all", f"own{most - 1}") == [(b"all", most), (b"own%d" % (most - 1), 1)])
                while not all(reply.endswith(b":2\r\n") for reply in crowd.replies):
                    crowd.read(0.1)
                crowd.replies = [b""] * most
                for number in range(deaf):
                    crowd.neglect(number)
                assert resident_bytes(node) - free < most * LISTENING_MAX_BYTES
                publish_to_all(client, crowd, deaf)
                assert client.publish(f"own{most - 1}", "last") == 1
                while not crowd.replies[-1]:
                    crowd.read(0.1)
                assert crowd.replies[-1] == message(f"own{most - 1}", "last")
                assert any(int(each["omem"]) > 0 for each in client.client_list())
                # Stalled subscribers share one copy of the queued messages, except for each socket's partial write.
                assert resident_bytes(node) - free < most * LISTENING_MAX_BYTES + deaf * UNREAD_MAX_BYTES
            wait_until(lambda: client.info("clients")["connected_clients"] == 1, what="the end of all others")
            assert client.pubsub_numsub("all") == [(b"all", 0)]
            left.append(resident_bytes(node))
    # Freed memory is reused. Only the first round allocates new memory and fragments the heap. The node trims its heap a little
    # later, which it may have done before the second sample and not before the third.
    wait_until(lambda: resident_bytes(node) - left[1] < most * 1024, what="the reuse of memory")


def test_shutdown_does_not_wait_for_stalled_subscribers(start_node: Callable[..., NodeProcess]) -> None:
    node = start_node()
    with redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS) as client, Crowd(node.resp_port, 500) as crowd:
        for number in range(500):
            crowd.send(number, "SUBSCRIBE", "all")
        crowd.wait_for_all()
        for number in range(500):
            crowd.neglect(number)
        while sum(int(each["omem"]) > 0 for each in client.client_list()) < 400:
            client.publish("all", bytes(100_000))
        begin = time.monotonic()
        node.terminate()
        assert time.monotonic() - begin < STOP_SECONDS
