"""Operator actions. They use the documented commands, which a cluster with faults may refuse."""

from dataclasses import replace
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final

from hypercache.cluster_state.state import Level
from hypercache.testing._swarm.faults.base import Fault
from hypercache.testing._swarm.faults.machines import LastCopy, Stop
from hypercache.testing._swarm.history import Request
from hypercache.testing._swarm.stage import NUMBERED_STORES, STORE, creation_of
from hypercache.testing.cluster.standby.pair import is_error

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.testing._swarm.history import Command
    from hypercache.testing._swarm.scenario import StoreSpec, SwarmScenario
    from hypercache.testing.cluster._whole.host import WholeHost

_NODE: Final = "HYPERCACHE.NODE"
_NODES_MIN_COUNT: Final = 3
_NODES_MAX_COUNT: Final = 5
_MAPPED_DATABASE: Final = 3
_POLL_SECONDS: Final = 0.25
_NOTICE_SECONDS: Final = 2.5
"""A node must have noticed that it is cut off after so long."""


class Action(Fault):
    """An operator's command."""

    weight = 0.6

    def _send(self, command: Command, succeeded: Callable[[], object] = bool) -> None:
        """Send a command to a node without a fault, if there is one."""

        def on_reply(reply: Any) -> None:
            self._world.trace(f"{' '.join(map(str, command))}: {reply!r:.100}")
            if not is_error(reply):
                succeeded()

        failed = self._stage.health.failed
        hosts = [each for each in self._stage.hosts if each.alive and each.number not in failed]
        self._stage.operator.send(self._world, [command], on_reply, self._random.choice(hosts) if hosts else None)


# Members


class Join(Action):
    """A new node joins."""

    is_planned = True
    moves_slots = True

    def is_possible(self) -> bool:
        """Return whether there is room, and no partition that the node would bridge."""
        return len(self._stage.hosts) < _NODES_MAX_COUNT and not self._world.wires.cut

    def begin(self) -> None:
        """Start the node."""
        self._world.add(0.0)


class Remove(Action):
    """A node is removed."""

    is_planned = True
    moves_slots = True
    subcommand = "REMOVE"

    def is_possible(self) -> bool:
        """Return whether enough members with slots remain."""
        remaining = {each.node_id for each in self._world.log.state.ring} - self._world.leaving - {self.host.number}
        return len(remaining) >= _NODES_MIN_COUNT

    def begin(self) -> None:
        """Send the command."""
        self._world.leaving.add(self.host.number)
        self._send((_NODE, self.subcommand, self.host.number))


class Drain(Remove):
    """A node gives up its slots."""

    subcommand = "DRAIN"


class RollingRestart(Action):
    """The nodes restart in turn, each once the one before has had the time to recover."""

    is_planned = True

    def begin(self) -> None:
        """Restart the first node."""
        self._continue(self._stage.hosts)

    def _continue(self, hosts: list[WholeHost]) -> None:
        stage = self._stage
        if not hosts or not stage.load.is_running:
            return
        if stage.health.is_calm:
            stop = Stop(stage, hosts.pop(), self._random)
            if stop.is_possible():
                self._world.trace(f"node {stop.host.number} stops")
                stop.begin()
                stop.end()
        self._world.clock.schedule(_POLL_SECONDS, self._continue, hosts)


class RaiseLevel(Action):
    """The held feature level is raised."""

    is_planned = True
    weight = 4.0

    @classmethod
    def fits(cls, scenario: SwarmScenario) -> bool:
        """Return whether the level is held."""
        return scenario.is_held

    def begin(self) -> None:
        """Send the command."""
        self._send((_NODE, "RAISE-FEATURE-LEVEL"))


# Stores


class StoreAction(Action):
    """An action on a random store of some kind."""

    @classmethod
    def suits(cls, store: StoreSpec) -> bool:
        """Return whether it applies to a store. By default the store must be a named one."""
        return store.name not in NUMBERED_STORES

    @classmethod
    def fits(cls, scenario: SwarmScenario) -> bool:
        """Return whether there is such a store."""
        return any(map(cls.suits, scenario.stores))

    def is_possible(self) -> bool:
        """Return whether there still is such a store."""
        return any(map(self.suits, self._stage.load.stores))

    def _store(self) -> StoreSpec:
        return self._random.choice(list(filter(self.suits, self._stage.load.stores)))


class SentinelFailover(StoreAction):
    """An unsharded store gets another primary."""

    is_planned = True
    moves_slots = True

    @classmethod
    def suits(cls, store: StoreSpec) -> bool:
        """Return whether the store has one primary."""
        return store.is_unsharded

    def begin(self) -> None:
        """Send the command."""
        self._send(("SENTINEL", "FAILOVER", self._store().name))


class Reshard(StoreAction):
    """A store is sharded or unsharded."""

    is_planned = True
    weight = 3.0
    moves_slots = True

    @classmethod
    def suits(cls, store: StoreSpec) -> bool:
        """Return whether the store's workloads run in both modes."""
        return store.is_resharded

    def begin(self) -> None:
        """Send the command."""
        name = self._store().name
        self._send((STORE, "SET", name, "SHARDING", "on" if name in self._world.log.state.layout.unsharded else "off"))


class SwitchLevel(StoreAction):
    """A ``quorum`` store becomes ``async``, or the reverse, and returns to its level at the end."""

    is_planned = is_extra = True

    @classmethod
    def suits(cls, store: StoreSpec) -> bool:
        """Return whether the checks follow the store's level."""
        return store.is_switched

    def begin(self) -> None:
        """Send the command."""
        self._switched = store = self._store()
        self._send((STORE, "SET", store.name, "LEVEL", Level.QUORUM if store.is_async else Level.ASYNC))

    def end(self) -> None:
        """Send the reverse command, unless the store has been dropped."""
        if self._switched in self._stage.load.stores:
            self._send((STORE, "SET", self._switched.name, "LEVEL", self._switched.level))


class MapStore(StoreAction):
    """A database number is mapped to a store. New connections then select the number."""

    def is_possible(self) -> bool:
        """Return whether the number is unused."""
        return not self._stage.has_mapping and super().is_possible()

    def begin(self) -> None:
        """Send the command."""
        self._stage.has_mapping = True
        self._send((STORE, "MAP", _MAPPED_DATABASE, self._store().name))


class Recreate(StoreAction):
    """A store is dropped, and created again with the same name and any consistency level."""

    weight = 1.2

    def begin(self) -> None:
        """Send the commands. If one fails, the name is not used again."""
        old, load = self._store(), self._stage.load
        level = self._random.choice(self._stage.scenario.levels)
        new = replace(
            old, level=level, replicas=3, has_resolver=False, is_resharded=False, is_switched=False, incarnation=old.incarnation + 1
        )
        load.remove_store(old)

        def create() -> None:
            self._send(creation_of(new), lambda: load.add_store(new, self._world.log.state.version))

        self._send((STORE, "DROP", old.name), create)


class FlushAll(Action):
    """FLUSHALL is sent to a node, if possible to one that has failed. A node that has long been cut off must refuse it."""

    def is_possible(self) -> bool:
        """Return whether the node is up, and no better one is."""
        failed = [each for each in self._stage.hosts if each.alive and each.number in self._stage.health.failed]
        return self.host in failed if failed else self.host.alive

    def begin(self) -> None:
        """Send the command."""
        stage, request = self._stage, Request("FLUSHALL", [("FLUSHALL",)])
        stage.losses.flushes.append(request)
        stage.load.clients.send(self.host, stage.scenario.stores[0], request, "all", succeeded=partial(self._check, request))

    def _check(self, request: Request) -> None:
        if self._stage.health.isolated_since.get(self.host.number, inf) < request.sent_at - _NOTICE_SECONDS:
            self._stage.operator.violated(f"accepted by a minority: {request}")


class AcceptLoss(LastCopy):
    """The operator gives up the writes that only the frozen node has. Its copy must not undo later writes."""

    weight = 0.7

    def begin(self) -> None:
        """Inject the fault, and send the commands soon after the node is marked down."""
        super().begin()
        self._await_mark()

    def _await_mark(self) -> None:
        member = self._world.log.state.members.get(self.host.number)
        if member is not None and not member.is_alive:
            self._world.clock.schedule(self._random.random(), self._accept)
        elif self.host.is_asleep:
            self._world.clock.schedule(_POLL_SECONDS, self._await_mark)

    def _accept(self) -> None:
        stage = self._stage
        hosts = [each for each in stage.hosts if each.is_running]
        if not (hosts and self.host.is_asleep):
            return
        for store in [each for each in stage.load.stores if each.is_on_ring]:
            request = Request("ACCEPT-LOSS", [(STORE, "RECOVER", store.name, "ACCEPT-LOSS")])
            stage.losses.acceptances.append((store, request))
            stage.load.clients.send(self._random.choice(hosts), stage.scenario.stores[0], request, "all")
