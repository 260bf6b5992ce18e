"""Slow commands, long scripts and large transactions, each with a fault aimed at it.

One client writes the next generation to all keys of an unsharded store. After each write and the recovery from its fault, all nodes
must have one generation in all keys: the new one if the write was acknowledged, and the old one if a failover has discarded it.
Only an ``async`` store may discard a write that was acknowledged.
"""

from itertools import count
from typing import TYPE_CHECKING, Any, Final

from hypercache.levels import QUORUM
from hypercache.limits import UNIT_MAX_BYTES
from hypercache.store import DEFAULT_STORE
from hypercache.testing.raft.invariants import InvariantError
from tests.cluster.incidents.episodes import Episodes, long_script

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.world import World

WORK: Final = ("slow command", "long script", "large transaction")
FAULTS: Final = ("none", "partition", "stop", "kill", "kill and restarts")
"""What happens to the primary: a partition during the work, or else its end after the reply. Its successors may restart too."""

_KEYS: Final = tuple(b"part:%d" % number for number in range(72))
_LARGE_BYTES: Final = UNIT_MAX_BYTES // 64
_SECONDS: Final = (6.0, 9.0)
"""How long the work takes: longer than a failover and ``cluster.forward_timeout``, shorter than ``cluster.busy_timeout``."""

_SLOW_JITTER_SECONDS: Final = 0.4
_KILL_MAX_SECONDS: Final = 4.0
"""Longer than the slow network takes for the first part of a large transaction."""


class LongWork(Episodes):
    """Runs the writes one after the other. Its methods raise InvariantError on a violation."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._generations = count(1)
        self._current = 0

    def play(self, episodes: Sequence[tuple[str, str]]) -> None:
        """Run some pairs of work and fault."""
        self._ask(self._world.hosts[1], (b"HYPERCACHE.STORE", b"SET", b"default", b"SHARDING", b"off"))
        self._recover()
        for work, fault in episodes:
            self._episode(work, fault)

    def _episode(self, work: str, fault: str) -> None:
        world, generation, primary = self._world, next(self._generations), self._primary()
        entry = primary if fault == "partition" else world.random.choice(list(world.hosts.values()))
        what = f"{work} at node {entry.number}; fault of primary {primary.number}: {fault}"
        world.trace(what)
        # An idle primary has no lease, so even an ``async`` store would reply only after the replicas have the write.
        self._ask(primary, (b"EXISTS", _KEYS[0]))
        version, jitter = world.log.state.ring_version, world.wires.jitter
        if fault == "partition":
            world.wires.separate([primary.number], world.hosts)
        reply = self._ask(entry, *self._commands(work, generation), then=lambda: self._after_reply(fault, primary))
        allowed = {generation}
        if fault == "partition":
            # Only work that outlasts a failover must be confirmed before its reply.
            if isinstance(reply, Exception) or work == "large transaction":
                allowed.add(self._current)
        elif isinstance(reply, Exception) or (world.log.state.ring_version != version and fault == "none"):
            raise InvariantError(f"{what}: the reply is {reply!r}, in ring version {world.log.state.ring_version} after {version}")
        elif fault != "none":
            self._wait(lambda: not primary.alive, "the primary has not ended")
            world.wires.jitter = jitter
            if fault != "stop":
                allowed = self._fail_over(primary, restarts=fault != "kill") & {generation, self._current}
        if world.log.state.level_of(DEFAULT_STORE) == QUORUM and not isinstance(reply, Exception):
            allowed &= {generation}
        self._recover()
        found = self._generations_at(*world.hosts.values())
        if len(found) != 1 or not found <= allowed:
            raise InvariantError(f"{what}: the keys have the generations {found}, not one of {allowed}")
        (self._current,) = found

    def _commands(self, work: str, generation: int) -> list[tuple[bytes, ...]]:
        value, seconds = b"%d" % generation, self._world.random.uniform(*_SECONDS)
        if work == "long script":
            return [long_script(_KEYS, value, seconds)]
        if work == "slow command":
            return [(b"MULTI",), (b"DEBUG", b"SLEEP", b"%f" % seconds), *((b"SET", key, value) for key in _KEYS), (b"EXEC",)]
        return [(b"MULTI",), *((b"SET", key, value.ljust(_LARGE_BYTES)) for key in _KEYS), (b"EXEC",)]

    def _after_reply(self, fault: str, primary: Host) -> None:
        """End the primary while a slow network still carries the write."""
        world = self._world
        if fault in ("none", "partition"):
            return
        world.wires.jitter = _SLOW_JITTER_SECONDS
        if fault == "stop":
            primary.call_soon(lambda: primary.stop(durable=False))
        else:
            world.clock.schedule(world.random.uniform(0.0, _KILL_MAX_SECONDS), lambda: primary.die(durable=True))

    def _fail_over(self, primary: Host, *, restarts: bool) -> set[int]:
        """Return the generation that the successors of a dead primary agree on."""
        world = self._world
        successors = [host for host in world.hosts.values() if host is not primary]
        self._wait(lambda: not world.log.state.members[primary.number].is_alive, "there was no failover")
        self._await_in_sync(successors)
        found = self._generations_at(*successors)
        if len(found) != 1:
            raise InvariantError(f"after a failover, the keys have the generations {found}")
        for host in successors if restarts else ():
            host.die(durable=True)
            host.start()
            self._await_in_sync(successors)
        return found

    def _primary(self) -> Host:
        return self._world.hosts[self._world.table().replicas(0, 1)[0]]

    def _generations_at(self, *hosts: Host) -> set[int]:
        stores = [host.node.keyspace.stores[DEFAULT_STORE] for host in hosts if host.node is not None]
        return {int((store.peek(key) or b"0")[:20]) for store in stores for key in _KEYS}

    def _ask(self, host: Host, *commands: tuple[bytes, ...], then: Callable[[], None] = lambda: None) -> Any:
        """Send commands and return the last reply. ``then`` is called at the moment of that reply."""
        replies: list[Any] = []

        def on_reply(reply: Any) -> None:
            replies.append(reply)
            if len(replies) == len(commands):
                then()

        assert host.node is not None
        connection = host.node.client(on_reply)
        for command in commands:
            connection.ask(*command)
        self._wait(lambda: len(replies) == len(commands), "there is no reply")
        connection.close()
        return replies[-1]
