"""The segments of a path, and how each selects values.

A document is decoded on demand: a value stays `msgspec.Raw` until a segment looks inside it. Encoding the root afterwards copies
the untouched values unchanged.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import islice
from time import monotonic
from typing import Any, Final, Protocol, TypeVar

from msgspec import Raw, Struct, field

from hypercache.errors import CommandError
from hypercache.json_documents.text import DAMAGED, DEPTH_MAX, decode_document, decode_level

SECONDS_MAX: Final = 5.0
"""The time limit for one command."""

MATCHES_MAX: Final = 2_000_000
"""The limit for the values that one segment selects."""

TIMED_OUT: Final = f"ERR the JSON command took longer than {SECONDS_MAX:g} seconds"

_Result = TypeVar("_Result")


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
        """Return the fully decoded value. Its opened containers stay the same objects, so other matches remain valid."""
        value = self.container[self.key]
        if type(value) is Raw:
            value = self.container[self.key] = decode_document(value)
            return value
        pending = [value]
        while pending:
            container = pending.pop()
            for key in _keys(container):
                kind = type(container[key])
                if kind is Raw:
                    container[key] = decode_document(container[key])
                elif kind is dict or kind is list:
                    pending.append(container[key])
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
    is_decoded: bool = True  # whether the document is free of `msgspec.Raw`
    results: dict[object, Any] = field(default_factory=dict)

    def once(self, key: object, compute: Callable[[], _Result]) -> _Result:
        """Compute a result that is the same for all values that a filter tests.

        A meter counts it every time, because replicas of all releases must agree on the count.
        """
        if self.meter is not None:
            return compute()
        self.deadline.check()
        if key not in self.results:
            self.results[key] = compute()
        result: _Result = self.results[key]
        return result


Condition = Callable[[Match, Evaluation], bool]


def _keys(value: Any) -> Collection[Any]:
    kind = type(value)
    return value if kind is dict else range(len(value)) if kind is list else ()


def _check_count(count: int) -> None:
    if count > MATCHES_MAX:
        raise CommandError(f"ERR the JSONPath matches more than {MATCHES_MAX} values")


class Segment(Struct, frozen=True):
    """One step of a path."""

    def select(self, match: Match, evaluation: Evaluation) -> Iterable[Match]:
        """Return the selected values below one value, in the order of the reply."""
        raise NotImplementedError

    def least_count(self, match: Match) -> int:
        """Return a lower bound for the number of selected values, without visiting them."""
        return 0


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

    def least_count(self, match: Match) -> int:
        """Count the elements in the slices."""
        value = match.opened()
        return sum(len(range(len(value))[each]) for each in self.selectors if type(each) is slice) if type(value) is list else 0


class Wildcard(Segment, frozen=True):
    """All members or elements: ``.*``, ``[*]``."""

    def select(self, match: Match, evaluation: Evaluation) -> Iterable[Match]:
        """Return all children."""
        return map(match.child, _keys(match.opened()))

    def least_count(self, match: Match) -> int:
        """Count all children."""
        return len(_keys(match.opened()))


class Filter(Segment, frozen=True):
    """The members or elements of a decoded value that meet a condition: ``[?(@.a > 1)]``."""

    condition: Condition

    def select(self, match: Match, evaluation: Evaluation) -> Iterable[Match]:
        """Return the children that meet the condition."""
        return (child for child in map(match.child, _keys(match.get())) if self.condition(child, evaluation))


class Descendants(Segment, frozen=True):
    """A decoded value and all containers below it: ``..``. Another segment always follows."""

    def select(self, match: Match, evaluation: Evaluation) -> Iterator[Match]:
        """Yield parents before their children."""
        pending = [match]
        while pending:
            match = pending.pop()
            if match.depth > DEPTH_MAX:
                raise CommandError(DAMAGED)
            evaluation.deadline.check()
            value = match.get()
            yield match
            pending += reversed([match.child(key) for key in _keys(value) if type(value[key]) in (dict, list)])


def single_key(segment: Segment) -> str | int | None:
    """Return the name or index of a segment that selects at most one value, or else None."""
    if isinstance(segment, Children) and len(segment.selectors) == 1 and not isinstance(key := segment.selectors[0], slice):
        return key
    return None


def values_at(value: Any, keys: Iterable[Any]) -> list[Any]:
    """Return the match of names and indexes in a decoded value, if there is one. This is much faster than `select`."""
    for key in keys:
        if type(value) is not (dict if type(key) is str else list):
            return []
        try:
            value = value[key]
        except LookupError:
            return []
    return [value]


def _check_least_count(segment: Segment, matches: list[Match], deadline: Deadline) -> None:
    """Refuse a wildcard or slices with too many matches, before any of them is created."""
    if type(segment) is Wildcard or (type(segment) is Children and slice in map(type, segment.selectors)):
        count = 0
        for match in matches:
            deadline.check()
            _check_count(count := count + segment.least_count(match))


def select(segments: Iterable[Segment], start: Match, evaluation: Evaluation, *, is_decoded: bool = True) -> list[Match]:
    """Apply segments in order. Raises CommandError at the limits for time and matches.

    ``is_decoded`` is False if the value at ``start`` may contain `msgspec.Raw`.
    """
    matches, check = [start], evaluation.deadline.check
    for segment in segments:
        if not is_decoded and type(segment) in (Filter, Descendants):
            is_decoded = True
            for match in matches:
                check()
                match.decoded()
        if start is evaluation.root and evaluation.meter is None:
            _check_least_count(segment, matches, evaluation.deadline)
        selected: list[Match] = []
        for match in matches:
            check()
            if evaluation.meter is not None:
                evaluation.meter.count_selection(segment, match.get())
            selected += islice(segment.select(match, evaluation), MATCHES_MAX + 1 - len(selected))
            _check_count(len(selected))
        matches = selected
    return matches
