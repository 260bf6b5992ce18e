"""The client of the benchmarks: what it sends, and how it reads answers however they are cut."""

import os
import shutil
import socket
from contextlib import contextmanager
from threading import Thread
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from benchmarks import load
from benchmarks.cases import COUNTER
from benchmarks.requests import encoded

if TYPE_CHECKING:
    from collections.abc import Iterator

KEYS = 50
needs_compiler = pytest.mark.skipif(not shutil.which("cc"), reason="needs a C compiler (Debian package gcc)")


@contextmanager
def answering(name: str, request: str, reply: bytes) -> Iterator[tuple[Any, list[bytes]]]:
    """Serve one connection: a reply for each request, a byte at a time; yield the server and the requests it has had."""
    had: list[bytes] = []
    size = len(encoded(request, name) or "")

    def serve() -> None:
        connection, _ = listening.accept()
        with connection, connection.makefile("rb") as file:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            greeting, answer = (b"mn\r\n", b"MN\r\n") if name == "memcached" else (b"*1\r\n$4\r\nPING\r\n", b"+PONG\r\n")
            assert file.read(len(greeting)) == greeting
            connection.sendall(answer)
            while came := file.read(size):
                had.append(came)
                for byte in reply:
                    connection.sendall(bytes([byte]))

    with socket.create_server(("127.0.0.1", 0)) as listening:
        thread = Thread(target=serve, daemon=True)
        thread.start()
        yield SimpleNamespace(name=name, pid=os.getpid(), port=listening.getsockname()[1]), had
        thread.join(10)


@needs_compiler
@pytest.mark.parametrize(
    ("name", "request_", "reply"),
    [
        ("redis-server", "GET KEY", b"$64\r\n" + b"-\n" * 32 + b"\r\n"),
        ("redis-server", "GET KEY", b"$-1\r\n"),
        ("redis-server", "INCR KEY", b":12\r\n"),
        ("redis-server", "MGET KEY", b"*3\r\n$1\r\na\r\n$-1\r\n*1\r\n:5\r\n"),
        ("redis-server", "HGETALL KEY", b"%1\r\n=5\r\ntxt:-\r\n~2\r\n_\r\n:1\r\n"),
        ("memcached", "GET KEY", b"VA 64\r\n" + b"-\n" * 32 + b"\r\n"),
        ("memcached", "GET KEY", b"EN\r\n"),
    ],
    ids=["value", "no value", "number", "array", "RESP3", "memcached's value", "memcached's miss"],
)
def test_each_key_is_asked_for_once_and_each_answer_counted(name: str, request_: str, reply: bytes) -> None:
    with answering(name, request_, reply) as (server, had):
        took = load.ask(server, request_, 2 * KEYS, keys=KEYS, depth=10, connections=1)
    assert took.requests == 2 * KEYS
    assert len(had) == 2 * KEYS
    asked = (encoded(request_, name) or "").encode()
    wanted = sorted(asked.replace(b"#" * 16, b"%016d" % number) for number in range(KEYS))
    assert had[:KEYS] != wanted
    assert sorted(had[:KEYS]) == wanted
    assert sorted(had[KEYS:]) == wanted


@needs_compiler
@pytest.mark.parametrize(
    ("name", "reply"), [("redis-server", b"-ERR no\r\n"), ("memcached", b"SERVER_ERROR no\r\n"), ("memcached", b"ERROR\r\n")]
)
def test_an_error_ends_the_run_and_is_named(name: str, reply: bytes) -> None:
    with answering(name, "GET KEY", reply) as (server, _), pytest.raises(SystemExit, match=reply.decode().strip()):
        load.ask(server, "GET KEY", 1, keys=KEYS, depth=1, connections=1)


@needs_compiler
def test_the_counter_is_the_same_within_a_request_and_rises_between_requests_and_runs() -> None:
    request, numbers = f"ZADD one {COUNTER} {COUNTER}", []
    for _ in range(2):
        with answering("redis-server", request, b":1\r\n") as (server, had):
            load.ask(server, request, 6, keys=KEYS, depth=3, connections=1)
        assert all(each.split()[-1] == each.split()[-3] for each in had)
        numbers += [int(each.split()[-1]) for each in had]
    assert len(numbers) == 12
    assert numbers == sorted(set(numbers))
