"""Large arguments that span many reads: the result does not depend on chunking."""

import random

import pytest

from tests.resp.exchange import EngineClient, request
from tests.resp.execution.test_engine_parity import PythonClient

LONG_BYTES = 256 * 1024


def long_text(rng: random.Random) -> bytes:
    return rng.randbytes(LONG_BYTES + rng.choice([-1, 0, 1, 2, 5000]))


@pytest.mark.parametrize("seed", range(12))
def test_both_engines_agree_for_any_chunking(seed: int) -> None:
    rng = random.Random(seed)
    python, compiled = PythonClient(), EngineClient()
    first, second = long_text(rng), long_text(rng)
    data = b"".join(
        rng.choice(
            [
                request("set", "a", first),
                request("mset", "a", first, "b", second, "c", "short"),
                request("append", "a", second),
                request("get", "a"),
                request("mget", "b", "a", "c"),
                request("echo", first),
                request("nosuch", first, second),
                request("ping"),
                b"\r\n",
                b"*0\r\n",
                b"set c 'in a line'\r\n",
            ]
        )
        for _ in range(8)
    )
    at = 0
    while at < len(data):
        size = rng.choice([1, 2, 3, 100, 32768, 32768, LONG_BYTES, 2 * LONG_BYTES])
        assert compiled.raw(data[at : at + size]) == python.raw(data[at : at + size])
        at += size
    assert compiled.engine.buffered_bytes == python.engine.buffered_bytes == 0
    for key in (b"a", b"b", b"c"):
        assert compiled.session.store.get(key) == python.session.store.get(key)


@pytest.mark.parametrize("kind", [EngineClient, PythonClient])
@pytest.mark.parametrize("line", [b"\r\n", b"*0\r\n", b"*-1\r\n"])
def test_empty_request_may_follow_a_large_argument(kind: type[EngineClient], line: bytes) -> None:
    # `redis-cli --pipe` ends like this.
    client = kind()
    data = request("set", "a", bytes(2 * LONG_BYTES)) + line + request("echo", "end")
    assert client.raw(data[:LONG_BYTES]) + client.raw(data[LONG_BYTES:]) == b"+OK\r\n$3\r\nend\r\n"


@pytest.mark.parametrize("kind", [EngineClient, PythonClient])
@pytest.mark.parametrize("rest", [b"+ab\r\n", b"$-1\r\n", b"$x\r\n", b"$01\r\na\r\n"])
def test_protocol_error_after_a_large_argument_is_reported(kind: type[EngineClient], rest: bytes) -> None:
    client = kind()
    beginning = b"*4\r\n$4\r\nMSET\r\n$1\r\na\r\n$%d\r\n" % LONG_BYTES + bytes(LONG_BYTES)
    fault = kind().raw(b"*1\r\n" + rest)
    assert fault.startswith(b"-ERR Protocol error")
    answered = b"".join(client.raw(piece) for piece in (beginning, b"\r", b"\n", rest[:2], rest[2:]))
    assert answered == fault
    assert client.session.closing


def test_large_argument_is_stored_and_returned_without_copying() -> None:
    client = EngineClient()
    value = bytes(2 * LONG_BYTES)
    data = request("set", "a", value)
    for at in range(0, len(data), 32768):
        client.raw(data[at : at + 32768])
    held = client.session.store.get(b"a")
    assert held == value
    client.engine.returns_chunks = True
    replies = client.run("get", "a")
    assert replies[1] is held


@pytest.mark.parametrize("kind", [EngineClient, PythonClient])
def test_partial_argument_is_counted_and_freed_on_close(kind: type[EngineClient]) -> None:
    client = kind()
    client.raw(b"*2\r\n$4\r\necho\r\n$%d\r\n" % (8 * LONG_BYTES) + bytes(3 * LONG_BYTES))
    assert 3 * LONG_BYTES <= client.engine.buffered_bytes < 4 * LONG_BYTES
    client.engine.close()
    assert client.engine.buffered_bytes == 0
