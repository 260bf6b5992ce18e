"""Workload of the cluster simulator: writes and WAIT, on connections to nodes and proxies. Each write has its own key.

Safety: if WAIT replies n, then n nodes besides the primary have each write that it covers, and none of these writes is lost while
one node at a time fails. A WAIT that is pipelined behind a write covers the writes of its connection. Any other covers all writes
that were acknowledged before it was sent, as with a connection pool.

A reply of 0 reports a failure. The connection's later WAITs need not cover what other connections wrote until the end of that
failure, nor what it wrote itself once it has written again. A new connection knows nothing of earlier failures.

Liveness: without a failure, WAIT gets the replicas that it asks for, also on slow links and soon after a clock step.
"""

from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final

from hypercache.store import DEFAULT_STORE
from hypercache.testing.cluster.serving.client import PersistentClient

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.scenarios import ClusterScenario
    from hypercache.testing.cluster.world import World

_PATIENT_MS: Final = 3000
"""A timeout that is enough on the slowest links."""

_TIMEOUTS_MS: Final = (100, _PATIENT_MS, _PATIENT_MS)
_RECOVERY_SECONDS: Final = 6.0
"""Time after a failure or a clock step within which WAIT need not succeed."""

_STEADY_SECONDS: Final = 0.05
_POLL_SECONDS: Final = 0.05


@dataclass
class _Client:
    """A connection, and what it has been told."""

    connection: PersistentClient
    warned_at: float  # when it connected, or last got a reply of 0 or an error from WAIT
    rewritten_from: float = -inf  # `warned_at` as of its last write
    waited_at: float = -inf  # when it sent the last WAIT that got a reply
    wrote_at: float = -inf  # when it sent its last write


@dataclass
class _Write:
    key: bytes
    client: _Client
    sent_at: float
    starts: dict[int, int] = field(repr=False)  # `Host.starts` of the nodes that were up when it was sent
    acknowledged_at: float = inf


@dataclass
class _Wait:
    client: _Client
    wanted: int
    timeout_ms: int
    is_pipelined: bool
    sent_at: float

    def __str__(self) -> str:
        kind = "pipelined" if self.is_pipelined else "separate"
        return f"a {kind} WAIT {self.wanted} {self.timeout_ms} at {self.client.connection.machine.name}"


class _Failures:
    """The periods in which a machine or a link has failed, or the cluster has yet to recover. Call `observe` often."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._periods = [[-inf, -inf]]  # the start and the end of each, in true time
        self._observed_at = world.clock.seconds()
        self._links: set[object] = set()

    def observe(self) -> None:
        """Begin or end a period."""
        world, now = self._world, self._world.clock.seconds()
        is_calm = world.is_healthy() and not world.wires.cut and all(each.is_running for each in world.proxies.values())
        is_calm = is_calm and world.log.state.plan is None and world.wires.ends.keys() == self._links
        self._links = set(world.wires.ends)
        last = self._periods[-1]
        if is_calm:
            last[1] = min(last[1], now)
        elif last[1] < inf:
            self._periods.append([self._observed_at, inf])
        self._observed_at = now

    def end_of_last(self, begun_by: float = inf) -> float:
        """Return the end of the last period that had begun by some time; infinity if it continues."""
        return next(end for start, end in reversed(self._periods) if start <= begun_by)


class WaitLoad:
    """A steady writer, and clients that write and send WAIT. ``on_violation`` is called with each violation."""

    def __init__(self, world: World, scenario: ClusterScenario, on_violation: Callable[[str], None]) -> None:
        self.answered = 0
        self._world = world
        self._scenario = scenario
        self._violation = on_violation
        self._failures = _Failures(world)
        self._active = True
        self._write_count = 0
        self._unreplicated: list[_Write] = []  # acknowledged writes that some replica has lacked at each check
        self._confirmed: dict[bytes, str] = {}  # the keys that a WAIT has confirmed on a replica, and that WAIT
        self._replicas = min(world.settings.replication.replicas, len(world.hosts))

    def start(self) -> None:
        """Start the clients."""
        self._observe()
        self._write_steadily([])
        for _ in range(self._scenario.clients):
            self._step(None)

    def stop(self) -> None:
        """Stop sending commands."""
        self._active = False

    def read_all(self, done: Callable[[], None]) -> None:
        """Check that all confirmed writes have survived."""
        keys = list(self._confirmed)

        def on_replies(replies: list[Any]) -> None:
            for key, reply in zip(keys, replies, strict=True):
                if reply != b"1":
                    self._violation(f"{key!r} is {reply!r} at the end, although {self._confirmed[key]} has confirmed it")
            done()

        if keys:
            PersistentClient(self._world, self._world.hosts[1]).send([(b"GET", key) for key in keys], on_replies)
        else:
            done()

    # Clients

    def _observe(self) -> None:
        self._failures.observe()
        self._world.clock.schedule(_POLL_SECONDS, self._observe)

    def _connect(self) -> _Client:
        world = self._world
        proxies = [each for each in world.proxies.values() if each.alive]
        machines: list[Any] = [each for each in world.hosts.values() if each.alive]
        machine = world.random.choice(proxies if proxies and world.random.random() < 0.4 else machines)
        return _Client(PersistentClient(world, machine), self._now())

    def _write_steadily(self, idle: list[_Client]) -> None:
        """Write at a fixed rate, however long the replies take."""
        if self._active:
            client = idle.pop(0) if idle else self._connect()
            if not client.connection.is_closed:
                self._send(client, lambda: idle.append(client), writes=True, waits=False)
            self._world.clock.schedule(_STEADY_SECONDS, self._write_steadily, idle)

    def _step(self, client: _Client | None) -> None:
        if not self._active:
            return
        random = self._world.random
        if client is None or client.connection.is_closed:
            client = self._connect()
        writes, waits = random.choice(((True, False), (True, True), (False, True), (False, True)))
        proceed = partial(self._world.clock.schedule, random.expovariate(1 / self._scenario.think), self._step, client)
        self._send(client, proceed, writes=writes, waits=waits)

    def _send(self, client: _Client, done: Callable[[], None], *, writes: bool, waits: bool) -> None:
        """Send a write, a WAIT, or both in one pipeline."""
        random, now = self._world.random, self._now()
        commands: list[tuple[bytes, ...]] = []
        write = wait = None
        if writes:
            self._write_count += 1
            starts = {number: host.starts for number, host in self._world.hosts.items() if host.alive}
            write = _Write(b"write:%d" % self._write_count, client, now, starts)
            commands.append((b"SET", write.key, b"1"))
        if waits:
            wait = _Wait(client, random.randrange(1, self._replicas), random.choice(_TIMEOUTS_MS), writes, now)
            commands.append((b"WAIT", b"%d" % wait.wanted, b"%d" % wait.timeout_ms))

        def on_replies(replies: list[Any]) -> None:
            self.answered += 1
            if write is not None:
                client.rewritten_from = client.warned_at
                if replies[0] == b"OK":
                    client.wrote_at, write.acknowledged_at = now, self._now()
                    self._unreplicated.append(write)
            if wait is not None:
                self._check(wait, replies[-1])
            done()

        client.connection.send(commands, on_replies)

    # Invariants

    def _check(self, wait: _Wait, reply: Any) -> None:
        self._failures.observe()
        count = reply if isinstance(reply, int) else 0
        if count < wait.wanted and self._must_succeed(wait, reply):
            self._violation(f"{wait} replies {reply!r} after {self._now() - wait.sent_at:.3f} s, although nothing has failed")
        wait.client.waited_at = wait.sent_at
        if not count:
            wait.client.warned_at = self._now()
            return
        for write in self._unreplicated:
            if self._covers(wait, write):
                # A node that has died since may have had it.
                holders = [each.number for each in self._world.hosts.values() if _has(each, write) or _has_died(each, write)]
                if len(holders) <= count:
                    writer = "its own" if write.client is wait.client else "another connection's"
                    self._violation(f"{wait} replies {count}, but only the nodes {holders} have {writer} {write.key!r}")
                self._confirmed.setdefault(write.key, str(wait))
        hosts = self._world.hosts.values()
        self._unreplicated = [each for each in self._unreplicated if sum(_has(host, each) for host in hosts) < self._replicas]

    def _covers(self, wait: _Wait, write: _Write) -> bool:
        client = wait.client
        if write.client is client:
            return write.sent_at > self._failures.end_of_last(client.rewritten_from) or write.sent_at >= client.wrote_at
        is_earlier = not wait.is_pipelined and write.acknowledged_at < wait.sent_at
        return is_earlier and write.sent_at > self._failures.end_of_last(client.warned_at)

    def _must_succeed(self, wait: _Wait, reply: Any) -> bool:
        client, recovered_at = wait.client, self._failures.end_of_last() + _RECOVERY_SECONDS
        if wait.timeout_ms < _PATIENT_MS or wait.sent_at < max(recovered_at, self._world.stepped_at + _RECOVERY_SECONDS):
            return False
        if str(reply).startswith("UNKNOWN"):
            return client.rewritten_from > recovered_at or client.wrote_at > max(recovered_at, client.warned_at)
        # The first WAIT after a failure reports it.
        return client.waited_at > self._failures.end_of_last()

    def _now(self) -> float:
        return self._world.clock.seconds()


def _has(host: Host, write: _Write) -> bool:
    return host.node is not None and host.node.keyspace.stores[DEFAULT_STORE].peek(write.key) is not None


def _has_died(host: Host, write: _Write) -> bool:
    """Return whether a node has ended a run in which it may have received a write."""
    return host.starts - host.alive >= write.starts.get(host.number, inf)
