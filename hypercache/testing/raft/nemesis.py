"""Seeded faults for the Raft simulator. Every fault is eventually repaired."""

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import BusyError, RaftError
from hypercache.testing.sim.fault_scheduler import FaultScheduler

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.testing.raft.group import SimulatedGroup
    from hypercache.testing.raft.node import SimulatedNode

_STRIKE_POINTS: Final = 60
_HANG_SECONDS: Final = 6.0
_BURST_SECONDS: Final = (0.002, 0.005, 0.01, 0.03)
FAULT_KINDS: Final = ("crash", "strike", "cut", "isolate", "pause", "jump", "slow", "full", "fail", "storm", "members", "transfer")


class Faults(msgspec.Struct, frozen=True, kw_only=True):
    """Relative frequency of each fault; 0 for never."""

    every: float = 2.0  # mean seconds between faults
    burst: float = 0.2  # probability that the next fault follows within the time of a message or a sync
    crash: float = 2.0  # a node dies and loses its unsynced data
    strike: float = 2.0  # a node dies at one of its next crash points
    cut: float = 2.0  # the group is partitioned, in one or both directions
    isolate: float = 2.0  # one node is isolated, preferably the leader
    pause: float = 1.0
    jump: float = 0.5  # a clock jumps or changes its rate (`jumps`)
    slow: float = 1.0  # a disk is slow, or hangs for up to `_HANG_SECONDS`
    full: float = 0.5  # a disk is full
    fail: float = 0.3  # the next sync fails, so that the node dies and restarts
    storm: float = 1.0  # the network drops and duplicates many messages
    members: float = 1.5  # the leader changes the members
    transfer: float = 1.0  # the leader transfers leadership
    jumps: bool = True  # whether clocks jump and drift more than leases tolerate; otherwise they drift by at most 5%
    loss: float = 0.0  # `loss`, `doubling`, `stray`: the network's baseline fault rates
    doubling: float = 0.0
    stray: float = 0.0


class Nemesis:
    """Injects faults until stopped, then repairs everything."""

    def __init__(self, group: SimulatedGroup, faults: Faults, spare: tuple[int, ...] = ()) -> None:
        self._group = group
        self._faults = faults
        self._spare = list(spare)
        self._random = group.random
        kinds = {getattr(self, f"_{kind}"): getattr(faults, kind) for kind in FAULT_KINDS}
        self._scheduler = FaultScheduler(group.clock, group.random, kinds, self._wait)
        group.deaths.append(self._died)

    def start(self) -> None:
        """Start injecting faults."""
        self._heal_network()
        self._scheduler.start()

    def stop(self) -> None:
        """Stop injecting faults: restart dead nodes, heal the network, and restore the disks."""
        group = self._group
        self._scheduler.stop()
        group.note("all faults are repaired")
        group.network.heal()
        for node in group.nodes.values():
            node.points.spare()
            node.slowness = 1.0
            node.disk.full = False
            node.disk.fail_syncs = 0
            node.wake()
            if not node.alive and node.id not in group.invariants.gone():
                node.start()

    def _wait(self) -> float:
        burst = self._random.random() < self._faults.burst
        return self._random.choice(_BURST_SECONDS) if burst else self._random.expovariate(1.0) * self._faults.every

    # Choices

    def _some_node(self, leader: float = 0.4) -> SimulatedNode | None:
        """Return a random running node. It is the leader with at least probability ``leader``."""
        group = self._group
        if self._random.random() < leader and group.leader is not None:
            return group.leader
        running = [node for node in group.nodes.values() if node.running]
        return self._random.choice(running) if running else None

    def _may_fall(self) -> bool:
        nodes = self._group.nodes.values()
        return sum(not node.running for node in nodes) * 2 + 2 < len(nodes) or self._random.random() < 0.15

    def _lasts(self, seconds: float, end: Callable[[], None]) -> None:
        """Schedule the end of a fault after a random fraction of ``seconds``."""
        self._scheduler.after(self._random.uniform(0.1, 1.0) * seconds, end)

    # Faults

    def _died(self, node: SimulatedNode, _: str) -> None:
        def again() -> None:
            if self._scheduler.active and not node.alive and node.id not in self._group.invariants.gone():
                self._group.note(f"node {node.id} starts")
                node.start()

        self._group.clock.schedule(self._random.choice((0.05, 0.3, 2.0, 5.0)), again)

    def _crash(self) -> None:
        node = self._some_node()
        if node is not None and self._may_fall():
            node.die("killed")

    def _strike(self) -> None:
        node = self._some_node()
        if node is not None and self._may_fall():
            node.points.strike(1 + self._random.randrange(_STRIKE_POINTS))

    def _cut(self) -> None:
        group = self._group
        ids = list(group.nodes)
        self._random.shuffle(ids)
        size = self._random.randrange(1, len(ids))
        self._separate(ids[:size], ids[size:])

    def _isolate(self) -> None:
        node = self._some_node()
        if node is not None:
            self._separate([node.id], list(self._group.nodes))

    def _separate(self, some: list[int], others: list[int]) -> None:
        network = self._group.network
        one_way = self._random.random() < 0.3
        self._group.note(f"{some} and {others} are cut{' one way' if one_way else ''}")
        pairs = network.separate(some, others, one_way=one_way)
        self._lasts(8.0, lambda: network.heal_pairs(pairs))

    def _pause(self) -> None:
        node = self._some_node()
        if node is not None and self._may_fall():
            self._group.note(f"node {node.id} sleeps")
            node.sleep()
            self._lasts(5.0, node.wake)

    def _jump(self) -> None:
        node = self._some_node()
        if node is None:
            return
        random = self._random
        if not self._faults.jumps or random.random() < 0.5:
            node.rate = random.uniform(0.7, 1.4) if self._faults.jumps else random.uniform(0.95, 1.05)
            node.time.set_rate(node.rate)
        else:
            node.time.jump(random.uniform(-2.0, 4.0))

    def _slow(self) -> None:
        node = self._some_node()
        if node is not None:
            node.slowness = self._random.choice((10.0, 50.0, 200.0, 1.0))
            if node.slowness == 1.0:
                self._group.note(f"node {node.id}'s disk hangs")
                node.hung_until = self._group.clock.seconds() + self._random.random() * _HANG_SECONDS

            def fast() -> None:
                node.slowness = 1.0

            self._lasts(6.0, fast)

    def _full(self) -> None:
        node = self._some_node()
        if node is not None:
            self._group.note(f"node {node.id}'s disk is full")
            node.disk.full = True

            def empty() -> None:
                node.disk.full = False

            self._lasts(6.0, empty)

    def _fail(self) -> None:
        node = self._some_node()
        if node is not None and self._may_fall():
            node.disk.fail_syncs = 1

    def _storm(self) -> None:
        network = self._group.network
        network.loss = self._random.choice((0.1, 0.2, 0.3))
        network.doubling = 0.2
        network.stray = 0.2
        self._lasts(6.0, self._heal_network)

    def _heal_network(self) -> None:
        network, faults = self._group.network, self._faults
        network.loss, network.doubling, network.stray = faults.loss, faults.doubling, faults.stray

    def _members(self) -> None:
        """Make the leader propose a random membership change."""
        group, random = self._group, self._random
        leader = group.leader
        if leader is None:
            return
        if self._spare and random.random() < 0.5:
            group.add(self._spare.pop(0)).start()
        # A removed node must not rejoin under its old id, because its session is gone.
        gone = group.invariants.gone()
        for each in sorted(gone):
            if random.random() < 0.3:
                group.nodes[each].die("it was removed")
        # A node without a log must be a learner first: it cannot vote, so a group that needed its vote could not elect a leader.
        ids = [node.id for node in group.nodes.values() if node.alive and node.id not in gone and self._has_learnt(leader, node.id)]
        size = random.choice((1, 2, 3, 3, 3, 4, 5))
        voters = random.sample(ids, min(size, len(ids)))
        if random.random() < 0.5:
            # Keep most of the current voters.
            current = leader.raft.configuration.voters
            voters = sorted({*current, *voters[:1]} - set(random.sample(current, random.randrange(2)))) or voters
        others = [each for each in group.nodes if each not in voters and each not in gone]
        learners = [each for each in others if random.random() < 0.5]
        group.note(f"node {leader.id} is to make {voters} vote and {learners} learn")
        with suppress(RaftError, BusyError):
            leader.enter(self._change, leader, voters, learners)

    def _has_learnt(self, leader: SimulatedNode, node_id: int) -> bool:
        """Return whether a node is a member of the leader's configuration and certainly has it on disk."""
        progress = leader.raft.progress.get(node_id)
        return node_id == leader.id or (progress is not None and progress.match >= leader.raft.log.configuration_index)

    def _change(self, leader: SimulatedNode, voters: list[int], learners: list[int]) -> None:
        with suppress(RaftError, BusyError):
            leader.consensus.change_members(voters, learners)

    def _transfer(self) -> None:
        leader = self._group.leader
        if leader is not None:
            target = self._random.choice(leader.raft.configuration.voters)
            self._group.note(f"node {leader.id} is to hand over to {target}")
            leader.enter(self._hand_over, leader, target)

    def _hand_over(self, leader: SimulatedNode, target: int) -> None:
        with suppress(RaftError, BusyError):
            leader.consensus.transfer(target)
