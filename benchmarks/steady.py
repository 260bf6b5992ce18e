"""Open-loop load generator: sends requests at a fixed rate regardless of earlier replies, and checks each reply."""

import random
import select
import socket
import time
from collections import deque
from threading import Event, Thread
from typing import TYPE_CHECKING, Any

import hiredis
import msgspec

if TYPE_CHECKING:
    from collections.abc import Sequence

_READ_BYTES = 1 << 16
_WRITES = 0.2


class Waits(msgspec.Struct, frozen=True):
    """Request latencies, measured from the scheduled send time.

    Attributes:
        count: number of requests.
        median_ms: the median.
        p99_ms: the 99th percentile.
        longest_ms: the maximum.
    """

    count: int
    median_ms: float
    p99_ms: float
    longest_ms: float


class _Asked(msgspec.Struct):
    due: float
    key: bytes
    value: bytes | None


class _Connection:
    """One connection; replies come in the order of the requests."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = hiredis.Reader()
        self.asked: deque[_Asked] = deque()


class Traffic:
    """80 % GETs and 20 % SETs of existing keys, sent from a separate thread.

    Args:
        ports: the servers' client ports.
        values: the expected value of each key; updated on each confirmed write.
        rate: requests per second.
        connections: number of connections.

    Attributes:
        lost: number of GETs that returned nil or a wrong value.
        refusals: number of error replies.
        refused: the most recent error replies.
        uncertain: keys whose write returned an error, and may have been applied.
    """

    def __init__(self, ports: Sequence[int], values: dict[bytes, bytes], *, rate: float, connections: int) -> None:
        self.lost = 0
        self.refused: deque[str] = deque(maxlen=10)
        self.refusals = 0
        self.uncertain: set[bytes] = set()
        self._values = values
        self._keys = list(values)
        self._gap = 1 / rate
        self._rng = random.Random(1)
        self._connections = [_Connection(ports[number % len(ports)]) for number in range(connections)]
        self._took: list[float] = []
        self._busy: set[bytes] = set()
        self._ends = Event()
        self._thread = Thread(target=self._run)
        self._thread.start()

    def waits(self) -> Waits:
        """Return the latencies of the requests answered since the previous call."""
        took, self._took = sorted(self._took), []
        if not took:
            return Waits(0, 0.0, 0.0, 0.0)
        return Waits(len(took), took[len(took) // 2] * 1e3, took[len(took) * 99 // 100] * 1e3, took[-1] * 1e3)

    def end(self) -> None:
        """Stop sending, and wait for the requests in flight."""
        self._ends.set()
        self._thread.join()
        for each in self._connections:
            each.socket.close()

    def _run(self) -> None:
        by_number = {each.socket.fileno(): each for each in self._connections}
        due = time.perf_counter()
        turn = 0
        with select.epoll() as poller:
            for number in by_number:
                poller.register(number, select.EPOLLIN)
            while not self._ends.is_set() or any(each.asked for each in self._connections):
                now = time.perf_counter()
                while now >= due and not self._ends.is_set():
                    self._ask(self._connections[turn % len(self._connections)], due)
                    turn += 1
                    due += self._gap
                for number, _ in poller.poll(max(0.0, min(due - now, 0.1))):
                    self._answered(by_number[number])

    def _ask(self, connection: _Connection, due: float) -> None:
        # At most one request per key is in flight, so the expected value is unambiguous.
        while (key := self._rng.choice(self._keys)) in self._busy:
            pass
        value = None
        if self._rng.random() < _WRITES:
            value = b"%032x" % self._rng.getrandbits(128) + bytes(len(self._values[key]) - 32)
            words: tuple[bytes, ...] = (b"SET", key, value)
        else:
            words = (b"GET", key)
        self._busy.add(key)
        connection.asked.append(_Asked(due, key, value))
        connection.socket.sendall(b"*%d\r\n" % len(words) + b"".join([b"$%d\r\n%b\r\n" % (len(word), word) for word in words]))

    def _answered(self, connection: _Connection) -> None:
        data = connection.socket.recv(_READ_BYTES)
        if not data:
            raise SystemExit("a node closed a connection")
        reader: Any = connection.reader
        reader.feed(data)
        now = time.perf_counter()
        while (reply := reader.gets()) is not False:
            asked = connection.asked.popleft()
            self._took.append(now - asked.due)
            self._busy.discard(asked.key)
            self._look_at(asked, reply)

    def _look_at(self, asked: _Asked, reply: Any) -> None:
        if isinstance(reply, hiredis.ReplyError):
            self.refusals += 1
            self.refused.append(str(reply))
            if asked.value is not None:
                self.uncertain.add(asked.key)
        elif asked.value is not None:
            self._values[asked.key] = asked.value
            self.uncertain.discard(asked.key)
        elif reply != self._values[asked.key] and asked.key not in self.uncertain:
            self.lost += 1
