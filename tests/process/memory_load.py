"""Clients that fill a cluster's memory, for `test_memory_limit.py`."""

import random
import re
import socket
import threading
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Self

import hiredis

from hypercache.limits import MIB
from hypercache.resp.replies import bulks
from tests.conftest import PATIENCE_SECONDS

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from tests.harness.processes import Member


def peak_mib(member: Member) -> int:
    """Return the highest resident memory of a process, according to the kernel."""
    status = Path(f"/proc/{member.process.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s+(\d+)", status)[1]) // 1024


def reset_peak(member: Member) -> None:
    Path(f"/proc/{member.process.pid}/clear_refs").write_text("5")


class Connection:
    """Sends commands without waiting for their replies."""

    def __init__(self, member: Member) -> None:
        self.socket = socket.create_connection(("127.0.0.1", member.resp_at), PATIENCE_SECONDS)
        self._reader = hiredis.Reader()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def send(self, commands: Iterable[list[bytes]]) -> None:
        self.socket.sendall(b"".join(map(bulks, commands)))

    def replies(self, count: int) -> Iterator[object]:
        """Yield replies. Raises ConnectionError if the server has closed the connection."""
        for _ in range(count):
            while (reply := self._reader.gets()) is False:
                if not (data := self.socket.recv(1 << 20)):
                    raise ConnectionResetError
                self._reader.feed(data)
            yield reply

    def run(self, commands: list[list[bytes]]) -> list[object]:
        self.send(commands)
        return list(self.replies(len(commands)))


def write(member: Member, prefix: str, mib: int, size: int, command: bytes = b"SET") -> None:
    """Write values of a size, with pipelines of about 1 MiB. No write may fail."""
    value, depth = random.Random(size).randbytes(size), max(1, min(2000, MIB // size))
    with Connection(member) as connection:
        for first in range(0, mib * MIB // (size + 50), depth):
            names = [prefix.encode() + (b"%d" % number if command == b"SET" else b"") for number in range(first, first + depth)]
            errors = [each for each in connection.run([[command, name, value] for name in names]) if isinstance(each, Exception)]
            assert not errors


@contextmanager
def well_behaved_client(member: Member, reader: Member) -> Iterator[None]:
    """Write to a store that evicts nothing during the block. Then check that none failed, and that ``reader`` has them all."""
    stop, confirmed, failures = threading.Event(), [], []

    def run() -> None:
        try:
            with member.client(db=1) as client:
                while not stop.wait(0.005):
                    key = f"kept:{len(confirmed)}"
                    assert client.pipeline(transaction=False).set(key, key).get(key).execute() == [True, key.encode()]
                    confirmed.append(key)
        except Exception as error:
            failures.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    assert not failures
    with reader.client(db=1) as client:
        assert confirmed
        assert client.mget(confirmed) == [key.encode() for key in confirmed]
