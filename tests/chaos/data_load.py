"""Load clients that write their own keys through all nodes, and check the values read.

Each key has one writer, which numbers its sequential writes. The valid results of a read therefore follow from two numbers: the
last write acknowledged before the read began, and the last write begun before it ended.
"""

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import HyperCacheError
from tests.chaos.clients import CERTAINLY_NOT, ITEM_BYTES, MAYBE, REFUSED_SECONDS, Connection, LostError
from tests.chaos.cluster import eventually

if TYPE_CHECKING:
    import random
    from collections.abc import Sequence

REGISTERS_COUNT: Final = 24
"""The number of register keys per client."""

SHARED_COUNT: Final = 4
"""The number of keys in one MSET, each in a different slot."""

PADDING_BYTES: Final = 40


Step = Any


class RefusedError(HyperCacheError):
    """A node answered with an error."""


class Key:
    """One key and its write history.

    Attributes:
        name: the key.
        begun: the number of the last write that began.
        acknowledged: the number of the last acknowledged write.
        floor: the oldest write that may still be visible: all replicas had it or a later one.
        deletions: the numbers of the writes that were deletes.
        unsure: the numbers of unacknowledged writes, which may take effect at any later time.
    """

    __slots__ = ("acknowledged", "begun", "deletions", "floor", "name", "unsure")

    def __init__(self, name: bytes) -> None:
        self.name = name
        self.begun = self.acknowledged = self.floor = 0
        self.deletions: set[int] = set()
        self.unsure: set[int] = set()

    def begin(self) -> int:
        """Begin a write and return its number."""
        self.begun += 1
        self.unsure.add(self.begun)
        return self.begun

    def done(self, number: int) -> None:
        """Record that a write was acknowledged."""
        self.acknowledged = number
        self.unsure.discard(number)

    def wrong(self, number: int | None, lowest: int) -> str:
        """Return why a read value is invalid, or an empty string if it is valid.

        Args:
            number: the write that produced the value, or None if the key was missing.
            lowest: the oldest write that may still be visible.
        """
        if number is None:
            gone = not lowest or any(lowest <= each <= self.begun or each in self.unsure for each in self.deletions)
            return "" if gone else f"{self.name!r} is gone; it was written {lowest} to {self.begun}, deleted {self._latest()}"
        if not lowest <= number <= self.begun and number not in self.unsure:
            return f"{self.name!r} stands at {number}; it was written {lowest} to {self.begun}"
        return f"{self.name!r} stands at {number}, which was a deletion" if number in self.deletions else ""

    def lowest_deletion(self) -> int:
        """Return the first delete at or after the floor, or the floor if there is none."""
        return min((each for each in self.deletions if each >= self.floor), default=self.floor)

    def _latest(self) -> list[int]:
        return sorted(self.deletions)[-3:]


def value_of(number: int, size: int = PADDING_BYTES) -> bytes:
    """Return the value of a write: its number and `size` bytes of padding."""
    return b"%d:%d:" % (number, size) + b"x" * size


def number_of(value: bytes | None) -> int | None:
    """Return the number of the write that produced a value."""
    if value is None:
        return None
    number, size, padding = value.split(b":")
    assert len(padding) == int(size), f"a value of write {number!r} has {len(padding)} bytes instead of {size!r}"
    return int(number)


def items_of(value: bytes | None) -> list[int]:
    """Return the items of a key that is appended to."""
    items = value or b""
    return [int(items[at : at + ITEM_BYTES]) for at in range(0, len(items), ITEM_BYTES)]


class Client:
    """The keys that one client writes.

    Attributes:
        registers: keys that are set and deleted.
        shared: keys that are written together.
        counter: a key that is incremented.
        journal: a key that is appended to.
    """

    def __init__(self, number: int) -> None:
        self.number = number
        self.registers = [Key(b"r%d:%d" % (number, each)) for each in range(REGISTERS_COUNT)]
        self.shared = [Key(b"m%d:%d" % (number, each)) for each in range(SHARED_COUNT)]
        self.counter = Key(b"n%d" % number)
        self.journal = Key(b"a%d" % number)

    @property
    def keys(self) -> list[Key]:
        return [*self.registers, *self.shared, self.counter, self.journal]

    @property
    def numbered(self) -> list[Key]:
        """The keys whose values contain a write number."""
        return [*self.registers, *self.shared]


class DataLoad:
    """Load clients that each use one node, and move to the next on failure.

    Args:
        ports: the nodes' client ports.
        rng: chooses the requests.
        clients: the number of clients.
        strict: forbid lost writes and stale reads at all times. For runs in which no node dies.
        durable: require all acknowledged writes to exist at the end, even after failures, because they were on disk.
        store: the store to select, or empty for the default.
        think_seconds: the mean pause between operations.

    Attributes:
        leaving: the ports of nodes that are being removed, which may refuse requests.
        patient: allow "try again" errors although no node dies.
        wrong: invalid reads.
        refusals: unexpected error replies.
        answered: the number of successful operations.
        doubtful: the number of operations with an unknown outcome.
        refused: the number of error replies.
        slowest: the longest operation, in seconds.
    """

    steps: Sequence[Step] = ()

    def __init__(
        self,
        ports: Sequence[int],
        rng: random.Random,
        *,
        clients: int = 8,
        strict: bool,
        durable: bool = False,
        store: str = "",
        think_seconds: float = 0.01,
    ) -> None:
        self.ports = list(ports)
        self.strict = strict
        self.durable = durable
        self.clients = [Client(number) for number in range(clients)]
        self.leaving: set[int] = set()
        self.patient = False
        self.wrong: list[str] = []
        self.refusals: list[str] = []
        self.answered = self.doubtful = self.refused = 0
        self.slowest = 0.0
        self._rng = rng
        self._store = store
        self._think_seconds = think_seconds
        self._latest_ok_start = 0.0
        self._stopping = False
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def keys(self) -> list[Key]:
        """The keys of all clients."""
        return [key for client in self.clients for key in client.keys]

    def start(self) -> None:
        """Start or resume the load."""
        self._stopping = False
        self._tasks = [asyncio.ensure_future(self._run(client)) for client in self.clients]

    async def stop(self) -> None:
        """Stop sending, and wait for the pending replies."""
        self._stopping = True
        await asyncio.gather(*self._tasks)

    async def progress(self, seconds: float = 15.0) -> None:
        """Wait until a write that started after this call succeeds."""
        began = time.monotonic()
        await eventually(lambda: self._latest_ok_start > began, seconds, "a write")

    def quiet(self, values: dict[bytes, bytes | None]) -> None:
        """Record the values that all replicas have converged on. Older values are invalid from now on."""
        for client in self.clients:
            for key in client.numbered:
                number = number_of(values[key.name])
                # Any of several deletes may be the current one.
                key.floor = key.acknowledged = key.lowest_deletion() if number is None else number
            client.counter.floor = client.counter.acknowledged = int(values[client.counter.name] or 0)
            journal = client.journal
            journal.floor = journal.acknowledged
            journal.deletions |= set(range(1, journal.begun + 1)).difference(items_of(values[journal.name]))

    def judge(self, values: dict[bytes, bytes | None]) -> list[str]:
        """Return the violations among the final values."""
        wrong = []
        for client in self.clients:
            for key in client.numbered:
                lowest = key.acknowledged if self.strict or self.durable else key.floor
                wrong.append(key.wrong(number_of(values[key.name]), lowest))
            wrong.append(self._judge_counter(client.counter, values[client.counter.name]))
            wrong.append(self._judge_journal(client.journal, values[client.journal.name]))
        return [each for each in wrong if each]

    def _judge_counter(self, key: Key, value: bytes | None) -> str:
        count = int(value or 0)
        lowest = key.acknowledged if self.strict else key.floor
        # Each acknowledged increment that was lost lowers the count by one.
        return "" if lowest <= count <= key.begun else f"{key.name!r} counts {count}; it was counted {lowest} to {key.begun} times"

    def _judge_journal(self, key: Key, value: bytes | None) -> str:
        found = items_of(value)
        lowest = key.acknowledged if self.strict else key.floor
        if len(found) != len(set(found)):
            return f"{key.name!r} has an item twice"
        lost = set(range(1, lowest + 1)).difference(found) - key.deletions
        return f"{key.name!r} has lost {sorted(lost)[:5]} of {lowest}" if lost else ""

    def connection(self, client: Client, at: int) -> Connection:
        """Return a client's next connection, not yet open.

        Args:
            client: the client.
            at: the port index, which grows with each failure.
        """
        return Connection(self.ports[at % len(self.ports)], self._store)

    def size(self) -> int:
        """Return the padding size of the next value."""
        return PADDING_BYTES

    def done(self, key: Key, number: int, port: int) -> None:
        """Record that a write was acknowledged at a port."""
        key.done(number)

    def known(self, key: Key, port: int) -> int:
        """Return the oldest write that a read starting now at `port` may return, if no node dies."""
        return key.acknowledged

    # One client

    async def _run(self, client: Client) -> None:
        at = client.number
        connection = self.connection(client, at)
        while not self._stopping:
            try:
                if not connection.is_open:
                    await connection.open()
                await self._step(client, connection)
            except (LostError, RefusedError) as fault:
                if isinstance(fault, RefusedError):
                    self.refused += 1
                connection.close()
                at += 1
                connection = self.connection(client, at)
                await asyncio.sleep(REFUSED_SECONDS)
            await asyncio.sleep(2 * self._think_seconds * self._rng.random())
        connection.close()

    async def _step(self, client: Client, connection: Connection) -> None:
        step = self._rng.choice(self.steps)
        await step(self, client, connection)

    async def _ask(self, connection: Connection, *command: Any) -> Any:
        began = time.monotonic()
        try:
            reply = await connection.ask(*command)
        except LostError:
            self.doubtful += 1
            raise
        finally:
            self.slowest = max(self.slowest, time.monotonic() - began)
        if isinstance(reply, Exception):
            text = str(reply)
            strict = self.strict and not self.patient and connection.port not in self.leaving
            if strict or not text.startswith((*CERTAINLY_NOT, *MAYBE)):
                self.refusals.append(f"{command[:2]}: {text}")
            raise RefusedError(text)
        self.answered += 1
        if command[0] != "GET":
            self._latest_ok_start = max(self._latest_ok_start, began)
        return reply

    def _see(self, key: Key, number: int | None, lowest: int) -> None:
        if fault := key.wrong(number, lowest if self.strict else key.floor):
            self.wrong.append(fault)

    async def _set(self, client: Client, connection: Connection) -> None:
        key = self._rng.choice(client.registers)
        number = key.begin()
        await self._ask(connection, "SET", key.name, value_of(number, self.size()))
        self.done(key, number, connection.port)

    async def _delete(self, client: Client, connection: Connection) -> None:
        key = self._rng.choice(client.registers)
        number = key.begin()
        key.deletions.add(number)
        await self._ask(connection, "DEL", key.name)
        self.done(key, number, connection.port)

    async def _get(self, client: Client, connection: Connection) -> None:
        key = self._rng.choice(self._rng.choice(self.clients).registers)
        lowest = self.known(key, connection.port)
        self._see(key, number_of(await self._ask(connection, "GET", key.name)), lowest)

    async def _swap(self, client: Client, connection: Connection) -> None:
        key = self._rng.choice(client.registers)
        lowest, number = key.acknowledged, key.begin()
        old = await self._ask(connection, "GETSET", key.name, value_of(number, self.size()))
        self.done(key, number, connection.port)
        self._see(key, number_of(old), lowest)
        if number_of(old) == number:
            self.wrong.append(f"{key.name!r} was written {number} twice")

    async def _write_many(self, client: Client, connection: Connection) -> None:
        command: list[bytes] = []
        numbers = []
        for key in client.shared:
            numbers.append(key.begin())
            command += [key.name, value_of(key.begun, self.size())]
        await self._ask(connection, "MSET", *command)
        for key, number in zip(client.shared, numbers, strict=True):
            self.done(key, number, connection.port)

    async def _read_many(self, client: Client, connection: Connection) -> None:
        keys = self._rng.sample([key for each in self.clients for key in each.shared], 3)
        lowest = [self.known(key, connection.port) for key in keys]
        values = await self._ask(connection, "MGET", *(key.name for key in keys))
        for key, value, at_least in zip(keys, values, lowest, strict=True):
            self._see(key, number_of(value), at_least)

    async def _count(self, client: Client, connection: Connection) -> None:
        key = client.counter
        lowest, key.begun = key.acknowledged + 1, key.begun + 1
        count = await self._ask(connection, "INCR", key.name)
        if self.strict and not lowest <= count <= key.begun:
            self.wrong.append(f"{key.name!r} counts {count}; it was counted {lowest} to {key.begun} times")
        # If increments can be lost, later ones continue from the current value.
        key.acknowledged = max(lowest, count) if self.strict else count

    async def _append(self, client: Client, connection: Connection) -> None:
        key = client.journal
        key.begun += 1
        number = key.begun
        # An append with an unknown outcome may be missing.
        key.deletions.add(number)
        await self._ask(connection, "APPEND", key.name, b"%0*d" % (ITEM_BYTES, number))
        key.deletions.discard(number)
        key.acknowledged = number


DataLoad.steps = (
    *(DataLoad._set,) * 4,
    *(DataLoad._get,) * 6,
    DataLoad._delete,
    DataLoad._swap,
    DataLoad._write_many,
    *(DataLoad._read_many,) * 2,
    *(DataLoad._count,) * 2,
    DataLoad._append,
)
