"""Workload on a store of level `quorum`, and its invariants.

The clients' history must be linearizable per key: no acknowledged write is lost, and no former primary serves stale data. After all
faults are repaired, every slot whose majority still has its data must be served again, with equal replicas.

Base peers, eviction and tombstone collection are not simulated.
"""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

import hiredis

from hypercache.cluster_state.commands import CreateStore
from hypercache.levels import QUORUM
from hypercache.replication.quorum.model.pending_writes import is_majority
from hypercache.replication.quorum.records import digest_of
from hypercache.slots import SLOTS, slot_of
from hypercache.testing.checker.histories import History
from hypercache.testing.checker.linearizability import find_violation

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.replication.quorum.store import QuorumStore
    from hypercache.testing.checker.histories import Call
    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.scenarios import ClusterScenario
    from hypercache.testing.cluster.world import World

STORE: Final = "simulated"
KEY: Final = b"{a}script"
"""The key of the fault scripts. It shares its slot with the first keys of the clients."""

_TIMEOUT_SECONDS: Final = 3.0
_DEFINITE_ERRORS: Final = ("TRYAGAIN", "CLUSTERDOWN")
_EXPIRY: Final = 0
"""The client number of expirations in the history. Other operations have the number of their node."""


class QuorumLoad:
    """Clients that send GET, SET, INCR, DEL and FLUSHDB to random nodes, one command at a time."""

    def __init__(self, world: World, scenario: ClusterScenario) -> None:
        self.answered = 0
        self._world = world
        self._scenario = scenario
        self.history = History(world.clock.seconds)
        self._client_keys = [b"{%c}%d" % (b"abc"[number // 2 % 3], number) for number in range(scenario.keys)]
        self.keys = (KEY, *self._client_keys)
        self._active = True
        self._values = 0

    def start(self) -> None:
        """Create the store and start the clients."""
        self._world.log.append(CreateStore(STORE, QUORUM, self._scenario.quorum_replicas))
        for _ in range(self._scenario.clients):
            self._think()

    def stop(self) -> None:
        """Stop sending commands."""
        self._active = False

    # Commands

    def send(self, host: Host, operation: str, key: bytes, done: Callable[[bool], None], ttl_ms: int = 0) -> None:
        """Send ``get``, ``set``, ``incr``, ``delete`` or ``flush`` to a node. ``done`` later gets whether it succeeded."""
        world, history = self._world, self.history
        store = None if host.node is None else host.node.keyspace.named(STORE)
        if host.node is None or store is None:
            world.clock.schedule(0.0, done, False)
            return
        self._values += 1000
        value = b"%d" % self._values
        requests: dict[str, tuple[Call, tuple[bytes, ...]]] = {
            "get": (("get",), (b"GET", key)),
            "set": (("set", value), (b"SET", key, value, *((b"PX", b"%d" % ttl_ms) if ttl_ms else ()))),
            "incr": (("incr", 1), (b"INCR", key)),
            "delete": (("delete",), (b"DEL", key)),
            "flush": (("set", None), (b"FLUSHDB",)),
        }
        call, command = requests[operation]
        pending = [history.begin(host.number, each, call) for each in (self.keys if operation == "flush" else (key,))]
        if ttl_ms:
            # An expiration is a deletion of unknown outcome, which begins as early as the clocks allow.
            earliest = max(0.0, ttl_ms / 1000 - 2 * self._scenario.skew)
            world.clock.schedule(earliest, history.begin, _EXPIRY, key, ("delete",))

        def finish(reply: Any) -> None:
            if not pending:
                return
            world.trace(f"{b' '.join(command)!r} at {host.number}: {reply!r}")
            succeeded = not isinstance(reply, hiredis.ReplyError)
            for number in pending:
                if succeeded:
                    history.ok(number, reply if operation in ("get", "incr") else bool(reply))
                elif operation != "flush" and str(reply).startswith(_DEFINITE_ERRORS):
                    history.failed(number)
            pending.clear()
            connection.close()
            self.answered += succeeded
            done(succeeded)

        connection = host.node.client(finish, store=store)
        host.call_soon(connection.ask, *command)
        world.clock.schedule(_TIMEOUT_SECONDS, finish, hiredis.ReplyError("no reply"))

    def read_all(self, done: Callable[[bool], None]) -> int:
        """Read every key one last time, and return their number."""
        for key in self.keys:
            self.send(self._random_host(), "get", key, done)
        return len(self.keys)

    def _think(self, _: object = None) -> None:
        self._world.clock.schedule(self._world.random.expovariate(1 / self._scenario.think), self._step)

    def _step(self) -> None:
        if not self._active:
            return
        random, scenario = self._world.random, self._scenario
        send = partial(self.send, self._random_host(), key=random.choice(self._client_keys), done=self._think)
        if random.random() < scenario.reads:
            send("get")
        elif random.random() < scenario.flushes:
            send("flush")
        elif random.random() < scenario.deletes:
            send("delete")
        elif random.random() < 0.5:
            send("incr")
        else:
            send("set", ttl_ms=random.randrange(200, 4000) if random.random() < scenario.ttl else 0)

    def _random_host(self) -> Host:
        # A command to a paused node blocks its client for a long time, so keep those rare.
        hosts, random = list(self._world.hosts.values()), self._world.random
        running = [host for host in hosts if host.is_running and not host.left]
        return random.choice(running if running and (not self._active or random.random() > 0.05) else hosts)

    # Invariants

    def store_at(self, node: int) -> QuorumStore | None:
        """Return a node's instance of the store; None if it is down or lacks it."""
        running = self._world.hosts[node].node
        return None if running is None else running.sharding.quorum.stores.get(STORE)

    def replicas_of(self, slot: int) -> tuple[int, ...]:
        """Return the committed replicas of a slot, in the order in which they become its primary."""
        return self._world.table().replicas(slot, self._scenario.quorum_replicas)

    def serves(self, node: int, slot: int) -> bool:
        """Return whether a node would run commands on a slot now."""
        store, running = self.store_at(node), self._world.hosts[node].node
        return bool(store and running and store.primary.owned[slot] and running.sharding.quorum.holds_lease())

    def violation(self) -> str:
        """Describe why the history is not linearizable, or return an empty string."""
        return str(find_violation(self.history.operations()) or "")

    def is_recoverable(self) -> bool:
        """Return whether a majority of every slot's replicas has a synced epoch. Otherwise an operator must accept a loss."""
        stores = {node: store for node in self._world.hosts if (store := self.store_at(node)) is not None}
        return all(
            is_majority([node for node, store in stores.items() if store.synced.epoch_of(slot)], self.replicas_of(slot))
            for slot in range(SLOTS)
        )

    def divergence(self) -> str:
        """Describe a slot with keys that is not served by equal, synced replicas, or return an empty string."""
        for slot in sorted(set(map(slot_of, self.keys))):
            nodes = self.replicas_of(slot)
            stores = [store for store in map(self.store_at, nodes) if store is not None]
            if len(stores) < len(nodes) or not self.serves(nodes[0], slot) or stores[0].primary.pending.count:
                return f"node {nodes[0]} does not serve slot {slot}, or has pending writes"
            states = [(store.synced.epoch_of(slot), digest_of(store.store, slot)) for store in stores]
            if len(set(states)) > 1:
                return f"the synced epochs and digests of slot {slot} on {nodes} are {states}"
        return ""
