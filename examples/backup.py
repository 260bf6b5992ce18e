"""Online backup of a store: writes one RESTORE command per key, for `redis-cli --pipe`.

    python examples/backup.py redis://localhost > backup.resp
    redis-cli --pipe < backup.resp

Each key is saved as of the time it is read. For TLS, passwords and named stores, see docs/reference/python-api.md.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import gatherResults
from twisted.internet.task import react

from hypercache import Client

if TYPE_CHECKING:
    from collections.abc import Iterable


def request(*parts: bytes) -> bytes:
    """Encode a command in RESP."""
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts)


async def copies(client: Client, keys: Iterable[bytes]) -> bytes:
    """Return the RESTORE commands for the keys."""
    pending = [gatherResults([client.execute("DUMP", key), client.execute("PEXPIRETIME", key)]) for key in keys]
    read = zip(keys, await gatherResults(pending), strict=True)
    return b"".join(
        request(b"RESTORE", key, b"%d" % max(deadline, 0), value, b"REPLACE", b"ABSTTL")
        for key, (value, deadline) in read
        if value is not None
    )


async def main(reactor: Any, url: str = "redis://localhost", ca: str = "") -> None:
    """Write all keys of a store to standard output."""
    async with Client(url, ca=ca) as client:
        cursor = b"0"
        while True:
            cursor, keys = await client.execute("SCAN", cursor, "COUNT", 1000)
            sys.stdout.buffer.write(await copies(client, keys))
            if cursor == b"0":
                return


react(main, sys.argv[1:])
