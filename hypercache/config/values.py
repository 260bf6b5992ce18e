"""Parsing and validation of a setting's value."""

import re
import tomllib
from contextlib import suppress
from decimal import Decimal
from math import isfinite
from typing import Any, Final, NoReturn, get_args

from hypercache.config.bounds import MAX_INTEGER, MAX_SECONDS, Spec
from hypercache.config.choices import choose
from hypercache.config.saved_text import at_home
from hypercache.config.sections import secret_names, setting_specs
from hypercache.errors import ConfigurationError
from hypercache.limits import MEMBER_TEXT_MAX_BYTES
from hypercache.masking import MASK, masked_value

_BOOLEANS: Final = {"true": True, "yes": True, "on": True, "1": True, "false": False, "no": False, "off": False, "0": False}
_QUANTITY: Final = re.compile(r"([0-9]+(?:\.[0-9]+)?)\s*([a-z]+)")
# As in Redis: k is 1000, kb is 1024.
_BYTES: Final = {"b": Decimal(1)} | {
    unit: Decimal(base) ** (power + 1)
    for power, letter in enumerate("kmgt")
    for unit, base in ((letter, 1000), (f"{letter}b", 1024), (f"{letter}i", 1024), (f"{letter}ib", 1024))
}
_SECONDS: Final = {
    unit: Decimal(seconds)
    for unit, seconds in {"ms": "0.001", "s": "1", "sec": "1", "m": "60", "min": "60", "h": "3600", "d": "86400"}.items()
}
_UNITS: Final = {"bytes": _BYTES, "seconds": _SECONDS}
_SHOWN_CHARACTERS: Final = 200


class _InvalidError(Exception):
    """A value breaks a rule. The text has only the rule."""


def typed(name: str, kind: Any, value: Any, spec: Spec | None = None) -> Any:
    """Convert a value to the type of its setting. ``spec`` has the rules of a plug-in's setting.

    The value comes from TOML, or is a string from an option or the environment. Raises ConfigurationError if it has the wrong type,
    is out of range, or is too long to send to other nodes.
    """
    spec = spec or setting_specs()[name]
    try:
        if kind is str:
            return _string(name, spec, value)
        if get_args(kind):
            return tuple(_string(name, spec, each) for each in _strings(value)) if spec.choices else _strings(value)
        return _boolean(value) if kind is bool else _number(spec, kind, value)
    except _InvalidError as error:
        refuse(name, value, str(error), is_secret=spec.secret)


def refuse(name: str, value: Any, reason: str, *, is_secret: bool = False) -> NoReturn:
    """Raise a ConfigurationError for a setting. The value of a secret is hidden."""
    shown = "…" if is_secret or name in secret_names() else repr(masked_value(value))
    if len(shown) > _SHOWN_CHARACTERS:
        shown = f"{shown[:_SHOWN_CHARACTERS]}…"
    raise ConfigurationError(f"{name} = {shown}: {reason}") from None


def _string(name: str, spec: Spec, value: Any) -> str:
    is_number = isinstance(value, int | float) and not isinstance(value, bool)
    if is_number and (spec.choices or name.endswith((".listen", ".maxmemory_clients"))):
        value = str(value)
    if not isinstance(value, str):
        raise _InvalidError("must be a quoted string")
    if spec.secret and value == MASK:
        raise _InvalidError("is a mask, not the secret; print the settings with --no-mask-secrets")
    if spec.choices:
        return choose(name, value, {each: each for each in spec.choices})
    if spec.path:
        if "\0" in value:
            raise _InvalidError("a path cannot contain a zero byte")
        return at_home(value)
    try:
        length = len(value.encode())
    except UnicodeEncodeError:
        raise _InvalidError("is not UTF-8") from None
    if spec.advertised and length > MEMBER_TEXT_MAX_BYTES:
        raise _InvalidError(f"has {length} bytes in UTF-8, and may have {MEMBER_TEXT_MAX_BYTES}: it is sent to other nodes")
    return value


def _strings(value: Any) -> tuple[str, ...]:
    if isinstance(value, str) and value.lstrip().startswith("["):
        # A TOML list, unless it is an IPv6 address, which also starts with a bracket.
        with suppress(tomllib.TOMLDecodeError):
            value = tomllib.loads(f"list = {value}")["list"]
    if isinstance(value, str):
        return tuple(part.strip() for part in value.split(",") if part.strip())
    if not isinstance(value, list) or not all(isinstance(part, str) for part in value):
        raise _InvalidError('must be a list of strings, as in ["…", "…"]')
    return tuple(part.strip() for part in value)


def _boolean(value: Any) -> bool:
    truth = _BOOLEANS.get(value.strip().lower()) if isinstance(value, str) else value
    if not isinstance(truth, bool):
        raise _InvalidError("must be true or false")
    return truth


def _number(spec: Spec, kind: Any, value: Any) -> int | float:
    number = _from_text(spec, kind, value.strip()) if isinstance(value, str) else value
    if isinstance(number, bool) or not isinstance(number, int if kind is int else int | float) or not isfinite(number):
        raise _InvalidError(f"must be {_expected(spec, kind)}")
    highest = (MAX_INTEGER if kind is int else MAX_SECONDS) if spec.max is None else spec.max
    if number < spec.min:
        raise _InvalidError(f"must be at least {spec.min}")
    if number > highest:
        raise _InvalidError(f"must be at most {highest}")
    return kind(number)  # type: ignore[no-any-return]


def _from_text(spec: Spec, kind: Any, text: str) -> int | float | None:
    """Parse a number with an optional unit; return None if it is invalid."""
    try:
        return kind(text)  # type: ignore[no-any-return]
    except ValueError:
        units = _UNITS.get(spec.unit, {})
    quantity = _QUANTITY.fullmatch(text.lower())
    if quantity is None or quantity[2] not in units:
        return None
    return kind(Decimal(quantity[1]) * units[quantity[2]])  # type: ignore[no-any-return]


def _expected(spec: Spec, kind: Any) -> str:
    if spec.unit == "bytes":
        return "a number of bytes, or one with kb, mb or gb"
    if kind is int:
        return "a whole number"
    return "a number of seconds, or one with ms, s, m, h or d" if spec.unit else "a number"
