"""Records which nodes have failed when, and which slots the nodes have reported as merged."""

from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING, Final

from hypercache.slots import slots_in

if TYPE_CHECKING:
    from hypercache.testing.cluster._copies.scenarios import CopiesScenario
    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.world import World

_POLL_SECONDS: Final = 0.1
_CALM_SECONDS: Final = 1.0
"""An outage ends when the cluster has been healthy for so long. A node may notice a stall or a partition only after its end."""


@dataclass
class Outage:
    """The time from a failure or the start of a plan until the cluster is healthy again."""

    start: float
    culprits: set[int]  # each node whose failure alone explains all faults
    end: float = inf
    complications: set[str] = field(default_factory=set)  # why it is more than the failure of one node among enough others
    died: set[int] = field(default_factory=set)
    merged: set[int] = field(default_factory=set)  # the slots that a node has merged, or served without the agreed history
    has_fault: bool = False
    has_plan: bool = False

    def __str__(self) -> str:
        kind = ", ".join(sorted(self.complications)) or ("one node fails" if self.has_fault else "no node fails")
        return f"{self.start:.2f} to {self.end:.2f}: {kind}; {len(self.merged)} slots logged as merged"


class Outages:
    """Observes a cluster. Create it before the nodes start, and call `observe` after each fault."""

    def __init__(self, world: World, scenario: CopiesScenario) -> None:
        self.all: list[Outage] = []
        self._world = world
        self._scenario = scenario
        self._starts: dict[int, int] = {}  # `Host.starts` of the nodes that were up at the last observation
        self._failed_at: dict[int, list[float]] = {}  # by node, the observations at which it had failed or was out of sync
        self._troubled_at = -inf
        world.started.subscribe(self._watch_merges)

    @property
    def current(self) -> Outage | None:
        """The outage that has not ended."""
        return self.all[-1] if self.all and self.all[-1].end == inf else None

    def start(self) -> None:
        """Observe periodically."""
        self.observe()
        self._world.clock.schedule(_POLL_SECONDS, self.start)

    def since(self, time: float) -> list[Outage]:
        """Return the outages that had not ended at some time."""
        return [each for each in self.all if each.end >= time]

    def has_failed(self, node: int, start: float, end: float) -> bool:
        """Return whether a node was dead, paused, cut off, sick or out of sync at some time in a period."""
        return any(start - _POLL_SECONDS <= each <= end for each in self._failed_at.get(node, ()))

    def is_cut_off(self, node: int) -> bool:
        """Return whether a node has a blocked link, and does not reach a majority of the voters."""
        log = self._world.log
        if not any(node in pair for pair in self._world.wires.cut):
            return False
        return sum(log.reaches(node, voter) for voter in log.state.voters) <= len(log.state.voters) // 2

    def observe(self) -> None:
        """Begin, update or end an outage."""
        world, now = self._world, self._world.clock.seconds()
        state = world.log.state
        hosts = [host for host in world.hosts.values() if not host.left]
        starts = {host.number: host.starts for host in hosts if host.alive}
        died = {number for number, count in self._starts.items() if starts.get(number) != count}
        self._starts = starts
        down = {host.number for host in hosts if not host.is_running or host.is_stopping or host.number in died}
        down |= {host.number for host in hosts if host.has_sick_disk}
        behind = {host.number for host in hosts if not self._is_in_sync(host)}
        for number in down | behind | died | set(filter(self.is_cut_off, starts)):
            self._failed_at.setdefault(number, []).append(now)
        if not (down or behind or died or world.wires.cut or world.log.lagging or state.plan or not world.log.leader):
            if self.current is not None and now >= self._troubled_at + _CALM_SECONDS:
                self.current.end = now
            return
        outage = self._troubled()
        outage.died |= died
        outage.has_plan |= state.plan is not None
        for explanation in (*({each} for each in down | world.log.lagging), *world.wires.cut):
            outage.has_fault = True
            outage.culprits.intersection_update(explanation)
        complications = {
            "several nodes fail": not outage.culprits,
            "slots move": outage.has_plan,
            "there is one replica": self._scenario.replicas == 1,
        }
        outage.complications.update(name for name, holds in complications.items() if holds and outage.has_fault)

    def _troubled(self) -> Outage:
        """Return the current outage, which begins now if there is none."""
        world = self._world
        self._troubled_at = world.clock.seconds()
        if self.current is None:
            self.all.append(Outage(self._troubled_at, set(world.hosts)))
        return self.all[-1]

    def _is_in_sync(self, host: Host) -> bool:
        member = self._world.log.state.members.get(host.number)
        if member is None or host.node is None or not member.may_be_primary or member.boot != host.identity.boot:
            return False
        if self.current is None:
            return True
        # The member's entry in the cluster state does not show a detached copy, or a handover that is still running.
        sharding = host.node.sharding
        has_recovered = sharding.replication.copies.is_settled and sharding.replication.copies.is_complete()
        return has_recovered and not sharding.not_ready_reason(has_leader=bool(host.node.control.leader))

    def _watch_merges(self, host: Host) -> None:
        def merged(store: str, slots: int) -> None:
            if store == self._scenario.store and self._starts:
                self._world.trace(f"{host.name} reports {slots.bit_count()} slots as unclean")
                self._troubled().merged.update(slots_in(slots))

        assert host.node is not None
        host.node.sharding.replication.copies.unclean.subscribe(merged)
