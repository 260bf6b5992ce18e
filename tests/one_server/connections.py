"""Connections that keep everything that they receive, to a real server or a simulated node."""

import socket
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any

import hiredis

from hypercache.resp.replies import bulks
from tests.conftest import PATIENCE_SECONDS
from tests.harness.cluster import encoded

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.harness.simulated import SimulatedCluster

CLOSED = "closed"
"""The last item of a connection that the server has closed."""

_NOTIFICATIONS = (b"invalidate", b"message", b"pmessage", b"smessage", b"tracking-redir-broken")
_MARK = b"mark"


def is_notification(item: Any) -> bool:
    return isinstance(item, list) and bool(item) and item[0] in _NOTIFICATIONS


class Connection(ABC):
    """``received`` has the replies and pushes that were not taken yet."""

    received: list[Any]

    @abstractmethod
    def send(self, *command: object) -> None: ...

    @abstractmethod
    def receive_until(self, condition: Callable[[], object]) -> None: ...

    @abstractmethod
    def close(self) -> None: ...

    def await_reply(self) -> None:
        self.receive_until(lambda: not all(map(is_notification, self.received)))

    def ask(self, *command: object) -> Any:
        self.send(*command)
        self.await_reply()
        return self.received.pop()

    def take_all(self) -> list[Any]:
        """Return what the connection's own node has for it. PING does not wait for any other node."""
        ends = (_MARK, [b"pong", _MARK], CLOSED)
        if CLOSED not in self.received:
            self.send("PING", _MARK)
            self.receive_until(lambda: any(each in ends for each in self.received))
        end = next(index for index, each in enumerate(self.received) if each in ends)
        taken = self.received[: end + (self.received[end] == CLOSED)]
        del self.received[: end + 1]
        return [str(each) if isinstance(each, Exception) else each for each in taken]


class SocketConnection(Connection):
    def __init__(self, port: int) -> None:
        self.received = []
        self._socket = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._reader = hiredis.Reader()

    def send(self, *command: object) -> None:
        self._socket.sendall(bulks(encoded(command)))

    def receive_until(self, condition: Callable[[], object]) -> None:
        while not condition():
            try:
                data = self._socket.recv(1 << 16)
            except ConnectionResetError:
                data = b""
            self._reader.feed(data)
            while (item := self._reader.gets()) is not False:
                self.received.append(item)
            if not data:
                assert CLOSED not in self.received
                self.received.append(CLOSED)

    def close(self) -> None:
        self._socket.close()


class SimulatedConnection(Connection):
    def __init__(self, cluster: SimulatedCluster, number: int) -> None:
        self._cluster = cluster
        self._client = cluster.client(number)
        self.received = self._client.replies

    def send(self, *command: object) -> None:
        if not self._client.is_closed:
            self._client.send(*command)

    def receive_until(self, condition: Callable[[], object]) -> None:
        def is_met() -> object:
            if self._client.is_closed and CLOSED not in self.received:
                self._cluster.run(0.0001)
                self.received.append(CLOSED)
            return condition()

        self._cluster.wait(is_met, 10.0, step=0.0005)

    def close(self) -> None:
        self._client.close()
