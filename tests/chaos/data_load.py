"""Clients that write keys of their own over all nodes, and what may be read of these keys.

Each key has one client that writes it, one thing after the other, and numbers what it writes. So what a read may return
follows from two numbers alone: the last write acknowledged before the read began, and the last one begun before it ended.
"""

from __future__ import annotations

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
"""So many keys of each kind each client has."""

SHARED_COUNT: Final = 4
"""So many keys one MSET writes, in as many slots."""

PADDING_BYTES: Final = 40


Step = Any


class RefusedError(HyperCacheError):
    """A node answered with an error."""


class Key:
    """One key, and how often it was written.

    Attributes:
        name: the key.
        begun: the number of the last write that was begun.
        acknowledged: that of the last one that was acknowledged.
        floor: that of the oldest one that may be there yet: all replicas were in sync with it, or with a later one.
        deletions: the numbers of those writes that were deletions.
        unsure: those of writes that were not acknowledged: each may take effect at any later time.
    """

    __slots__ = ("acknowledged", "begun", "deletions", "floor", "name", "unsure")

    def __init__(self, name: bytes) -> None:
        self.name = name
        self.begun = self.acknowledged = self.floor = 0
        self.deletions: set[int] = set()
        self.unsure: set[int] = set()

    def begin(self) -> int:
        """Return the number of a write that is about to be asked for."""
        self.begun += 1
        self.unsure.add(self.begun)
        return self.begun

    def done(self, number: int) -> None:
        """Take note that a write was acknowledged."""
        self.acknowledged = number
        self.unsure.discard(number)

    def wrong(self, number: int | None, lowest: int) -> str:
        """Return what is wrong with a value that was read; nothing where it may be.

        Args:
            number: which write's it is; None where there was no value.
            lowest: the oldest write whose value may be there yet.
        """
        if number is None:
            gone = not lowest or any(lowest <= each <= self.begun or each in self.unsure for each in self.deletions)
            return "" if gone else f"{self.name!r} is gone; it was written {lowest} to {self.begun}, deleted {self._latest()}"
        if not lowest <= number <= self.begun and number not in self.unsure:
            return f"{self.name!r} stands at {number}; it was written {lowest} to {self.begun}"
        return f"{self.name!r} stands at {number}, which was a deletion" if number in self.deletions else ""

    def lowest_deletion(self) -> int:
        """Return the first write from the floor on that was a deletion; the floor where there was none."""
        return min((each for each in self.deletions if each >= self.floor), default=self.floor)

    def _latest(self) -> list[int]:
        return sorted(self.deletions)[-3:]


def value_of(number: int, size: int = PADDING_BYTES) -> bytes:
    """Return what a write writes: its number, and so many bytes more."""
    return b"%d:%d:" % (number, size) + b"x" * size


def number_of(value: bytes | None) -> int | None:
    """Return which write a value is of."""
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
    """One client: the keys that it alone writes.

    Attributes:
        registers: keys that are set and deleted.
        shared: keys that are written together.
        counter: one that counts.
        journal: one that is appended to.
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
        """Those whose values say which write they are of."""
        return [*self.registers, *self.shared]


class DataLoad:
    """Clients that load a cluster, each over one node until that fails it.

    Args:
        ports: the nodes' ports for clients.
        rng: decides what they ask.
        clients: how many.
        strict: whether nothing may be lost and nothing old be read at any time: no node dies.
        durable: whether nothing that was acknowledged may be gone in the end, whoever died: it was on a disk.
        store: the store that they select; none where it is empty.
        think_seconds: how long they wait between two operations, on the average.

    Attributes:
        leaving: the ports of nodes that are being removed, which may say that they serve no more.
        patient: whether clients may be told to try again, though no node dies.
        wrong: what was read that must not be.
        refusals: error replies that a client would not expect here.
        answered: how many operations were answered.
        doubtful: of how many nobody knows what became.
        refused: how many were answered with an error that says so.
        slowest: how long an operation took at most, in seconds.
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
        """Every client's."""
        return [key for client in self.clients for key in client.keys]

    def start(self) -> None:
        """Begin, or go on."""
        self._stopping = False
        self._tasks = [asyncio.ensure_future(self._run(client)) for client in self.clients]

    async def stop(self) -> None:
        """Ask nothing more; wait for the answers that are under way."""
        self._stopping = True
        await asyncio.gather(*self._tasks)

    async def progress(self, seconds: float = 15.0) -> None:
        """Wait until a write succeeded that was asked for from now on."""
        began = time.monotonic()
        await eventually(lambda: self._latest_ok_start > began, seconds, "a write")

    def quiet(self, values: dict[bytes, bytes | None]) -> None:
        """Take note that all replicas are in sync, and of what stands there: nothing older may be there any more."""
        for client in self.clients:
            for key in client.numbered:
                number = number_of(values[key.name])
                # Of several deletions any may be the one that stands.
                key.floor = key.acknowledged = key.lowest_deletion() if number is None else number
            client.counter.floor = client.counter.acknowledged = int(values[client.counter.name] or 0)
            journal = client.journal
            journal.floor = journal.acknowledged
            journal.deletions |= set(range(1, journal.begun + 1)).difference(items_of(values[journal.name]))

    def judge(self, values: dict[bytes, bytes | None]) -> list[str]:
        """Return what is wrong with the values that stand in the end."""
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
        # Of what was acknowledged and lost each increment is one.
        return "" if lowest <= count <= key.begun else f"{key.name!r} counts {count}; it was counted {lowest} to {key.begun} times"

    def _judge_journal(self, key: Key, value: bytes | None) -> str:
        found = items_of(value)
        lowest = key.acknowledged if self.strict else key.floor
        if len(found) != len(set(found)):
            return f"{key.name!r} has an item twice"
        lost = set(range(1, lowest + 1)).difference(found) - key.deletions
        return f"{key.name!r} has lost {sorted(lost)[:5]} of {lowest}" if lost else ""

    def connection(self, client: Client, at: int) -> Connection:
        """Return a client's next connection, not open yet.

        Args:
            client: that.
            at: counts those that failed.
        """
        return Connection(self.ports[at % len(self.ports)], self._store)

    def size(self) -> int:
        """Return how many bytes the next value has beside its number."""
        return PADDING_BYTES

    def done(self, key: Key, number: int, port: int) -> None:
        """Take note that a write was acknowledged at a port."""
        key.done(number)

    def known(self, key: Key, port: int) -> int:
        """Return the oldest write whose value a read may return that is asked for now at a port, where nobody dies."""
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
        # Where counts are lost, what stands there is what a later count may begin from.
        key.acknowledged = max(lowest, count) if self.strict else count

    async def _append(self, client: Client, connection: Connection) -> None:
        key = client.journal
        key.begun += 1
        number = key.begun
        # One whose fate is unknown may be missing.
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
