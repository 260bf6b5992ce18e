"""The clients. They keep their connections, also to nodes that are cut off, and pipeline WAIT behind some transactions."""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from hypercache.slots import slot_of
from hypercache.testing.cluster._copies.transactions import Command, Group, Key, Transaction
from hypercache.testing.cluster.serving.client import PersistentClient
from hypercache.testing.cluster.standby.pair import is_error

if TYPE_CHECKING:
    from hypercache.testing.cluster._copies.outages import Outages
    from hypercache.testing.cluster._copies.scenarios import CopiesScenario
    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.world import World

MAXMEMORY_BYTES: Final = 3_000_000

_INTERVAL_SECONDS: Final = 0.05
"""The mean time between transactions, however long their replies take."""

_CONNECTIONS_MAX_COUNT: Final = 12
"""Per node. A transaction is skipped if all are busy."""

_WAIT_TIMEOUTS_MS: Final = (200, 2000, 2000, 5000)
_FILLER_BYTES: Final = 30_000
_FILLER_TTL_SECONDS: Final = 100_000
_TRACK_SECONDS: Final = 0.25


@dataclass
class _Client:
    connection: PersistentClient
    is_busy: bool = False
    has_selected: bool = False
    uncovered: list[Transaction] = field(default_factory=list)  # acknowledged since its last WAIT


class CopiesLoad:
    """Sends transactions to ``target``, which is the cluster under test or its source."""

    def __init__(self, world: World, target: World, scenario: CopiesScenario, outages: Outages) -> None:
        self.target = target
        self.transactions: list[Transaction] = []
        self.keys: list[Key] = []
        self.answered = 0
        self._world = world
        self._scenario = scenario
        self._outages = outages
        self._random = world.random
        self._is_active = True
        self._clients: dict[Host, list[_Client]] = {}
        self._groups = [self._new_group() for _ in range(scenario.groups)]
        self._unreplicated: list[Transaction] = []  # confirmed, and without `replicated_at`
        self._filler_count = 0

    @property
    def is_idle(self) -> bool:
        """Whether all commands have their replies."""
        return not any(each.is_busy for clients in self._clients.values() for each in clients)

    def start(self) -> None:
        """Start the clients."""
        self._step()
        self._track_replication()

    def stop(self) -> None:
        """Stop sending commands."""
        self._is_active = False

    def filler(self) -> Command:
        """Return a write of a key that may be evicted."""
        self._filler_count += 1
        return (b"SET", b"filler:%d" % self._filler_count, b"." * _FILLER_BYTES, b"EX", b"%d" % _FILLER_TTL_SECONDS)

    def holders(self, key: Key) -> tuple[int, ...]:
        """Return the replicas of a key in the committed ring."""
        world, store = self._world, self._scenario.store
        node = max((each.node for each in world.hosts.values() if each.node is not None), key=lambda each: each.control.applied)
        return tuple(node.sharding.ring.view.of(store).holders(slot_of(key.name), world.log.state.replicas_of(store)))

    def _new_group(self) -> Group:
        group = Group(f"g{len(self.keys)}s{self._random.randrange(100)}", self._scenario, self._random)
        self.keys += group.keys
        return group

    def _step(self) -> None:
        if not self._is_active:
            return
        rng = self._random
        if rng.random() < 1 / self._scenario.group_transactions:
            self._groups[rng.randrange(len(self._groups))] = self._new_group()
        client = self._idle_client()
        if client is not None:
            self._send(client, self._draw(client))
        self._world.clock.schedule(rng.expovariate(1 / _INTERVAL_SECONDS), self._step)

    def _idle_client(self) -> _Client | None:
        """Return a connection to a random node, more often to one that has failed."""
        rng, outage = self._random, self._outages.current
        hosts = [host for host in self.target.hosts.values() if host.alive and not host.left]
        if outage is not None and rng.random() < 0.25:
            hosts = [host for host in hosts if host.number in outage.culprits] or hosts
        if not hosts:
            return None
        host = rng.choice(hosts)
        clients = self._clients[host] = [each for each in self._clients.get(host, ()) if not each.connection.is_closed]
        idle = [each for each in clients if not each.is_busy]
        if idle:
            return rng.choice(idle)
        if len(clients) == _CONNECTIONS_MAX_COUNT:
            return None
        clients.append(_Client(PersistentClient(self.target, host)))
        return clients[-1]

    def _draw(self, client: _Client) -> Transaction:
        number = len(self.transactions)
        # Removals that survive hide evidence, so most are sent to a node that is cut off.
        is_cut_off = self._outages.is_cut_off(client.connection.machine.number)
        transaction = self._random.choice(self._groups).draw(number, 0.4 if is_cut_off else 0.06)
        self.transactions.append(transaction)
        return transaction

    def _send(self, client: _Client, transaction: Transaction) -> None:
        rng, scenario, world = self._random, self._scenario, self._world
        transaction.sent_at, transaction.is_at_source = world.clock.seconds(), self.target is not world
        commands: list[Command] = [] if client.has_selected else [(b"SELECT", scenario.store.encode())]
        commands += transaction.commands(rng, as_script=rng.random() < 0.3)
        last = len(commands) - 1
        if scenario.eviction and not transaction.is_at_source and rng.random() < 0.3:
            commands.append(self.filler())
        waits = scenario.replicas > 1 and not transaction.is_at_source and rng.random() < 0.5
        if waits:
            commands.append((b"WAIT", b"%d" % rng.randrange(1, scenario.replicas), b"%d" % rng.choice(_WAIT_TIMEOUTS_MS)))
        where = f"[{transaction.group}] {client.connection.machine.name}"
        world.trace(f"{where} gets {transaction}{' and ' + b' '.join(commands[-1]).decode() if waits else ''}")

        def on_replies(replies: list[Any]) -> None:
            client.is_busy = False
            if not client.has_selected and is_error(replies[0]):
                # The writes may have gone to another store.
                client.connection.close()
                return
            client.has_selected = True
            world.trace(f"{where} replies to <{transaction.id}>: {replies[last]!r:.100}{f', {replies[-1]!r:.60}' if waits else ''}")
            transaction.has_errors = isinstance(replies[last], list) and any(map(is_error, replies[last]))
            if not is_error(replies[last]) and not transaction.has_errors:
                self._acknowledged(client, transaction)
            if waits:
                self._waited(client, replies[-1])

        client.is_busy = True
        client.connection.send(commands, on_replies)

    def _acknowledged(self, client: _Client, transaction: Transaction) -> None:
        self.answered += 1
        transaction.acknowledged_at = self._world.clock.seconds()
        client.uncovered.append(transaction)

    def _waited(self, client: _Client, reply: Any) -> None:
        """A count covers the connection's writes since its last WAIT. After 0 or an error, these must count as lost."""
        covered, client.uncovered = client.uncovered, []
        if not is_error(reply) and reply:
            for each in covered:
                each.confirmed, each.witnesses = reply, self._witnesses(each)
            self._unreplicated += covered
            self._note_replicated()

    def _witnesses(self, transaction: Transaction) -> frozenset[int]:
        return frozenset(number for number, host in self._world.hosts.items() if transaction.is_at(host, self._scenario.store))

    def _track_replication(self) -> None:
        self._note_replicated()
        self._world.clock.schedule(_TRACK_SECONDS, self._track_replication)

    def _note_replicated(self) -> None:
        world, now = self._world, self._world.clock.seconds()
        members = world.log.state.members
        ready = {number for number, each in members.items() if each.may_be_primary and number in world.hosts}
        if world.log.state.plan is not None or not any(host.alive for host in world.hosts.values()):
            return
        holders = {key: self.holders(key) for key in {each.keys[0]: None for each in self._unreplicated}}
        for each in self._unreplicated:
            nodes = holders[each.keys[0]]
            if ready.issuperset(nodes) and all(each.is_at(world.hosts[node], self._scenario.store) for node in nodes):
                each.replicated_at = now
        self._unreplicated = [each for each in self._unreplicated if each.replicated_at > now]
