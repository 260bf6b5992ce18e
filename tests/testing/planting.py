"""Registry of mutants: deliberate bugs that a simulator must find."""

from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

from hypercache.testing.sim._reports import SimulationError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    Plant = Callable[[], list[Any]]


class Mutants(dict[str, Any]):
    """Maps each mutant's name to a function that returns a context manager, which applies it."""

    def __call__(self, plant: Plant) -> Plant:
        """Register a function that returns patches. Use as a decorator."""

        @contextmanager
        def applied() -> Iterator[None]:
            with ExitStack() as stack:
                for each in plant():
                    stack.enter_context(each)
                yield

        self[plant.__name__] = applied
        return plant

    def runs_until_found(self, name: str, runs: int, run: Callable[[int], object]) -> int:
        """Return the number of runs needed to find a mutant, or 0 if it is not found.

        Args:
            name: the mutant.
            runs: the maximum number of runs.
            run: runs the simulation for a seed.
        """
        with self[name]():
            for seed in range(runs):
                try:
                    run(seed)
                except SimulationError:
                    return seed + 1
        return 0
