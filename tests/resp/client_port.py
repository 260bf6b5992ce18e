"""In-memory client port with several clients."""

from typing import TYPE_CHECKING

from hypercache.resp import RequestParser, Session, engine_for
from tests.resp.exchange import EngineClient, request

if TYPE_CHECKING:
    from collections.abc import Iterator


class DoorClient:
    """One client connection."""

    def __init__(self, door: Door, number: int, session: Session) -> None:
        self.session = session
        self.killed = self.is_stalled = False
        self.address = f"127.0.0.1:{5000 + number}"
        self._door = door
        self._engine = engine_for(session, door.first.server.table, RequestParser())

    def describe(self) -> dict[str, str | int]:
        buffers = dict.fromkeys(("qbuf", "oll", "omem", "tot-mem"), 0)
        return {"addr": self.address, "laddr": "127.0.0.1:6379", "fd": 7, "events": "r", **buffers}

    def kill(self) -> None:
        self.killed = True

    def abort(self) -> None:
        self.killed = True

    def finish(self) -> None:
        self.killed = True

    def refresh_session(self) -> None:
        """Do nothing: this client caches no state between requests."""

    def run(self, *args: bytes | str | int) -> bytes:
        return self._engine.feed(request(*args), self._door.first.now_ms)


class Door:
    """Several connections to one server, acting as its client registry."""

    rejected = bytes_in = bytes_out = cut = evicted = paused = 0

    def __init__(self, count: int) -> None:
        self.first = EngineClient()
        self.first.server.clients = self
        self.accepted = count
        self.clients = [
            DoorClient(self, number, Session(number, self.first.keyspace, self.first.server, self.first.now_ms))
            for number in range(1, count + 1)
        ]

    def __iter__(self) -> Iterator[DoorClient]:
        for client in self.clients:
            # The compiled engine updates the session's statistics only on demand.
            client._engine.note()
        return iter([client for client in self.clients if not client.killed])

    def __len__(self) -> int:
        return len(list(iter(self)))

    def get(self, client_id: int) -> DoorClient | None:
        return next((client for client in self if client.session.client_id == client_id), None)

    def limit_memory(self) -> None:
        pass

    def reset_counters(self) -> None:
        self.accepted = 0
