"""Identifies the value of an argument by a text that is the same in every process, and copies it for a later computation."""

from __future__ import annotations

import copy
import dataclasses
import dis
import gc
import inspect
import re
import sys
import threading
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from logging import Logger
from pathlib import PurePath
from types import FunctionType, MemberDescriptorType
from typing import Any, Final, NamedTuple
from uuid import UUID
from weakref import WeakKeyDictionary

from ..statistics import log
from .signatures import closure_of

SIMPLE: Final = frozenset((type(None), bool, int, float, str, bytes))
_IDENTIFIED_BY_STR: Final = (complex, Decimal, Fraction, UUID, PurePath, timedelta, range)
_SCALARS: Final = (str, bytes, bytearray, memoryview, date, time, *_IDENTIFIED_BY_STR)
_COLLECTIONS: Final = (tuple, list, set, frozenset, dict)
_WITHOUT_DATA: Final = (Logger, type(threading.Lock()), type(threading.RLock()))
_REMEDY: Final = "use key= or ignore=, or define __cache_key__"


class _Class(NamedTuple):
    """What all instances of a class have in common."""

    name: str
    has_attributes: bool  # whether an instance may have state besides its content
    fields: tuple[str, ...] | None  # of a dataclass that is identified by them


_classes: Final[WeakKeyDictionary[type, _Class]] = WeakKeyDictionary()
_first_of_name: Final[dict[str, type]] = {}


def canonical(value: Any) -> str:
    """Return a text that identifies a value and its type. Raises TypeError if there is none that is stable across processes."""
    kind = type(value)
    if kind in SIMPLE:
        return ascii(value)
    if kind is tuple or kind is list:
        return f"{kind.__name__}({','.join(map(canonical, value))})"
    name, has_attributes, fields = _class_of(kind)
    if hasattr(kind, "__cache_key__"):
        return f"{name}({canonical(kind.__cache_key__(value))})"
    if fields is None:
        content = _content(value)
    else:
        content = ",".join([canonical(getattr(value, field)) for field in fields])
        if isinstance(value, _COLLECTIONS) and value:
            content += f";{_content(value)}"
        elif isinstance(value, int | float):
            content += f";{value.real!a}"
    if has_attributes:
        for attribute, each in sorted(attributes(value, fields or ()).items()):
            try:
                content += f";{attribute!a}={canonical(each)}"
            except (TypeError, RecursionError):
                raise TypeError(f"cannot derive a cache key from the attribute {attribute!r} of a {name}; {_REMEDY}") from None
    return f"{name}({content})"


def _content(value: Any) -> str:
    """Return the text of what a standard type holds. It calls that type, because the methods of a subclass may hide something."""
    if isinstance(value, Enum):
        return canonical(value.value)
    if isinstance(value, _SCALARS):
        return _scalar(value)
    if isinstance(value, OrderedDict):
        return canonical(list(OrderedDict.items(value)))
    if isinstance(value, dict):
        factory = value.default_factory if isinstance(value, defaultdict) else None
        return _items(dict.items(value)) + ("" if factory is None else f";{_factory(factory)}")
    if isinstance(value, tuple | list):
        return ",".join(map(canonical, _standard_base(type(value)).__iter__(value)))
    if isinstance(value, AbstractSet):
        members = _standard_base(type(value)).__iter__(value) if isinstance(value, set | frozenset) else value
        return ",".join(sorted(map(canonical, members)))
    if isinstance(value, type):
        return _class_of(value).name
    if isinstance(value, re.Pattern):
        return canonical((value.pattern, value.flags))
    # The `items` of other mappings may hide values, as those for the query strings of web frameworks do.
    if isinstance(value, Mapping) and is_standard(type(value)):
        return _items(value.items())
    raise TypeError(f"cannot derive a cache key from a {type(value).__qualname__}; {_REMEDY}")


def _factory(factory: Any) -> str:
    """Identify the factory of a `defaultdict`, which is often a function such as ``lambda: 0``."""
    if type(factory) is not FunctionType:
        return canonical(factory)
    code, captured = factory.__code__, [each for each in closure_of(factory).values() if each is not factory]
    # Since Python 3.14, small integers are part of the instructions.
    steps = list(dis.get_instructions(code))
    constants = [each.argval for each in steps if each.opname.endswith(("_CONST", "_SMALL_INT"))]
    constants += [each.opname for each in steps if each.opname.startswith("BUILD_")]
    return canonical(
        [import_name(factory.__module__), factory.__qualname__, code.co_names, constants, factory.__defaults__, captured]
    )


def _items(items: Any) -> str:
    return ",".join(sorted([f"{canonical(name)}:{canonical(item)}" for name, item in items]))


def _scalar(value: Any) -> str:
    if isinstance(value, str):
        return ascii(str.__str__(value))
    if isinstance(value, bytes | bytearray | memoryview):
        view = memoryview(value)
        return view.hex() if view.format == "B" and view.ndim == 1 else f"{view.hex()};{view.format!a}{view.shape}"
    kind = type(value)
    if isinstance(value, date | time):
        method, suffix = "isoformat", f" {getattr(value, 'tzinfo', None)}"
        if isinstance(value, datetime | time) and value.fold and value.utcoffset() == value.replace(fold=0).utcoffset():
            suffix += " fold"
    else:
        method, suffix = "__str__", ""
    text = getattr(kind, method)(value)
    if _class_of(kind).has_attributes:
        base = _standard_base(kind)
        # The `__str__` of complex numbers is that of `object`, which calls the subclass.
        if (complete := getattr(base, "__repr__" if base is complex else method)(value)) != text:
            suffix += f" {complete}"
    return ascii(text + suffix)


def _standard_base(kind: type) -> Any:
    return next(each for each in kind.__mro__ if is_standard(each) and issubclass(each, _SCALARS + _COLLECTIONS))


def is_identifiable(value: object) -> bool:
    """Return whether a key can be derived from an object, which may not have all of its attributes yet."""
    try:
        return hasattr(type(value), "__cache_key__") or bool(canonical(value))
    except (TypeError, RecursionError):
        return False
    except AttributeError:  # a field of a dataclass
        return True


def _is_dataclass(value: object) -> bool:
    return dataclasses.is_dataclass(type(value))


def attributes(value: object, known: tuple[str, ...] = ()) -> dict[str, Any]:
    """Return the state in an object's ``__dict__`` and ``__slots__``, other than locks, loggers and the ``known`` attributes."""
    kind = type(value)
    found = vars(value) if kind.__dictoffset__ else None
    state = {} if found is None or found is value else {name: each for name, each in found.items() if name not in known}
    if state:
        state = {name: each for name, each in state.items() if not _is_derived(kind, name, each)}
    for base in kind.__mro__[:-1]:
        if base.__dict__.get("__slots__") and not is_standard(base):
            for name, slot in vars(base).items():
                if type(slot) is MemberDescriptorType and name not in known:
                    try:
                        state.setdefault(name, slot.__get__(value))
                    except AttributeError:
                        continue
    return {name: each for name, each in state.items() if not issubclass(type(each), _WITHOUT_DATA)}


def _is_derived(kind: type, name: str, value: object) -> bool:
    """Return whether an attribute only memoizes something, so that a key must not change when it appears."""
    if name in ("__orig_class__", "_sa_instance_state", "_hash", "_hash_cache"):  # of `typing`, SQLAlchemy and frozen dicts
        return True
    is_cached_method = hasattr(type(value), "cache_stats") or hasattr(type(value), "cache_info")
    return is_cached_method or type(inspect.getattr_static(kind, name, None)).__name__ == "cached_property"


def is_standard(kind: type) -> bool:
    """Return whether a class belongs to the standard library."""
    module = kind.__module__
    # `make_dataclass` and `new_class` may name the module that creates a class for the application.
    return module.partition(".")[0] in sys.stdlib_module_names and (module not in ("types", "abc") or _imported(kind) is kind)


def _imported(kind: type) -> object:
    return find(kind.__module__, kind.__qualname__)


def find(module: str, qualified_name: str) -> object:
    """Return what a loaded module has under a name, or None."""
    found: object = sys.modules.get(module)
    for name in qualified_name.split("."):
        found = getattr(found, "__dict__", {}).get(name)
    return found


def _class_of(kind: Any) -> _Class:
    known = _classes.get(kind)
    if known is None:
        if issubclass(kind, Enum | type):
            has_attributes, fields = False, None
        else:
            has_attributes = not is_standard(kind) or (issubclass(kind, dict) and kind is not dict)
            has_fields = not issubclass(kind, _SCALARS) and dataclasses.is_dataclass(kind)
            fields = tuple(field.name for field in dataclasses.fields(kind)) if has_fields else None
        known = _classes[kind] = _Class(_class_name(kind), has_attributes, fields)
    return known


def _class_name(kind: type) -> str:
    # The module of a standard type, such as pathlib's, changes between Python versions.
    has_module = kind.__module__.partition(".")[0] not in sys.stdlib_module_names
    name = f"{import_name(kind.__module__)}.{kind.__qualname__}" if has_module else kind.__qualname__
    imported = _imported(kind)
    first = imported if has_module and isinstance(imported, type) else _first_of_name.setdefault(name, kind)
    if first is kind or (definition := _definition(kind)) == _definition(first):
        return name
    log.warning("several classes are named %s, so other processes may derive other keys from them; give each its own name", name)
    return f"{name}[{definition}]"


def _definition(kind: type) -> str:
    """Return what distinguishes classes of one name: their modules, bases, fields, members and constants."""
    constants = {
        name: each
        for base in reversed(kind.__mro__)
        for name, each in vars(base).items()
        if not name.startswith("__")
        and all(type(part) in SIMPLE for part in reachable(each, _is_collection) if not _is_collection(part))
    }
    names = [*getattr(kind, "__dataclass_fields__", ()), *getattr(kind, "__members__", ())]
    return ascii((import_name(kind.__module__), [base.__qualname__ for base in kind.__mro__], names)) + _items(constants.items())


def _is_collection(value: object) -> bool:
    return type(value) in _COLLECTIONS


def import_name(module: str) -> str:
    """Return the name under which other programs import a module. All scripts call themselves ``__main__``."""
    if module not in ("__main__", "__mp_main__"):
        return module
    script = sys.modules.get(module)
    spec = getattr(script, "__spec__", None)
    return PurePath(getattr(script, "__file__", "__main__")).stem if spec is None else str(spec.name)


def reachable(value: object, is_entered: Callable[[object], bool]) -> Iterator[object]:
    """Yield a value and the objects within it, once each. Only those that ``is_entered`` accepts are searched."""
    pending, seen = [value], {id(value)}
    while pending:
        yield (current := pending.pop())
        if is_entered(current):
            for each in gc.get_referents(current):
                if id(each) not in seen:
                    seen.add(id(each))
                    pending.append(each)


def snapshot(value: Any) -> Any:
    """Return a deep copy of the collections and dataclasses in a value. Other objects, such as connections, are not copied."""
    shared = {id(each): each for each in reachable(value, _is_data) if not _is_data(each)}
    try:
        return copy.deepcopy(value, shared)
    except Exception:  # noqa: BLE001 - a subclass may not support copying, and the caller checks for changes
        return value


def _is_data(value: object) -> bool:
    is_data = issubclass(type(value), (*_COLLECTIONS, str, bytes, bytearray)) or _is_dataclass(value)
    # A row of SQLAlchemy belongs to its session.
    return is_data and not (hasattr(type(value), "__cache_key__") or hasattr(type(value), "_sa_class_manager"))
