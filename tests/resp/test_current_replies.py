"""Replies that have changed since Redis 7.0, compared byte for byte with current Redis and Valkey."""

import math
import random
import struct
from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from hypercache.core._compiled import format_double
from tests.conftest import NEWER_SERVERS, newer_server, redis_server
from tests.resp.exchange import EngineClient, SocketClient, request
from tests.resp.execution.test_engine_parity import PythonClient

if TYPE_CHECKING:
    from collections.abc import Iterator

SCORES = "3.1 -0.1 0.00001 0.0001234 1e-7 1234567.1234567 1e17 4611686018427387904 4611686018427388928 1e22 1e23 5e-324 inf -inf"
SEQUENCES = [
    *(f"zadd z {each} m|zscore z m|zmscore z m|zscan z 0|zrank z m withscore|zincrby z 0 m|zpopmin z" for each in SCORES.split()),
    "zadd z -0 a 3.1 b|zrange z 0 -1 withscores|zunionstore y 1 z weights -1.1|zrange y 0 -1 withscores|zdiff 2 z x withscores",
    "eval redis.call('mset','a',3.1,'b',1e17,'c',1e19,'d',1e-5,'e',1/0,'f',1e300,'g',1e-300) 0|mget a b c d e f g",
    "eval return{double=3.1} 0",
    "xadd s 1 f v|xadd s 2 f v|xdel s 2|xsetid s 1-5|xsetid s 1-5 maxdeletedid 1-2|xsetid s 2|xadd s 1-6 f v",
    "cluster info|cluster slots|asking|info cluster",
    "hello 3|subscribe c|publish c 1|eval redis.call('publish','c',2) 0|multi|publish c 3|unsubscribe c|ping|exec",
]


@pytest.fixture(scope="module", params=NEWER_SERVERS)
def port(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with redis_server(newer_server(request.param), tmp_path_factory.mktemp("server")) as found:
        yield found


def test_a_score_has_no_more_digits_than_it_needs() -> None:
    client = EngineClient()
    client.run("zadd", "z", "3.1", "a")
    assert client.run("zscore", "z", "a") == b"$3\r\n3.1\r\n"


@pytest.mark.medium
@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("engine", [EngineClient, PythonClient])
def test_replies_are_those_of_a_current_server(port: int, engine: type[EngineClient], resp: int) -> None:
    for sequence in SEQUENCES:
        commands = [each.split() for each in sequence.split("|")]
        hello = commands.pop(0) if commands[0][0] == "hello" else ["hello", str(resp)]
        sent, ours = b"".join(request(*each) for each in (["flushall"], *commands, ["quit"])), engine()
        with closing(SocketClient(port)) as theirs:
            for client in (ours, theirs):
                client.run(*hello)
            theirs.socket.sendall(sent)
            assert ours.raw(sent) == theirs.file.read(), sequence


@pytest.mark.medium
def test_random_doubles_are_printed_as_a_current_server_prints_them(port: int, seed: int) -> None:
    rng = random.Random(seed)
    numbers = [2.0**power for power in range(-1074, 1024)]
    for _ in range(10_000):
        numbers += struct.unpack("d", rng.randbytes(8))
        numbers += (rng.uniform(-1, 1) * 10 ** rng.randint(-9, 25), float(f"{rng.randint(1, 10**6)}e{rng.randint(-14, 25)}"))
    numbers = list(filter(math.isfinite, numbers))
    with closing(SocketClient(port)) as theirs:
        theirs.run("flushall")
        theirs.run("zadd", "z", *(part for index, each in enumerate(numbers) for part in (repr(each), index)))
        printed = theirs.run("zmscore", "z", *range(len(numbers))).split(b"\r\n")[2::2]
    assert [(each, text) for each, text in zip(numbers, printed, strict=True) if format_double(each) != text] == []
