"""Demo traffic: a page cache with skewed reads, sessions, counters, a leaderboard and an event stream."""

import random
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from hypercache.errors import TransferError
from hypercache.transfer.connection import Connection, pack

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.transfer.connection import Server

_PAUSE_SECONDS: Final = 0.02
_READS_COUNT: Final = 20
_PAGES_COUNT: Final = 20_000
_USERS_COUNT: Final = 1000


class DemoLoad:
    """Sends about 1,000 requests per second to each server, from one thread per server, and reconnects after failures."""

    def __init__(self, servers: Sequence[Server]) -> None:
        self._stopping = threading.Event()
        for server in servers:
            threading.Thread(target=self._run, args=(server,), daemon=True).start()

    def stop(self) -> None:
        """Stop sending."""
        self._stopping.set()

    def _run(self, server: Server) -> None:
        rng = random.Random()
        while not self._stopping.wait(0.5):
            with suppress(TransferError), Connection(server) as connection:
                while not self._stopping.wait(_PAUSE_SECONDS):
                    _visit(connection, rng)


def _visit(connection: Connection, rng: random.Random) -> None:
    """Read some pages, fill those that are missing, and record the visit."""
    pages = [f"page:{int(_PAGES_COUNT ** rng.random())}" for _ in range(_READS_COUNT)]
    connection.send(b"".join([pack("GET", page) for page in pages]))
    missing = [page for page, value in zip(pages, connection.replies(len(pages)), strict=True) if value is None]
    user = f"user:{rng.randrange(_USERS_COUNT)}"
    writes = [
        *(pack("SET", page, f"<h1>{page}</h1>" * rng.randint(1, 40), "EX", rng.randint(30, 120)) for page in missing),
        pack("HSET", f"session:{user}", "page", pages[0]),
        pack("EXPIRE", f"session:{user}", 300),
        pack("INCR", "visits"),
        pack("ZINCRBY", "leaderboard", 1, user),
        pack("XADD", "events", "MAXLEN", "~", 1000, "*", "user", user, "page", pages[0]),
    ]
    connection.send(b"".join(writes))
    connection.replies(len(writes))
