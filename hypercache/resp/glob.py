"""Redis glob patterns (``stringmatchlen``), matched without exponential backtracking.

A pattern of normal length is compiled to a regular expression. Each segment between stars, except the last, can take its earliest
match without losing a result, so it becomes an atomic group and is never retried. A long pattern, which would be slow to compile,
runs as a bit-parallel NFA. In both cases matching costs at most pattern length times input length, and `GLOB_PATTERN_MAX_BYTES`
limits the cost of compilation.
"""

import re
from operator import methodcaller
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp._limits import GLOB_PATTERN_MAX_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    Token = frozenset[int] | None

_STAR: Final = None
_ANY: Final = frozenset(range(256))
_ONE: Final = tuple(frozenset((byte,)) for byte in range(256))
_EXPRESSION_MAX_TOKENS: Final = 256
_PREFIX: Final = re.compile(rb"[^*?\[\\]*\*")
_SPECIAL: Final = re.compile(rb"[*?\[\\]")
_CARET, _DASH, _BACKSLASH, _CLOSE = b"^-\\]"


class Glob:
    """A compiled glob pattern.

    Supports ``*``, ``?``, ``[ab]``, ``[a-z]``, ``[^a]`` and backslash escapes. Raises CommandError if the pattern is longer than
    `GLOB_PATTERN_MAX_BYTES`.
    """

    __slots__ = ("matches", "matches_all", "text")

    matches: Callable[[bytes], object]  # returns a true value if the whole string matches

    def __init__(self, pattern: bytes) -> None:
        if len(pattern) > GLOB_PATTERN_MAX_BYTES:
            raise CommandError(f"ERR pattern is too long, {GLOB_PATTERN_MAX_BYTES} bytes at most")
        self.text = pattern  # the source pattern
        self.matches_all = pattern == b"*"  # the pattern is ``*``, so matching can be skipped
        if _PREFIX.fullmatch(pattern):
            # Most patterns are prefixes, and compiling a regular expression costs as much as hundreds of matches.
            self.matches = methodcaller("startswith", pattern[:-1])
            return
        tokens = _tokens(pattern)
        if tokens == [_STAR]:
            # In Redis, a pattern of several stars does not match the empty string. A single `*` bypasses matching.
            self.matches = len
        elif len(tokens) <= _EXPRESSION_MAX_TOKENS:
            self.matches = re.compile(_expression(tokens), re.DOTALL).fullmatch
        else:
            self.matches = _Automaton(tokens).matches


def literal_prefix(pattern: bytes) -> bytes:
    """Return the part of a pattern before its first special character."""
    return _SPECIAL.split(pattern, maxsplit=1)[0]


class _Automaton:
    """Bit-parallel NFA. State k means that k positions have matched; a star is a self-loop on the preceding state."""

    __slots__ = ("_final", "_loops", "_masks", "_places")

    def __init__(self, tokens: list[Token]) -> None:
        self._places = [token for token in tokens if token is not None]
        self._final = 1 << len(self._places)
        self._loops = 0
        filled = 0
        for token in tokens:
            if token is None:
                self._loops |= 1 << filled
            else:
                filled += 1
        self._masks: dict[int, int] = {}

    def matches(self, text: bytes) -> bool:
        if len(text) < len(self._places) or (len(text) > len(self._places) and not self._loops):
            return False
        masks, loops = self._masks, self._loops
        states = 1
        for byte in text:
            mask = masks.get(byte)
            if mask is None:
                mask = masks[byte] = self._mask(byte)
            states = (states & mask) << 1 | states & loops
            if not states:
                return False
        return states & self._final != 0

    def _mask(self, byte: int) -> int:
        """Return a mask with bit k set if position k accepts the byte. Parsing binary digits takes linear time."""
        return int("".join(["1" if byte in accepted else "0" for accepted in reversed(self._places)]), 2)


def _expression(tokens: list[Token]) -> bytes:
    segments = [b""]
    for token in tokens:
        if token is None:
            segments.append(b"")
        elif token is _ANY:
            segments[-1] += b"."
        elif len(token) == 1:
            segments[-1] += re.escape(bytes(token))
        else:
            segments[-1] += _class_expression(token)
    if len(segments) == 1:
        return segments[0]
    middle = b"".join(b"(?>.*?" + segment + b")" for segment in segments[1:-1])
    return segments[0] + middle + b".*" + segments[-1]


def _class_expression(members: frozenset[int]) -> bytes:
    negated = len(members) > len(_ANY) // 2 or not members
    escaped = b"".join(b"\\x%02x" % byte for byte in sorted(_ANY - members if negated else members))
    if not escaped:
        return b"."
    return (b"[^%b]" if negated else b"[%b]") % escaped


def _tokens(pattern: bytes) -> list[Token]:
    """Tokenize a pattern into sets of accepted bytes and stars. Consecutive stars are merged."""
    tokens: list[Token] = []
    pos, end = 0, len(pattern)
    while pos < end:
        byte = pattern[pos]
        pos += 1
        if byte == 0x2A:
            if not tokens or tokens[-1] is not None:
                tokens.append(_STAR)
        elif byte == 0x3F:
            tokens.append(_ANY)
        elif byte == 0x5B:
            pos, members = _class(pattern, pos)
            tokens.append(members)
        else:
            if byte == _BACKSLASH and pos < end:
                byte = pattern[pos]
                pos += 1
            tokens.append(_ONE[byte])
    return tokens


def _class(pattern: Sequence[int], pos: int) -> tuple[int, frozenset[int]]:
    """Parse a character class and return its end and its bytes. An unclosed class extends to the end of the pattern."""
    end = len(pattern)
    negated = pos < end and pattern[pos] == _CARET
    if negated:
        pos += 1
    members: set[int] = set()
    while pos < end and pattern[pos] != _CLOSE:
        byte = pattern[pos]
        if byte == _BACKSLASH and pos + 1 < end:
            members.add(pattern[pos + 1])
            pos += 2
        elif pos + 2 < end and pattern[pos + 1] == _DASH:
            members.update(_range(byte, pattern[pos + 2]))
            pos += 3
        else:
            members.add(byte)
            pos += 1
    return pos + 1, _ANY - members if negated else frozenset(members)


def _range(first: int, last: int) -> set[int]:
    """Return the bytes of a range whose ends may be in either order."""
    # Redis compares plain C chars, which are signed on x86, so 0x80 to 0xff sort before 0x00.
    low, high = sorted((first ^ 0x80, last ^ 0x80))
    return {byte ^ 0x80 for byte in range(low, high + 1)}
