"""Argument parsing compatible with Redis: integers, long doubles and expiry options."""

import re
from collections.abc import Iterable, Iterator, Sequence
from decimal import Decimal
from typing import Final

import msgspec

from hypercache.errors import CommandError
from hypercache.limits import KEY_TAGS_MAX_COUNT, TAG_MAX_BYTES

INT64_MAX: Final = (1 << 63) - 1
INT64_MIN: Final = -(1 << 63)
INT32_MAX: Final = (1 << 31) - 1
INT32_MIN: Final = -(1 << 31)
NOT_AN_INTEGER: Final = "value is not an integer or out of range"
NOVALUES_ERROR: Final = "ERR NOVALUES option can only be used in HSCAN"
SYNTAX_ERROR: Final = "ERR syntax error"

_INT64_MAX_BYTES: Final = len(str(INT64_MIN))

_FLOAT: Final = re.compile(
    rb"([+-]?)(?:"
    rb"(inf(?:inity)?)"
    rb"|(0x[0-9a-f]*\.?[0-9a-f]*)(?:p([+-]?[0-9]+))?"
    rb"|([0-9]*)(?:\.([0-9]*))?(?:e([+-]?[0-9]+))?"
    rb")",
    re.IGNORECASE,
)
_FLOAT_MAX_BYTES: Final = 5 * 1024 - 1
_NOT_A_FLOAT: Final = "ERR value is not a valid float"
_MANTISSA_BITS: Final = 64
_LARGEST_EXPONENT: Final = 16384
_SMALLEST_EXPONENT: Final = -16445
_EXPONENT_MAX: Final = 1 << 16
"""With a larger exponent, every number of at most `_FLOAT_MAX_BYTES` characters is out of range."""
_DECIMALS: Final = 17


def _canonical(text: bytes) -> int | None:
    """Parse a signed 64-bit integer in canonical decimal form. Returns None for anything else."""
    # Formatting the number and comparing is faster than a regular expression. It also rejects the spaces, plus signs and
    # underscores that `int` accepts.
    if len(text) > _INT64_MAX_BYTES:
        return None
    try:
        number = int(text)
    except ValueError:
        return None
    return number if INT64_MIN <= number <= INT64_MAX and b"%d" % number == text else None


def parse_int(argument: bytes, refusal: str = NOT_AN_INTEGER) -> int:
    """Parse a signed 64-bit integer in canonical form. Raises CommandError (``ERR`` and ``refusal``) if it is invalid."""
    number = _canonical(argument)
    if number is None:
        raise CommandError(f"ERR {refusal}")
    return number


def parse_int32(argument: bytes) -> int:
    """Parse a signed 32-bit integer, such as a database number. Raises CommandError if it is invalid."""
    number = parse_int(argument)
    if not INT32_MIN <= number <= INT32_MAX:
        raise CommandError(f"ERR value is out of range, value must between {INT32_MIN} and {INT32_MAX}")
    return number


def is_integer(value: bytes) -> bool:
    """Return True if a value is a signed 64-bit integer in canonical form."""
    return _canonical(value) is not None


_CURSOR: Final = re.compile(rb"([+-]?)0*([0-9]{0,20})")
_CURSOR_MAX: Final = (1 << 64) - 1


def parse_cursor(argument: bytes) -> int:
    """Parse a SCAN cursor as strtoul does: negative numbers wrap, and empty means 0. Raises CommandError if it is invalid."""
    match = _CURSOR.fullmatch(argument)
    cursor = int(match[2] or b"0") if match else _CURSOR_MAX + 1
    if cursor > _CURSOR_MAX or argument in (b"+", b"-"):
        raise CommandError("ERR invalid cursor")
    return -cursor & _CURSOR_MAX if argument[:1] == b"-" else cursor


LongDouble = tuple[int, int]
"""An exact x87 long double, which Redis uses for INCRBYFLOAT: a signed 64-bit mantissa and a binary exponent."""


def parse_float(argument: bytes) -> LongDouble | None:
    """Parse a number as strtold does. Returns None for infinity. Raises CommandError if it is invalid or out of range."""
    match = _FLOAT.fullmatch(argument) if len(argument) <= _FLOAT_MAX_BYTES else None
    if match is None:
        raise CommandError(_NOT_A_FLOAT)
    sign, infinite, hexadecimal, hex_exponent, whole, decimals, exponent = match.groups(b"")
    if infinite:
        return None
    if hexadecimal:
        whole, _, decimals = hexadecimal[2:].partition(b".")
    digits = whole + decimals
    if not digits:
        raise CommandError(_NOT_A_FLOAT)
    if not digits.strip(b"0"):
        return 0, 0
    if hexadecimal:
        rounded = _rounded(int(digits, 16), 1, _parse_exponent(hex_exponent) - 4 * len(decimals))
    else:
        # Use Decimal, because `int` rejects strings of more than 4,300 digits.
        number = int(Decimal(digits.decode()))
        power = _parse_exponent(exponent) - len(decimals)
        rounded = _rounded(number * 10**power, 1) if power >= 0 else _rounded(number, 10**-power)
    if rounded is None or not rounded[0]:
        raise CommandError(_NOT_A_FLOAT)
    return (-rounded[0], rounded[1]) if sign == b"-" else rounded


def _parse_exponent(text: bytes) -> int:
    """Parse an exponent, clamped to `_EXPONENT_MAX`. A larger one is out of range anyway."""
    digits = text.lstrip(b"+-").lstrip(b"0")
    size = min(int(digits or b"0"), _EXPONENT_MAX) if len(digits) <= _INT64_MAX_BYTES else _EXPONENT_MAX
    return -size if text[:1] == b"-" else size


def _divided(numerator: int, denominator: int, shift: int) -> int:
    """Return ``numerator / denominator / 2**shift``, rounded half to even."""
    if shift > 0:
        denominator <<= shift
    else:
        numerator <<= -shift
    quotient, rest = divmod(numerator, denominator)
    return quotient + (2 * rest > denominator or (2 * rest == denominator and quotient & 1))


def _rounded(numerator: int, denominator: int, exponent: int = 0) -> LongDouble | None:
    """Round a positive fraction times ``2**exponent`` to a long double. Returns None on overflow."""
    shift = max(numerator.bit_length() - denominator.bit_length() - _MANTISSA_BITS, _SMALLEST_EXPONENT - exponent)
    mantissa = _divided(numerator, denominator, shift)
    if mantissa >> _MANTISSA_BITS:
        shift += 1
        mantissa = _divided(numerator, denominator, shift)
    exponent += shift
    return None if mantissa.bit_length() + exponent > _LARGEST_EXPONENT else (mantissa, exponent)


def add_floats(first: bytes, second: bytes) -> bytes:
    """Add two numbers and format the sum as Redis does: up to 17 decimals, no exponent.

    Raises CommandError if an operand is invalid or the sum is not finite.
    """
    augend, addend = parse_float(first), parse_float(second)
    exact = 0
    total: LongDouble | None = None
    if augend is not None and addend is not None:
        exponent = min(augend[1], addend[1])
        exact = (augend[0] << augend[1] - exponent) + (addend[0] << addend[1] - exponent)
        total = _rounded(abs(exact), 1, exponent) if exact else (0, 0)
    if total is None:
        raise CommandError("ERR increment would produce NaN or Infinity")
    scaled = _divided(total[0] * 10**_DECIMALS, 1, -total[1])
    # Use Decimal, because `str` rejects integers of more than 4,300 digits.
    digits = str(Decimal(scaled)).rjust(_DECIMALS + 1, "0")
    text = f"{digits[:-_DECIMALS]}.{digits[-_DECIMALS:]}".rstrip("0").rstrip(".")
    return (f"-{text}" if exact < 0 and scaled else text).encode()


def absolute_deadline(amount: int, *, seconds: bool, base_ms: int, name: str) -> int:
    """Convert an expiry argument to Unix milliseconds.

    ``base_ms`` is the current time for a relative expiry and 0 for an absolute one. Raises CommandError, naming the command
    ``name``, if the amount is not positive or overflows.
    """
    deadline = amount * 1000 if seconds else amount
    if amount <= 0 or deadline > INT64_MAX - base_ms:
        raise CommandError(f"ERR invalid expire time in '{name}' command")
    return deadline + base_ms


EXPIRY_UNITS: Final = {b"EX": (True, True), b"PX": (False, True), b"EXAT": (True, False), b"PXAT": (False, False)}
"""Maps an expiry option to (is in seconds, is relative)."""


def option_deadline(option: bytes, argument: bytes, now_ms: int, name: str) -> int:
    """Convert EX, PX, EXAT or PXAT and its argument to Unix milliseconds. Raises CommandError if the time is invalid."""
    seconds, relative = EXPIRY_UNITS[option]
    return absolute_deadline(parse_int(argument), seconds=seconds, base_ms=now_ms if relative else 0, name=name)


COMPARISONS: Final = frozenset((b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE"))
"""The conditions that compare a key's value, or its digest, with an operand."""

GETEX_OPTIONS: Final = frozenset((b"PERSIST", *EXPIRY_UNITS))
MSETEX_OPTIONS: Final = frozenset((b"NX", b"XX", b"KEEPTTL", *EXPIRY_UNITS))
SET_OPTIONS: Final = MSETEX_OPTIONS | COMPARISONS | {b"GET", b"IFLEASE", b"TAGS"}


class SetOptions(msgspec.Struct, gc=False):
    """The options of SET, MSETEX or GETEX. Option names are in upper case, and empty if the option is not given."""

    condition: bytes = b""  # NX, XX or one of `COMPARISONS`
    operand: bytes = b""  # the argument of a comparison
    lease: bytes | None = None  # the token of IFLEASE
    returns_old: bool = False  # whether GET is given
    expiry: bytes = b""  # KEEPTTL, PERSIST or one of `EXPIRY_UNITS`
    time: bytes = b""  # the argument of the expiry option
    tags: tuple[bytes, ...] = ()  # sorted and distinct

    def deadline(self, now_ms: int, name: str) -> int:
        """Return the deadline, or 0 if none is given. Raises CommandError, naming the command ``name``, if the time is invalid."""
        return option_deadline(self.expiry, self.time, now_ms, name) if self.expiry in EXPIRY_UNITS else 0


def set_options(args: Sequence[bytes], at: int, allowed: frozenset[bytes]) -> SetOptions:
    """Parse the options from index ``at`` on. If an option is repeated, the last one wins.

    Raises CommandError if an option is not in ``allowed``, lacks its argument or conflicts with another.
    """
    options = SetOptions()
    words = iter(args[at:])
    for word in words:
        option = word.upper()
        if option not in allowed:
            raise CommandError(SYNTAX_ERROR)
        if option == b"GET":
            options.returns_old = True
        elif option == b"IFLEASE":
            options.lease = _argument(words)
        elif option == b"TAGS":
            options.tags = tags_option(words)
        elif option in (b"NX", b"XX") or option in COMPARISONS:
            options.condition = _exclusive(options.condition, option)
            if option in COMPARISONS:
                options.operand = _argument(words)
        else:
            options.expiry = _exclusive(options.expiry, option)
            if option in EXPIRY_UNITS:
                options.time = _argument(words)
    return options


def tags_option(words: Iterator[bytes]) -> tuple[bytes, ...]:
    """Consume ``numtags tag [tag …]``, and return the tags as `checked_tags` does."""
    count = parse_int(_argument(words))
    if count < 1:
        raise CommandError("ERR numtags should be greater than 0")
    return checked_tags([_argument(words) for _ in range(count)])


def checked_tags(given: Iterable[bytes], *, of_key: bool = True) -> tuple[bytes, ...]:
    """Return the distinct tags, sorted. Raises CommandError if one is too long, or there are too many for the tags ``of_key``."""
    tags = tuple(sorted(set(given)))
    if any(len(tag) > TAG_MAX_BYTES for tag in tags):
        raise CommandError(f"ERR a tag has at most {TAG_MAX_BYTES} bytes")
    if of_key and len(tags) > KEY_TAGS_MAX_COUNT:
        raise CommandError(f"ERR a key has at most {KEY_TAGS_MAX_COUNT} tags")
    return tags


def _exclusive(earlier: bytes, option: bytes) -> bytes:
    """Return an option of a mutually exclusive group. Raises CommandError if another one of the group came earlier."""
    if earlier and earlier != option:
        raise CommandError(SYNTAX_ERROR)
    return option


def _argument(words: Iterator[bytes]) -> bytes:
    """Consume an option's argument. Raises CommandError if it is missing."""
    word = next(words, None)
    if word is None:
        raise CommandError(SYNTAX_ERROR)
    return word


def slice_bounds(start: int, end: int, length: int) -> tuple[int, int]:
    """Convert an inclusive Redis range, possibly with negative indexes, to Python slice bounds."""
    if start < 0 and end < 0 and start > end:
        return 0, 0
    start = max(0, start + length) if start < 0 else start
    end = max(0, end + length) if end < 0 else end
    end = min(end, length - 1)
    return (0, 0) if start > end else (start, end + 1)
