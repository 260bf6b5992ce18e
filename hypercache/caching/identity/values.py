"""Identifies the value of an argument by a text that is the same in every process, and copies it for a later computation.

The text includes a datetime's ``fold``, a ``defaultdict``'s factory, a ``memoryview``'s format, and what a subclass hides by
overriding ``__str__``, ``isoformat``, ``items`` or ``__iter__``. Among extra attributes, functions count by their code and plain
objects by their attributes. What the class's own ``__reduce__`` rebuilds or drops does not count.
"""

from __future__ import annotations

import copy
import dataclasses
import gc
import inspect
import marshal
import re
import sys
import threading
from abc import ABC
from argparse import Namespace
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from functools import partial
from itertools import count, repeat
from logging import Logger
from operator import attrgetter, itemgetter, length_hint, methodcaller
from pathlib import PurePath
from types import (
    BuiltinFunctionType,
    FunctionType,
    MemberDescriptorType,
    MethodDescriptorType,
    MethodType,
    MethodWrapperType,
    ModuleType,
    SimpleNamespace,
)
from typing import Any, Final, Generic, NamedTuple
from uuid import UUID
from weakref import WeakKeyDictionary

from ..limits import STATE_OBJECTS_MAX_COUNT
from ..statistics import log
from .signatures import closure_of, instructions

SIMPLE: Final = frozenset((type(None), bool, int, float, str, bytes))
_IDENTIFIED_BY_STR: Final = (complex, Decimal, Fraction, UUID, PurePath, timedelta, range)
_SCALARS: Final = (str, bytes, bytearray, memoryview, date, time, *_IDENTIFIED_BY_STR)
_COLLECTIONS: Final = (tuple, list, set, frozenset, dict)
_WITHOUT_DATA: Final = (Logger, type(threading.Lock()), type(threading.RLock()))
_HEAP_TYPE: Final = 1 << 9
_TYPE_FLAGS: Final = _HEAP_TYPE | 1 << 8 | 1 << 7
"""Of these flags, a class statement sets only the first. The others mark immutable types, and those without a constructor."""
_BY_STATE: Final = "\0"
"""Starts the text of an object that has no key of its own. `ascii` escapes it in all other texts."""
_REMEDY: Final = "use key= or ignore=, or define __cache_key__"


class _Class(NamedTuple):
    """What all instances of a class have in common."""

    name: str
    has_attributes: bool  # whether an instance may have state besides its content
    fields: tuple[str, ...] | None  # of a dataclass that is identified by them


class _Walk(threading.local):
    """The objects that a thread is describing."""

    def __init__(self) -> None:
        self.path: dict[int, int] = {}  # the depth of each, by id
        self.steps = 0

    def step(self) -> None:
        """Count an object that has no key of its own. A graph with many cycles has too many paths to follow them all."""
        self.steps += 1
        if self.steps > STATE_OBJECTS_MAX_COUNT:
            raise TypeError(f"cannot derive a cache key from so many linked objects; {_REMEDY}")

    def visit(self, value: object, describe: Callable[[Any], str]) -> str:
        """Describe an object, or refer to it if it is within itself."""
        path = self.path
        if not path:
            self.steps = 0
        elif id(value) in path:
            self.step()
            return f"{_BY_STATE}{path[id(value)]}"
        path[id(value)] = len(path)
        try:
            return describe(value)
        finally:
            del path[id(value)]


_walk: Final = _Walk()
_classes: Final[WeakKeyDictionary[type, _Class]] = WeakKeyDictionary()
_first_of_name: Final[dict[str, type]] = {}


def canonical(value: Any) -> str:
    """Return a text that identifies a value and its type. Raises TypeError if there is none that is stable across processes."""
    kind = type(value)
    if kind in SIMPLE:
        return ascii(value)
    if kind is tuple or kind is list:
        return f"{kind.__name__}({','.join(map(canonical, value))})"
    name, has_attributes, _ = _class_of(kind)
    if hasattr(kind, "__cache_key__"):
        return f"{name}({canonical(kind.__cache_key__(value))})"
    return _walk.visit(value, _instance_text) if has_attributes else _instance_text(value)


def _instance_text(value: Any) -> str:
    name, has_attributes, fields = _class_of(type(value))
    if fields is None:
        content = _content(value)
    else:
        content = ",".join([canonical(getattr(value, field)) for field in fields])
        if isinstance(value, _COLLECTIONS) and value:
            content += f";{_content(value)}"
        elif isinstance(value, int | float):
            content += f";{value.real!a}"
    return f"{name}({content}{_attributes_text(value, name, fields or ()) if has_attributes else ''})"


def _attributes_text(value: Any, name: str, fields: tuple[str, ...]) -> str:
    """Return the text of the attributes that a dataclass or a subclass has besides its content."""
    text, recipe = "", None
    for attribute, each in sorted(attributes(value, fields).items()):
        try:
            if _has_recipe(type(value)) and not is_identifiable(each):
                # The recipe rebuilds an index, or drops a link along with the subclass.
                if recipe is None:
                    recipe = value.__reduce_ex__(2)
                    rebuilt = recipe[0](*recipe[1])
                    text += "" if is_standard(type(rebuilt)) else f";{_BY_STATE}{_state(recipe[1:3])}"
                if is_standard(type(rebuilt)) or attribute in attributes(rebuilt):
                    continue
            text += f";{attribute!a}={_state(each)}"
        except TypeError, RecursionError:
            raise TypeError(f"cannot derive a cache key from the attribute {attribute!r} of a {name}; {_REMEDY}") from None
    return text


def _has_recipe(kind: type) -> bool:
    """Return whether a class tells `pickle` how to rebuild its instances."""
    return not is_standard(next(base for base in kind.__mro__ if "__reduce__" in vars(base) or "__reduce_ex__" in vars(base)))


def _state(value: Any) -> str:
    """Like `canonical`, but also describe functions and plain objects."""
    kind = type(value)
    if kind is tuple or kind is list:
        return f"{kind.__name__}({','.join(map(_state, value))})"
    if kind is dict:
        return f"dict({_items(value.items(), _state)})"
    if kind in SIMPLE or (parts := _parts(value)) is None:
        return canonical(value)
    _walk.step()
    return _walk.visit(value, lambda _: f"{_BY_STATE}{_class_of(kind).name}({_state(parts)})")


def _parts(value: Any) -> object:
    """Return what a function or a plain object consists of, or None for any other value."""
    kind = type(value)
    if kind is FunctionType:
        code = value.__code__
        constants = [
            marshal.dumps(each.replace(co_filename=""), 2) if type(each) is type(code) else each for each in code.co_consts
        ]
        names = import_name(value.__module__), value.__qualname__, code.co_names
        return names, code.co_code, constants, value.__defaults__, value.__kwdefaults__, closure_of(value)
    if kind is partial:
        return value.func, value.args, value.keywords
    if kind is MethodType:
        return value.__func__, value.__self__
    if kind in (BuiltinFunctionType, MethodWrapperType, MethodDescriptorType):
        return value.__qualname__, getattr(value, "__self__", None)
    if kind in (attrgetter, itemgetter, methodcaller):
        return value.__reduce__()
    if kind is repeat:  # `next` would use up an item, and it has no `__reduce__`
        return gc.get_referents(value)[-1], length_hint(value, -1)
    if kind is ModuleType or kind is count:
        return import_name(value.__name__) if kind is ModuleType else repr(value)
    return attributes(value) if has_plain_state(value) and not (hasattr(kind, "__cache_key__") or _is_dataclass(value)) else None


def has_plain_state(value: object) -> bool:
    """Return whether all of an object's state is in its attributes. That of a connection, for example, is not."""
    kind = type(value)
    is_plain = kind in (SimpleNamespace, Namespace) or all(map(_is_application_class, kind.__mro__[:-1]))
    return is_plain and kind is not object and not is_proxy(value)


def _is_application_class(kind: type) -> bool:
    """Return whether a class keeps its state in attributes. Those of the standard library or of an extension module may not."""
    is_compiled = kind.__flags__ & _TYPE_FLAGS != _HEAP_TYPE or isinstance(vars(kind).get("__new__"), BuiltinFunctionType)
    return kind in (ABC, Generic) or not (is_standard(kind) or is_compiled)


def is_proxy(value: object) -> bool:
    """Return whether `isinstance` could make a lazy object load its target, which may not exist yet."""
    return any("__class__" in vars(base) for base in type(value).__mro__[:-1])


def holds_proxy(value: object) -> bool:
    """Return whether a value is a lazy object, or has one in its collections and dataclasses."""
    return any(map(is_proxy, reachable(value, _is_data)))


def stable_text(value: object) -> str | None:
    """Like `canonical`, but return None if the text has the state of an object without a key, which may change at any time."""
    text = canonical(value)
    return None if _BY_STATE in text else text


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
        return _state(factory)
    code, captured = factory.__code__, [each for each in closure_of(factory).values() if each is not factory]
    # Small integers are part of the instructions.
    steps = list(instructions(code))
    constants = [each.argval for each in steps if each.opname.endswith(("_CONST", "_SMALL_INT"))]
    constants += [each.opname for each in steps if each.opname.startswith("BUILD_")]
    parts = [import_name(factory.__module__), factory.__qualname__, code.co_names, constants, factory.__defaults__, captured]
    return _state(parts)


def _items(items: Any, describe: Callable[[Any], str] = canonical) -> str:
    return ",".join(sorted([f"{describe(name)}:{describe(item)}" for name, item in items]))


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
        return hasattr(type(value), "__cache_key__") or stable_text(value) is not None
    except TypeError, RecursionError:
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
        and all(type(part) in SIMPLE for part in reachable(each, is_collection) if not is_collection(part))
    }
    names = [*getattr(kind, "__dataclass_fields__", ()), *getattr(kind, "__members__", ())]
    return ascii((import_name(kind.__module__), [base.__qualname__ for base in kind.__mro__], names)) + _items(constants.items())


def is_collection(value: object) -> bool:
    """Return whether a value is a built-in collection, and not of a subclass."""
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
    try:
        shared = {id(each): each for each in reachable(value, _is_data) if not _is_data(each)}
        return copy.deepcopy(value, shared)
    except Exception:  # noqa: BLE001 - a subclass may not support copying, and the caller checks for changes
        return value


def _is_data(value: object) -> bool:
    is_data = issubclass(type(value), (*_COLLECTIONS, str, bytes, bytearray)) or _is_dataclass(value)
    if is_data and _has_recipe(type(value)) and value.__reduce_ex__(2)[0] in _COLLECTIONS:
        return False  # its copy would have another type, and so another key
    # A row of SQLAlchemy belongs to its session.
    return is_data and not (hasattr(type(value), "__cache_key__") or hasattr(type(value), "_sa_class_manager"))
