"""Two simulated clusters in different regions, on one virtual clock."""

from typing import TYPE_CHECKING

from hypercache.testing.cluster.world import SHARDED, World
from tests.harness.simulated import SimulatedCluster

if TYPE_CHECKING:
    from collections.abc import Sequence

LISTEN = "remote.listen=127.0.0.1:7381"


class Region(SimulatedCluster):
    """One of several clusters. ``first`` is the id of its first node: 1 without a ``neighbour``, then 1001, 2001 and so on."""

    def __init__(self, size: int, *settings: str, neighbour: Region | None = None) -> None:
        self.world = World(
            1, [128] * size, [0.0] * size, (SHARDED, "resp.databases=2", *settings), None, neighbour and neighbour.world
        )
        self.first = min(self.world.hosts)
        self.link = self.world.link
        self.world.start()

    @property
    def addresses(self) -> list[str]:
        """The addresses of the nodes' remote ports."""
        return [host.address for host in self.world.hosts.values()]


def regions(*sizes: int, settings: Sequence[str] = (LISTEN,)) -> list[Region]:
    """Return clusters of these sizes, one second after their start. ``link.is_down = True`` cuts them off until ``link.heal()``."""
    first = Region(sizes[0], *settings)
    others = [Region(size, *settings, neighbour=first) for size in sizes[1:]]
    first.run(1.0)
    return [first, *others]
