"""Indexable set of strings, for random sampling and resumable scans."""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from random import Random

RANDOM_SAMPLE_MAX_COUNT: Final = 1 << 24
"""Maximum size of a random sample with repetitions."""

_BYTES_HEAD = 48


def bytes_cost(text: bytes) -> int:
    """Return the approximate memory cost of a string in a collection, in bytes."""
    return _BYTES_HEAD + len(text)


def cost_of(texts: Collection[bytes]) -> int:
    """Return the total `bytes_cost` of several strings."""
    return _BYTES_HEAD * len(texts) + sum(map(len, texts))


class Members(Sequence[bytes]):
    """Distinct strings in a list, with a dict of their indexes."""

    __slots__ = ("_places", "_rows")

    def __init__(self, members: Iterable[bytes] = ()) -> None:
        self._rows = list(members)
        self._places = dict(zip(self._rows, range(len(self._rows)), strict=True))

    def __len__(self) -> int:
        return len(self._rows)

    def __contains__(self, member: object) -> bool:
        return member in self._places

    def __getitem__(self, index: Any) -> Any:
        return self._rows[index]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._rows)

    def add(self, member: bytes) -> None:
        """Add a member that is not yet present."""
        self._places[member] = len(self._rows)
        self._rows.append(member)

    def remove(self, member: bytes) -> None:
        """Remove a member, moving the last one into its position."""
        index, last = self._places.pop(member), self._rows.pop()
        if last != member:
            self._rows[index] = last
            self._places[last] = index

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """Return the next cursor (0 at the end) and a page of members.

        The scan runs backwards. A removal moves a member down from the end, so that member may be returned twice but is never
        missed.
        """
        end = min(cursor, len(self._rows)) if cursor else len(self._rows)
        first = max(0, end - count)
        return first, self._rows[first:end]


def drawn[Member](rng: Random, members: Sequence[Member], count: int) -> list[Member]:
    """Return up to ``count`` distinct random members or, if ``count`` is negative, that many with repetitions."""
    if count < 0:
        return rng.choices(members, k=-count)
    return rng.sample(members, min(count, len(members)))
