"""Evaluates paths in steps, for the search plug-in. Its limits count operations instead of time, so all replicas agree."""

import re
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec import Raw

from hypercache.errors import CommandError
from hypercache.json_documents.selectors import Children, Deadline, Descendants, Evaluation, Filter, Match, Segment
from hypercache.json_documents.text import DAMAGED, DEPTH_MAX, decode_document

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable, Iterator

    from hypercache.json_documents.paths import Path

FILTER_OPERATIONS_MAX: Final = 50_000
"""The limit for testing one value with a filter, which happens in one step."""

_STEP_OPERATIONS: Final = 2048
_STEP_BYTES: Final = 64 << 10
_CHARACTERS_PER_OPERATION: Final = 1024
_DECODERS_CACHED: Final = 256
_CONTAINERS: Final = (dict, list)


def _children_pattern(levels: int) -> re.Pattern[bytes]:
    """Return a pattern for consecutive complete members or elements that have at most so many levels."""
    token = rb'"%b"' % _STRING_BODY.pattern
    for _ in range(levels):
        token = rb'"%b"|[\[{](?>(?:[^"\[\]{}]++|%b)*)[\]}]' % (_STRING_BODY.pattern, token)
    return re.compile(rb'(?:(?>(?:[^"\[\]{},]++|%b)+)(?:,|(?=[\]}])))*' % token)


_STRING_BODY: Final = re.compile(rb'[^"\\]*+(?>(?:\\.[^"\\]*+)*)')
_CHILDREN: Final = _children_pattern(8)
_SEPARATORS: Final = re.compile(rb"[\s,:]*")
_SCALAR: Final = re.compile(rb"[^,\]}]*")


class TooManyOperationsError(CommandError):
    """A `Meter` has reached its limit."""


class Meter(Deadline):
    """Counts the operations of paths. An operation visits or compares one value."""

    __slots__ = ("limit", "used")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.used = 0

    def spend(self, count: int) -> None:
        """Count operations before they happen. Raises `TooManyOperationsError` at the limit."""
        self.used += count
        if self.used > self.limit:
            raise TooManyOperationsError(f"ERR the JSONPath evaluation needs more than {self.limit} operations")

    def check(self) -> float:
        """Count one operation. There is no time for regular expressions."""
        self.spend(1)
        return 0.0

    def count_selection(self, segment: Segment, value: Any) -> None:
        """Count the application of a segment to a decoded value."""
        if type(value) not in _CONTAINERS:
            return
        if isinstance(segment, Children):
            self.spend(len(segment.selectors))
            for each in segment.selectors:
                if type(each) is slice:
                    self.spend(len(range(len(value))[each]))
        elif isinstance(segment, Descendants):
            self.count_traversal(value)
        else:
            self.spend(len(value))

    def count_traversal(self, value: Any) -> None:
        """Count the reading of a whole decoded value."""
        pending = [value]
        while pending:
            value = pending.pop()
            if type(value) is str:
                self.spend(len(value) // _CHARACTERS_PER_OPERATION)
            elif type(value) in _CONTAINERS:
                self.spend(len(value))
                pending += _children(value)


def _children(container: Any) -> Iterable[Any]:
    children: Iterable[Any] = container.values() if type(container) is dict else container
    return children


def _end(pattern: re.Pattern[bytes], text: memoryview, start: int, size: int) -> int:
    match = pattern.match(text, start, start + size)
    return start if match is None else match.end()


@lru_cache(_DECODERS_CACHED)
def _member_decoder(names: tuple[str, ...]) -> msgspec.json.Decoder[Any]:
    """Return a decoder that finds the text of some members, and creates no objects for the others."""
    fields = [(f"m{number}", Raw, msgspec.field(default=Raw(), name=name)) for number, name in enumerate(names)]
    return msgspec.json.Decoder(msgspec.defstruct("Members", fields))


class StepwiseReader:
    """Evaluates some paths on one stored document. It decodes only the values that their `Path.leading_names` lead to.

    All methods are generators that yield between steps. They raise CommandError if the document is damaged.
    """

    def __init__(self, text: bytes, paths: Iterable[Path]) -> None:
        self._text = text
        self._texts: dict[tuple[str, ...], Raw] = {}  # by names from the root; empty if the value is missing
        self._wanted: dict[tuple[str, ...], dict[str, None]] = {}  # the members that paths need of each object
        for path in paths:
            for depth, name in enumerate(path.leading_names):
                self._wanted.setdefault(path.leading_names[:depth], {})[name] = None
        self._decoded: dict[tuple[str, ...], Any] = {}  # only the latest value
        self._parts: list[Any] = []  # its containers in the order of decoding; they allow freeing it in steps

    def source(self, path: Path) -> Generator[None, None, Raw]:
        """Return the part of the text that determines the matches of a path. It is empty if there are none."""
        names, texts = path.leading_names, self._texts
        try:
            if not texts:
                texts[()] = msgspec.json.decode(self._text, type=Raw)
                yield
            for depth, name in enumerate(names):
                above = names[:depth]
                if bytes(memoryview(texts[above])[:1]) != b"{":
                    return Raw()
                if (*above, name) not in texts:
                    wanted = tuple(self._wanted[above])
                    members = msgspec.structs.astuple(_member_decoder(wanted).decode(texts[above]))
                    texts.update(zip([(*above, each) for each in wanted], members, strict=True))
                    yield
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            raise CommandError(DAMAGED) from None
        return texts[names]

    def find(self, path: Path, meter: Meter, *, only_first: bool = False) -> Generator[None, None, list[Any]]:
        """Like `Path.find`. The values are valid until the next call of `find` or `release`."""
        text, names = (yield from self.source(path)), path.leading_names
        if not text:
            return []
        if names not in self._decoded:
            yield from self.release()
            is_small = len(text) <= _STEP_BYTES
            self._decoded[names] = decode_document(text) if is_small else (yield from self._decode(memoryview(text), 0, 0))[0]
            yield
        return (yield from _walk(path.segments[len(names) :], self._decoded[names], meter, only_first))

    def release(self) -> Generator[None]:
        """Free the decoded value."""
        self._decoded.clear()
        # A container comes before the parts that hold its children too, so emptying it frees none of them.
        self._parts.reverse()
        while self._parts:
            self._parts.pop().clear()
            yield

    def _decode(self, text: memoryview, start: int, depth: int) -> Generator[None, None, tuple[Any, int]]:
        """Return the value at a position of valid text, and its end."""
        start = _end(_SEPARATORS, text, start, len(text))
        if text[start] not in b"[{":
            return (yield from _decode_scalar(text, start))
        if depth > DEPTH_MAX:
            raise CommandError(DAMAGED)
        is_object = text[start] == ord("{")
        container: Any = {} if is_object else []
        self._parts.append(container)
        start += 1
        while text[start := _end(_SEPARATORS, text, start, len(text))] not in b"]}":
            yield
            end = _end(_CHILDREN, text, start, _STEP_BYTES)
            if end > start:
                part = decode_document((b"{%b}" if is_object else b"[%b]") % bytes(text[start:end]).removesuffix(b","))
                self._parts.append(part)
            elif is_object:
                name, end = yield from _decode_scalar(text, start)
                value, end = yield from self._decode(text, end, depth + 1)
                part = {name: value}
            else:
                value, end = yield from self._decode(text, start, depth + 1)
                part = [value]
            (container.update if is_object else container.extend)(part)
            start = end
        return container, start + 1


def _decode_scalar(text: memoryview, start: int) -> Generator[None, None, tuple[Any, int]]:
    if text[start] == ord('"'):
        end = start + 1
        while text[end := _end(_STRING_BODY, text, end, _STEP_BYTES)] != ord('"'):
            yield
        end += 1
    else:
        end = _end(_SCALAR, text, start, len(text))
    return decode_document(bytes(text[start:end])), end


def _walk(segments: tuple[Segment, ...], root: Any, meter: Meter, only_first: bool) -> Generator[None, None, list[Any]]:
    """Return the matches in the order of `hypercache.json_documents.selectors.select`, depth first."""
    found: list[Any] = []
    tests = Meter(FILTER_OPERATIONS_MAX)
    evaluation, pause = Evaluation(Match([root], 0), tests, tests), meter.used + _STEP_OPERATIONS
    # Each entry has values, the number of the segment that applies to them, and a filter that they must pass first.
    stack: list[tuple[Iterator[Any], int, Filter | None]] = [(iter((root,)), 0, None)]
    while stack:
        values, number, required = stack[-1]
        for value in values:
            meter.spend(1)
            if meter.used > pause:
                yield
                pause = meter.used + _STEP_OPERATIONS
            if required is not None:
                tests.used = 0
                passes = required.condition(Match([value], 0), evaluation)
                meter.spend(tests.used)
                if not passes:
                    continue
            if number == len(segments):
                found.append(value)
                if only_first:
                    return found
            elif type(value) in _CONTAINERS:
                segment = segments[number]
                if isinstance(segment, Children):
                    meter.spend(len(segment.selectors) - 1)
                    stack.append((map(Match.get, segment.select(Match([value], 0), evaluation)), number + 1, None))
                elif isinstance(segment, Descendants):
                    stack += (iter(_children(value)), number, None), (iter((value,)), number + 1, None)
                else:
                    stack.append((iter(_children(value)), number + 1, segment if isinstance(segment, Filter) else None))
                break
        else:
            stack.pop()
    return found
