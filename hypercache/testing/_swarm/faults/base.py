"""The base class of faults and operator actions."""

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import random

    from hypercache.testing._swarm.scenario import SwarmScenario
    from hypercache.testing._swarm.stage import Stage
    from hypercache.testing.cluster._whole.host import WholeHost


class Fault(ABC):
    """One fault or operator action. It concerns ``host``, and draws its details from ``rng``."""

    weight = 1.0  # its relative frequency
    moves_slots = False  # whether it starts a plan
    is_planned = False  # whether clients must not notice it
    is_extra = False  # whether it is drawn from separate random numbers, which leave the other steps of a seed as they are
    may_stay = False  # whether it affects only `host`, so that it can last while the majority must serve

    def __init__(self, stage: Stage, host: WholeHost, rng: random.Random) -> None:
        self.host = host
        self._stage = stage
        self._world = stage.world
        self._random = rng

    @classmethod
    def fits(cls, scenario: SwarmScenario) -> bool:
        """Return whether a seed may draw it."""
        return True

    def is_possible(self) -> bool:
        """Return whether it can begin now. Otherwise it is left out."""
        return True

    @abstractmethod
    def begin(self) -> None:
        """Inject it."""

    def end(self) -> None:  # noqa: B027 - some need no repair
        """Repair it."""
