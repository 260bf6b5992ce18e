"""Workload of the cluster simulator: transfers between accounts in different slots, whose sum must stay 0.

The store is unsharded. A failover may lose transfers, but no client may ever see half of one: not at the primary,
not at a replica, and not after the replicas have converged. Only overlapping faults can leave no replica in sync. If the scenario
has them, the check ends when a node logs that it serves or merges copies without an agreed history.
"""

from typing import TYPE_CHECKING, Any, Final

from hypercache.testing.cluster.observed_data import STORE, store_of

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.scenarios import ClusterScenario
    from hypercache.testing.cluster.world import World

ACCOUNTS: Final = tuple(b"account:%d" % number for number in range(8))
_LARGE_BYTES: Final = 10_000
"""Padding of every second account. Large and small values are replicated in different ways."""

_TIMEOUT_SECONDS: Final = 12.0
_WATCH_SECONDS: Final = 0.02
_TRANSFER: Final = b"""
local function add(key, amount, padding)
    local balance = tonumber(string.match(redis.call('GET', key) or '0', '^-?%d+'))
    redis.call('SET', key, (balance + amount) .. string.rep(' ', padding))
end
add(KEYS[1], -ARGV[2], ARGV[3])
add(ARGV[1], ARGV[2], ARGV[4])
return 1
"""
"""It declares only the first account, so it finds out about the second one after it has written."""


class TransferLoad:
    """Clients that transfer money, and auditors that add up all accounts. ``on_violation`` is called with each violation."""

    def __init__(self, world: World, scenario: ClusterScenario, on_violation: Callable[[str], None]) -> None:
        self.answered = 0
        self.transfers = 0  # those that succeeded
        self._world = world
        self._scenario = scenario
        self._violation = on_violation
        self._active = True
        self._is_merged = False
        if scenario.may_merge:
            world.started.subscribe(self._watch_merges)

    def start(self) -> None:
        """Start the clients."""
        for _ in range(self._scenario.clients):
            self._later(self._step)
        self._watch_replicas()

    def stop(self) -> None:
        """Stop sending commands."""
        self._active = False

    def read_all(self, done: Callable[[], None]) -> None:
        """Audit the accounts one last time."""
        self._audit((), lambda succeeded: done() if succeeded else None)

    def _watch_merges(self, host: Host) -> None:
        def on_merge(store: str, slots: int) -> None:
            self._is_merged |= store == STORE

        assert host.node is not None
        host.node.sharding.replication.copies.unclean.subscribe(on_merge)

    def _watch_replicas(self) -> None:
        """Add up the accounts of each replica that would serve a READONLY client. The auditors would miss a short violation."""
        world = self._world
        for host in world.hosts.values() if self.transfers and not self._is_merged else ():
            store = store_of(host)
            if store is not None and host.is_running and host.node is not None and host.node.routing.router.replica_slots(store):
                balances = [int(store.peek(key) or 0) for key in ACCOUNTS]
                if sum(balances):
                    self._violation(f"node {host.number} would serve part of a transfer at {world.clock.seconds():.3f}: {balances}")
        if self._active:
            world.clock.schedule(_WATCH_SECONDS, self._watch_replicas)

    def _step(self) -> None:
        random = self._world.random
        if self.transfers and random.random() < self._scenario.reads:
            self._audit([(b"READONLY",)] if random.random() < 0.5 else (), lambda _: self._later(self._step))
            return
        source, target = random.sample(range(len(ACCOUNTS)), 2)
        arguments = (random.randint(1, 100), source % 2 * _LARGE_BYTES, target % 2 * _LARGE_BYTES)

        def on_reply(reply: Any) -> None:
            self.transfers += reply == 1
            self._later(self._step)

        self._ask([(b"EVAL", _TRANSFER, b"1", ACCOUNTS[source], ACCOUNTS[target], *(b"%d" % each for each in arguments))], on_reply)

    def _audit(self, setup: Sequence[Sequence[bytes]], done: Callable[[bool], None]) -> None:
        def on_reply(reply: Any) -> None:
            balances = [int(value or 0) for value in reply] if isinstance(reply, list) else []
            if sum(balances) != 0 and not self._is_merged:
                self._violation(f"{'a READONLY' if setup else 'a'} client sees part of a transfer: {balances}")
            done(isinstance(reply, list))

        self._ask([*setup, (b"MGET", *ACCOUNTS)], on_reply)

    def _ask(self, commands: Sequence[Sequence[bytes]], done: Callable[[Any], None]) -> None:
        """Send commands in turn to a random node. ``done`` gets the last reply, or None if there is none in time."""
        world = self._world
        host = world.random.choice([host for host in world.hosts.values() if host.alive])
        unsent, finished = list(commands), False

        def end(reply: Any) -> None:
            nonlocal finished
            if finished:
                return
            finished = True
            connection.close()
            if reply is None or isinstance(reply, Exception):
                world.trace(f"{commands[-1][0]!r} at {host.number}: {reply or 'no reply'}")
            else:
                self.answered += 1
            done(reply)

        def send_next(reply: Any = None) -> None:
            if unsent:
                host.call_soon(connection.ask, *unsent.pop(0))
            else:
                end(reply)

        assert host.node is not None
        connection = host.node.client(send_next)
        send_next()
        world.clock.schedule(_TIMEOUT_SECONDS, end, None)

    def _later(self, call: Callable[[], None]) -> None:
        world = self._world
        world.clock.schedule(world.random.expovariate(1 / self._scenario.think), lambda: call() if self._active else None)
