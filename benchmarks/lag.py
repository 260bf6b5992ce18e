"""A steady stream of writes, and the time until they can be read at another server."""

import itertools
import random
import socket
import time
from statistics import quantiles
from typing import TYPE_CHECKING, Any, Final

import hiredis

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    import redis

WRITES_PER_SECOND: Final = 20_000
VALUE_BYTES: Final = 100
_BATCH_COUNT: Final = 40


class Writer:
    """A connection that sets keys to random hexadecimal values, which compress to 50 %."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port))
        self._reader = hiredis.Reader()

    def write(self, keys: Sequence[bytes]) -> bool:
        """Send one pipeline, and return whether all writes have succeeded."""
        requests = (hiredis.pack_command((b"SET", key, random.randbytes(VALUE_BYTES // 2).hex())) for key in keys)
        self._socket.sendall(b"".join(requests))
        replies = []
        while len(replies) < len(keys):
            if (reply := self._reader.gets()) is not False:
                replies.append(reply)
            elif data := self._socket.recv(1 << 16):
                self._reader.feed(data)
            else:
                raise SystemExit("a server closed a connection")
        return replies.count(b"OK") == len(keys)

    def close(self) -> None:
        """Disconnect."""
        self._socket.close()


def paced_batches(prefix: bytes) -> Iterator[list[bytes]]:
    """Yield batches of different keys, `WRITES_PER_SECOND` keys per second."""
    began = time.perf_counter()
    for number in itertools.count():
        time.sleep(max(0.0, began + number * _BATCH_COUNT / WRITES_PER_SECOND - time.perf_counter()))
        yield [b"%b:%d:%d" % (prefix, number, each) for each in range(_BATCH_COUNT)]


def lag_p99_ms(port: int, replica: redis.Redis, seconds: float) -> float:
    """Write at a steady rate, and return the 99th percentile of the time until a batch's last key is at the replica."""
    lags, unseen, writer = [], list[tuple[bytes, float]](), Writer(port)
    count = int(seconds * WRITES_PER_SECOND / _BATCH_COUNT)
    for number, keys in enumerate(paced_batches(b"lag:%f" % time.time())):
        # The writes continue until the measured ones have arrived.
        if number < count:
            unseen.append((keys[-1], time.perf_counter()))
        elif not unseen:
            break
        if not writer.write(keys):
            raise SystemExit("a server refused a write")
        found: Any = replica.mget([key for key, _ in unseen])
        lags += [time.perf_counter() - sent for (_, sent), value in zip(unseen, found, strict=True) if value]
        unseen = [each for each, value in zip(unseen, found, strict=True) if not value]
    writer.close()
    return quantiles(lags, n=100)[-1] * 1000
