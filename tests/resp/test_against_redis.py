"""Command sequences and protocol errors, compared byte for byte with redis-server."""

import random
import time
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.resp.exchange import EngineClient, SocketClient

if TYPE_CHECKING:
    from collections.abc import Iterator

SEQUENCES = (Path(__file__).parent / "sequences.txt").read_text().splitlines()


def split(sequence: str) -> list[list[bytes]]:
    from hypercache.resp.parser import split_quoted

    commands = []
    for text in sequence.split(" | "):
        args = split_quoted(text.encode())
        assert args, text
        commands.append(args)
    return commands


@pytest.fixture
def redis(redis_port: int) -> Iterator[SocketClient]:
    client = SocketClient(redis_port)
    client.run("flushall")
    client.run("select", 0)
    yield client
    client.close()


def ours_with_wall_clock() -> EngineClient:
    ours = EngineClient()
    ours.now_ms = int(time.time() * 1000)
    return ours


@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("number", range(len(SEQUENCES)))
def test_a_sequence_answers_as_redis_does(redis: SocketClient, number: int, resp: int) -> None:
    ours = ours_with_wall_clock()
    if resp == 3:
        redis.run("hello", 3)
        ours.run("hello", 3)
    differences = []
    for args in split(SEQUENCES[number]):
        ours.now_ms = int(time.time() * 1000)
        expected, got = redis.run(*args), ours.run(*args)
        if got != expected:
            differences.append(f"{args}: {got!r} is not {expected!r}")
    assert not differences, "\n".join(differences)
    assert not ours.failures


COMMANDS = (
    "set k v",
    "set k v ex n",
    "set k n keepttl",
    "set k n nx",
    "set k n xx get",
    "get k",
    "del k",
    "append k v",
    "incr k",
    "incrby k n",
    "decrby k n",
    "incrbyfloat k f",
    "getrange k n n",
    "setrange k p v",
    "setbit k p 1",
    "getbit k p",
    "bitcount k n n",
    "bitcount k n n bit",
    "bitpos k 0 n",
    "bitpos k 1 n n",
    "bitpos k 0 n n bit",
    "bitop xor k k k",
    "bitop not k k",
    "bitop and k k k",
    "bitfield k overflow sat incrby i7 p n get u9 p",
    "bitfield k overflow fail set u5 p n incrby i12 #p n",
    "bitfield k set i33 p n get i33 p",
    "strlen k",
    "rename k k",
    "renamenx k k",
    "copy k k replace",
    "exists k k",
    "persist k",
    "expire k e gt",
    "expire k e lt",
    "expire k e nx",
    "expire k e xx",
    "getex k persist",
    "getdel k",
    "getset k v",
    "mset k v k n",
    "msetnx k v k n",
    "mget k k k",
    "lcs k k",
    "lcs k k idx withmatchlen",
    "lcs k k len",
    "object encoding k",
)


@pytest.mark.medium
def test_random_commands_answer_as_redis_does(redis: SocketClient) -> None:
    rng = random.Random(20260101)
    ours = ours_with_wall_clock()
    pools = {
        "k": lambda: rng.choice((b"a", b"b", b"c", b"{d}")),
        "v": lambda: rng.choice((b"", b"10", b"hello", b"\xff\x00\xf0", rng.randbytes(rng.randrange(40)))),
        "n": lambda: b"%d" % rng.choice((0, 1, -1, 7, -7, 100, -100, 3, rng.randrange(-20, 20))),
        "p": lambda: b"%d" % rng.randrange(80),
        "f": lambda: rng.choice((b"0.1", b"-1.5", b"3", b"1e3", b"2.0000000001")),
        # Avoid equal TTLs: the result of comparing them depends on the millisecond.
        "e": lambda: b"%d" % rng.randrange(100, 1_000_000),
    }
    for _ in range(6000):
        words = rng.choice(COMMANDS).split()
        args = [words[0].encode()]
        for word in words[1:]:
            if word.lstrip("#") in pools:
                prefix = b"#" if word.startswith("#") else b""
                args.append(prefix + pools[word.lstrip("#")]())
            else:
                args.append(word.encode())
        ours.now_ms = int(time.time() * 1000)
        expected, got = redis.run(*args), ours.run(*args)
        if words[:2] == ["object", "encoding"] and expected != got:
            # Redis keeps strings from APPEND and SETRANGE raw at any length; HyperCache derives the encoding from the content.
            continue
        assert got == expected, args
    assert not ours.failures


@pytest.mark.parametrize(
    "data",
    [
        b"*abc\r\n",
        b"*-5\r\nPING\r\n",
        b"*1\r\n:1\r\n",
        b"*1\r\n+PING\r\n",
        b"*2\r\n$3\r\nGET\r\n+foo\r\n",
        b"*1\r\n*1\r\n$4\r\nPING\r\n",
        b"*1\r\n$-1\r\n",
        b"*1\r\n$abc\r\n",
        b"*1\r\n$999999999999\r\n",
        b"*99999999999\r\n",
        b"PING\r\n",
        b"PING\n",
        b'SET a "b\\x41\\n"\r\nGET a\r\n',
        b"SET a 'b\\'c'\r\nGET a\r\n",
        b'SET a "b\r\n',
        b'SET a "b"c\r\n',
        b"\r\n\r\nPING\r\n",
        b"*0\r\n*1\r\n$4\r\nPING\r\n",
        b"*-1\r\n*1\r\n$4\r\nPING\r\n",
        b"*1\r\n$4\r\nPING\r\n*1\r\n$4\r\nPING\r\n*x\r\n",
        b"a" * 200000,
        b"*" + b"1" * 200000,
        b"*1\r\n$" + b"1" * 200000,
        b"*1\r\n4\r\n",
    ],
)
def test_protocol_errors_are_those_of_redis(redis_port: int, data: bytes) -> None:
    ours = EngineClient()
    client = SocketClient(redis_port)
    client.socket.sendall(data + b"*1\r\n$4\r\nPING\r\n" * 2 + b"*1\r\n$4\r\nQUIT\r\n")
    expected = b""
    try:
        while chunk := client.socket.recv(65536):
            expected += chunk
    except ConnectionResetError:
        pass
    got = ours.raw(data + b"*1\r\n$4\r\nPING\r\n" * 2 + b"*1\r\n$4\r\nQUIT\r\n")
    client.close()
    assert got == expected
    assert ours.session.closing
