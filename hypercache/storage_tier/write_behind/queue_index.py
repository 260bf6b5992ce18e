"""Which changes the queue for the storage tier has on disk, by their keys and by their numbers."""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import TYPE_CHECKING, Final

from hypercache.storage_tier.write_behind.queue import Kind, Queued
from hypercache.storage_tier.write_behind.rejected import NO_STAMP, SetAside

if TYPE_CHECKING:
    from collections.abc import Iterable

    Name = tuple[str, bytes, bool]

_COMMITS_COUNT: Final = 64


class Ledger:
    """Numbers changes, and knows which of them are of use no more."""

    def __init__(self, aside: SetAside) -> None:
        self.number = 0  # the last one that was given
        self.pending: dict[Name, int] = {}  # by store and key, the number of the change that some storage node has not taken
        # By their numbers, in order, those of them that storage nodes are being brought: neither those aside, nor those that they
        # get later.
        self.names: OrderedDict[int, Name] = OrderedDict()
        self.dropped: list[int] = []  # numbers that are to go from the disk
        self._aside = aside
        # The numbers of what steps add to.
        self._before: dict[Name, list[int]] = {}
        # Of the latest commits, together for those before, the last number and the earliest stamp; oldest first.
        self._commits: deque[tuple[int, int]] = deque()

    def add(self, changes: Iterable[Queued]) -> list[Queued]:
        """Return changes with their numbers, which one commit is to write."""
        added: list[Queued] = []
        earliest = NO_STAMP
        for each in changes:
            added.append(Queued(self.number + 1, each.record, each.kind, each.follows))
            self.found(added[-1])
            if each.kind is not Kind.STEPS:
                earliest = min(earliest, each.record.stamp)
        if added:
            self._note_commit(earliest)
        return added

    def found(self, queued: Queued) -> None:
        """Take note of a change that is on disk, or is about to be; it takes the place of the one before, or adds to it."""
        name, self.number = queued.name, queued.number
        earlier = self.pending.pop(name, None)
        if earlier is not None:
            self._keep(earlier)
            if queued.kind is Kind.STEPS:
                self._before.setdefault(name, []).append(earlier)
            else:
                self.dropped += (*self._before.pop(name, ()), earlier)
        self.pending[name] = queued.number
        if queued.kind <= Kind.FLOOR:
            self.names[queued.number] = name

    def restored(self, changes: Iterable[Queued]) -> None:
        """Take note of what a start has found on disk."""
        for each in changes:
            self.found(each)
            self._note_commit(each.record.stamp)

    def keep(self, name: Name) -> None:
        """Have what is there of a key stay, whoever takes it: steps are about to add to it."""
        self._keep(self.pending.get(name, 0))

    def numbers_of(self, name: Name) -> list[int]:
        """Return the numbers of all that is there of a key."""
        return [*self._before.get(name, ()), self.pending[name]]

    def refused(self, queued: Queued) -> None:
        """Set a change aside that a storage node refuses, unless another one has taken its place."""
        if self.names.pop(queued.number, None) is not None:
            self._aside.add(queued.number, queued.record.stamp)

    def taken(self, everywhere: int) -> list[Name]:
        """Let go of what every storage node has, which are changes up to a number; return whose they were."""
        numbers = []
        for number in self.names:
            if number > everywhere:
                break
            numbers.append(number)
        self.dropped += numbers
        names = [self.names.pop(number) for number in numbers]
        for name in names:
            del self.pending[name]
        while self._commits and self._commits[0][0] <= everywhere:
            self._commits.popleft()
        return names

    def oldest_stamp(self) -> int:
        """Return a stamp: what is earlier is no change that is there, but for those that storage nodes get later."""
        return min([self._aside.oldest_stamp(), *(stamp for _, stamp in self._commits)])

    def _keep(self, number: int) -> None:
        self.names.pop(number, None)
        self._aside.drop(number)

    def _note_commit(self, earliest: int) -> None:
        """Note the earliest stamp of what has the numbers up to the last one."""
        if len(self._commits) >= _COMMITS_COUNT:
            earliest = min(earliest, self._commits.pop()[1])
        self._commits.append((self.number, earliest))
