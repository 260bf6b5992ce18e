"""Faults of processes, machines and disks."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.testing._swarm.faults.base import Fault
from hypercache.testing._swarm.faults.network import CutOff
from hypercache.testing._swarm.health import RECOVERY_SECONDS
from hypercache.testing._swarm.scenario import Memory
from hypercache.testing.cluster._device import DiskFault
from hypercache.testing.cluster._whole.directory import DataDirectory
from hypercache.testing.cluster.faults import CLOCK_STEPS_SECONDS

if TYPE_CHECKING:
    from hypercache.testing._swarm.scenario import SwarmScenario
    from hypercache.testing.cluster.machine import Machine

_POLL_SECONDS: Final = 0.1
_SLOW_COMMAND_SECONDS: Final = (0.2, 4.0)


class Kill(Fault):
    """A node is killed. Its files keep everything that it has written."""

    weight = 3.0
    may_stay = True
    loses_files = False

    def is_possible(self) -> bool:
        """Return whether the node is up."""
        return self.host.alive

    def begin(self) -> None:
        """Kill the node."""
        self._stage.health.stopped.discard(self.host.number)
        self.host.die(durable=not self.loses_files)
        self._stage.health.observe()

    def end(self) -> None:
        """Start the node."""
        self._stage.restart(self.host)


class PowerLoss(Kill):
    """A machine loses power, which loses or tears the writes that are not synced."""

    weight = 2.0

    def begin(self) -> None:
        """Cut the power."""
        super().begin()
        self.host.directory.lose_power(self._random)
        self._stage.copies.lose_power(self.host.number)


class LostFiles(Kill):
    """A node restarts without the files of its stores."""

    weight = 0.7
    loses_files = True


class LostDirectory(LostFiles):
    """A node restarts at once with its id and an empty data directory.

    Raft is not safe if a node forgets its log while another one fails, so no other fault overlaps this one.
    """

    weight = 0.5
    may_stay = False

    def is_possible(self) -> bool:
        """Return whether the other nodes are a majority, and none of them is affected by a fault."""
        health, voters = self._stage.health, set(self._world.log.state.voters)
        is_calm = health.has_majority and not health.failed and health.recovering <= {self.host.number}
        if self._world.log.is_changing_voters:
            return False
        return self.host.alive and is_calm and 2 * len(voters - {self.host.number}) > len(voters)

    def begin(self) -> None:
        """Restart the node on another directory."""
        super().begin()
        self.host.directory = self._replacement()
        self._stage.reserved_until = self._stage.now + RECOVERY_SECONDS + 1.0
        self._world.clock.schedule(self._random.random(), self._stage.restart, self.host)

    def end(self) -> None:
        """Do nothing."""

    def _replacement(self) -> DataDirectory:
        return DataDirectory(self.host.number, self.host.points)


class OldDirectory(LostDirectory):
    """A node restarts for a copy of its data directory. Soon after, it restarts again, on that copy."""

    weight = 1.5

    def begin(self) -> None:
        """Take the copy."""
        restart = Kill(self._stage, self.host, self._random)
        restart.begin()
        self._copy = self.host.directory.copy()
        restart.end()
        self._world.clock.schedule(self._random.uniform(0.1, self._random.choice((0.5, 3.0))), self._restore)

    def _restore(self) -> None:
        if self._stage.load.is_running and self.is_possible():
            self._world.trace(f"node {self.host.number} gets its old data directory")
            self._stage.restored.add(self.host.number)
            super().begin()

    def _replacement(self) -> DataDirectory:
        return self._copy


class RestartWhileCutOff(CutOff):
    """A node is cut off, and restarts with or without the files of its stores."""

    weight = 2.0

    def is_possible(self) -> bool:
        """Return whether the node is up."""
        return self.host.alive

    def begin(self) -> None:
        """Cut the node off, and restart it."""
        super().begin()
        restart = self._random.choice((Kill, LostFiles))(self._stage, self.host, self._random)
        restart.begin()
        restart.end()


class Blackout(Fault):
    """All nodes lose power."""

    weight = 0.4

    def begin(self) -> None:
        """Cut the power."""
        self._parts = [PowerLoss(self._stage, each, self._random) for each in self._stage.hosts if each.alive]
        for each in self._parts:
            each.begin()

    def end(self) -> None:
        """Start the nodes within a second."""
        for each in self._parts:
            self._world.clock.schedule(self._random.random(), each.end)


class Pause(Fault):
    """A node is frozen."""

    weight = 2.5
    may_stay = True

    def is_possible(self) -> bool:
        """Return whether the node runs."""
        return self.host.is_running

    def begin(self) -> None:
        """Freeze the node."""
        self.host.sleep()

    def end(self) -> None:
        """Resume the node."""
        self.host.wake()


class LastCopy(Pause):
    """A node is frozen, and all others restart without the files of their stores."""

    weight = 1.0
    may_stay = False

    def begin(self) -> None:
        """Freeze the node, and restart the others."""
        super().begin()
        others = [LostFiles(self._stage, each, self._random) for each in self._stage.hosts if each.alive and each is not self.host]
        for each in others:
            each.begin()
        for each in others:
            each.end()


class Stop(Pause):
    """A node stops gracefully."""

    weight = 1.5

    def begin(self) -> None:
        """Begin the shutdown."""
        self._stage.health.stopped.add(self.host.number)
        self._stage.health.observe()
        self.host.stop()

    def end(self) -> None:
        """Start the node once its shutdown has ended."""
        if self.host.is_stopping:
            self._world.clock.schedule(_POLL_SECONDS, self.end)
        else:
            self._stage.restart(self.host)


class SickDisk(Pause):
    """The disk of a node's Raft log, that of its stores, or both are full, hung or slow."""

    weight = 1.0
    may_stay = False

    def begin(self) -> None:
        """Break the disks."""
        fault = self._random.choice(list(DiskFault))
        raft, stores = self._random.choice(((fault, None), (None, fault), (fault, fault)))
        self._world.trace(f"the Raft disk is {raft or 'well'}, and the disk of the stores is {stores or 'well'}")
        self.host.set_disk_faults(raft=raft, stores=stores)

    def end(self) -> None:
        """Repair the disks."""
        self.host.set_disk_faults()


class SlowCommand(Pause):
    """A node runs one command for seconds, and reports that it is busy. No other step begins meanwhile."""

    is_extra = True
    may_stay = False

    def is_possible(self) -> bool:
        """Return whether the node runs, and no other one is in a slow command."""
        return self.host.is_running and not self.host.is_stopping and not any(each.is_blocked for each in self._stage.hosts)

    def begin(self) -> None:
        """Send the command."""
        stage, seconds = self._stage, self._random.uniform(*_SLOW_COMMAND_SECONDS)
        stage.reserved_until = stage.now + seconds + _POLL_SECONDS
        self._world.trace(f"the command takes {seconds:.3f} s")
        stage.operator.send(self._world, [("DEBUG", "SLEEP", f"{seconds:.3f}")], bool, self.host)

    def end(self) -> None:
        """Do nothing."""


class ClockStep(Fault):
    """All wall clocks step back or forward, at about the same time."""

    is_extra = True

    @classmethod
    def fits(cls, scenario: SwarmScenario) -> bool:
        """Return whether no key has a short TTL, and no standby has clocks of its own."""
        has_short_ttls = scenario.memory is Memory.REFUSING or any("Expiring" in each.workloads for each in scenario.stores)
        return not (has_short_ttls or scenario.has_standby)

    def begin(self) -> None:
        """Step the clocks."""
        self._world.step_clocks(self._random.choice(CLOCK_STEPS_SECONDS), self._random.choice((0.0, 0.3)))


class ProxyFailure(Fault):
    """A proxy is killed or frozen."""

    @classmethod
    def fits(cls, scenario: SwarmScenario) -> bool:
        """Return whether there is a proxy."""
        return bool(scenario.proxies)

    def begin(self) -> None:
        """Kill or freeze the machine."""
        self._machine = self._random.choice(self._machines())
        self._random.choice((self._machine.die, self._machine.sleep))()
        self._world.trace(f"{self._machine.name} is {'frozen' if self._machine.alive else 'dead'}")

    def end(self) -> None:
        """Start or resume the machine."""
        self._machine.wake()
        if not self._machine.alive and not self._machine.left:
            self._machine.start()

    def _machines(self) -> list[Machine[Any]]:
        return list(self._world.proxies.values())


class StorageFailure(ProxyFailure):
    """A storage node is killed or frozen."""

    weight = 3.0

    @classmethod
    def fits(cls, scenario: SwarmScenario) -> bool:
        """Return whether there is a storage tier."""
        return scenario.has_tier

    def _machines(self) -> list[Machine[Any]]:
        return list(self._world.storage_nodes.values())
