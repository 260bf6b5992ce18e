"""The clients of `benchmarks.faults`: redis-py through Sentinel, with a record of each call."""

import random
import threading
import time
from collections import Counter
from itertools import batched, count
from typing import TYPE_CHECKING, Any, Final

import redis
from redis.exceptions import BusyLoadingError, ClusterDownError, ReadOnlyError
from redis.sentinel import SentinelManagedConnection

from benchmarks.fault_history import Kind, Operation

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

MASTER_NAME: Final = "mymaster"
CLIENTS_COUNT: Final = 6
_TIMEOUTS: Final = {"socket_timeout": 0.5, "socket_connect_timeout": 0.5}
"""As docs/guide/high-availability.md recommends. All other settings are the defaults of redis-py."""

_REST_SECONDS: Final = 0.02
_CONNECTION_SECONDS: Final = 1.0
"""Every second client reconnects this often, as a short-lived process does. So both sides of a partition have clients."""

_LAG_ROUNDS_COUNT: Final = 50
"""A key is deleted, and a job is taken, this many rounds later. So the replicas have it by then."""

_LOCK_EVERY_SECONDS: Final = 0.1
_RECENT_LOCKS_COUNT: Final = 100
_QUEUE: Final = "jobs"
_FINAL_READS_COUNT: Final = 500


class _CountingConnection(SentinelManagedConnection):
    """Counts the commands that it sends by name, to reveal those that the library sends again."""

    def __init__(self, *, sent: Counter[str], **options: Any) -> None:
        super().__init__(**options)
        self._sent = sent

    def send_command(self, *words: Any, **options: Any) -> None:
        self._sent[words[0]] += 1
        super().send_command(*words, **options)


def connect(ports: Sequence[int], sent: Counter[str]) -> Any:
    """Return a client of the primary that the Sentinels on these ports name. ``sent`` counts its commands."""
    sentinel = redis.Sentinel([("127.0.0.1", port) for port in ports], **_TIMEOUTS)
    return sentinel.master_for(MASTER_NAME, connection_class=_CountingConnection, sent=sent)


class Client(threading.Thread):
    """Sends one operation of each kind per round, until `is_stopped`. It repeats no operation that fails."""

    def __init__(self, number: int, ports: Sequence[int], seed: int) -> None:
        super().__init__(daemon=True)
        self.history: list[Operation] = []
        self.is_stopped = False
        self._number = number
        self._random = random.Random(f"{seed} {number}")
        self._sent: Counter[str] = Counter()
        first = number % len(ports)
        self._client = connect([*ports[first:], *ports[:first]], self._sent)

    def run(self) -> None:
        """Run the rounds."""
        connected = time.monotonic()
        for round_number in count(1):
            if self.is_stopped:
                break
            self._round(round_number)
            if self._number % 2 and time.monotonic() > connected + _CONNECTION_SECONDS:
                self._client.connection_pool.disconnect()
                connected = time.monotonic()
            time.sleep(_REST_SECONDS)
        self._client.close()

    def _round(self, number: int) -> None:
        own, job = self._number, number * CLIENTS_COUNT + self._number
        self._call(Kind.CREATE, "SET", f"key:{own}:{number}", 1)
        if number > _LAG_ROUNDS_COUNT and number % 2:
            self._call(Kind.DELETE, "DEL", f"key:{own}:{number - _LAG_ROUNDS_COUNT}")
        self._call(Kind.WRITE, "SET", f"register:{own}", number, value=number)
        self._call(Kind.READ, "GET", f"register:{self._random.randrange(CLIENTS_COUNT)}", result=_number_in)
        age = self._random.randrange(_RECENT_LOCKS_COUNT) if number % 2 else 0
        self._call(Kind.LOCK, "SET", f"lock:{int(time.monotonic() / _LOCK_EVERY_SECONDS) - age}", own, "NX", result=_number_in)
        self._call(Kind.PUSH, "RPUSH", _QUEUE, job, value=job)
        if number > _LAG_ROUNDS_COUNT:
            self._call(Kind.POP, "LPOP", _QUEUE, result=_number_in)

    def _call(
        self, kind: Kind, command: str, key: str, *arguments: object, value: int = 0, result: Callable[[Any], int] | None = None
    ) -> None:
        """Send a command and record it. The operation's value is ``value``, or what ``result`` makes of the reply."""
        self._sent.clear()
        began, is_acknowledged = time.monotonic(), True
        try:
            reply = self._client.execute_command(command, key, *arguments)
        except redis.RedisError as error:
            is_acknowledged = False
            if is_refusal(error) and self._sent[command]:
                self._sent[command] -= 1
        else:
            value = value if result is None else result(reply)
        self.history.append(
            Operation(self._number, kind, key, value, began, time.monotonic(), is_acknowledged, self._sent[command])
        )
        if not is_acknowledged:
            time.sleep(_REST_SECONDS)


def is_refusal(error: redis.RedisError) -> bool:
    """Return True for the error replies that tell a Redis client that its command has not run."""
    if isinstance(error, ClusterDownError | BusyLoadingError) or str(error).startswith("NOREPLICAS"):
        return True
    # A connection through Sentinel turns READONLY into a ConnectionError.
    return isinstance(error.__context__, ReadOnlyError)


def _number_in(reply: bytes | bool | None) -> int:
    return int(reply or 0)


def final_reads(client: Any, history: Sequence[Operation]) -> list[Operation]:
    """Look for each key that a history has created, and list the jobs that are still queued."""
    now, found = time.monotonic(), []
    for keys in batched((each.key for each in history if each.kind is Kind.CREATE), _FINAL_READS_COUNT, strict=False):
        pipeline = client.pipeline(transaction=False)
        for key in keys:
            pipeline.exists(key)
        found += [(Kind.FIND, key, exists) for key, exists in zip(keys, pipeline.execute(), strict=True)]
    found += [(Kind.POP, _QUEUE, int(job)) for job in client.lrange(_QUEUE, 0, -1)]
    return [Operation(CLIENTS_COUNT, kind, key, value, now, now) for kind, key, value in found]
