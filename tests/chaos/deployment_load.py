"""Load for a full deployment: through nodes, through proxies with near caches, and with redis-py's RedisCluster.

In addition to `DataLoad`, it writes values of many sizes and expiring keys, and reads unchanging keys with GET and SCAN.
"""

import asyncio
import time
from collections import deque
from typing import TYPE_CHECKING, Any, Final

import hiredis
import redis
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.retry import Retry

from tests.chaos.clients import CONNECT_SECONDS, Connection, LostError
from tests.chaos.data_load import Client, DataLoad, Key, number_of, value_of

if TYPE_CHECKING:
    import random
    from collections.abc import Sequence

STABLE_COUNT: Final = 300
FLEETING_COUNT: Final = 6
SIZES_BYTES: Final = (0, 10, 40, 40, 40, 1_000, 5_000, 70_000)
RARE_BYTES: Final = 1_500_000
RARE_SHARE: Final = 0.002
NEAR_SECONDS: Final = 1.0
"""The maximum age of entries in the proxies' near caches."""

CLOCK_SECONDS: Final = 0.1
"""Tolerance for deadlines, which are whole milliseconds on a different clock than the test's."""

LIVES_MS: Final = (300, 1000, 4000)
MESSAGES_COUNT: Final = 200
ROUTING_SECONDS: Final = 5.0
_LOST: Final = (redis.RedisError, redis.exceptions.RedisClusterException)


class Fleeting:
    """A key that expires.

    Attributes:
        key: the key.
        lives: the earliest and latest expiry time of each acknowledged write.
    """

    def __init__(self, name: bytes) -> None:
        self.key = Key(name)
        self.lives: dict[int, tuple[float, float]] = {}

    def wrong(self, number: int | None, lowest: int, began: float, ended: float) -> str:
        """Return why a value read between `began` and `ended` is invalid, or an empty string if it is valid."""
        if number is None:
            may_be_gone = not lowest or any(
                each not in self.lives or self.lives[each][0] - CLOCK_SECONDS <= ended for each in range(lowest, self.key.begun + 1)
            )
            return "" if may_be_gone else f"{self.key.name!r} is gone; of write {lowest} it should be there yet"
        if number in self.lives and began > self.lives[number][1] + CLOCK_SECONDS:
            return f"{self.key.name!r} stands at {number}, which expired {began - self.lives[number][1]:.3f} s ago"
        return self.key.wrong(number, lowest)


class Roaming(Connection):
    """Adapts redis-py's RedisCluster to `Connection`."""

    def __init__(self, ports: Sequence[int]) -> None:
        super().__init__(0)
        self._ports = ports
        self._client: Any = None

    async def open(self, seconds: float = CONNECT_SECONDS) -> None:
        def connect() -> Any:
            nodes = [ClusterNode("127.0.0.1", port) for port in self._ports]
            once = Retry(NoBackoff(), 0)
            return RedisCluster(startup_nodes=nodes, retry=once, socket_timeout=ROUTING_SECONDS, socket_connect_timeout=seconds)

        try:
            self._client = await asyncio.to_thread(connect)
        except _LOST as error:
            raise LostError(str(error)) from None

    async def ask(self, *arguments: Any, seconds: float = 0.0) -> Any:
        try:
            return await asyncio.to_thread(self._client.execute_command, *arguments)
        except redis.ResponseError as error:
            # redis-py replaces the error code with an exception class, so restore the code.
            codes = {redis.exceptions.ClusterDownError: "CLUSTERDOWN ", redis.exceptions.TryAgainError: "TRYAGAIN "}
            return hiredis.ReplyError(codes.get(type(error), "") + str(error))
        except _LOST as error:
            self.close()
            raise LostError(str(error)) from None

    def close(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None

    @property
    def is_open(self) -> bool:
        return self._client is not None


class WholeLoad(DataLoad):
    """Load clients for a full deployment.

    Args:
        nodes: the nodes' client ports.
        proxies: the ports of the proxies, which cache values for `NEAR_SECONDS`.
        cluster_ports: the nodes' ports for Redis Cluster clients.
        rng: chooses the requests.

    Attributes:
        stable: keys that are written once.
        fleeting: keys that expire, by client.
    """

    def __init__(self, nodes: Sequence[int], proxies: Sequence[int], cluster_ports: Sequence[int], rng: random.Random) -> None:
        super().__init__([*nodes, *proxies], rng, clients=len(nodes) + len(proxies) + 1, strict=True, durable=True)
        self.stable = [Key(b"s%d" % number) for number in range(STABLE_COUNT)]
        self.fleeting = [[Fleeting(b"t%d:%d" % (each.number, at)) for at in range(FLEETING_COUNT)] for each in self.clients]
        self._cluster_ports = cluster_ports
        self._proxies = frozenset(proxies)
        self._recent_writes: dict[bytes, deque[tuple[float, int, int]]] = {}
        self._reading: dict[tuple[int, bytes], list[float]] = {}

    @property
    def names(self) -> list[bytes]:
        """Every key."""
        some = [*self.keys, *self.stable, *(each.key for some in self.fleeting for each in some)]
        return [key.name for key in some]

    async def fill(self) -> None:
        """Write the keys that never change."""
        connection = Connection(self.ports[0])
        await connection.open()
        for key in self.stable:
            number = key.begin()
            reply = await connection.ask("SET", key.name, value_of(number, self.size()))
            assert reply == b"OK", reply
            key.done(number)
            key.floor = number
        connection.close()

    def connection(self, client: Client, at: int) -> Connection:
        if client is self.clients[-1]:
            return Roaming(self._cluster_ports)
        return super().connection(client, at)

    def size(self) -> int:
        if self._rng.random() < RARE_SHARE:
            return RARE_BYTES
        return self._rng.choice(SIZES_BYTES)

    # Valid reads

    def done(self, key: Key, number: int, port: int) -> None:
        key.done(number)
        self._recent_writes.setdefault(key.name, deque(maxlen=MESSAGES_COUNT)).append((time.monotonic(), number, port))

    def known(self, key: Key, port: int) -> int:
        if port not in self._proxies:
            return key.acknowledged
        # A value may come from the near cache, but writes through this proxy are visible at once.
        since = min(self._reading.get((port, key.name), ()), default=time.monotonic()) - NEAR_SECONDS
        writes = self._recent_writes.get(key.name, ())
        return max((number for moment, number, via in writes if moment < since or via == port), default=key.floor)

    def quiet(self, values: dict[bytes, bytes | None]) -> None:
        super().quiet(values)
        self._recent_writes.clear()

    def judge(self, values: dict[bytes, bytes | None]) -> list[str]:
        wrong = super().judge(values)
        wrong += [key.wrong(number_of(values[key.name]), key.floor) for key in self.stable]
        return [each for each in wrong if each]

    # Operations in addition to those of `DataLoad`

    async def _ask(self, connection: Connection, *command: Any) -> Any:
        if command[0] not in ("GET", "MGET") or connection.port not in self._proxies:
            return await super()._ask(connection, *command)
        began = time.monotonic()
        reads = [self._reading.setdefault((connection.port, name), []) for name in command[1:]]
        for each in reads:
            each.append(began)
        try:
            return await super()._ask(connection, *command)
        finally:
            for each in reads:
                each.remove(began)

    async def _look(self, client: Client, connection: Connection) -> None:
        """Read a stable key."""
        key = self._rng.choice(self.stable)
        self._see(key, number_of(await self._ask(connection, "GET", key.name)), key.floor)

    async def _set_for_a_while(self, client: Client, connection: Connection) -> None:
        one = self._rng.choice(self.fleeting[client.number])
        life_ms = self._rng.choice(LIVES_MS)
        number = one.key.begin()
        began = time.monotonic()
        await self._ask(connection, "SET", one.key.name, value_of(number, self.size()), "PX", life_ms)
        one.lives[number] = (began + life_ms / 1000, time.monotonic() + life_ms / 1000)
        self.done(one.key, number, connection.port)

    async def _get_fleeting(self, client: Client, connection: Connection) -> None:
        one = self._rng.choice(self._rng.choice(self.fleeting))
        lowest = self.known(one.key, connection.port)
        began = time.monotonic()
        number = number_of(await self._ask(connection, "GET", one.key.name))
        if fault := one.wrong(number, lowest if self.strict else 0, began, time.monotonic()):
            self.wrong.append(fault)

    async def _scan(self, client: Client, connection: Connection) -> None:
        """Scan the stable keys. Each must appear exactly once."""
        if isinstance(connection, Roaming):
            return
        strict = self.strict
        cursor, found = b"0", []
        while True:
            cursor, keys = await self._ask(connection, "SCAN", cursor, "MATCH", "s*", "COUNT", 1000)
            found += keys
            if cursor == b"0":
                break
        if strict and self.strict and sorted(found) != sorted(key.name for key in self.stable):
            counts = {key.name: found.count(key.name) for key in self.stable}
            self.wrong.append(f"SCAN returned {len(found)} keys: { ({key: count for key, count in counts.items() if count != 1}) }")


WholeLoad.steps = (
    *DataLoad.steps,
    *DataLoad.steps,
    *(WholeLoad._look,) * 4,
    *(WholeLoad._set_for_a_while,) * 2,
    *(WholeLoad._get_fleeting,) * 4,
    WholeLoad._scan,
)
