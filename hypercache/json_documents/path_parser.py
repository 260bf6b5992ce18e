"""The JSONPath parser.

It accepts RFC 9535 without functions, and what Redis adds: ``=~``, a dot before a bracket, and punctuation in unquoted names.
"""

import re
from collections.abc import Callable
from typing import Final, NoReturn

from hypercache.errors import CommandError
from hypercache.json_documents import conditions
from hypercache.json_documents.selectors import Children, Condition, Descendants, Filter, Segment, Wildcard

NESTING_MAX: Final = 32
"""The limit for nested filters, parentheses and negations."""

_SPACE: Final = re.compile(r"\s*")
_NAME: Final = re.compile(r"""[^\s.\[\]()*'",]+(?: +[^\s.\[\]()*'",]+)*""")
_NAME_IN_FILTER: Final = re.compile(r"""[^\s.\[\]()*'",<>=!&|]+""")
_INDEX: Final = re.compile(r"-?[0-9]{1,20}")
_NUMBER: Final = re.compile(r"-?[0-9]{1,400}(\.[0-9]+)?([eE][+-]?[0-9]+)?")
_STRING: Final = re.compile(r""""(?:[^"\\]|\\.)*+"|'(?:[^'\\]|\\.)*+'""", re.DOTALL)
_ESCAPE: Final = re.compile(r"(?:\\u[0-9a-fA-F]{4})+|\\.", re.DOTALL)
_COMPARISON: Final = re.compile(r"==|!=|<=|>=|=~|<|>")
_KEYWORD: Final = re.compile(r"true|false|null", re.IGNORECASE | re.ASCII)
_KEYWORDS: Final = {"true": True, "false": False, "null": None}
_ESCAPED: Final = dict(zip("\\/'\"bfnrt", "\\/'\"\b\f\n\r\t", strict=True))


def _unescape(escape: re.Match[str]) -> str:
    text = escape[0]
    if len(text) > 2:
        return bytes.fromhex(text.replace("\\u", "")).decode("utf-16-be", "replace")
    # Unknown escapes stay, for patterns such as "\d".
    return _ESCAPED.get(text[1], text)


def _unescape_in_pattern(escape: re.Match[str]) -> str:
    return escape[0] if escape[0] == "\\b" else _unescape(escape)


class PathParser:
    """Parses one path by recursive descent."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._position = 1
        self._nesting = 0
        self.filters_read_root = False
        """Whether a filter has a path that starts with ``$``."""
        self.has_regex = False

    def parse(self) -> tuple[Segment, ...]:
        """Return the segments after the leading ``$``. Raises CommandError for invalid syntax."""
        segments = self._segments(_NAME)
        self._match(_SPACE)
        if self._position < len(self._text):
            self._fail("'.' or '['")
        return segments

    def _fail(self, expected: str) -> NoReturn:
        rest = self._text[self._position : self._position + 20]
        raise CommandError(f"ERR invalid JSONPath: expected {expected} " + (f"before {rest!r}" if rest else "at the end"))

    def _match(self, pattern: re.Pattern[str]) -> str:
        found = pattern.match(self._text, self._position)
        if found is None:
            return ""
        self._position = found.end()
        return found[0]

    def _token(self, pattern: re.Pattern[str]) -> str:
        self._match(_SPACE)
        return self._match(pattern)

    def _take(self, symbol: str) -> bool:
        self._match(_SPACE)
        is_next = self._text.startswith(symbol, self._position)
        self._position += len(symbol) * is_next
        return is_next

    def _expect(self, symbol: str) -> None:
        if not self._take(symbol):
            self._fail(f"'{symbol}'")

    def _segments(self, name: re.Pattern[str]) -> tuple[Segment, ...]:
        segments: list[Segment] = []
        while True:
            if self._take(".."):
                segments += Descendants(), self._after_dot(name)
            elif self._take("."):
                segments.append(self._after_dot(name))
            elif self._take("["):
                segments.append(self._bracket())
            else:
                return tuple(segments)

    def _after_dot(self, name: re.Pattern[str]) -> Segment:
        if self._take("["):
            return self._bracket()
        if self._take("*"):
            return Wildcard()
        return Children((self._match(name) or self._fail("a name, '*' or '['"),))

    def _bracket(self) -> Segment:
        segment: Segment
        if self._take("*"):
            segment = Wildcard()
        elif self._take("?"):
            segment = Filter(self._nested(self._alternatives))
        else:
            selectors = [self._selector()]
            while self._take(","):
                selectors.append(self._selector())
            segment = Children(tuple(selectors))
        self._expect("]")
        return segment

    def _selector(self) -> str | int | slice:
        if quoted := self._token(_STRING):
            return _ESCAPE.sub(_unescape, quoted[1:-1])
        start = self._index()
        if not self._take(":"):
            return self._fail("a quoted name, an index, a slice, '*' or '?'") if start is None else start
        stop = self._index()
        step = self._index() if self._take(":") else None
        return slice(0, 0) if step == 0 else slice(start, stop, step)

    def _index(self) -> int | None:
        digits = self._token(_INDEX)
        return int(digits) if digits else None

    def _nested(self, parse: Callable[[], Condition]) -> Condition:
        self._nesting += 1
        if self._nesting > NESTING_MAX:
            raise CommandError(f"ERR invalid JSONPath: filters may have {NESTING_MAX} levels")
        condition = parse()
        self._nesting -= 1
        return condition

    def _alternatives(self) -> Condition:
        alternatives: list[Condition] = []
        while not alternatives or self._take("||"):
            required = [self._condition()]
            while self._take("&&"):
                required.append(self._condition())
            alternatives.append(conditions.combination(all, required))
        return conditions.combination(any, alternatives)

    def _condition(self) -> Condition:
        if self._take("!"):
            return conditions.negation(self._nested(self._condition))
        if self._take("("):
            condition = self._nested(self._alternatives)
            self._expect(")")
            return condition
        left = self._operand(_unescape)
        symbol = self._token(_COMPARISON)
        if not symbol:
            return conditions.existence(left)
        self.has_regex |= symbol == "=~"
        return conditions.comparison(left, symbol, self._operand(_unescape_in_pattern if symbol == "=~" else _unescape))

    def _operand(self, unescape: Callable[[re.Match[str]], str]) -> conditions.Operand:
        if self._take("@"):
            return conditions.query(self._segments(_NAME_IN_FILTER), from_root=False)
        if self._take("$"):
            self.filters_read_root = True
            return conditions.query(self._segments(_NAME_IN_FILTER), from_root=True)
        if quoted := self._token(_STRING):
            return conditions.literal(_ESCAPE.sub(unescape, quoted[1:-1]))
        if number := self._token(_NUMBER):
            return conditions.literal(int(number) if number.lstrip("-").isdigit() else float(number))
        keyword = self._token(_KEYWORD) or self._fail("'@', '$', a string, a number, true, false or null")
        return conditions.literal(_KEYWORDS[keyword.lower()])
