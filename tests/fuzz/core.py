"""Coverage-guided fuzz targets for the compiled core.

Run ``python core.py TARGET MODULE [libFuzzer options]`` with atheris' AddressSanitizer preloaded, as `test_fuzz_core.py` does. To
reproduce a crash, pass the name of its input file. A failed trial prints that input as base64::

    CC=clang CFLAGS="-O1 -g1 -fsanitize=fuzzer-no-link,address" .venv/bin/python tools/build_core.py build/fuzzed
    base64 -d >crash <<<BASE64
    export ASAN_OPTIONS=detect_leaks=0 PYTHONPATH=. RUNTIME=$(echo .venv/lib/python3*/site-packages/asan_with_fuzzer.so)
    LD_PRELOAD=$RUNTIME .venv/bin/python tests/fuzz/core.py requests build/fuzzed/_compiled*.so crash
"""

import contextlib
import random
import sys
import tempfile
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from typing import TYPE_CHECKING, Any

import atheris

if TYPE_CHECKING:
    from collections.abc import Callable

_MODULE = "hypercache.core._compiled"
_VALUE_MAX_BYTES = 1 << 20
_ROUNDS_MAX_COUNT = 20
_DEEDS_MAX_COUNT = 500


class OutOfLuckError(Exception):
    """The fuzz input is exhausted."""


class Luck(random.Random):
    """An RNG that reads from the fuzz input, so that the fuzzer also guides randomized tests."""

    def __init__(self, data: bytes) -> None:
        super().__init__(0)
        self._data = data
        self._at = 0

    def getrandbits(self, k: int, /) -> int:
        """Return the next bits.

        Raises:
            OutOfLuckError: the input is exhausted.
        """
        count = (k + 7) // 8
        taken = self._data[self._at : self._at + count]
        self._at += count
        if len(taken) < count:
            raise OutOfLuckError
        return int.from_bytes(taken, "little") >> 8 * count - k

    def random(self) -> float:
        """Return a number in [0, 1)."""
        return self.getrandbits(16) / 65536


def load(path: str) -> None:
    """Load the module at `path` as the compiled core."""
    spec = spec_from_file_location(_MODULE, path)
    assert spec is not None
    assert spec.loader is not None
    module = module_from_spec(spec)
    sys.modules[_MODULE] = module
    spec.loader.exec_module(module)


def requests() -> Callable[[bytes], None]:
    """Feed the input as requests. Byte 0 selects the node's state, and byte 1 the chunk size."""
    from tests.resp.exchange import EngineClient
    from tests.resp.execution.test_engine_parity import prepared

    def run(data: bytes) -> None:
        if len(data) < 2:
            return
        client = prepared(EngineClient, random.Random(data[0]))
        client.server.value_max_bytes = _VALUE_MAX_BYTES
        step = data[1] or len(data)
        for begin in range(2, len(data), step):
            client.raw(data[begin : begin + step])
            client.now_ms += 1
        for _ in range(_ROUNDS_MAX_COUNT):
            client.now_ms += 1000
            client.raw(b"")
        assert not client.failures, client.failures

    return run


def pipelines() -> Callable[[bytes], None]:
    """Compare both engines."""
    from tests.resp.exchange import EngineClient
    from tests.resp.execution.test_engine_parity import COLLECTION_FORMS, FAMILY_FORMS, PythonClient, exchange, prepared

    def run(data: bytes) -> None:
        python, compiled = (prepared(kind, random.Random(data[0] if data else 0)) for kind in (PythonClient, EngineClient))
        luck = Luck(data[1:])
        others = (None, COLLECTION_FORMS, FAMILY_FORMS)[data[0] % 3 if data else 0]
        for _ in range(_ROUNDS_MAX_COUNT):
            try:
                exchange(python, compiled, luck, others)
            except OutOfLuckError:
                break

    return run


def tables() -> Callable[[bytes], None]:
    """Compare the table with a model."""
    from tests.core.test_table_model import DEEDS, Pair

    def run(data: bytes) -> None:
        luck = Luck(data)
        try:
            pair = Pair(luck)
        except OutOfLuckError:
            return
        with contextlib.suppress(OutOfLuckError):
            for _ in range(_DEEDS_MAX_COUNT):
                getattr(pair, luck.choices(list(DEEDS), list(DEEDS.values()))[0])()
        pair.end()

    return run


def messages() -> Callable[[bytes], None]:
    """Decode the input as the message type in byte 0, bare and framed, and check that it round-trips."""
    from hypercache.errors import MalformedMessageError
    from hypercache.wire import SCHEMA, Decoder
    from hypercache.wire.header import frame

    def run(data: bytes) -> None:
        cls = SCHEMA.by_type(data[0]) if data else None
        if cls is None:
            return
        decoder = Decoder(SCHEMA)
        decoder.extended = decoder.authenticated = True
        decoder.feed(frame(2, data[0], data[1:]) + data)
        with contextlib.suppress(MalformedMessageError):
            message = cls.decode_payload(data[1:])
            assert cls.decode_payload(message.encode_payload()) == message

    return run


def links() -> Callable[[bytes], None]:
    """Feed frames with valid checksums to a member's link. In the input, each payload follows a type and a length byte."""
    from hypercache.wire.header import frame
    from tests.net.peers.test_fast_path import Served
    from tests.raft_driver.test_links_fast_path import Member
    from tests.replication.stream.test_change_receiver import Replica

    def run(data: bytes) -> None:
        frames, at = b"", 2
        while at + 2 < len(data):
            frames += frame(2, data[at], data[at + 2 : at + 2 + data[at + 1]])
            at += 2 + data[at + 1]
        if frames:
            ends: tuple[Any, ...] = (Member, Replica, Served)
            link = ends[data[0] % 3]().link
            for piece in (frames[: data[1]], frames[data[1] :]):
                link.dataReceived(piece)

    return run


def tls() -> Callable[[bytes], None]:
    """Let the input decide how a TLS client splits, delays and damages its records."""
    from tests.net.tls.random_client import RandomClient, Server

    with tempfile.TemporaryDirectory() as directory:
        server = Server(Path(directory))

    def run(data: bytes) -> None:
        with contextlib.suppress(OutOfLuckError):
            RandomClient(server).play(Luck(data))

    return run


def rdb_files() -> Callable[[bytes], None]:
    """Read the input as the body of an RDB file, and as a dump. Byte 0 selects the format of the file."""
    from hypercache.core.dumps import restore
    from hypercache.errors import MalformedMessageError, TransferError
    from hypercache.transfer.rdb_file import Key, RdbReader

    def run(data: bytes) -> None:
        with contextlib.suppress(MalformedMessageError):
            restore(data + bytes(10))
        pieces = [b"", (b"VALKEY080" if data[:1] == b"\1" else b"REDIS0015") + data[1:]]
        with contextlib.suppress(TransferError, MalformedMessageError):
            for entry in RdbReader(lambda _: pieces.pop(), "input").entries(now_ms=1):
                if isinstance(entry, Key):
                    restore(entry.dump())

    return run


TARGETS: dict[str, Callable[[], Callable[[bytes], None]]] = {
    each.__name__: each for each in (requests, pipelines, tables, messages, links, tls, rdb_files)
}


def main(arguments: list[str]) -> None:
    """Run a target until libFuzzer stops."""
    program, target, module, *options = arguments
    load(module)
    run: Any = TARGETS[target]()
    atheris.Setup([program, *options], run)
    atheris.Fuzz()


if __name__ == "__main__":
    main(sys.argv)
