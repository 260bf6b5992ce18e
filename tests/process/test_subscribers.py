"""Pub/Sub on a real node: message order and stalled subscribers."""

import socket
from typing import TYPE_CHECKING, Self

import hiredis
import pytest
import redis

from tests.conftest import PATIENCE_SECONDS
from tests.resp.exchange import request

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.conftest import NodeProcess

pytestmark = [pytest.mark.process, pytest.mark.trial]

SOME = 300


class Talk:
    """A raw client connection."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def send(self, *commands: str) -> None:
        self.socket.sendall(b"".join(request(*each.split()) for each in commands))

    def read(self, size: int) -> bytes:
        read = bytearray()
        while len(read) < size:
            data = self.socket.recv(min(1 << 20, size - len(read)))
            assert data, f"closed after {len(read)} bytes"
            read += data
        return bytes(read)

    def read_until(self, end: bytes) -> bytes:
        read = b""
        while not read.endswith(end):
            data = self.socket.recv(65536)
            assert data, f"closed after {read[-200:]!r}"
            read += data
        return read


def message(channel: str, text: str) -> bytes:
    return b">3\r\n" + b"".join(b"$%d\r\n%b\r\n" % (len(each), each.encode()) for each in ("message", channel, text))


def test_subscribers_receive_all_messages_in_order(start_node: Callable[..., NodeProcess]) -> None:
    node = start_node()
    with (
        redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS) as client,
        Talk(node.resp_port) as own,
        Talk(node.resp_port) as other,
    ):
        # A client's own message comes right after the reply to its PUBLISH.
        own.send("HELLO 3", "SUBSCRIBE a", "PING ready")
        own.read_until(b"ready\r\n")
        own.send("SET key v", "PUBLISH a 1", "GET key", "PUBLISH a 2", "EVAL return{redis.call('PUBLISH','a','3')} 0", "PING end")
        told = [message("a", text) for text in "123"]
        expected = b"+OK\r\n:1\r\n%b$1\r\nv\r\n:1\r\n%b*1\r\n:1\r\n%b$3\r\nend\r\n" % tuple(told)
        assert own.read_until(b"end\r\n") == expected

        # A message published before a request arrives before that request's reply.
        for number in range(SOME):
            assert client.publish("a", number) == 1
            own.send("GET key")
            assert own.read_until(b"$1\r\nv\r\n") == message("a", str(number)) + b"$1\r\nv\r\n"

        # A burst over channels and patterns, to RESP2 and RESP3 clients.
        other.send("SUBSCRIBE a b", "PSUBSCRIBE b*")
        other.read_until(b":3\r\n")
        pipeline = client.pipeline(transaction=False)
        for number in range(SOME):
            pipeline.publish("ab"[number % 2], f"<{number}>")
        assert pipeline.execute() == [2, 2] * (SOME // 2)
        last = f"<{SOME - 1}>\r\n".encode()
        read = b""
        while read.count(last) < 2:
            read += other.read_until(last)
        texts = [int(each[1:-1]) for each in read.split(b"\r\n") if each.startswith(b"<")]
        assert texts == [number for number in range(SOME) for _ in range(1 + number % 2)]
        expected = b"".join(message("a", f"<{number}>") for number in range(0, SOME, 2))
        assert own.read(len(expected)) == expected


def test_stalled_subscriber_is_disconnected_and_delays_no_other(start_node: Callable[..., NodeProcess]) -> None:
    node = start_node()
    text = "x" * 200_000
    expected = message("a", text).replace(b">", b"*", 1)
    with (
        redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS) as client,
        Talk(node.resp_port) as deaf,
        Talk(node.resp_port) as slow,
        Talk(node.resp_port) as reading,
    ):
        client.config_set("client-output-buffer-limit", "normal 33554432 0 0")
        for each in (deaf, slow, reading):
            each.send("SUBSCRIBE a")
            each.read_until(b":1\r\n")
        # More than the kernel buffers hold. Queued messages are sent when the client reads again.
        for _ in range(100):
            assert client.publish("a", text) == 3
            assert reading.read(len(expected)) == expected
        assert slow.read(100 * len(expected)) == 100 * expected
        count = 3
        for _ in range(400):
            count = client.publish("a", text)
            for each in (slow, reading):
                assert each.read(len(expected)) == expected
            if count == 2:
                break
        assert count == 2
        assert client.info("clients")["connected_clients"] == 3


def test_messages_and_replies_do_not_interleave_when_the_socket_is_full(start_node: Callable[..., NodeProcess]) -> None:
    node = start_node()
    text = "x" * 100_000
    with redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS) as client, Talk(node.resp_port) as slow:
        slow.send("HELLO 3", "SUBSCRIBE a", "PING ready")
        slow.read_until(b"ready\r\n")
        for _ in range(200):
            assert client.publish("a", text) == 1
            slow.send("PING")
        # The node buffers the replies, and sends each after a complete message.
        told, replies = hiredis.Reader(), []
        while len(replies) < 400:
            told.feed(slow.socket.recv(1 << 16))
            while (reply := told.gets()) is not False:
                replies.append(reply)
    messages = [reply for reply in replies if reply != b"PONG"]
    assert len(messages) == 200
    assert all(each == [b"message", b"a", text.encode()] for each in messages)
