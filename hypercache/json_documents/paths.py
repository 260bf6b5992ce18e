"""Compiled JSONPath and legacy paths. The search plug-in uses this module too."""

from functools import lru_cache
from itertools import takewhile
from typing import Any, Final

from hypercache.errors import CommandError
from hypercache.json_documents.path_parser import PathParser
from hypercache.json_documents.selectors import Deadline, Evaluation, Match, select, single_key, values_at
from hypercache.json_documents.stepwise import Meter, StepwiseReader, TooManyOperationsError
from hypercache.json_documents.text import TYPE_NAME, decode_document, encode_value

__all__ = [
    "TYPE_NAME",
    "Meter",
    "Path",
    "StepwiseReader",
    "TooManyOperationsError",
    "compile_path",
    "decode_document",
    "encode_value",
]

PATH_BYTES_MAX: Final = 64 << 10

_PATHS_CACHED: Final = 1024
_CACHED_BYTES_MAX: Final = 256


def _is_plain_name(key: str | int | None) -> bool:
    """Return whether a key is a name that JSON text holds without escapes."""
    return type(key) is str and key.isprintable() and '"' not in key and "\\" not in key


class Path:
    """A parsed path.

    Attributes:
        text: the path as the client wrote it.
        jsonpath: the equivalent JSONPath.
        is_legacy: it is not a JSONPath, so commands reply with one value instead of an array.
        is_root: it selects the whole document.
        is_static: it has only single names and indexes, and so at most one match.
        last_name: the member that the last segment names, or None.
        leading_names: the members that lead from the root to the value on which all matches depend.
        has_regex: a filter uses ``=~``.
        segments: its steps.
    """

    __slots__ = (
        "_keys",
        "has_regex",
        "is_legacy",
        "is_root",
        "is_static",
        "jsonpath",
        "last_name",
        "leading_names",
        "segments",
        "text",
    )

    def __init__(self, text: str) -> None:
        self.text = text
        self.is_legacy = text[:2] not in ("$", "$.", "$[")
        if self.is_legacy:
            text = "$" if text in ("", ".") else "$" + text if text[0] == "." else "$." + text
        self.jsonpath = text
        parser = PathParser(text)
        self.segments = parser.parse()
        self._keys: list[Any] = [single_key(each) for each in self.segments]
        self.is_root = not self.segments
        self.is_static = None not in self._keys
        self.last_name: str | None = self._keys[-1] if self._keys and isinstance(self._keys[-1], str) else None
        self.leading_names: tuple[str, ...] = () if parser.filters_read_root else tuple(takewhile(_is_plain_name, self._keys))
        self.has_regex = parser.has_regex

    def find(self, document: Any, meter: Meter | None = None) -> list[Any]:
        """Return the matching values of a decoded document. Raises CommandError at a limit; a meter replaces that for time."""
        if not self.is_static:
            root = Match([document], 0)
            return [each.get() for each in select(self.segments, root, Evaluation(root, meter or Deadline(), meter))]
        return values_at(document, self._keys)

    def matches(self, root: Match, deadline: Deadline) -> list[Match]:
        """Return the positions of the matching values. It decodes only the values that it must look into."""
        evaluation = Evaluation(root, deadline, is_decoded=False)
        if not self.is_static:
            return select(self.segments, root, evaluation, is_decoded=False)
        # One match needs no count, which saves a quarter of the time of a small JSON.GET.
        matches = [root]
        for segment in self.segments:
            deadline.check()
            if not (matches := list(segment.select(matches[0], evaluation))):
                break
        return matches

    def parents(self, root: Match, deadline: Deadline) -> list[Match]:
        """Like `matches`, without the last segment."""
        return select(self.segments[:-1], root, Evaluation(root, deadline, is_decoded=False), is_decoded=False)


def check_path_length(length: int) -> None:
    """Raise CommandError if a path may not have so many bytes."""
    if length > PATH_BYTES_MAX:
        raise CommandError(f"ERR invalid JSONPath: it is longer than {PATH_BYTES_MAX} bytes")


def _compile(text: bytes) -> Path:
    check_path_length(len(text))
    try:
        return Path(text.decode())
    except UnicodeDecodeError:
        raise CommandError("ERR invalid JSONPath: it is not UTF-8") from None


_compile_cached: Final = lru_cache(_PATHS_CACHED)(_compile)


def compile_path(text: bytes) -> Path:
    """Parse a JSONPath or a legacy path. Raises CommandError if it is invalid."""
    return _compile_cached(text) if len(text) <= _CACHED_BYTES_MAX else _compile(text)
