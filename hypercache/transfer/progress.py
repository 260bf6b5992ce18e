"""Publishes the progress of an import at its target, for `hypercache status` and the dashboard.

The progress is the client name of a separate connection. So it needs no write, and ends with the importer.
"""

import threading
import time
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from hypercache.client.servers import parse_servers
from hypercache.errors import ConfigurationError, TransferError
from hypercache.transfer._limits import IMPORT_PROGRESS_SECONDS
from hypercache.transfer.connection import Connection, ReplyError
from hypercache.transfer.progress_format import ImportProgress
from hypercache.transfer.target_connections import member_addresses

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.transfer.connection import Server

FOLLOWING: Final = "following"


class Sample(NamedTuple):
    """What an import reports at one time. The fields are those of `ImportProgress`."""

    seconds: float  # on the monotonic clock
    phase: str
    keys: int = 0
    left_out: int = 0
    unit: Literal["bytes", "keys"] = "bytes"
    done: int | None = None  # while following: the replication offset, or the number of keys that were copied again
    total: int | None = None
    lag_bytes: int | None = None
    lag_keys: int | None = None


class ProgressMeter:
    """Passes the latest sample from the import's thread to the publishing thread, and derives the rate."""

    def __init__(self) -> None:
        self.sample = Sample(time.monotonic(), "connecting")  # the import replaces it, which needs no lock
        self._previous = self.sample
        self._rate: int | None = None

    def progress(self, source: str, now: float) -> ImportProgress:
        """Return the latest state, with the rate since the previous call."""
        sample, previous = self.sample, self._previous
        if sample.phase != previous.phase or sample.done is None or previous.done is None or sample.done < previous.done:
            self._rate = None
        elif sample.seconds > previous.seconds:
            self._rate = round((sample.done - previous.done) / (sample.seconds - previous.seconds))
        self._previous = sample
        fields = sample._asdict() | {"done": None if sample.phase == FOLLOWING else sample.done}
        age_seconds = max(0, int(now - fields.pop("seconds")))
        return ImportProgress(source, rate=self._rate, age_seconds=age_seconds, **fields)


@contextmanager
def publishing(meter: ProgressMeter, source: str, target: Server) -> Iterator[None]:
    """Publish the meter's state during the block. A thread does that, so the import never waits for it or sees its errors."""
    ended = threading.Event()
    threading.Thread(target=_publish, args=(meter, source, target, ended), name="import progress", daemon=True).start()
    try:
        yield
    finally:
        ended.set()


def _publish(meter: ProgressMeter, source: str, target: Server, ended: threading.Event) -> None:
    addresses = list(parse_servers(target.url).addresses)
    while not ended.wait(IMPORT_PROGRESS_SECONDS):
        # After a failure, the next attempt goes to another member.
        addresses.append(addresses.pop(0))
        with suppress(TransferError, ConfigurationError), Connection(target, addresses[-1]) as connection:
            addresses[:0] = [each for each in member_addresses(connection) if each not in addresses]
            while True:
                reply = connection.attempt("CLIENT", "SETNAME", meter.progress(source, time.monotonic()).client_name())
                is_forbidden = isinstance(reply, ReplyError) and str(reply).startswith("NOPERM")
                if is_forbidden or ended.wait(IMPORT_PROGRESS_SECONDS):
                    return
