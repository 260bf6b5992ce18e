"""Repeats what a temporary failure of a server has interrupted."""

import time
from itertools import count
from typing import TYPE_CHECKING, Any, Final

from hypercache.backoff import Backoff
from hypercache.errors import TransferError
from hypercache.transfer._limits import TRANSFER_RETRY_SECONDS
from hypercache.transfer.connection import ConnectionLostError, ReplyError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.transfer.connection import Argument, Connection

TEMPORARY: Final = ("TRYAGAIN", "CLUSTERDOWN", "BUSY ", "LOADING", "UNKNOWN ", "NOMASTERLINK")
"""The prefixes of error replies whose cause may pass."""
_BACKOFF: Final = Backoff(0.05, 2.0)


def attempts(seconds: float = TRANSFER_RETRY_SECONDS) -> Iterator[bool]:
    """Yield, for each attempt, whether it is the last. The pauses grow, and the time counts from the end of the first attempt."""
    yield False
    give_up_at = time.monotonic() + seconds
    for retries in count():
        time.sleep(_BACKOFF.delay(retries))
        if time.monotonic() > give_up_at:
            break
        yield False
    yield True


def check_available(server: Connection, reply: Any) -> None:
    """Raise ConnectionLostError for a temporary error, so that it is handled like any other outage."""
    if isinstance(reply, ReplyError) and str(reply).startswith(TEMPORARY):
        raise ConnectionLostError(f"{server.name} is not available: {reply}", server)


def call(server: Connection, name: str, *arguments: Argument) -> Any:
    """Run a command as `Connection.call` does, but raise ConnectionLostError for a temporary error."""
    reply = server.attempt(name, *arguments)
    check_available(server, reply)
    if isinstance(reply, ReplyError):
        raise TransferError(f"{server.name} refused {name}: {reply}")
    return reply
