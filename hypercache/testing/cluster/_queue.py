"""The write-behind queue of a simulated node: its file and the thread that writes it."""

from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from hypercache.storage_tier.write_behind.queue import Kind, QueuedChange, QueueFile
from hypercache.store._frozen_record import FrozenRecord
from hypercache.values import Encoded

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable, Sequence

    from twisted.internet.interfaces import IReactorTime

_JOB_MAX_SECONDS: Final = 0.002


def _as_read(queued: QueuedChange) -> QueuedChange:
    """Return a change as it would be read from a file."""
    value: Any = queued.record.value
    return replace(queued, record=replace(queued.record, value=Encoded(value.data))) if type(value) is FrozenRecord else queued


class MemoryQueueFile(QueueFile):
    """A queue file in memory. Each change is durable as soon as it is made."""

    def __init__(self) -> None:
        self.entries: dict[int, QueuedChange] = {}  # by number, ascending

    def open(self) -> list[QueuedChange]:
        """Return the queued changes in order."""
        return list(self.entries.values())

    def change(self, added: Sequence[QueuedChange], dropped: Iterable[int]) -> None:
        """Add and delete changes."""
        for number in dropped:
            self.entries.pop(number, None)
        self.entries.update((each.number, _as_read(each)) for each in added)

    def probe(self) -> None:
        """Do nothing."""

    def read_units(self, after: int, ends: Sequence[int], size: int) -> tuple[list[QueuedChange], int]:
        """Return the changes to send, up to the last of ``ends``."""
        return [each for number, each in self.entries.items() if after < number <= ends[-1] and each.kind <= Kind.FLOOR], ends[-1]

    def find(self, numbers: Iterable[int]) -> list[QueuedChange]:
        """Return the changes with these numbers that still exist."""
        return [self.entries[number] for number in numbers if number in self.entries]

    def close(self) -> None:
        """Do nothing."""


class SimulatedJournal:
    """Runs jobs in order, each after a random delay (`hypercache.storage_tier.write_behind.service.QueueJournal`)."""

    def __init__(self, clock: IReactorTime, rng: random.Random) -> None:
        self._clock = clock
        self._random = rng
        self._jobs: list[tuple[Callable[[], Any], Callable[[Any, BaseException | None], None]]] = []

    def run(self, work: Callable[[], Any], done: Callable[[Any, BaseException | None], None]) -> None:
        """Queue a job."""
        self._jobs.append((work, done))
        self._clock.callLater(self._random.random() * _JOB_MAX_SECONDS, self._run_next)

    def stop(self) -> None:
        """Drop the remaining jobs."""
        self._jobs.clear()

    def _run_next(self) -> None:
        if self._jobs:
            work, done = self._jobs.pop(0)
            done(work(), None)
