"""Test clients that send raw RESP to an engine or a socket and read complete replies."""

import os
import random
import re
import socket
from typing import TYPE_CHECKING

from hypercache.resp import RequestParser, ServerContext, Session, built_in_commands, engine_for
from hypercache.resp.parameters import Parameter, Parameters
from hypercache.resp.replies import double
from hypercache.store import Keyspace

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.resp import CommandTable
    from hypercache.resp.contracts import Client


class NoClients:
    """Empty client registry."""

    accepted = rejected = bytes_in = bytes_out = cut = evicted = paused = 0

    def __iter__(self) -> Iterator[Client]:
        return iter(())

    def __len__(self) -> int:
        return 0

    def get(self, client_id: int) -> None:
        """Return None for every ID."""

    def collect(self, session: object, size: int) -> None:
        """There is no limit."""

    def limit_memory(self) -> None:
        """There is no limit."""

    def reset_counters(self) -> None:
        """Nothing is counted."""


NOW_MS = 1_800_000_000_000


class EngineClient:
    """Client that feeds an engine directly, with a manually set clock.

    Tests that create thousands of clients and ignore the command counters should share one `table`.
    """

    def __init__(self, *, password: bytes = b"", seed: int = 1, table: CommandTable | None = None) -> None:
        rng = random.Random(seed)
        self.failures: list[Exception] = []
        self.keyspace = Keyspace(origin=1, rng=rng)
        self.keyspace.advance(NOW_MS)
        self.server = ServerContext(
            version="0",
            run_id="0" * 40,
            started_ms=NOW_MS,
            password=password,
            clients=NoClients(),
            keyspace=self.keyspace,
            rng=rng,
            report_failure=lambda _, failure: self.failures.append(failure),
            sections={},
        )
        self.server.value_max_bytes = 512 << 20
        self.server.table = table or built_in_commands()
        self.server.config.parameters = Parameters([Parameter("maxmemory-policy", lambda: "noeviction")])
        self.now_ms = NOW_MS
        self.connect()

    def connect(self) -> None:
        self.session = Session(1, self.keyspace, self.server, self.now_ms)
        self.parser = RequestParser()
        self.engine = engine_for(self.session, self.server.table, self.parser, lambda: self.on_ready())

    def on_ready(self) -> None:
        """Hook called when pending replies become ready."""

    def raw(self, data: bytes) -> bytes:
        return self.engine.feed(data, self.now_ms)

    def run(self, *args: bytes | str | int) -> bytes:
        return self.raw(request(*args))


def request(*args: bytes | str | int) -> bytes:
    parts = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts)


def with_current_scores(name: bytes | str, reply: bytes) -> bytes:
    """Rewrite the scores in a reply of Redis 7.0, which prints 17 digits. tests/resp/test_current_replies.py checks the format."""

    def rewritten(match: re.Match[bytes]) -> bytes:
        number = float(match[2])
        return double(3 if match[1] == b"," else 2, number) if b"%.17g" % number == match[2] else match[0]

    is_about_scores = os.fsdecode(name).lower().startswith(("z", "bz"))
    return re.sub(rb"(?m)^(,|\$\d+\r\n)(-?\d+(?:\.\d+)?(?:e[-+]\d+)?)\r\n", rewritten, reply) if is_about_scores else reply


class SocketClient:
    """Blocking client for a server on a local port."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), 10)
        self.file = self.socket.makefile("rb")

    def run(self, *args: bytes | str | int) -> bytes:
        self.socket.sendall(request(*args))
        return self.reply()

    def reply(self) -> bytes:
        """Return the raw bytes of one complete reply."""
        line = self.file.readline()
        kind = line[:1]
        if kind in (b"$", b"=") and int(line[1:]) >= 0:
            return line + self.file.read(int(line[1:]) + 2)
        if kind in (b"*", b"~", b">") and int(line[1:]) >= 0:
            return line + b"".join(self.reply() for _ in range(int(line[1:])))
        if kind == b"%":
            return line + b"".join(self.reply() for _ in range(2 * int(line[1:])))
        return line

    def close(self) -> None:
        self.file.close()
        self.socket.close()
