"""The simulated network between the remote ports of several clusters."""

from typing import TYPE_CHECKING, Any, Final

from twisted.internet import error
from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IStreamClientEndpoint
from zope.interface import implementer

from hypercache.testing.cluster.wires import Wires

if TYPE_CHECKING:
    import random

    from hypercache.testing.cluster.machine import Machine
    from hypercache.testing.cluster.world import World
    from hypercache.testing.sim.clock import HeapClock

ROUND_TRIP_SECONDS: Final = 0.1


class RegionLink(Wires):
    """A network with a long round trip. It can fail as a whole, or between some machines."""

    section = "remote"

    def __init__(self, clock: HeapClock, random: random.Random) -> None:
        super().__init__(clock, random)
        self.delay = ROUND_TRIP_SECONDS / 2
        self.worlds: list[World] = []  # the clusters that it connects
        self.is_down = False  # whether it blocks all traffic, until `heal`

    def is_cut(self, sender: int, receiver: int) -> bool:
        """Return whether messages from ``sender`` to ``receiver`` are blocked."""
        return self.is_down or super().is_cut(sender, receiver)

    def heal(self) -> None:
        """Restore all traffic."""
        self.is_down = False
        super().heal()

    def endpoint(self, caller: Machine[Any], host: str) -> Any:
        """Return the endpoint of a node's remote port, or of a `load_balancer`."""
        return _Endpoint(self, caller, host)

    def machine_at(self, host: str) -> Machine[Any] | None:
        """Return the machine that gets the next connection to a host; None if the host is unknown."""
        for world in self.worlds:
            if load_balancer(world).startswith(f"{host}:"):
                hosts = list(world.hosts.values())
                return self._random.choice([each for each in hosts if each.alive] or hosts)
            if (machine := world.host_at(host)) is not None:
                return machine
        return None


def load_balancer(world: World) -> str:
    """Return an address that leads to a random node of a cluster."""
    return f"cluster{world.cluster_id}.example:7379"


@implementer(IStreamClientEndpoint)
class _Endpoint:
    def __init__(self, link: RegionLink, caller: Machine[Any], host: str) -> None:
        self._link = link
        self._caller = caller
        self._host = host

    def connect(self, protocolFactory: Any) -> Deferred[Any]:  # noqa: N803 - the interface's name
        called = self._link.machine_at(self._host)
        if called is None:
            return fail(error.DNSLookupError(self._host))
        return self._link.connect(self._caller, called, protocolFactory)
