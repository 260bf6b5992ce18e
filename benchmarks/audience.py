"""Connections that send one request, and then only read."""

import os
import select
import socket
import threading
import time
from typing import TYPE_CHECKING, Final, Self

from benchmarks.processes import CLIENT_CORE, Server
from benchmarks.requests import encoded

if TYPE_CHECKING:
    from collections.abc import Sequence

_TIMEOUT_SECONDS: Final = 60.0


class Audience:
    """A connection for each request, read by one thread on the client's core."""

    def __init__(self, server: Server, requests: Sequence[str]) -> None:
        self._received_bytes = 0
        self._epoll = select.epoll()
        self._sockets = [socket.create_connection(("127.0.0.1", server.port)) for _ in requests]
        for each, request in zip(self._sockets, requests, strict=True):
            each.sendall((encoded(request, server.name) or "").encode())
            each.settimeout(_TIMEOUT_SECONDS)
            each.recv(1024)
            self._epoll.register(each, select.EPOLLIN)
        self._by_number = {each.fileno(): each for each in self._sockets}
        self._ended = False
        self._reader = threading.Thread(target=self._read, daemon=True)

    def __enter__(self) -> Self:
        self._reader.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended = True
        self._reader.join()
        for each in self._sockets:
            each.close()
        self._epoll.close()

    def wait_for(self, size: int) -> None:
        """Wait until every connection has received ``size`` more bytes."""
        expected = size * len(self._sockets)
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        while self._received_bytes < expected:
            if self._ended or time.monotonic() > deadline:
                raise SystemExit(f"{self._received_bytes:,} bytes of messages arrived instead of {expected:,}")
            time.sleep(0.001)
        assert self._received_bytes == expected
        self._received_bytes = 0

    def _read(self) -> None:
        os.sched_setaffinity(0, {CLIENT_CORE})
        buffer = bytearray(1 << 20)
        while not self._ended:
            for number, _ in self._epoll.poll(0.1):
                size = self._by_number[number].recv_into(buffer)
                if not size:
                    self._ended = True
                self._received_bytes += size
