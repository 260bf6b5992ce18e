"""Clients of a simulated cluster. Each sends one command at a time to a random node."""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

import hiredis

from hypercache.testing.cluster.keys import Flush, Write, WrittenKey

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.testing.cluster.scenarios import ClusterScenario
    from hypercache.testing.cluster.world import World

    ReplyHandler = Callable[[Any], None]

_TIMEOUT_SECONDS: Final = 8.0
_SCAN_COUNT: Final = b"1000"
_REFUSED_SECONDS: Final = 0.1


class Client:
    """One client, with the keys of which it is the only writer."""

    def __init__(self, number: int, keys: list[WrittenKey]) -> None:
        self.number = number
        self.keys = keys


class ClusterLoad:
    """Workload: clients that read and write, and one that runs DBSIZE and SCAN."""

    def __init__(
        self, world: World, scenario: ClusterScenario, on_violation: Callable[[str], None], replicated: Callable[[bytes], int]
    ) -> None:
        self.answered = 0
        self._world = world
        self._scenario = scenario
        self._violation = on_violation  # called with a description of each violation
        self._replicated = replicated  # returns the number of a key's latest write that must survive a failover
        self._active = True
        self._flushes: list[Flush] = []
        clock_margin = 2 * scenario.skew + 0.5
        self.clients = [
            Client(number, [WrittenKey(b"%d:%d" % (number, each), self._flushes, clock_margin) for each in range(scenario.keys)])
            for number in range(scenario.clients)
        ]

    @property
    def keys(self) -> list[WrittenKey]:
        """The keys of all clients."""
        return [key for client in self.clients for key in client.keys]

    def start(self) -> None:
        """Start the clients. Each first writes all its keys."""
        for client in self.clients:
            self._later(partial(self._fill, client, 0))
        if self._scenario.counts:
            self._later(self._count, 10.0)

    def stop(self) -> None:
        """Stop sending commands."""
        self._active = False

    def read_all(self, done: Callable[[], None]) -> None:
        """Read, count and scan all keys one last time."""
        self._read(self.keys, lambda: self._size(lambda: self._scan(done)))

    # Sending commands

    def ask(self, command: Sequence[bytes], on_reply: ReplyHandler, lost: Callable[[str], None]) -> None:
        """Send a command to a random node. ``on_reply`` gets the reply; ``lost`` gets the reason for an error or a timeout."""
        world = self._world
        hosts = [host for host in world.hosts.values() if host.is_running and host.identity.cluster_id and not host.left]
        if not hosts:
            world.clock.schedule(_REFUSED_SECONDS, lost, "no node runs")
            return
        host = world.random.choice(hosts)
        node = host.node
        assert node is not None
        began = world.clock.seconds()
        finished: list[bool] = []

        def end(reply: Any, reason: str = "") -> None:
            if finished:
                return
            finished.append(True)
            connection.close()
            if isinstance(reply, hiredis.ReplyError):
                reason = str(reply)
            if not reason:
                self.answered += 1
                on_reply(reply)
                return
            world.trace(f"{b' '.join(command)!r} at {host.number}: {reason}")
            if self._scenario.must_succeed and not node.is_stopping and host.number not in world.leaving:
                self._violation(
                    f"{b' '.join(command)!r} at node {host.number} after {world.clock.seconds() - began:.3f} s: {reason}"
                )
            lost(reason)

        connection = node.client(end)
        host.call_soon(connection.ask, *command)
        world.clock.schedule(_TIMEOUT_SECONDS, end, None, "no reply")

    def _later(self, call: Callable[[], None], times: float = 1.0) -> None:
        self._world.clock.schedule(self._world.random.expovariate(1 / self._scenario.think) * times, self._continue, call)

    def _continue(self, call: Callable[[], None]) -> None:
        if self._active:
            call()

    # One client

    def _fill(self, client: Client, index: int) -> None:
        if index == len(client.keys):
            self._step(client)
            return
        self._write(client.keys[index], (), lambda: self._fill(client, index + 1))

    def _step(self, client: Client) -> None:
        random, scenario = self._world.random, self._scenario
        proceed = partial(self._later, partial(self._step, client))
        roll = random.random()
        if roll < scenario.reads:
            self._read([random.choice(self.keys)], proceed)
        elif roll < scenario.reads * 1.2:
            self._read(random.sample(self.keys, min(4, len(self.keys))), proceed)
        elif random.random() < scenario.flushes:
            self._flush(proceed)
        else:
            key = random.choice(client.keys)
            kind = random.random()
            if kind < scenario.deletes:
                self._delete(key, proceed)
            elif kind < scenario.deletes + scenario.ttl:
                self._write(key, (b"PX", b"%d" % random.choice((300, 2000, 8000))), proceed)
            elif kind < scenario.deletes + scenario.ttl * 1.5 and key.begun:
                self._expire(key, random.choice((500, 5000)), proceed)
            elif kind > 0.9:
                self._write_many(random.sample(client.keys, min(3, len(client.keys))), proceed)
            else:
                self._write(key, (), proceed)

    def _write(self, key: WrittenKey, options: tuple[bytes, ...], done: Callable[[], None]) -> None:
        now = self._now()
        ends = now + int(options[1]) / 1000 if options else float("inf")
        write = Write(now, expires_from=ends)
        number = key.begin(write)

        def on_reply(_: Any) -> None:
            if options:
                write.expires_until = self._now() + int(options[1]) / 1000
            key.end(number, self._now())
            done()

        self.ask((b"SET", key.name, b"%d" % number, *options), on_reply, lambda _: done())

    def _write_many(self, keys: list[WrittenKey], done: Callable[[], None]) -> None:
        numbers = [key.begin(Write(self._now())) for key in keys]

        def on_reply(_: Any) -> None:
            for key, number in zip(keys, numbers, strict=True):
                key.end(number, self._now())
            done()

        pairs = [part for key, number in zip(keys, numbers, strict=True) for part in (key.name, b"%d" % number)]
        self.ask((b"MSET", *pairs), on_reply, lambda _: done())

    def _delete(self, key: WrittenKey, done: Callable[[], None]) -> None:
        lowest, began = self._lowest(key), self._now()
        number = key.begin(Write(began, deletes=True))

        def on_reply(count: int) -> None:
            if count:
                key.end(number, self._now())
            else:
                # Nothing was deleted. With clock skew, a record that has expired on one node may still exist on another.
                self._check_read(key, None, lowest, began)
            done()

        self.ask((b"DEL", key.name), on_reply, lambda _: done())

    def _expire(self, key: WrittenKey, ttl_ms: int, done: Callable[[], None]) -> None:
        key.expire(self._lowest(key), self._now() + ttl_ms / 1000)

        def on_reply(reply: Any) -> None:
            # A failover may lose this like any write, leaving the value without the TTL.
            if reply and self._scenario.strict:
                key.latest.expires_until = self._now() + ttl_ms / 1000
            done()

        self.ask((b"PEXPIRE", key.name, b"%d" % ttl_ms), on_reply, lambda _: done())

    def _read(self, keys: list[WrittenKey], done: Callable[[], None]) -> None:
        began = self._now()
        lowest = [self._lowest(key) for key in keys]

        def on_reply(reply: Any) -> None:
            for key, value, at_least in zip(keys, reply, lowest, strict=True):
                self._check_read(key, value, at_least, began)
            done()

        if len(keys) == 1:
            self.ask((b"GET", keys[0].name), lambda reply: on_reply([reply]), lambda _: done())
        else:
            self.ask((b"MGET", *(key.name for key in keys)), on_reply, lambda _: done())

    def _lowest(self, key: WrittenKey) -> int:
        """Return the oldest write that may be read."""
        return key.acknowledged if self._scenario.strict else self._replicated(key.name)

    def _check_read(self, key: WrittenKey, value: bytes | None, lowest: int, began: float) -> None:
        if self._scenario.checks_reads:
            # All nodes that had a write may have died since the read began.
            lowest = min(lowest, self._lowest(key))
            violation = key.violation(None if value is None else int(value), lowest, began, self._now())
            if violation:
                self._violation(violation)

    def _flush(self, done: Callable[[], None]) -> None:
        flush = Flush(self._now())
        self._flushes.append(flush)

        def on_reply(_: Any) -> None:
            witnesses = [(host, host.wipes) for host in self._world.hosts.values() if host.alive]
            flush.ended, flush.is_lost = self._now(), lambda: all(host.wipes > before for host, before in witnesses)
            done()

        self.ask((b"FLUSHALL",), on_reply, lambda _: done())

    # All keys

    def _count(self) -> None:
        proceed = partial(self._later, self._count, 10.0)
        if self._world.random.random() < 0.5:
            self._size(proceed)
        else:
            self._scan(proceed)

    def _size(self, done: Callable[[], None]) -> None:
        lowest = {key: key.acknowledged for key in self.keys}

        def on_reply(count: int) -> None:
            lower = sum(key.is_there(at_least, self._now()) for key, at_least in lowest.items())
            upper = sum(key.may_be_there(at_least) for key, at_least in lowest.items())
            if self._scenario.strict and not lower <= count <= upper:
                self._violation(f"DBSIZE says {count}; there are {lower} to {upper} keys")
            done()

        self.ask((b"DBSIZE",), on_reply, lambda _: done())

    def _scan(self, done: Callable[[], None]) -> None:
        lowest = {key: key.acknowledged for key in self.keys}
        found: list[bytes] = []

        def on_reply(reply: Any) -> None:
            cursor, keys = reply
            found.extend(keys)
            if int(cursor):
                self.ask((b"SCAN", cursor, b"COUNT", _SCAN_COUNT), on_reply, lambda _: done())
                return
            if self._scenario.strict:
                twice = {key for key in found if found.count(key) > 1}
                missing = [
                    key.name for key, at_least in lowest.items() if key.name not in found and key.is_there(at_least, self._now())
                ]
                if twice or missing:
                    self._violation(f"SCAN returned {sorted(twice)} twice, and left out {missing}")
            done()

        self.ask((b"SCAN", b"0", b"COUNT", _SCAN_COUNT), on_reply, lambda _: done())

    def _now(self) -> float:
        return self._world.clock.seconds()
