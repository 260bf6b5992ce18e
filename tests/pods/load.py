"""Clients that keep their own record of what the cache has acknowledged, and of each failure."""

from __future__ import annotations

import itertools
import random
import socket
import threading
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

import hiredis

from tests.conftest import wait_until
from tests.pods.network import CLIENT, in_family

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable, Iterator, Sequence

PASSWORD: Final = "sesame"
FILLER_BYTES: Final = 4096
_CONNECT_SECONDS: Final = 3.0
_REPLY_SECONDS: Final = 30.0
_PAUSE_SECONDS: Final = 0.02
_WRITES_PER_CONNECTION: Final = 5
_WRITES_AROUND_COUNT: Final = 20
_BATCH_COUNT: Final = 200


@dataclass(frozen=True)
class Service:
    """Where clients connect. With ``tls``, the certificate must have the name ``name``."""

    name: str
    addresses: Callable[[], Sequence[tuple[str, int]]]
    tls: ssl.SSLContext | None = None


class Connection:
    """A client at one of a service's addresses, without retries. Raises OSError if it cannot connect or is disconnected."""

    def __init__(self, service: Service, address: tuple[str, int] | None = None) -> None:
        addresses = [address] if address else service.addresses()
        if not addresses:
            raise ConnectionRefusedError(f"{service.name} has no endpoints")
        host, port = random.choice(addresses)
        self._socket = socket.create_connection((host, port), _CONNECT_SECONDS, (in_family(CLIENT, 6 if ":" in host else 4), 0))
        self._socket.settimeout(_REPLY_SECONDS)
        if service.tls is not None:
            self._socket = service.tls.wrap_socket(self._socket, server_hostname=service.name)
        self._reader = hiredis.Reader()

    def ask(self, *commands: tuple[Any, ...]) -> list[Any]:
        """Send a pipeline that begins with a login, and return the other replies."""
        return self._exchange([("AUTH", PASSWORD), *commands])[1:]

    def _exchange(self, commands: list[tuple[Any, ...]]) -> list[Any]:
        self._socket.sendall(b"".join(map(hiredis.pack_command, commands)))
        replies: list[Any] = []
        while len(replies) < len(commands):
            if (reply := self._reader.gets()) is not False:
                replies.append(reply)
            elif data := self._socket.recv(1 << 16):
                self._reader.feed(data)
            else:
                raise ConnectionResetError("the server has closed the connection")
        return replies

    def close(self) -> None:
        self._socket.close()


def _value(key: str) -> bytes:
    return random.Random(key).randbytes(100)


def _filler(key: str) -> tuple[Any, ...]:
    """Return the write of a value that does not compress. Its TTL lets the policy ``volatile-lru`` evict it."""
    return "SET", key, random.randbytes(FILLER_BYTES), "EX", 86400


def fill(service: Service, size: int) -> float:
    """Write ``size`` bytes of values that may be evicted, and return the share of them that is still there."""
    keys = [f"filler:{number}" for number in range(size // FILLER_BYTES)]
    batches = [keys[start : start + _BATCH_COUNT] for start in range(0, len(keys), _BATCH_COUNT)]
    with closing(Connection(service)) as connection:
        for batch in batches:
            assert set(connection.ask(*map(_filler, batch))) == {b"OK"}
        return sum(sum(connection.ask(*(("EXISTS", key) for key in batch))) for batch in batches) / len(keys)


@dataclass
class Outcome:
    """What the clients have seen during one operation."""

    acknowledged: list[str] = field(default_factory=list)
    confirmed: list[str] = field(default_factory=list)  # those that WAIT has found on two replicas
    failures: list[str] = field(default_factory=list)  # connections that failed, error replies, wrong values and timeouts


class Ledger:
    """Writes unique keys without a TTL through some services, and checks that they stay."""

    def __init__(self, *services: Service) -> None:
        self._services = services
        self._numbers = itertools.count()
        self._required: list[str] = []

    @contextmanager
    def during(self, *, is_planned: bool = True) -> Iterator[None]:
        """Write while the block runs. A planned operation may fail no request, and a crash may lose only unconfirmed writes."""
        outcomes, ended = [Outcome() for _ in self._services], threading.Event()
        clients = [threading.Thread(target=self._run, args=(*each, ended)) for each in zip(self._services, outcomes, strict=True)]
        for client in clients:
            client.start()
        try:
            _wait_for_writes(outcomes)
            yield
            _wait_for_writes(outcomes)
        finally:
            ended.set()
            for client in clients:
                client.join()
        for service, outcome in zip(self._services, outcomes, strict=True):
            print(f"{service.name}: {len(outcome.acknowledged)} writes, {len(outcome.failures)} failures")
            assert not (is_planned and outcome.failures), outcome.failures
            self._required += outcome.acknowledged if is_planned else outcome.confirmed
        self.check()

    def check(self) -> None:
        """Read all required keys at each address."""
        for service in self._services:
            assert service.addresses()
            for address in service.addresses():
                with closing(Connection(service, address)) as connection:
                    for start in range(0, len(self._required), _BATCH_COUNT):
                        keys = self._required[start : start + _BATCH_COUNT]
                        values = connection.ask(*(("GET", key) for key in keys))
                        assert not {key: value for key, value in zip(keys, values, strict=True) if value != _value(key)}, address

    def _run(self, service: Service, outcome: Outcome, ended: threading.Event) -> None:
        while not ended.wait(_PAUSE_SECONDS):
            try:
                with closing(Connection(service)) as connection:
                    self._write(connection, outcome)
            except OSError as error:
                outcome.failures.append(repr(error))

    def _write(self, connection: Connection, outcome: Outcome) -> None:
        keys = [f"ledger:{next(self._numbers)}" for _ in range(_WRITES_PER_CONNECTION)]
        for key in keys:
            replies = connection.ask(("SET", key, _value(key)), _filler(f"filler:{key}"), ("GET", key))
            if replies[0] == b"OK":
                outcome.acknowledged.append(key)
            if replies != [b"OK", b"OK", _value(key)]:
                outcome.failures.append(f"{key}: {replies}")
                return
        if connection.ask(("WAIT", 2, 100)) == [2]:
            outcome.confirmed += keys


def _wait_for_writes(outcomes: list[Outcome]) -> None:
    for outcome in outcomes:
        count = len(outcome.confirmed) + _WRITES_AROUND_COUNT
        wait_until(lambda outcome=outcome, count=count: len(outcome.confirmed) >= count, what="confirmed writes")
