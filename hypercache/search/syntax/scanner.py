"""Reads the symbols of a query, and enforces the limits on its size."""

import re
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.search.arguments import decode, encode, quoted
from hypercache.search.limits import QUERY_TERMS_MAX_COUNT
from hypercache.search.request import check_query_size
from hypercache.search.text import WORD_CHARACTER, unescape

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.search.request import Request

NAME: Final = re.compile(WORD_CHARACTER + "++")
PARAMETER: Final = re.compile(rf"\$({NAME.pattern})")
QUOTED: Final = re.compile(r"""(["'])((?:(?!\1)[^\\]|\\.)*+)\1""", re.DOTALL)
WILDCARD: Final = re.compile(r"w'((?:[^'\\]|\\.)*+)'", re.DOTALL)
INNER_ASTERISK: Final = "outside of w'...', a wildcard (*) in the middle of a term"

_VALUE: Final = re.compile(r"(?:[^\s\\\[\](){},;|=]|=(?!>)|\\.)++", re.DOTALL)
_SPACE: Final = re.compile(r"\s++")


class Scanner:
    """A position in a query. It is never at white space, which each method skips after what it consumes."""

    def __init__(self, request: Request) -> None:
        self.text = text = decode(request.query)
        self.is_dialect_1 = request.dialect == 1
        self.parameters = request.parameters
        self.position = len(text) - len(text.lstrip())
        self._size = len(request.query)  # with the parameters that it has consumed
        self._terms = 0

    @property
    def state(self) -> tuple[int, int, int]:
        """The position and the counts. Assign an earlier state to go back."""
        return self.position, self._size, self._terms

    @state.setter
    def state(self, state: tuple[int, int, int]) -> None:
        self.position, self._size, self._terms = state

    @property
    def terms_left(self) -> int:
        """How many more terms the query may have."""
        return QUERY_TERMS_MAX_COUNT - self._terms

    def count_terms(self, count: int) -> None:
        """Add to the terms of the query. Raises CommandError beyond the limit."""
        self._terms += count
        if self._terms > QUERY_TERMS_MAX_COUNT:
            raise CommandError(f"ERR a query can have at most {QUERY_TERMS_MAX_COUNT} terms")

    def _move_to(self, position: int) -> None:
        space = _SPACE.match(self.text, position)
        self.position = position if space is None else space.end()

    def peek(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        """Match a pattern without consuming it."""
        return pattern.match(self.text, self.position)

    def match(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        """Consume a pattern if it is next."""
        found = pattern.match(self.text, self.position)
        if found is not None:
            self._move_to(found.end())
        return found

    def require(self, pattern: re.Pattern[str], expected: str) -> re.Match[str]:
        """Consume a pattern, or raise a syntax error."""
        found = self.match(pattern)
        if found is None:
            raise self.error(f"expected {expected}")
        return found

    def is_at(self, symbols: str | tuple[str, ...]) -> bool:
        """Return whether one of the symbols is next."""
        return self.text.startswith(symbols, self.position)

    def is_at_end(self) -> bool:
        """Return whether the whole query is consumed."""
        return self.position == len(self.text)

    def is_adjacent(self) -> bool:
        """Return whether the next symbol follows the previous one without white space."""
        return not self.text[self.position - 1].isspace()

    def accept(self, symbol: str) -> bool:
        """Consume a symbol if it is next."""
        if not self.text.startswith(symbol, self.position):
            return False
        self._move_to(self.position + len(symbol))
        return True

    def expect(self, symbol: str) -> None:
        """Consume a symbol, or raise a syntax error."""
        if not self.accept(symbol):
            raise self.error(f"expected '{symbol}'")

    def keyword(self, expected: str) -> str:
        """Consume a name, and return it in upper case."""
        return self.require(NAME, expected)[0].upper()

    def look_up(self, name: str, *, is_vector: bool = False) -> bytes:
        """Return the value of a parameter. A vector counts as terms, and any other value as bytes."""
        key = encode(unescape(name))
        if key not in self.parameters:
            raise CommandError(f"ERR No such parameter {quoted(key)}")
        if not is_vector:
            self._size += len(self.parameters[key])
            check_query_size(self._size)
        return self.parameters[key]

    def parameter(self, *, is_vector: bool = False) -> bytes | None:
        """Consume ``$name`` if it is next, and return its value."""
        found = self.match(PARAMETER)
        return None if found is None else self.look_up(found[1], is_vector=is_vector)

    def value(self, expected: str) -> bytes:
        """Consume a parameter or a literal."""
        value = self.parameter()
        return encode(unescape(self.require(_VALUE, expected)[0])) if value is None else value

    def wildcard(self, found: re.Match[str]) -> str:
        """Return the pattern in a match of `WILDCARD`, which may be a parameter."""
        if self.is_dialect_1:
            raise CommandError("ERR wildcard matching (w'...') needs DIALECT 2")
        parameter = PARAMETER.fullmatch(found[1])
        return found[1] if parameter is None else decode(self.look_up(parameter[1]))

    def attributes(self) -> Iterator[str]:
        """Yield the upper-case name of each attribute in ``=>{$name: value; ...}``, if that is next. The caller reads the value."""
        start = self.position
        if not (self.accept("=>") and self.accept("{")):
            self.position = start
            return
        while not self.accept("}"):
            self.expect("$")
            name = self.keyword("an attribute")
            self.expect(":")
            yield name
            self.accept(";")

    def error(self, reason: str) -> CommandError:
        """Return a syntax error at the current position."""
        place = "at the end" if self.is_at_end() else f"near {quoted(encode(self.text[self.position :]))}"
        return CommandError(f"ERR Syntax error at offset {self.position} {place}: {reason}")
