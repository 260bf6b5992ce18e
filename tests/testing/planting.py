"""Bugs planted on purpose: each replaces some functions while it is applied, and a simulator must find it."""

from __future__ import annotations

from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

from hypercache.testing.raft.simulation import SimulationError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    Plant = Callable[[], list[Any]]


class Mutants(dict[str, Any]):
    """What applies each of several bugs, by name: a function that returns a context manager."""

    def __call__(self, plant: Plant) -> Plant:
        """Enter a function that returns patches, as a decorator of it."""

        @contextmanager
        def applied() -> Iterator[None]:
            with ExitStack() as stack:
                for each in plant():
                    stack.enter_context(each)
                yield

        self[plant.__name__] = applied
        return plant

    def runs_until_found(self, name: str, runs: int, run: Callable[[int], object]) -> int:
        """Return how many runs it takes to find a bug; 0 where it is not found.

        Args:
            name: the bug.
            runs: how many there may be.
            run: makes the one of a seed.
        """
        with self[name]():
            for seed in range(runs):
                try:
                    run(seed)
                except SimulationError:
                    return seed + 1
        return 0
