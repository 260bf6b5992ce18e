"""Load of transactions that each write every data type, optionally with a large payload or a slow command.

Each writer has keys of its own. A transaction adds its number to one key of each type, rewrites the payload with it, and creates
a marker key that no later one touches. So all keys must list the same numbers, and a revived write shows as a marker.
"""

import asyncio
from collections import Counter
from typing import TYPE_CHECKING, Any, Final

import msgspec

from tests.chaos.clients import CERTAINLY_NOT, MANY_SECONDS, MAYBE, REFUSED_SECONDS, Connection, LostError

if TYPE_CHECKING:
    import random
    from collections.abc import Sequence

    Command = tuple[Any, ...]

NUMBER_BYTES: Final = 8
WAIT_MS: Final = 5000
PASSING_ERRORS: Final = (*CERTAINLY_NOT, *MAYBE, "EXECABORT")
SPIN: Final = """
local function now() local time = redis.call('TIME') return time[1] + time[2] / 1e6 end
local stop = now() + ARGV[1]
while now() < stop do end
"""


class Shape(msgspec.Struct, frozen=True):
    """The transactions of one writer."""

    name: str
    level: str = "async"  # of its store
    parts: int = 1  # keys of the payload
    part_bytes: int = NUMBER_BYTES
    slow_seconds: float = 0.0  # the duration of a command in their middle
    pause: float = 0.2  # seconds between two


class Writer:
    """Writes and audits the keys of one `Shape` through random nodes."""

    def __init__(self, shape: Shape, ports: Sequence[int], rng: random.Random) -> None:
        self.shape = shape
        self.acknowledged: set[int] = set()
        self.confirmed: set[int] = set()  # those that must survive two faults
        self.discarded: set[int] = set()  # acknowledged ones that an audit has not found
        self.errors: Counter[str] = Counter()
        self._ports = ports
        self._rng = rng
        self._store = "" if shape.level == "async" else shape.level
        self._issued = 0
        self._parts = [self._key(f"part:{index}") for index in range(shape.parts)]

    async def run(self, stop: asyncio.Event) -> None:
        """Write and audit in turn until ``stop`` is set. Raises AssertionError on a violation."""
        while not stop.is_set():
            connection = Connection(self._rng.choice(self._ports), self._store)
            pause = REFUSED_SECONDS
            try:
                await connection.open()
                await self.audit(connection)
                await self._write(connection)
                pause = self.shape.pause
            except (LostError, OSError) as error:
                self.errors[str(error).partition(" ")[0]] += 1
            finally:
                connection.close()
            await asyncio.sleep(pause)

    async def audit(self, connection: Connection) -> list[int]:
        """Check all keys in one transaction, and return the numbers of the transactions that they hold."""
        key, numbers = self._key, range(1, self._issued + 1)
        replies = await self._transact(
            connection,
            [
                ("LRANGE", key("list"), 0, -1),
                ("GET", key("string")),
                ("HKEYS", key("hash")),
                ("SMEMBERS", key("set")),
                ("ZRANGE", key("sorted"), 0, -1),
                ("ZRANGE", key("geo"), 0, -1),
                ("XRANGE", key("stream"), "-", "+"),
                ("MGET", *(key(f"marker:{number}") for number in (0, *numbers))),
                ("GET", key("counter")),
                ("BITCOUNT", key("bitmap")),
                ("BF.MEXISTS", key("bloom"), 0, *numbers),
                ("PFCOUNT", key("hyperloglog")),
                *(("GETRANGE", part, -NUMBER_BYTES, -1) for part in self._parts),
            ],
        )
        listed, string, fields, members, ranked, places, entries, markers, counter, bits, filtered, estimate, *ends = replies
        held, name = [int(each) for each in listed], self.shape.name
        found = {
            "string": (string or b"").split(),
            "hash": fields,
            "set": members,
            "sorted set": ranked,
            "geospatial index": places,
            "stream": [entry[1][1] for entry in entries],
            "markers": [each for each in markers if each is not None],
        }
        for kind, some in found.items():
            assert sorted(map(int, some)) == sorted(held), f"{name}: {kind} and list differ in {set(map(int, some)) ^ set(held)}"
        assert int(counter or 0) == bits == len(held), f"{name}: counter {counter} and {bits} bits after {len(held)} transactions"
        assert all(filtered[number] for number in held), f"{name}: the Bloom filter lacks a number"
        assert abs(estimate - len(held)) <= 2 + len(held) // 20, f"{name}: the HyperLogLog counts {estimate} of {len(held)}"
        assert set(ends) == {_padded(held[-1]) if held else b""}, f"{name}: after {held[-1:]} the payload is {Counter(ends)}"
        assert not (lost := self.confirmed - set(held)), f"{name}: confirmed transactions are lost: {lost}"
        assert not (back := self.discarded & set(held)), f"{name}: discarded transactions are back: {back}"
        self.discarded |= self.acknowledged - set(held)
        return held

    async def audit_copy(self, port: int) -> list[int]:
        """Like `audit`, at one node, and check every byte of its copy of the payload."""
        connection = Connection(port, self._store)
        await connection.open(MANY_SECONDS)
        try:
            await connection.ask("READONLY")
            held = await self.audit(connection)
            values = await connection.ask_many([("GET", part) for part in self._parts])
        finally:
            connection.close()
        is_intact = set(values) == {self._payload(held[-1])}
        assert is_intact, f"{self.shape.name}: the payload at port {port} is not that of transaction {held[-1]}"
        return held

    async def _write(self, connection: Connection) -> None:
        number = self._issued = self._issued + 1
        key, payload, seconds = self._key, self._payload(number), self.shape.slow_seconds
        slow = self._rng.choice((("DEBUG", "SLEEP", seconds), ("EVAL", SPIN, 1, key("list"), seconds)))
        await self._transact(
            connection,
            [
                ("RPUSH", key("list"), number),
                ("APPEND", key("string"), f"{number} "),
                ("HSET", key("hash"), number, "value"),
                ("SADD", key("set"), number),
                *([slow] if seconds else []),
                *(("SET", part, payload) for part in self._parts),
                ("ZADD", key("sorted"), number, number),
                ("GEOADD", key("geo"), number % 180, 0, number),
                ("XADD", key("stream"), "*", "number", number),
                ("INCR", key("counter")),
                ("SETBIT", key("bitmap"), number, 1),
                ("BF.ADD", key("bloom"), number),
                ("PFADD", key("hyperloglog"), number),
                ("SET", key(f"marker:{number}"), number, "EX", 86400),
            ],
        )
        self.acknowledged.add(number)
        if self._store or await connection.ask("WAIT", 2, WAIT_MS, seconds=MANY_SECONDS) == 2:
            self.confirmed.add(number)

    async def _transact(self, connection: Connection, commands: Sequence[Command]) -> list[Any]:
        """Run a transaction and return its replies. Raises LostError or OSError if it may not have run."""
        # If MULTI is refused, the commands must not follow.
        replies = [await connection.ask("MULTI", seconds=MANY_SECONDS)]
        if replies == [b"OK"]:
            replies = await connection.ask_many([*commands, ("EXEC",)])
        errors = [str(each) for each in replies if isinstance(each, Exception)]
        assert all(each.startswith(PASSING_ERRORS) for each in errors), f"{self.shape.name}: {set(errors)}"
        if not isinstance(results := replies[-1], list):
            raise LostError(errors[0])
        assert not (failed := {str(each) for each in results if isinstance(each, Exception)}), f"{self.shape.name}: {failed}"
        return results

    def _key(self, kind: str) -> str:
        return f"{{{self.shape.name}}}:{kind}"

    def _payload(self, number: int) -> bytes:
        return _padded(number) * (self.shape.part_bytes // NUMBER_BYTES)


def _padded(number: int) -> bytes:
    return b"%0*d" % (NUMBER_BYTES, number)
