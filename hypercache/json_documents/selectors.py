"""The segments of a path, and how each selects values.

A document is decoded on demand: a value stays `msgspec.Raw` until a segment looks inside it. Encoding the root afterwards copies
the untouched values unchanged.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from time import monotonic
from typing import Any, Final, Protocol

from msgspec import Raw, Struct

from hypercache.errors import CommandError
from hypercache.json_documents.text import DAMAGED, DEPTH_MAX, decode_document, decode_level

SECONDS_MAX: Final = 5.0
"""The time limit for one command."""

MATCHES_MAX: Final = 2_000_000
"""The limit for the values that one segment selects."""

TIMED_OUT: Final = f"ERR the JSON command took longer than {SECONDS_MAX:g} seconds"


class Deadline:
    """Ends an evaluation that takes too long."""

    __slots__ = ("_end",)

    def __init__(self) -> None:
        self._end = monotonic() + SECONDS_MAX

    def check(self) -> float:
        """Return the remaining seconds. Raises CommandError if there are none."""
        remaining = self._end - monotonic()
        if remaining <= 0:
            raise CommandError(TIMED_OUT)
        return remaining


class Match(Struct, gc=False):
    """The position of a value in a document."""

    container: Any
    """The object or array that holds the value. For the root, a list of one element."""

    key: Any
    parent: Match | None = None
    depth: int = 0
    """The number of containers around the value."""

    def get(self) -> Any:
        """Return the value in its current form, which is enough to encode it."""
        return self.container[self.key]

    def set(self, value: Any) -> None:
        """Replace the value."""
        self.container[self.key] = value

    def opened(self) -> Any:
        """Return the value with at least its outermost level decoded. Changes to it change the document."""
        value = self.container[self.key]
        if type(value) is Raw:
            value = self.container[self.key] = decode_level(value)
        return value

    def decoded(self) -> Any:
        """Return the fully decoded value. `opened` must not have been called."""
        value = self.container[self.key]
        if type(value) is Raw:
            value = self.container[self.key] = decode_document(value)
        return value

    def child(self, key: str | int) -> Match:
        """Return the position of a member or an element of the opened value."""
        return Match(self.container[self.key], key, self, self.depth + 1)


class OperationCounter(Protocol):
    """Limits the work of an evaluation (`hypercache.json_documents.stepwise.Meter`)."""

    def count_selection(self, segment: Segment, value: Any) -> None:
        """Count the application of a segment to a decoded value."""

    def count_traversal(self, value: Any) -> None:
        """Count the reading of a whole decoded value."""


class Evaluation(Struct, gc=False):
    """The state that the segments of one path share."""

    root: Match
    deadline: Deadline
    meter: OperationCounter | None = None  # only for a decoded document


Condition = Callable[[Match, Evaluation], bool]


def _keys(value: Any) -> Iterable[Any]:
    kind = type(value)
    return value if kind is dict else range(len(value)) if kind is list else ()


class Segment(Struct, frozen=True):
    """One step of a path."""

    def select(self, match: Match, evaluation: Evaluation) -> Iterable[Match]:
        """Return the selected values below one value, in the order of the reply."""
        raise NotImplementedError


class Children(Segment, frozen=True):
    """Members by name, and elements by index or slice: ``.a``, ``['a','b']``, ``[0,-1]``, ``[1:5:2]``."""

    selectors: tuple[str | int | slice, ...]

    def select(self, match: Match, evaluation: Evaluation) -> Iterator[Match]:
        """Yield the children that exist."""
        value = match.opened()
        for selector in self.selectors:
            if isinstance(selector, str):
                if type(value) is dict and selector in value:
                    yield match.child(selector)
            elif type(value) is not list:
                continue
            elif isinstance(selector, slice):
                yield from map(match.child, range(len(value))[selector])
            elif -len(value) <= selector < len(value):
                yield match.child(selector % len(value))


class Wildcard(Segment, frozen=True):
    """All members or elements: ``.*``, ``[*]``."""

    def select(self, match: Match, evaluation: Evaluation) -> Iterable[Match]:
        """Return all children."""
        return map(match.child, _keys(match.opened()))


class Filter(Segment, frozen=True):
    """The members or elements that meet a condition: ``[?(@.a > 1)]``."""

    condition: Condition

    def select(self, match: Match, evaluation: Evaluation) -> Iterable[Match]:
        """Return the children that meet the condition."""
        return (child for child in map(match.child, _keys(match.decoded())) if self.condition(child, evaluation))


class Descendants(Segment, frozen=True):
    """A value and all containers below it: ``..``. Another segment always follows."""

    def select(self, match: Match, evaluation: Evaluation) -> Iterator[Match]:
        """Yield parents before their children."""
        pending = [match]
        while pending:
            match = pending.pop()
            if match.depth > DEPTH_MAX:
                raise CommandError(DAMAGED)
            evaluation.deadline.check()
            value = match.decoded()
            yield match
            pending += reversed([match.child(key) for key in _keys(value) if type(value[key]) in (dict, list)])


def select(segments: Iterable[Segment], start: Match, evaluation: Evaluation) -> list[Match]:
    """Apply segments in order. Raises CommandError at the limits for time and matches."""
    matches, check = [start], evaluation.deadline.check
    for segment in segments:
        selected: list[Match] = []
        for match in matches:
            check()
            if evaluation.meter is not None:
                evaluation.meter.count_selection(segment, match.get())
            for each in segment.select(match, evaluation):
                selected.append(each)
                if len(selected) > MATCHES_MAX:
                    raise CommandError(f"ERR the JSONPath matches more than {MATCHES_MAX} values")
        matches = selected
    return matches
