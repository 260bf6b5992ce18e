"""The function ``parsetime``. Redis uses strptime of the GNU C library, which accepts more than that of Python.

Text may follow the format. White space in the format and before a number is optional, numbers need no leading zeros, and a day
beyond the end of its month is one of the next month.
"""

import calendar
import re
from datetime import date
from typing import Final

# A directive with the flags, width and modifier that the C library accepts; or any other character.
_PART: Final = re.compile(rb"%[-_^#\d]*+[EO]?(.)|.", re.DOTALL)
_SHORTHANDS: Final = {
    b"c": b"%a %b %d %T %Y",
    b"D": b"%m/%d/%y",
    b"F": b"%Y-%m-%d",
    b"n": b" ",
    b"r": b"%I:%M:%S %p",
    b"R": b"%H:%M",
    b"t": b" ",
    b"T": b"%H:%M:%S",
    b"x": b"%D",
    b"X": b"%T",
}
_SYNONYMS: Final = {b"A": b"a", b"B": b"b", b"h": b"b", b"e": b"d", b"k": b"H", b"l": b"I"}
# The lowest and the highest value of each number.
_RANGES: Final = {
    b"C": (0, 99),
    b"d": (1, 31),
    b"f": (0, 999_999),
    b"g": (0, 99),
    b"G": (0, 9999),
    b"H": (0, 23),
    b"I": (1, 12),
    b"j": (1, 366),
    b"m": (1, 12),
    b"M": (0, 59),
    b"S": (0, 61),
    b"u": (1, 7),
    b"U": (0, 53),
    b"V": (0, 53),
    b"w": (0, 6),
    b"W": (0, 53),
    b"y": (0, 99),
    b"Y": (0, 9999),
}
# For each directive with names: the number that it sets, the value of the first name, and the names.
_NAMES: Final = {
    b"a": (b"w", 0, b"sunday monday tuesday wednesday thursday friday saturday".split()),
    b"b": (b"m", 1, b"january february march april may june july august september october november december".split()),
    b"p": (b"p", 0, [b"am", b"pm"]),
}
_SPACE: Final = re.compile(rb"\s*+")
_DIGITS: Final = re.compile(rb"\d{1,6}")
_SECONDS: Final = re.compile(rb"-?\d{1,18}(?!\d)")
_OFFSET: Final = re.compile(rb"\s*+(?:Z|([-+])(\d\d)(?::?([0-5]\d))?(?!\d))")
_ZONE: Final = re.compile(rb"\s*+\S*+")
_DEFAULT_YEAR: Final = 1900
_FIRST_SHORT_YEAR: Final = 69  # as 1969; lower ones are from 2000 on
_DAY_SECONDS: Final = 86_400


def parse_time(text: bytes, template: bytes) -> int:
    """Return the Unix time at the start of a text. Raises ValueError if the text does not have the format."""
    parser = _Parser(text)
    parser.read(template)
    values = parser.values
    if b"s" in values:
        return values[b"s"]
    hour = values[b"I"] % 12 + 12 * values.get(b"p", 0) if b"I" in values else values.get(b"H", 0)
    return _start_of_day(values) + 3600 * hour + 60 * values.get(b"M", 0) + values.get(b"S", 0) - values.get(b"z", 0)


def _start_of_day(values: dict[bytes, int]) -> int:
    year = values.get(b"Y", _DEFAULT_YEAR)
    if b"C" in values:
        year = 100 * values[b"C"] + values.get(b"y", 0)
    elif b"y" in values:
        year = values[b"y"] + (1900 if values[b"y"] >= _FIRST_SHORT_YEAR else 2000)
    month, day, weekday = values.get(b"m", 1), values.get(b"d", 1), values.get(b"w", values.get(b"u"))
    if b"d" not in values and b"j" in values:
        month, day = 1, values[b"j"]
    elif b"d" not in values and weekday is not None:
        if b"G" in values and b"V" in values:
            return calendar.timegm(date.fromisocalendar(values[b"G"], values[b"V"], weekday or 7).timetuple())
        if (week := values.get(b"U", values.get(b"W"))) is not None:
            first_weekday = int(b"U" not in values)  # week 1 starts on the first Sunday, or on the first Monday
            month, day = 1, 1 + (first_weekday - date(year, 1, 1).isoweekday()) % 7 + 7 * (week - 1) + (weekday - first_weekday) % 7
    return calendar.timegm((year, month, 1, 0, 0, 0)) + (day - 1) * _DAY_SECONDS


class _Parser:
    """A position in a text, and the values before it by the letter of their directive."""

    def __init__(self, text: bytes) -> None:
        self.values: dict[bytes, int] = {}
        self._text = text
        self._position = 0

    def read(self, template: bytes) -> None:
        for part in _PART.finditer(template):
            if part[1] not in (None, b"%"):
                self._directive(_SYNONYMS.get(part[1], part[1]))
            elif part[0].isspace():
                self._match(_SPACE)
            elif not self._accept(part[0][-1:].lower()):
                raise ValueError("the text differs from the format")

    def _directive(self, letter: bytes) -> None:
        if letter in _SHORTHANDS:
            self.read(_SHORTHANDS[letter])
        elif letter in _RANGES:
            self.values[letter] = self._number(*_RANGES[letter])
        elif letter in _NAMES:
            target, first, names = _NAMES[letter]
            self.values[target] = first + self._name(names)
        elif letter == b"s":
            self.values[letter] = int(self._match(_SECONDS)[0])
        elif letter == b"z":
            sign, hours, minutes = self._match(_OFFSET).groups(b"0")
            self.values[letter] = (3600 * int(hours) + 60 * int(minutes)) * (-1 if sign == b"-" else 1)
        elif letter == b"Z":
            self._match(_ZONE)
        else:
            raise ValueError("the format has an unknown directive")

    def _match(self, pattern: re.Pattern[bytes]) -> re.Match[bytes]:
        found = pattern.match(self._text, self._position)
        if found is None:
            raise ValueError("the text differs from the format")
        self._position = found.end()
        return found

    def _accept(self, word: bytes) -> bool:
        is_next = self._text[self._position : self._position + len(word)].lower() == word
        self._position += len(word) * is_next
        return is_next

    def _name(self, names: list[bytes]) -> int:
        for number, name in enumerate(names):
            if self._accept(name) or self._accept(name[:3]):
                return number
        raise ValueError("the text has an unknown name")

    def _number(self, lowest: int, highest: int) -> int:
        """Read digits until another would exceed the width or the range, so that numbers need no separator."""
        start = self._match(_SPACE).end()
        digits = self._match(_DIGITS)[0][: len(str(highest))]
        while len(digits) > 1 and 10 * int(digits[:-1]) > highest:
            digits = digits[:-1]
        self._position = start + len(digits)
        if not lowest <= int(digits) <= highest:
            raise ValueError("a number is out of range")
        return int(digits)
