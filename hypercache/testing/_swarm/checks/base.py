"""The base class of the checks after the faults."""

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hypercache.testing._swarm.faults.nemesis import SwarmNemesis
    from hypercache.testing._swarm.history import Violation
    from hypercache.testing._swarm.stage import Stage

_PATIENCE_SECONDS: Final = 20.0
_POLL_SECONDS: Final = (0.1, 2.0)
"""The first and the longest time between two attempts."""


class Check(ABC):
    """One check. The next one runs even if it fails, so that one violation does not hide another."""

    def __init__(self, stage: Stage, nemesis: SwarmNemesis) -> None:
        self._stage = stage
        self._nemesis = nemesis

    @abstractmethod
    def run(self) -> Iterator[Violation]:
        """Yield the violations. It may advance the clock."""

    def _wait(self, complaint: Callable[[], str], extra_seconds: float = 0.0) -> str:
        """Wait a limited time until ``complaint`` returns an empty string, and return its last result."""
        end, (step, longest) = self._stage.now + _PATIENCE_SECONDS + extra_seconds, _POLL_SECONDS
        while (reason := complaint()) and self._stage.now < end:
            self._stage.operator.run(step)
            step = min(2 * step, longest)
        return reason
