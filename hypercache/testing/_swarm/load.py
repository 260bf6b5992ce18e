"""Sends the requests of all workloads to random nodes and proxies."""

import random
from dataclasses import replace
from enum import StrEnum
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, Final, TypeVar

from hypercache.listeners import Listeners
from hypercache.testing._swarm.clients import Clients
from hypercache.testing._swarm.history import Request
from hypercache.testing._swarm.scenario import MAXMEMORY_BYTES, Memory
from hypercache.testing._swarm.workloads.base import Workload
from hypercache.testing._swarm.workloads.counters import Counter
from hypercache.testing._swarm.workloads.lists import Appends, Queue, Transfers
from hypercache.testing._swarm.workloads.registers import Documents, Expiring, Flushes, Register, Renames, Sessions, Swaps

if TYPE_CHECKING:
    from hypercache.testing._swarm.checks.losses import Losses
    from hypercache.testing._swarm.scenario import StoreSpec
    from hypercache.testing.cluster.machine import Machine
    from hypercache.testing.cluster.world import World

WORKLOADS: Final[dict[str, type[Workload]]] = {
    each.__name__: each
    for each in (Counter, Appends, Queue, Transfers, Register, Sessions, Expiring, Renames, Flushes, Swaps, Documents)
}

_INTERVAL_SECONDS: Final = 0.09
"""The mean time between requests, however long their replies take."""

_BURST_COUNT: Final = 16
_RECONNECT_SECONDS: Final = 0.005
_PAUSE_SECONDS: Final = 10.0
_FILLERS_COUNT: Final = 25
"""So many fillers exceed the memory limit."""

_FULL_SECONDS: Final = 9.0
_FILLER_TTL_MS: Final = 10_000_000
_FILLER_SECONDS: Final = 0.4

_Workload = TypeVar("_Workload", bound=Workload)


class Burst(StrEnum):
    """The moments at which a node gets more writes than usual."""

    START = "start"
    ONSET = "onset"
    """A fault has just begun."""
    NOTICED = "noticed"
    """The fault has lasted for seconds. These writes include retired groups, which no other node overwrites."""


class Load:
    """The workloads of all stores."""

    def __init__(self, world: World, losses: Losses) -> None:
        self.clients = Clients(world)
        self.groups: list[Workload] = []  # also the retired ones, and those of dropped stores
        self.stores: dict[StoreSpec, int] = {}  # those that exist, and the state version that a machine needs to know them
        self.values = count(1)
        self.succeeded: Listeners[[Workload, Request]] = Listeners()  # called at the reply to a read or a write
        self._world = world
        self._losses = losses
        self._random = random.Random(f"load {world.seed}")
        self._active: list[Workload] = []
        self.is_running = False
        self._full_until = 0.0

    def add_store(self, store: StoreSpec, version: int = 0) -> None:
        """Begin the workloads of a store. With a ``version``, use only the nodes that have applied that cluster state."""
        self.stores[store] = version
        for kind in (WORKLOADS[name] for name in store.workloads):
            self._active += [self.new_group(kind, store) for _ in range(kind.groups)]

    def remove_store(self, store: StoreSpec) -> None:
        """End the workloads of a store that is about to be dropped. The requests in flight may run in its successor."""
        del self.stores[store]
        self._active = [each for each in self._active if each.store != store]
        for group in self.groups:
            if group.store == store:
                group.reads = [each for each in group.reads if each.is_acknowledged]
                # A copy keeps its unknown outcome.
                group.writes = [replace(each) if each in self.clients.pending else each for each in group.writes]

    def new_group(self, kind: type[_Workload], store: StoreSpec) -> _Workload:
        """Return a workload on new keys."""
        name = f"g{len(self.groups)}"
        group = kind(name, store, random.Random(f"{name} {self._world.seed}"), self._losses)
        self.groups.append(group)
        return group

    def start(self) -> None:
        """Start sending requests."""
        self.is_running = True
        self._world.started.subscribe(partial(self.burst, moment=Burst.START))
        for group in self._active:
            self.write(group, self._any_machine())
        self._step()
        if self._losses.scenario.memory is not Memory.UNLIMITED:
            self._full_until = self._world.clock.seconds() + _FULL_SECONDS
            self._fill(0)

    def stop(self) -> None:
        """Stop sending requests."""
        self.is_running = False

    def burst(self, machine: Machine[Any], moment: Burst) -> None:
        """Write many groups once each, at a machine that has started or has a fault."""
        rng = random.Random(f"{moment} {self._world.seed} {machine.number} {self._world.clock.seconds():.0f}")
        seconds = _RECONNECT_SECONDS if moment is Burst.START else rng.choice((0.01, 0.1, 0.5))
        groups = self._active
        if moment is Burst.NOTICED:
            groups = [each for each in self.groups if each.store.is_on_ring and not each.needs_own_store]
        for group in rng.sample(groups, min(len(groups), _BURST_COUNT)):
            retires = moment is Burst.ONSET and rng.random() < (0.8 if group.needs_own_store else 0.2)
            self._world.clock.schedule(rng.random() * seconds, partial(self._send, group, machine, is_write=True, retires=retires))

    def read(self, group: Workload, machine: Machine[Any]) -> Request:
        """Send a read."""
        group.reads.append(request := group.read())
        self.clients.send(machine, group.store, request, group.name, succeeded=partial(self.succeeded, group, request))
        return request

    def write(self, group: Workload, machine: Machine[Any]) -> Request:
        """Send a write, in an ``async`` store usually with WAIT."""
        store = group.store
        group.writes.append(request := group.write(next(self.values)))
        replicas = group.random.choice((0, 1, 1, store.replicas - 1)) if store.is_async or store.is_switched else 0
        self.clients.send(machine, store, request, group.name, replicas=replicas, succeeded=partial(self.succeeded, group, request))
        return request

    def can_use(self, machine: Machine[Any], store: StoreSpec) -> bool:
        """Return whether a machine is up, and would not take a store for an earlier one of the same name."""
        if machine.node is None or machine.left or store not in self.stores:
            return False
        version = self.stores[store]
        return not version or (machine.number in self._world.hosts and machine.node.control.state.version >= version)

    def _step(self) -> None:
        # A request that cannot be sent draws the same numbers, so that leaving out a fault changes few other requests.
        rng = self._random
        if self.is_running:
            (group,) = rng.choices(self._active, [1 / each.groups for each in self._active])
            is_write = rng.random() < group.write_share
            self._send(group, self._any_machine(), is_write=is_write, retires=rng.random() < 1 / group.lifetime)
            self._world.clock.schedule(rng.expovariate(1 / _INTERVAL_SECONDS), self._step)

    def _send(self, group: Workload, machine: Machine[Any], *, is_write: bool, retires: bool) -> None:
        if self.is_running and self.can_use(machine, group.store):
            is_paused = self._world.clock.seconds() < group.paused_until
            (self.write if is_write and not is_paused else self.read)(group, machine)
        if retires and group in self._active:
            self._retire(group)

    def _retire(self, group: Workload) -> None:
        """Stop writing a group, so that no write hides the effect of a fault. One that cannot be replaced is only paused."""
        now = self._world.clock.seconds()
        if not group.needs_own_store:
            self._active[self._active.index(group)] = self.new_group(type(group), group.store)
        elif now > group.paused_until:
            group.paused_until = now + _PAUSE_SECONDS

    def _any_machine(self) -> Machine[Any]:
        machines: list[Machine[Any]] = [*self._world.hosts.values(), *self._world.proxies.values()]
        return self._random.choice(machines)

    def _fill(self, number: int) -> None:
        """Keep the memory full with large keys in the first store. Without eviction, they expire in the first `_FULL_SECONDS`."""
        machine, scenario = self._any_machine(), self._losses.scenario
        ttl_ms = _FILLER_TTL_MS
        if scenario.memory is Memory.REFUSING:
            ttl_ms = int(1000 * self._random.uniform(0.3, 1.0) * (self._full_until - self._world.clock.seconds()))
        command = ("SET", f"filler:{number}", "." * (MAXMEMORY_BYTES // _FILLERS_COUNT), "PX", ttl_ms)
        if self.is_running and ttl_ms > 0:
            if self.can_use(machine, scenario.stores[0]):
                self.clients.send(machine, scenario.stores[0], Request("fill", [command]), "filler")
            self._world.clock.schedule(_INTERVAL_SECONDS if number < _FILLERS_COUNT else _FILLER_SECONDS, self._fill, number + 1)
