"""A source and its standby with their workloads, on which incidents are staged."""

from math import inf
from typing import TYPE_CHECKING, Final

from hypercache.testing.cluster.standby.accounts import Accounts
from hypercache.testing.cluster.standby.ledger import Ledger
from hypercache.testing.cluster.standby.link import load_balancer
from hypercache.testing.cluster.standby.mixed_writes import BRIEF_TTL_MS, MixedWrites
from hypercache.testing.cluster.standby.pair import NAME, REMOTE, Pair, is_error
from hypercache.testing.raft.invariants import InvariantError

if TYPE_CHECKING:
    from hypercache.testing.cluster.standby.scenarios import StandbyScenario
    from hypercache.testing.cluster.standby.workload import Workload
    from hypercache.testing.cluster.world import World

_FILL_SECONDS: Final = 0.5


class Stage(Pair):
    """The clusters must be running."""

    def __init__(self, source: World, standby: World, scenario: StandbyScenario) -> None:
        super().__init__(source, standby)
        self.mixed = MixedWrites(self, scenario.flushes) if scenario.mixed else None
        self.accounts = Accounts(self, "db2", across_slots=scenario.accounts == "across slots") if scenario.accounts else None
        self.ledger = Ledger(self) if scenario.ledger else None
        self.workloads: list[Workload] = [each for each in (self.mixed, self.accounts, self.ledger) if each is not None]

    def add_remote(self) -> None:
        """Write some data, and add the standby under load."""
        self.set_load(running=True)
        if self.ledger is not None:
            self.ledger.spares_standby = True
        self.run(_FILL_SECONDS)
        addresses = [host.address for host in self.standby.hosts.values()]
        command = (REMOTE, "ADD", NAME, *self.random.choice((addresses, [load_balancer(self.standby)])))
        # A read of the simulated log fails if an entry is committed meanwhile, as after a store's first key.
        if "has no leader" in str(reply := self.ask(self.source, *command)):
            self.require(self.source, *command)
        elif is_error(reply):
            self.violated(f"ADD fails: {reply}")
        if self.ledger is not None:
            self.ledger.spares_standby = False

    def set_load(self, *, running: bool) -> None:
        """Start or stop all clients."""
        for each in self.workloads:
            each.is_running = running

    def run_for(self, shortest: float, longest: float) -> None:
        """Advance the clock by a random number of seconds."""
        self.run(self.random.uniform(shortest, longest))

    def recover(self, lag_max_ms: float = inf) -> None:
        """Repair all faults, and wait under load until changes are streaming."""
        self.link.heal()
        for world in self.worlds:
            self.restart(world)
        self.await_settled(*self.worlds)
        self.await_streaming(lag_max_ms=lag_max_ms)

    def resume(self, world: World) -> None:
        """Continue a held remote, and wait until changes are streaming."""
        self.is_copying = True

        def complaint() -> str:
            reply = self.ask(world, REMOTE, "RESUME", NAME)
            if "the standby may have the only copy" in str(reply):
                reply = self.ask(world, REMOTE, "RESUME", NAME, "FORCE")
            return f"RESUME fails: {reply}" if is_error(reply) else ""

        self.wait(complaint)
        self.await_streaming()

    def verify(self) -> None:
        """Pause the clients, and check that the clusters have equal data and only the source is writable."""
        self.set_load(running=False)
        self.wait(lambda: "commands have no reply" if any(each.unanswered for each in self.workloads) else "")
        if self.mixed is not None:
            self.run(BRIEF_TTL_MS / 1000)
        self.await_writable(self.source, is_writable=True)
        self.await_writable(self.standby, is_writable=False)
        self.await_no_lag()
        for each in self.workloads:
            each.check()
        self.await_equal()
        self.run(0.01)
        self.set_load(running=True)

    def await_writable(self, world: World, *, is_writable: bool, seconds: float = 3.0) -> None:
        """Wait until each node of a cluster accepts a write, or until each refuses it as a standby does."""

        def complaint() -> str:
            for host in [each for each in world.hosts.values() if each.is_running and not each.left]:
                reply = self.ask(world, "DEL", f"probe:{host.number}", at=host)
                if reply != 0 if is_writable else not str(reply).startswith("READONLY"):
                    return f"node {host.number} must be {'writable' if is_writable else 'read-only'}, but replies {reply}"
            return ""

        self.wait(complaint, seconds)


def expect(condition: object, complaint: str) -> None:
    """Raise InvariantError unless a condition holds."""
    if not condition:
        raise InvariantError(complaint)
