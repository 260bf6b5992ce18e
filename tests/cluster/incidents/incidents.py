"""Short incidents on three nodes and a proxy, each with the guarantee that it endangers.

The seed chooses the victim, the kind of fault, the timing, and whether the client uses a node or the proxy.
"""

from contextlib import closing
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, Final

from hypercache.cluster_state.commands import SetAnchor
from hypercache.levels import ASYNC, QUORUM, RAFT
from hypercache.slots import SLOTS, slot_of
from hypercache.testing.cluster.client import PersistentClient
from hypercache.testing.cluster.faults import CLOCK_STEPS_SECONDS, ROUND_TRIP_SECONDS
from hypercache.testing.raft.invariants import InvariantError
from tests.cluster.incidents.episodes import Episodes, long_script

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.machine import Machine
    from hypercache.testing.cluster.world import World

INCIDENTS: Final = (
    *("pooled_wait", "slow_link", "replicated_write", "lost_write", "lock_in_partition", "proxy_in_partition"),
    *("frozen_receiver", "cut_link", "writes_before_script", "subscribe_after_freeze", "clock_step"),
    *("stop_of_leader", "expiry_in_restart", "script_in_unsharding", "only_holder_in_partition"),
)

_SHARDED: Final = "sharded"
_UNSHARDED: Final = "unsharded"
_STORES: Final = {
    _SHARDED: f"LEVEL {ASYNC} SHARDING on",
    _UNSHARDED: f"LEVEL {ASYNC} SHARDING off",
    QUORUM: f"LEVEL {QUORUM}",
    RAFT: f"LEVEL {RAFT}",
}
"""The options of each store."""

_LOCK: Final = b"if redis.call('EXISTS', KEYS[1]) == 1 then return 0 end redis.call('SET', KEYS[1], 'owner') return 1"
_TWO_WRITES: Final = b"redis.call('INCR', KEYS[1]) return redis.call('INCR', ARGV[1])"
"""It declares only the first key, so it finds out about the second one after it has written."""

_RECOVERY_SECONDS: Final = 10.0
"""Time within which a command that is repeated must succeed."""

_RETRY_SECONDS: Final = 0.2
_WAIT_ATTEMPTS: Final = 4


class Incidents(Episodes):
    """Runs incidents one after the other. Its methods raise InvariantError on a violation."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._random = world.random
        self._numbers = count(1)
        self._incident = self._description = "the start"

    def play(self, names: Sequence[str]) -> None:
        """Create the stores, and run some of `INCIDENTS`."""
        for store, options in _STORES.items():
            self._insist(self._world.hosts[1], "default", *f"HYPERCACHE.STORE CREATE {store} {options}".encode().split())
        self._world.log.append(SetAnchor(_UNSHARDED, self._random.randrange(SLOTS)))
        for name in names:
            self._recover()
            self._incident = self._description = name.replace("_", " ")
            getattr(self, f"_{name}")()

    # WAIT

    def _pooled_wait(self) -> None:
        """A separate WAIT covers another connection's write, whatever its own connection has written before."""
        store, key = self._random.choice((_SHARDED, _SHARDED, _UNSHARDED)), self._key()
        frozen, third = self._random.sample(
            [each for each in self._world.hosts.values() if each is not self._primary(store, key)], 2
        )
        own_key = next(each for each in iter(self._key, None) if store == _UNSHARDED or self._primary(store, each) is third)
        entry = self._other_than(frozen)
        self._describe(f"{store} store, clients of {entry.name}, {frozen.name} is frozen")
        with closing(self._connect(entry, store)) as client:
            self._ask(client, b"SET", own_key, b"1")
            if self._random.random() < 0.5:
                self._ask(client, b"WAIT", b"2", b"500")
                self._ask(client, b"SET", own_key, b"2")
            self._world.clock.advance(self._random.choice((0.1, 1.0)))
            frozen.sleep()
            self._insist(entry, store, b"SET", key, b"1")
            reply = self._ask(client, b"WAIT", b"2", b"500")
        self._require(reply != 2, "WAIT 2 confirms a write that the frozen node lacks")

    def _slow_link(self) -> None:
        """WAIT ends within a few round trips, although another client keeps writing."""
        world, store, key = self._world, self._random.choice((_SHARDED, _UNSHARDED)), self._key()
        primary, entry, round_trip = self._primary(store, key), self._other_than(), self._random.uniform(*ROUND_TRIP_SECONDS)
        self._describe(f"{round_trip:.3f} s, {store} store, client of {entry.name}, primary {primary.name}")
        with closing(self._connect(entry, store)) as client, closing(self._connect(primary, store)) as writer:
            world.wires.slow_down(world.machines, world.machines, round_trip)
            for commands in ([(b"SET", key, b"1"), (b"WAIT", b"2", b"4000")], [(b"WAIT", b"2", b"4000")]):
                replies = client.send(commands)
                while len(replies) < len(commands):
                    self._ask(writer, b"INCR", key)
                self._require(replies[-1] == 2, f"WAIT 2 replies {replies[-1]!r} after 4 s")
        world.wires.slow.clear()

    def _replicated_write(self) -> None:
        """A WAIT that is repeated after a failover confirms a write that had reached the replicas."""
        replies = self._repeat_wait(is_lost=False)
        self._require(replies[-1] == 1, f"the write has survived, but WAIT replies {replies}")

    def _lost_write(self) -> None:
        """No WAIT confirms a write that a failover has lost, and a repeated one says so."""
        replies = self._repeat_wait(is_lost=True)
        is_reported = str(replies[-1]).startswith("UNKNOWN") and not any(isinstance(each, int) and each for each in replies)
        self._require(is_reported, f"the write is lost, but WAIT replies {replies}")

    def _repeat_wait(self, *, is_lost: bool) -> list[Any]:
        world, store, key = self._world, self._random.choice((_SHARDED, _UNSHARDED)), self._key()
        primary = self._primary(store, key)
        # A node cannot forward a write to a primary that is cut off from it.
        entry = self._proxy() if is_lost else self._other_than(primary)
        fault = self._random.choice(("kill", "restart") if is_lost else ("kill", "restart", "freeze", "partition"))
        self._describe(f"{store} store, client of {entry.name}, {fault} of {primary.name}")
        with closing(self._connect(entry, store)) as client:
            if self._random.random() < 0.5:
                # By the wall clock, the failure then precedes the connection.
                world.step_clocks(min(CLOCK_STEPS_SECONDS))
                world.clock.advance(2.0)
            if is_lost:
                self._renew_lease(client, key)
                world.wires.separate([primary.number], world.hosts)
            self._require(self._ask(client, b"SET", key, b"1") == b"OK", "the write fails")
            world.clock.advance(0.1)
            self._fail(primary, fault)
            world.clock.advance(self._random.choice((0.0, 1.0, 5.0)))
            replies: list[Any] = []
            while len(replies) < _WAIT_ATTEMPTS and not any(replies):
                replies.append(self._ask(client, b"WAIT", b"1", b"3000"))
                world.clock.advance(1.0)
        return [min(each, 1) if isinstance(each, int) else each for each in replies]

    # Partitions

    def _lock_in_partition(self) -> None:
        """After a failover, a lock has one owner."""
        world, victim, store = self._world, self._node(), self._random.choice((_SHARDED, _UNSHARDED))
        self._describe(f"{victim.name} is cut off")
        self._fail(victim, "partition")
        world.clock.advance(self._random.uniform(3.0, 12.0))
        key = next(each for each in iter(self._key, None) if store == _UNSHARDED or self._is_served_by(victim, store, each))
        lock = b"EVAL", _LOCK, b"1", key
        owners = [victim.name] * (self._ask_once(victim, store, *lock) == 1)
        for machine in world.machines.values():
            if machine is not victim and self._insist(machine, store, *lock) == 1:
                owners.append(machine.name)
        self._require(len(owners) == 1, f"the clients of {owners} own the lock")

    def _only_holder_in_partition(self) -> None:
        """A slot's only holder refuses writes while it is cut off, although it needs no lease."""
        store, key = "unreplicated", self._key()
        self._insist(self._node(), "default", *f"HYPERCACHE.STORE CREATE {store} REPLICAS 1".encode().split())
        self._recover()
        victim = self._primary(store, key)
        self._describe(f"{victim.name} is cut off")
        self._insist(victim, store, b"SET", key, b"1")
        self._fail(victim, "partition")
        self._world.clock.advance(self._random.uniform(3.0, 12.0))
        self._require(self._ask_once(victim, store, b"SET", key, b"2") != b"OK", "it accepts a write")
        self._recover()
        self._insist(victim, "default", b"HYPERCACHE.STORE", b"DROP", store.encode())

    def _proxy_in_partition(self) -> None:
        """A proxy serves a raft store while it still reaches a node that is cut off from the majority."""
        proxy = self._proxy()
        for victim in self._world.hosts.values():
            self._insist(proxy, RAFT, b"SET", self._key(), b"1")
            self._describe(f"{victim.name} is cut off")
            self._fail(victim, "partition")
            self._world.clock.advance(_RECOVERY_SECONDS)
            replies = [self._ask_once(proxy, RAFT, b"SET", self._key(), b"1") for _ in range(3)]
            self._require(replies == [b"OK"] * 3, f"the replies to SET are {replies}")
            self._recover()

    def _stop_of_leader(self) -> None:
        """The clients of a proxy get no error from a raft store while its leader stops gracefully."""
        world, key = self._world, self._key()
        for victim in world.hosts.values():
            self._describe(f"{victim.name} stops")
            world.log.transfer(world.log.members[world.log.leader], victim.number)
            self._recover()
            with closing(self._connect(self._proxy(), RAFT)) as client:
                world.clock.schedule(self._random.uniform(0.0, 0.05), victim.stop)
                while victim.alive:
                    reply = self._ask(client, b"INCR", key)
                    self._require(isinstance(reply, int), f"INCR replies {reply}")
            self._recover()

    # Abandoned writes

    def _frozen_receiver(self) -> None:
        """A forwarded write that waits at a frozen node is not applied after its sender has given it up."""
        self._abandon_writes(freezes=True)

    def _cut_link(self) -> None:
        """Nor is one that waits in a link until a partition heals."""
        self._abandon_writes(freezes=False)

    def _abandon_writes(self, *, freezes: bool) -> None:
        for store in (self._random.choice((_SHARDED, _UNSHARDED)), QUORUM):
            key = self._key()
            receiver = self._primary(store, key)
            self._abandon_write(store, key, self._random.choice((self._proxy(), self._other_than(receiver))), receiver, freezes)
        # Any node runs commands on a raft store, and the proxy chooses one.
        for receiver in self._world.hosts.values():
            if self._abandon_write(RAFT, self._key(), self._proxy(), receiver, freezes):
                break

    def _abandon_write(self, store: str, key: bytes, entry: Machine[Any], receiver: Host, freezes: bool) -> bool:
        """Return whether the first write has failed."""
        world = self._world
        self._describe(f"{store} store, from {entry.name} to {receiver.name}")
        if entry.number in world.hosts and not freezes:
            # The model of the log uses no relay, so its leader must reach both ends of the link.
            (third,) = world.hosts.keys() - {entry.number, receiver.number}
            world.log.transfer(world.log.members[world.log.leader], third)
            self._recover()
        self._insist(entry, store, b"SET", key, b"0")
        with closing(self._connect(entry, store)) as client:
            if freezes:
                receiver.sleep()
            else:
                world.wires.separate([entry.number], [receiver.number])
            reply = self._ask(client, b"SET", key, b"1")
        self._insist(self._other_than(receiver, entry), store, b"SET", key, b"2")
        world.clock.advance(self._random.choice((0.05, 0.05, 2.0)))
        self._recover()
        value = self._insist(entry, store, b"GET", key)
        self._require(value == b"2", f"the last acknowledged write was 2, but the value is {value!r}")
        return isinstance(reply, Exception)

    # Scripts and freezes

    def _writes_before_script(self) -> None:
        """Writes that were acknowledged before a long script survive the primary's failure during that script."""
        world, keys = self._world, [self._key() for _ in range(10)]
        primary = self._primary(_UNSHARDED, keys[0])
        entry = self._random.choice(list(world.machines.values()))
        self._describe(f"clients of {entry.name}, primary {primary.name}")
        commands = [*((b"SET", key, b"1") for key in keys), long_script([self._key()], b"1", 3.0)]
        clients = [self._connect(entry, _UNSHARDED) for _ in commands]
        self._renew_lease(clients[0], keys[0])
        # The primary gets all commands in one round of its event loop.
        primary.sleep()
        replies = []
        for client, command in zip(clients, commands, strict=True):
            replies.append(client.send([command]))
            world.clock.advance(0.002)
        primary.wake()
        world.clock.advance(self._random.uniform(0.2, 1.0))
        acknowledged = [key for key, reply in zip(keys, replies, strict=False) if reply == [b"OK"]]
        self._fail(primary, "kill")
        survivor = self._other_than(primary)
        lost = [key for key in acknowledged if self._insist(survivor, _UNSHARDED, b"GET", key) is None]
        self._require(not lost, f"{len(lost)} of {len(acknowledged)} acknowledged writes are lost")
        for client in clients:
            client.close()

    def _script_in_unsharding(self) -> None:
        """A script runs whole at the primary of a store that was just unsharded, while the other nodes hand their slots over."""
        world, hosts = self._world, self._world.hosts.values()
        keys = {host: next(each for each in iter(self._key, None) if self._primary(_SHARDED, each) is host) for host in hosts}
        clients = {host: self._connect(host, _SHARDED) for host in hosts}
        change = b"HYPERCACHE.STORE", b"SET", _SHARDED.encode(), b"SHARDING"
        world.wires.slow_down(world.hosts, world.hosts, self._random.uniform(*ROUND_TRIP_SECONDS))
        with closing(self._connect(self._node(), "default")) as operator:
            operator.send([(*change, b"off")])
            end = world.clock.seconds() + _RECOVERY_SECONDS
            while not (owners := [host for host in hosts if all(self._is_served_by(host, _SHARDED, key) for key in keys.values())]):
                self._require(world.clock.seconds() < end, "the store stays sharded")
                world.clock.advance(0.002)
            primary, other = owners[0], self._random.choice([host for host in hosts if host is not owners[0]])
            self._describe(f"primary {primary.name}, key of {other.name}")
            reply = self._ask(clients[primary], b"EVAL", _TWO_WRITES, b"1", keys[primary], keys[other])
        self._require(reply == 1, f"the script replies {reply}")
        for client in clients.values():
            client.close()
        world.wires.slow.clear()
        self._insist(primary, "default", *change, b"on")

    def _subscribe_after_freeze(self) -> None:
        """A message that is published after SUBSCRIBE was confirmed arrives, although the subscriber's node was frozen."""
        world, channel, victim = self._world, self._key(), self._random.choice(list(self._world.machines.values()))
        seconds = self._random.choice((2.0, 4.0, 7.0, 12.0))
        self._describe(f"{victim.name} is frozen for {seconds:g} s")
        with (
            closing(self._connect(victim, "default")) as subscriber,
            closing(self._connect(self._other_than(victim), "default")) as publisher,
        ):
            victim.sleep()
            world.clock.advance(seconds)
            replies = subscriber.send([(b"SUBSCRIBE", channel)], lambda _: publisher.send([(b"PUBLISH", channel, b"news")]))
            victim.wake()
            self._wait(lambda: bool(replies), "SUBSCRIBE gets no reply")
            world.clock.advance(3.0)
            # A disconnect is no excuse: the confirmation must wait until the links are back, and no fault follows it.
            is_confirmed = not isinstance(replies[0], Exception)
            self._require(bool(subscriber.pushes) or not is_confirmed, f"the message from {publisher.machine.name} is lost")

    # Clocks

    def _clock_step(self) -> None:
        """Soon after all clocks have stepped, quorum writes succeed, and WAIT confirms writes on all replicas."""
        world, keys = self._world, [self._key() for _ in range(4)]
        if self._random.random() < 0.5:
            self._fail(self._node(), "restart")
            self._recover()
        entry, store = self._random.choice(list(world.machines.values())), self._random.choice((_SHARDED, _UNSHARDED))
        step = self._random.choice(CLOCK_STEPS_SECONDS)
        self._describe(f"by {step:+g} s, {store} store, client of {entry.name}")
        with closing(self._connect(entry, store)) as client:
            for key in keys:
                self._insist(entry, QUORUM, b"SET", key, b"1")
                self._ask(client, b"SET", key, b"1")
            world.step_clocks(step, self._random.choice((0.0, 0.3, 2.0)))
            world.clock.advance(2.0)
            for key in keys:
                self._insist(entry, QUORUM, b"SET", key, b"2")
            world.clock.advance(_RECOVERY_SECONDS / 2)
            replies = [(self._ask(client, b"SET", key, b"2"), self._ask(client, b"WAIT", b"2", b"1000")) for key in keys]
        self._require(replies[1:] == [(b"OK", 2)] * len(keys[1:]), f"SET and WAIT reply {replies}")

    def _expiry_in_restart(self) -> None:
        """No read of a raft store returns a key that has expired while all nodes were down."""
        world, key = self._world, self._key()
        # Not PX, which counts from the log's time. That is ahead after the clocks have stepped back.
        self._insist(self._node(), RAFT, b"SET", key, b"1", b"PXAT", b"%d" % (self._node().wall() * 1000 + 1000))
        for host in world.hosts.values():
            host.die(durable=True)
        world.clock.advance(self._random.uniform(1.2, 5.0))
        # Any entry expires the key, so the reads must precede those that admit the restarted nodes.
        world.log.control_delay = _RETRY_SECONDS
        for host in world.hosts.values():
            host.start()
        with closing(PersistentClient(world, self._node())) as client:
            end, value = world.clock.seconds() + _RECOVERY_SECONDS, b""
            while value is not None:
                self._require(value != b"1" and world.clock.seconds() < end, f"GET replies {value!r}")
                replies = client.send([(b"SELECT", RAFT.encode()), (b"GET", key)])
                while len(replies) < 2:
                    world.clock.advance(0.002)
                value = replies[1] if replies[0] == b"OK" else replies[0]
        world.log.control_delay = 0.0

    # Machines and faults

    def _node(self) -> Host:
        return self._random.choice(list(self._world.hosts.values()))

    def _proxy(self) -> Machine[Any]:
        return self._random.choice(list(self._world.proxies.values()))

    def _other_than(self, *excluded: Machine[Any]) -> Machine[Any]:
        return self._random.choice([each for each in self._world.machines.values() if each not in excluded])

    def _primary(self, store: str, key: bytes) -> Host:
        node = self._world.hosts[1].node
        assert node is not None
        return self._world.hosts[node.sharding.ring.view.of(store).primaries[slot_of(key)]]

    def _is_served_by(self, host: Host, store: str, key: bytes) -> bool:
        """Return whether a node is a key's primary in its own ring."""
        assert host.node is not None
        return bool(host.node.sharding.ring.view.of(store).owned[slot_of(key)])

    def _recover(self) -> None:
        super()._recover()
        for proxy in self._world.proxies.values():
            self._wait(partial(self._is_connected, proxy), f"{proxy.name} has not connected to all nodes")

    def _is_connected(self, proxy: Machine[Any]) -> bool:
        return proxy.node is not None and all(map(proxy.node.cluster_port.link_to, self._world.hosts))

    def _fail(self, host: Host, fault: str) -> None:
        """Freeze a node, cut it off from the other nodes, or kill it. After a restart it has no data."""
        if fault == "freeze":
            host.sleep()
        elif fault == "partition":
            self._world.wires.separate([host.number], self._world.hosts)
        else:
            host.die()
            self._world.wires.heal()
            if fault == "restart":
                host.start()

    # Commands

    def _key(self) -> bytes:
        return b"{%d}key" % (next(self._numbers) * 1000 + self._random.randrange(1000))

    def _connect(self, machine: Machine[Any], store: str) -> PersistentClient:
        client = PersistentClient(self._world, machine)
        reply = self._ask(client, b"SELECT", store.encode())
        self._require(reply == b"OK", f"SELECT {store} at {machine.name} fails: {reply}")
        return client

    def _ask(self, client: PersistentClient, *command: bytes) -> Any:
        replies = client.send([command])
        self._wait(lambda: bool(replies), f"{self._description}: {command[0].decode()} gets no reply")
        return replies[0]

    def _renew_lease(self, client: PersistentClient, key: bytes) -> None:
        """Let a key's primary reply without its replicas for a moment. An idle primary has no lease."""
        self._ask(client, b"GET", key)

    def _ask_once(self, machine: Machine[Any], store: str, *command: bytes) -> Any:
        with closing(self._connect(machine, store)) as client:
            return self._ask(client, *command)

    def _insist(self, machine: Machine[Any], store: str, *command: bytes) -> Any:
        """Repeat a command on new connections until it succeeds, and return its reply."""
        clock = self._world.clock
        end = clock.seconds() + _RECOVERY_SECONDS
        while isinstance(reply := self._ask_once(machine, store, *command), Exception):
            self._require(clock.seconds() < end, f"{command[0].decode()} on the {store} store at {machine.name} fails: {reply}")
            clock.advance(_RETRY_SECONDS)
        return reply

    def _describe(self, details: str) -> None:
        self._description = f"{self._incident} ({details})"
        self._world.trace(self._description)

    def _require(self, condition: bool, complaint: str) -> None:
        if not condition:
            raise InvariantError(f"{self._description}: {complaint}")
