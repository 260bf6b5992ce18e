"""Clients of the quorum simulator, and their operation history."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.testing.checker.histories import Call, History
from hypercache.testing.quorum.disk import KEYS

if TYPE_CHECKING:
    from hypercache.testing.quorum.node import DataNode
    from hypercache.testing.quorum.simulation import DataScenario
    from hypercache.testing.quorum.world import World

_TIMEOUT_SECONDS: Final = (1.5, 3.0, 9.0)
_ASLEEP_CHANCE: Final = 0.05
_WAY_SECONDS: Final = 0.004
_RETRY_SECONDS: Final = 0.15
_EXPIRY: Final = -1
_LAST: Final = -2
_FIRST_EMPTYING: Final = -10
_EMPTYING_SECONDS: Final = 6.0


class DataLoad:
    """Clients that each send one operation at a time to a node that believes it is the key's primary."""

    def __init__(self, world: World, scenario: DataScenario) -> None:
        self.history = History(world.clock.seconds)
        self.answered = 0
        self.open: set[int] = set()  # unanswered operations of the final read
        self._world = world
        self._scenario = scenario
        self._active = True
        self._values = 0
        self._emptyings = 0
        # The client of each operation in progress.
        self._waiting: dict[int, int] = {}
        world.expires = self._expires
        world.empty = self.empty

    def start(self) -> None:
        """Start the clients."""
        for client in range(self._scenario.clients):
            self._later(client)

    def stop(self) -> None:
        """Stop sending operations."""
        self._active = False

    def look(self) -> None:
        """Read every key one last time."""
        for slot, keys in KEYS.items():
            if slot in self._world.control.state.acting:
                for key in keys:
                    primary = self._world.nodes[self._world.control.state.acting[slot].primary]
                    self.open.add(self._begin(_LAST, primary, slot, key, ("get",)))

    def empty(self) -> None:
        """Flush the store. The operation completes once the primaries of all slots have applied it."""
        world = self._world
        self._emptyings += 1
        client = _FIRST_EMPTYING - self._emptyings
        slots = world.control.state.acting
        numbers = [self.history.begin(client, key, ("set", None)) for slot in slots for key in KEYS[slot]]
        deadline = world.clock.seconds() + _EMPTYING_SECONDS
        world.control.empty()
        made = world.control.state.made

        def look() -> None:
            if all(self._is_served(slot, made) for slot in slots):
                for number in numbers:
                    self.history.ok(number, True)
            elif world.clock.seconds() > deadline:
                for number in numbers:
                    self.history.unknown(number)
            else:
                world.clock.schedule(_RETRY_SECONDS, look)

        look()

    def _is_served(self, slot: int, made: int) -> bool:
        acting = self._world.control.state.acting[slot]
        node = self._world.nodes.get(acting.primary)
        return node is not None and node.serves(slot) and node.made >= made and node.quorum.holds_lease()

    def _later(self, client: int) -> None:
        self._world.clock.schedule(self._world.random.expovariate(1 / self._scenario.think), self._ask, client)

    def _ask(self, client: int) -> None:
        if not self._active:
            return
        random, scenario = self._world.random, self._scenario
        slot = random.choice(list(self._world.control.state.acting))
        call: Call
        roll = random.random()
        if random.random() < scenario.reads:
            call = ("get",)
        elif roll < 0.4:
            self._values += 1
            call = ("set", b"%d" % (self._values * 1000))
            if random.random() < scenario.ttl:
                call += (random.randrange(200, 4000),)
        elif roll < 0.8:
            call = ("incr", 1)
        else:
            call = ("delete",)
        # A request to a paused node blocks its client for a long time, so keep those rare.
        asleep = random.random() < _ASLEEP_CHANCE
        nodes = [node for node in self._world.nodes.values() if node.is_running or (asleep and node.alive)]
        believers = [node for node in nodes if slot in node.epochs]
        if believers:
            self._begin(client, random.choice(believers), slot, KEYS[slot][random.randrange(scenario.keys)], call)
        else:
            self._world.clock.schedule(_RETRY_SECONDS, self._ask, client)

    def _begin(self, client: int, node: DataNode, slot: int, key: bytes, call: Call) -> int:
        world = self._world
        number = self.history.begin(client, key, call[:2])
        self._waiting[number] = client
        node.clock.callLater(self._way(), node.execute, call, key, slot, partial(self._answer, number, call[0] != "get"))
        world.clock.schedule(world.random.choice(_TIMEOUT_SECONDS), self._give_up, number)
        return number

    def _way(self) -> float:
        return self._world.random.random() * _WAY_SECONDS

    def _give_up(self, number: int) -> None:
        client = self._waiting.pop(number, None)
        if client is not None:
            self.history.unknown(number)
            self._next(client)

    def _answer(self, number: int, wrote: bool, result: object, error: str | None) -> None:
        world = self._world
        world.clock.schedule(self._way(), self._told, number, result, error)
        if wrote and error is None and world.cuts and not world.faults_stopped and world.random.random() < world.cuts:
            world.clock.schedule(0.0, world.outage)

    def _told(self, number: int, result: object, error: str | None) -> None:
        client = self._waiting.pop(number, None)
        if client is None:
            return
        if error is None:
            self.answered += 1
            self.open.discard(number)
            self.history.ok(number, result)
        elif error.startswith("UNKNOWN"):
            self.history.unknown(number)
        else:
            self.history.failed(number)
        self._next(client)

    def _next(self, client: Any) -> None:
        if client >= 0:
            self._later(client)

    def _expires(self, key: bytes) -> None:
        # Model expiry as a delete of unknown outcome: it may happen now, later or never, but the key must not come back.
        self.history.begin(_EXPIRY, key, ("delete",))
