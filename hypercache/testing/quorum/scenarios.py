"""Scripted fault sequences, for situations that random faults produce too rarely."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hypercache.testing.quorum.control import CONTROL

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.testing.quorum.world import World

SCRIPTED_KINDS: Final = ("usurp", "relay", "flap", "handover", "renew")
_POLL_SECONDS: Final = 0.05
_TIMEOUT_SECONDS: Final = 9.0


class FaultScripts:
    """Runs scripted fault sequences in a world."""

    def __init__(self, world: World, replicas: int) -> None:
        self._world = world
        self._random = world.random
        self._replicas = replicas

    def usurp(self) -> None:
        """A primary is replaced and does not learn of it until its successor has served for a while."""
        world, random = self._world, self._random
        found = self._serving()
        if found is None:
            return
        slot, old = found
        node = world.nodes[old]
        variant = random.choice(("lag", "deaf", "mate", "lead", "sleep", "cut"))
        heard = set(world.nodes) if variant == "deaf" else {old}
        mate = random.choice(world.control.state.acting[slot].active)
        if variant == "mate":
            # One replica stays connected to both primaries, and knows of them only through their own messages.
            heard.add(mate)
        pairs = world.network.separate([old], [other for other in world.nodes if other not in heard])
        if variant in ("lag", "deaf", "mate"):
            # The old primary keeps requesting leases.
            world.lagging.update((old, mate) if variant == "mate" else (old,))
            world.marked_down.add(old)
            world.control.mark_down(old)
        elif variant == "lead" and not world.control.misled:
            world.control.depose(frozenset((old,)))
        elif variant == "sleep":
            # Its lease request is granted while it is paused, and it misses the later log entries.
            world.lagging.add(old)
            self._when(lambda: node.has_pending_request, 0.0, node.sleep, node.sleep)
        else:
            pairs += world.network.separate([old], [CONTROL])

        def end() -> None:
            world.network.heal_pairs(pairs)
            world.lagging.difference_update((old, mate))
            world.marked_down.discard(old)
            if variant == "lead":
                world.control.end_deposed_leader()

        def wake() -> None:
            node.wake()
            self._after(random.uniform(0.2, 2.0), end)

        def cut() -> None:
            pairs.extend(world.network.separate([old], [other for other in world.nodes if other != old]))

        if variant == "deaf":
            # It has already responded to its successor's takeover, but receives none of its writes.
            self._when(lambda: self._serves_but(slot, old), 0.0, cut, cut)
        self._when(lambda: self._serves_but(slot, old), random.uniform(0.3, 2.5), wake, end)

    def relay(self) -> None:
        """A primary is isolated, its successor serves and is isolated too, and then the outdated first one returns."""
        world, random = self._world, self._random
        found = self._serving()
        if found is None:
            return
        slot, old = found
        mates = [other for other in world.control.state.acting[slot].active if other != old]
        mates = random.sample(mates, (self._replicas - 1) // 2 - 1) if self._replicas > 3 else []
        rest = [other for other in (*world.nodes, CONTROL) if other != old and other not in mates]
        pairs = world.network.separate([old, *mates], rest)

        def turn() -> None:
            successor = world.control.state.acting[slot].primary
            others = [other for other in (*world.nodes, CONTROL) if other != successor]
            more = world.network.separate([successor], others) if successor else []
            world.network.heal_pairs(pair for pair in pairs if pair not in more and successor not in pair)
            self._after(random.uniform(3.0, 7.0), lambda: world.network.heal_pairs(more + pairs))

        self._when(lambda: self._serves_but(slot, old), random.uniform(0.1, 1.5), turn, lambda: world.network.heal_pairs(pairs))

    def flap(self) -> None:
        """An isolated primary writes and immediately starts a new epoch. It is reachable for a while, then isolated again."""
        world, random = self._world, self._random
        found = self._serving()
        if found is None:
            return
        slot, old = found
        others = [other for other in world.nodes if other != old]
        pairs = world.network.separate([old], others)

        def turn() -> None:
            world.control.mark_down(old)
            self._after(0.5, lambda: world.network.heal_pairs(pairs))
            self._when(serves, random.uniform(0.1, 1.0), lose, lambda: None)

        def serves() -> bool:
            return world.control.state.acting[slot].primary == old and world.nodes[old].serves(slot)

        def lose() -> None:
            more = world.network.separate([old], [*others, CONTROL])
            self._after(random.uniform(3.0, 6.0), lambda: world.network.heal_pairs(more))

        self._after(random.uniform(0.2, 1.0), turn)

    def handover(self) -> None:
        """A plan completes, and the old primary, which had reported ready, does not learn of it for a while."""
        world, random = self._world, self._random
        found = self._serving()
        if found is None or world.control.state.plan:
            return
        slot, old = found
        acting = world.control.state.acting[slot]
        fresh = [node for node in world.nodes if node not in acting.active]
        kept = random.sample(acting.active, random.randrange(len(acting.active)))
        new = (random.sample(fresh, len(fresh)) + kept)[: self._replicas]
        if len(new) < self._replicas:
            return
        world.control.propose({slot: tuple(new)})
        pairs: list[tuple[int, int]] = []

        def hide() -> None:
            world.lagging.add(old)
            others = [node for node in new if node != old]
            away = random.sample(others, min(len(others), random.choice((0, 1, len(others)))))
            pairs.extend(world.network.separate([old], away))
            self._after(random.uniform(1.0, 5.0), end)

        def end() -> None:
            world.lagging.discard(old)
            world.network.heal_pairs(pairs)

        def ready() -> bool:
            epoch = world.nodes[old].epochs.get(slot)
            return epoch is not None and bool(epoch.ready or epoch.quorum.planned)

        self._when(ready, 0.0, hide, end)

    def renew(self) -> None:
        """A primary that is ready for a two-slot plan restarts, and serves again before the other slot is ready."""
        world, random = self._world, self._random
        state = world.control.state
        if state.plan or len(state.acting) < 2:
            return
        slot, other = random.sample(list(state.acting), 2)
        first, second = state.acting[slot].primary, state.acting[other].primary
        if not first or not second or first == second:
            return
        lists = {each: tuple(random.sample(list(world.nodes), self._replicas)) for each in (slot, other)}
        # Block the other slot's progress for now.
        pairs = world.network.separate([second], [node for node in lists[other] if node != first])
        world.control.propose(lists)
        node = world.nodes[first]

        def is_ready() -> bool:
            epoch = node.epochs.get(slot)
            return epoch is not None and bool(epoch.ready)

        def serves_again() -> bool:
            epoch = node.epochs.get(slot)
            return node.is_running and epoch is not None and epoch.serves and not epoch.ready

        def end() -> None:
            world.network.heal_pairs(pairs)

        def restart() -> None:
            node.die(durable=True, stale=False)
            node.start()
            # The planned replicas receive none of its writes after the restart.
            unheard = world.network.separate([first], [each for each in lists[slot] if each not in state.acting[slot].active])
            self._after(random.uniform(3.0, 7.0), lambda: world.network.heal_pairs(unheard))
            self._when(serves_again, random.uniform(0.0, 0.6), end, end)

        self._when(is_ready, 0.0, restart, end)

    def _serving(self) -> tuple[int, int] | None:
        world = self._world
        found = [
            (slot, acting.primary)
            for slot, acting in world.control.state.acting.items()
            if acting.primary and world.nodes[acting.primary].serves(slot)
        ]
        return self._random.choice(found) if found else None

    def _serves_but(self, slot: int, old: int) -> bool:
        world = self._world
        primary = world.control.state.acting[slot].primary
        return primary not in (0, old) and world.nodes[primary].serves(slot)

    def _when(self, condition: Callable[[], bool], delay: float, then: Callable[[], None], otherwise: Callable[[], None]) -> None:
        """Call ``then`` ``delay`` seconds after a condition becomes true, or ``otherwise`` on a timeout."""
        deadline = self._world.clock.seconds() + _TIMEOUT_SECONDS

        def poll() -> None:
            if condition():
                self._after(delay, then)
            elif self._world.clock.seconds() > deadline:
                self._after(0.0, otherwise)
            else:
                self._after(_POLL_SECONDS, poll)

        poll()

    def _after(self, delay: float, call: Callable[[], None]) -> None:
        def happen() -> None:
            if not self._world.faults_stopped:
                call()

        self._world.clock.schedule(delay, happen)
