"""Encodes an argument as a text that is the same in every process. `CachedFunction.key` states the rule."""

import builtins
import dataclasses
import re
import struct
import sys
from collections import OrderedDict, defaultdict
from collections.abc import Callable
from datetime import date, datetime, time, timedelta, tzinfo
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from pathlib import Path, PurePath
from pickle import PicklingError
from types import BuiltinFunctionType, MemberDescriptorType
from typing import Any, Final, Generic
from uuid import UUID

SIMPLE: Final = frozenset((type(None), bool, int, str, bytes))
"""The types whose text is `ascii` of the value."""

_CONTENTS: Final[dict[type, Callable[[Any], object]]] = {
    int: int.__repr__,
    str: str.__str__,
    bytes: bytes.hex,
    bytearray: bytearray.hex,
    memoryview: lambda value: (value.format, value.shape, value.hex()),
    float: lambda value: struct.pack(">d", value),
    complex: lambda value: (value.real, value.imag),
    Decimal: lambda value: tuple(Decimal.as_tuple(value)),
    Fraction: Fraction.as_integer_ratio,
    range: lambda value: (value.start, value.stop, value.step),
    UUID: lambda value: value.int,
    PurePath: PurePath.__str__,
    Path: PurePath.__str__,
    re.Pattern: lambda value: (value.pattern, value.flags),
    date: date.isoformat,
    time: lambda value: (time.isoformat(value), value.fold, value.tzinfo),
    datetime: lambda value: (datetime.isoformat(value), value.fold, value.tzinfo),
    timedelta: lambda value: (value.days, value.seconds, value.microseconds),
    tuple: lambda value: list(tuple.__iter__(value)),
    list: list.copy,
    set: lambda value: sorted(map(_text, set.__iter__(value))),
    frozenset: lambda value: sorted(map(_text, frozenset.__iter__(value))),
    dict: lambda value: list(dict.items(value)),
    OrderedDict: lambda value: list(OrderedDict.items(value)),
    defaultdict: lambda value: (value.default_factory, list(dict.items(value))),
}
"""Functions that return the parts of a value, by type. They call the type itself, because a subclass may override its methods."""
if sys.version_info >= (3, 15):
    _CONTENTS[builtins.frozendict] = lambda value: list(builtins.frozendict.items(value))

_IMMUTABLE_TYPE: Final = 1 << 8


class NoKeyError(TypeError):
    """The rule does not cover a value."""

    def __init__(self, what: str) -> None:
        super().__init__(f"cannot derive a cache key from {what}; use key= or ignore=, or define __cache_key__")


def encode(value: Any) -> str:
    """Return a text that identifies a value and its type. Raises `NoKeyError`."""
    try:
        return _text(value)
    except RecursionError:
        raise NoKeyError("a value that contains itself or is nested too deeply") from None


def _text(value: Any) -> str:
    kind = type(value)
    if kind in SIMPLE:
        return ascii(value)
    if kind is tuple or kind is list:
        return f"{kind.__name__}({','.join(map(_text, value))})"
    if kind in _CONTENTS:
        return f"{kind.__name__}({_text(_CONTENTS[kind](value))})"
    if hasattr(kind, "__cache_key__"):
        return f"{_name_of(kind)!a}({_text(kind.__cache_key__(value))})"
    if issubclass(kind, type):
        return f"class({_importable_name(value)!a})"
    parts = _parts(value)
    return f"{_importable_name(kind)!a}({_text(parts)})"


def _parts(value: Any) -> object:
    """Return what an enum, a time zone, a dataclass or an instance of a subclass consists of."""
    kind = type(value)
    if issubclass(kind, Enum):
        return value.name, value.value
    if issubclass(kind, tzinfo):
        try:
            return value.__reduce__()[1:]
        except PicklingError:
            raise NoKeyError("a time zone without a name") from None
    base = next((each for each in kind.__mro__ if each in _CONTENTS), object)
    added = [each for each in kind.__mro__ if each not in base.__mro__ and each is not Generic]
    if (base is object and not dataclasses.is_dataclass(kind)) or any(map(_is_compiled, added)):
        raise NoKeyError(f"a {kind.__qualname__}")
    return None if base is object else _CONTENTS[base](value), sorted(_attributes(value, added).items())


def _is_compiled(kind: type) -> bool:
    """Return whether a class is written in C, so that its instances may have state outside of their attributes."""
    return bool(kind.__flags__ & _IMMUTABLE_TYPE) or isinstance(vars(kind).get("__new__"), BuiltinFunctionType)


def _attributes(value: Any, classes: list[type]) -> dict[str, object]:
    """Return an object's fields, its ``__dict__``, and the slots that these classes define."""
    names = [field.name for field in dataclasses.fields(value)] if dataclasses.is_dataclass(value) else []
    names += [name for each in classes for name, slot in vars(each).items() if type(slot) is MemberDescriptorType]
    found = {name: getattr(value, name) for name in names if hasattr(value, name)} | getattr(value, "__dict__", {})
    found.pop("__orig_class__", None)  # set by ``Page[int](…)``
    return found


def module_name(name: str) -> str:
    """Return the name by which a module is imported. Only a main module without a file, as in a shell, stays ``__main__``."""
    # The workers of `multiprocessing` have another name for the main module.
    if name not in ("__main__", "__mp_main__"):
        return name
    variables = vars(sys.modules[name])
    if variables.get("__spec__") is not None:
        return str(variables["__spec__"].name)
    file = variables.get("__file__", "<stdin>")
    return "__main__" if file == "<stdin>" else Path(file).stem


def _name_of(kind: type) -> str:
    return f"{module_name(kind.__module__)}:{kind.__qualname__}"


def _importable_name(kind: type) -> str:
    """Return the name of a class if no other class can have it. `pickle` has the same rule."""
    found: object = sys.modules.get(kind.__module__)
    for name in kind.__qualname__.split("."):
        found = getattr(found, name, None)
    if found is not kind:
        raise NoKeyError(f"the class {kind.__qualname__}, which cannot be imported by its name")
    return _name_of(kind)
