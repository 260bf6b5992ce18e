"""Finds the settings that a function uses, so that copies of a program share its results only if those are equal.

Only plain data can be compared. Whatever else a function reaches, such as a connection or a library that may open one, counts as
different in each copy.

- Comparable are plain data, the program's objects that hold only such data, the cache's client, loggers, locks, and modules such as
  ``json``, ``re`` and ``time``. They may be global, class, closure or environment variables, or Django settings.
- Not comparable are an ORM model, a client of another database, ``open``, a relative path, the program's own directory, and an
  attribute or environment variable whose name is computed.
- An argument from which no key can be derived, such as an ignored session, keeps that call's result from being shared.
"""

from __future__ import annotations

import dis
import os
import re
import sys
from collections import deque
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import cached_property, lru_cache, partial
from hashlib import blake2b
from importlib.util import resolve_name
from itertools import count
from pathlib import Path, PurePath
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final

from ..clients import Client, identity
from ..limits import PROGRAM_FILES_MAX_COUNT, SETTINGS_MAX_COUNT
from .signatures import closure_of, layers, looks_up_by_variable, modified_names
from .values import (
    SIMPLE,
    attributes,
    canonical,
    has_plain_state,
    holds_proxy,
    import_name,
    is_collection,
    is_identifiable,
    is_proxy,
    is_standard,
    reachable,
)

_INSTALLED: Final = frozenset(("site-packages", "dist-packages"))
_NEUTRAL_PACKAGES: Final = frozenset(
    """abc asyncio base64 binascii bisect blake2 builtins calendar cmath collections concurrent contextlib copy csv
    dataclasses datetime decimal enum fractions functools hashlib heapq hmac html inspect itertools json logging marshal math
    numbers operator pickle pprint random re reprlib secrets statistics string struct textwrap thread threading time traceback types
    typing unicodedata uuid warnings zlib zoneinfo
    asgiref attr attrs backoff decorator deprecated hypercache hypercache_caching pybreaker pydantic pydantic_settings redis
    retrying stamina tenacity wrapt""".split()  # noqa: SIM905
)
"""Their code holds no data of a deployment, and reaches only what its arguments lead to."""
_NEUTRAL_OBJECTS: Final = (os.environ, os.getenv, os.getpid, os.urandom, sys.stdout, sys.stderr)
_WITHOUT_DATA: Final = frozenset(("logging", "typing", "dataclasses", "threading", "asyncio.locks"))
"""The modules whose objects hold no data."""
_STATELESS_TYPES: Final = ("lock", "RLock", "member_descriptor", "_tuplegetter", "GenericAlias", "UnionType")
_CONSTRUCTORS: Final = ("__init__", "__post_init__", "__new__")
_OPEN_ENDED: Final = frozenset(("open", "input", "eval", "exec", "globals", "vars", "__import__"))


class Settings:
    """The variables whose names occur in some functions, or in the program's code that they use.

    A variable counts with its value at the first call. If that code itself modifies it, as it does a counter, the value that it
    had when the function was decorated counts instead.

    Args:
        root: the program's directory.
        starts: the functions, and their class.
    """

    def __init__(self, root: Path, starts: Sequence[object]) -> None:
        self._search = partial(_Search, root)
        self._initial: dict[tuple[int, str], str] | None = self._search(starts).variables
        self._text: str | None = None
        self._clients: list[object] = []
        self._names: set[str] = set()
        self._scopes: set[int] = set()

    def text(self, starts: Sequence[object]) -> str | None:
        """Return a text for all settings, or None if they cannot be compared. It does not change afterwards."""
        earlier, self._initial = self._initial, None
        if earlier is not None and (search := self._search(starts)).is_complete:
            modified = {name for code in search.codes if code.co_name not in _CONSTRUCTORS for name in modified_names(code)}
            current = self._search(starts, modified).variables
            current |= {place: text for place, text in earlier.items() if place in current and place[1] in modified}
            texts = [f"{name}={text}" for (_, name), text in current.items()]
            self._text = blake2b(ascii(sorted(texts)).encode()).hexdigest()
            self._clients, self._names, self._scopes = search.clients, search.names, set(search.scopes)
        return self._text

    def reach_only(self, client: object) -> bool:
        """Return whether all clients among the settings have the address and the database of this one."""
        stores: Any = [identity(each) for each in (client, *self._clients)]
        return all(each is client for each in self._clients) or (None not in stores and len({each[:4] for each in stores}) == 1)

    def cover(self, argument: object) -> bool:
        """Return whether an argument is plain data, and leads to no method or class variable that has not been compared."""
        with suppress(Exception):
            if not holds_proxy(argument) and (
                is_identifiable(argument) or (has_plain_state(argument) and not attributes(argument))
            ):
                kinds = {each if isinstance(each, type) else type(each) for each in reachable(argument, is_collection)}
                return all(
                    (self._names - {"__init__", *getattr(kind, "__match_args__", ())}).isdisjoint(vars(base))
                    for kind in kinds
                    for base in kind.__mro__
                    if not (is_standard(base) or id(base) in self._scopes)
                )
        return False


class _Search:
    """Looks up each name that the code uses in each scope that it reaches, and continues with the code that this finds.

    The ``modified`` attributes are not part of their objects' texts. They are variables of their own.
    """

    def __init__(self, root: Path, starts: Sequence[object], modified: Collection[str] = ()) -> None:
        self.variables: dict[tuple[int, str], str] = {}  # by the id of their scope's owner, and their name
        self.codes: set[CodeType] = set()
        self.clients: list[object] = []
        self.is_complete = True  # whether all that the code reaches can be compared
        self._root = root
        self._root_in_text = re.compile(re.escape(ascii(str(root))[:-1]) + r"(?=['/\\])")
        self._modified = modified
        self._texts: dict[int, tuple[object, str]] = {}  # by the id of their value, which is kept so that no other gets it
        self.names = {"__init__", "__call__", "__getattr__", "__defaults__"}
        self._strings: set[str] = set()  # constants, which may be keys of a dict or arguments of `getattr`
        self.scopes: dict[int, Mapping[str, Any]] = {}  # the variables of modules, classes, functions and objects
        self._globals: dict[int, Mapping[str, Any]] = {}  # those of the functions' own modules, which no string refers to
        self._with_paths: list[Mapping[str, Any]] = []  # the scopes whose paths into the program count only if they are named
        for index, each in enumerate(starts):
            self.variables[0, str(index)] = self._text_of(each)
        self._look_up()
        self.is_complete &= all((self.names | self._strings).intersection(each) for each in self._with_paths)

    def _look_up(self) -> None:
        seen: set[tuple[int, str]] = set()
        while found := [
            (scope, name, variables[name])
            for scopes, names in ((self._globals, self.names), (self.scopes, self.names | self._strings))
            for scope, variables in scopes.items()
            for name in names.intersection(list(variables))
            if (scope, name) not in seen
        ]:
            if len(seen) + len(found) > SETTINGS_MAX_COUNT:
                self.is_complete = False
                return
            for scope, name, value in found:
                seen.add((scope, name))
                self.variables[scope, name] = self._text_of(value)
                if name in self._modified and issubclass(type(value), dict):
                    # Only some of its entries are state.
                    entries = dict.items(value)
                    self.scopes[id(value)] = {
                        key: each for key, each in entries if type(key) is str and f"[{key}]" not in self._modified
                    }

    def _text_of(self, value: Any) -> str:
        """Describe data. A path into the program that an object or a dict holds counts in full only if the code names it."""
        text, is_dict = self._full_text(value), issubclass(type(value), dict)
        if self._root_in_text.search(text) and (is_dict or attributes(value)):
            self.scopes[id(value)] = attributes(value) | (dict(dict.items(value)) if is_dict else {})
            self._with_paths.append(self.scopes[id(value)])
            return self._root_in_text.sub("'", text)
        return text

    def _full_text(self, value: Any) -> str:
        if type(value) in SIMPLE:
            return ascii(value)
        if id(value) not in self._texts:
            self._texts[id(value)] = (value, "...")  # within itself
            is_within_limit = len(self._texts) <= SETTINGS_MAX_COUNT
            text = self._new_text(value) if is_within_limit else None
            self.is_complete &= text is not None
            self._texts[id(value)] = (value, text or "")
        return self._texts[id(value)][1]

    def _new_text(self, value: Any) -> str | None:
        """Return a text for all of an object's state, or None if it is not plain data."""
        kind = type(value)
        if self._follow(value):
            return _name_of(value)
        if is_proxy(value) or (issubclass(kind, PurePath) and not value.is_absolute()):
            return None
        if issubclass(kind, Client):
            self.clients.append(value)
            return "client"
        if kind in (MethodType, BuiltinFunctionType):
            return f"{self._full_text(value.__self__)}.{value.__name__}"
        if kind is partial:
            return self._full_text((value.func, value.args, value.keywords))
        if hasattr(kind, "__cache_key__") or issubclass(kind, Enum):
            return canonical(value)
        state = {} if is_collection(value) else attributes(value)
        if issubclass(kind, dict):
            parts = sorted(f"{self._full_text(name)}:{self._full_text(each)}" for name, each in dict.items(value))
            parts += [self._full_text(value.default_factory)] if hasattr(kind, "default_factory") else []
        elif issubclass(kind, tuple | list | deque | set | frozenset):
            parts = list(map(self._full_text, value))
            parts = sorted(parts) if issubclass(kind, set | frozenset) else parts
        elif has_plain_state(value) or kind in (object, count):
            parts = []
        else:
            return canonical(value) if is_identifiable(value) else None
        if not is_standard(kind) and not self._is_known(kind):  # a library's object may reach more than its attributes
            return None
        if state:
            self.scopes.setdefault(id(value), state)
        parts += [f"{name}={self._full_text(each)}" for name, each in sorted(state.items()) if name not in self._modified]
        return f"{kind.__qualname__}({','.join(parts)})"

    def _follow(self, value: Any) -> bool:
        """Add the names and scopes that an object leads to. Return whether only those count, and not the object itself."""
        kind = type(value)
        if kind.__module__ in _WITHOUT_DATA or kind.__name__ in _STATELESS_TYPES or any(value is each for each in _NEUTRAL_OBJECTS):
            return True
        if kind in (staticmethod, classmethod, property, cached_property):
            return self._follow(value.fget if kind is property else value.func if kind is cached_property else value.__func__)
        if kind.__module__ == "django.conf":
            loaded = vars(value).get("_wrapped", value)  # a plain `object` until Django has loaded its settings
            self.is_complete &= type(loaded) is not object
            self.scopes[id(value)] = getattr(loaded, "__dict__", {})
        elif kind is ModuleType:
            if self._is_in_program(vars(value)) or value in (os, sys):
                self.scopes[id(vars(value))] = vars(value)
            else:
                self.is_complete &= _is_neutral(value.__name__)
        elif issubclass(kind, type):
            self._add_class(value)
            self.is_complete &= not any(each.__name__ == "BaseSettings" for each in value.__mro__)  # pydantic's reads files
        elif kind is BuiltinFunctionType and isinstance(value.__self__, ModuleType | None):
            self.is_complete &= _is_neutral(value.__module__)
        elif kind is FunctionType:
            self._add_function(value)
        elif kind is MethodType:
            self._follow(value.__func__)
            return False
        elif _is_neutral(kind.__module__) and kind is not partial and callable(value) and layers(value)[1:]:
            return self._follow(getattr(value, "_self_wrapper", len)) and self._follow(value.__wrapped__)  # wrapt has a hook
        else:
            if not is_proxy(value) and self._is_own(kind):
                self._add_class(kind)
            return False
        return True

    def _add_class(self, kind: type) -> None:
        self.is_complete &= self._is_known(kind) or issubclass(kind, BaseException)
        for base in filter(self._is_own, kind.__mro__):
            if id(base) not in self.scopes:
                self.scopes[id(base)] = vars(base)
                for name, each in vars(base).items():  # Python calls special methods without naming them
                    is_written = type(each) is FunctionType and each.__code__.co_filename == each.__globals__.get("__file__")
                    if is_written and name.startswith("__") and "annotate" not in name:
                        self._add_function(each)

    def _add_function(self, function: FunctionType) -> None:
        if not self._is_in_program(function.__globals__):
            self.is_complete &= _is_neutral(function.__globals__.get("__name__"))
            self.is_complete &= all(map(self._follow, layers(function)[1:2]))
            for each in (*closure_of(function).values(), *vars(function).get("registry", {}).values()):  # as of `singledispatch`
                if type(each) is FunctionType and self._is_in_program(each.__globals__):
                    self._add_function(each)
            return
        if id(function) in self.scopes:
            return
        self._globals[id(function.__globals__)] = function.__globals__
        defaults = {"__defaults__": (function.__defaults__, function.__kwdefaults__)}
        self.scopes[id(function)] = vars(function) | closure_of(function) | defaults
        self._add_code(function.__code__, function.__globals__.get("__package__"))

    def _add_code(self, code: CodeType, package: str | None) -> None:
        self.codes.add(code)
        self.names.update(name for name in code.co_names + code.co_freevars if name == "__file__" or not name.endswith("__"))
        # An underscore is a common constant, and the environment variable in which a shell names the running program.
        strings = [each for each in code.co_consts if type(each) is str and each.isidentifier() and each != "_"]
        self._strings.update(each for each in strings if not each.startswith("__"))
        for name in filter(os.environ.__contains__, strings):
            self.variables[0, f"${name}"] = ascii(os.environ[name])
        self.is_complete = self.is_complete and not looks_up_by_variable(code)
        steps = [each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG"]
        for index, step in enumerate(steps):
            self.is_complete &= not (step.opname == "LOAD_GLOBAL" and step.argval in _OPEN_ENDED)
            if step.opname == "IMPORT_NAME":
                level, names = (each.argval for each in steps[index - 2 : index])
                self._add_import(resolve_name("." * level + step.argval, package), names or ())
        for each in code.co_consts:
            if type(each) is CodeType:
                self._add_code(each, package)

    def _add_import(self, name: str, members: Collection[str]) -> None:
        if (module := sys.modules.get(name)) is None or not vars(module).keys() >= {*members}:
            self.is_complete &= _is_neutral(name)
        else:
            self._full_text([vars(module)[each] for each in members] if name == "django.conf" else module)

    def _is_known(self, kind: type) -> bool:
        return all(self._is_own(each) or _is_neutral(each.__module__) for each in kind.__mro__)

    def _is_own(self, kind: type) -> bool:
        module = sys.modules.get(kind.__module__)
        return type(module) is ModuleType and self._is_in_program(vars(module))

    def _is_in_program(self, variables: Mapping[str, Any]) -> bool:
        """Return whether these are the variables of a module in the program's directory, but not in a virtual environment there."""
        location = variables.get("__file__") or next(iter(variables.get("__path__") or ()), None)
        return isinstance(location, str) and _is_within(location, self._root)


def _is_neutral(module: object) -> bool:
    return module == "urllib.parse" or str(module).partition(".")[0].lstrip("_") in _NEUTRAL_PACKAGES


def _name_of(value: Any) -> str:
    """Return which module, class or function a variable holds. The configuration may have chosen it."""
    if callable(value) and type(inner := layers(value)[-1]) in (FunctionType, BuiltinFunctionType):
        is_located = type(inner) is FunctionType and not _is_neutral(inner.__module__) and inner is not os.getenv
        return f"{import_name(str(inner.__module__))}.{inner.__qualname__}:{is_located and inner.__code__.co_firstlineno}"
    if type(value) is ModuleType:
        return import_name(value.__name__)
    return canonical(value) if issubclass(type(value), type) else ""


@lru_cache(PROGRAM_FILES_MAX_COUNT)
def _is_within(location: str, root: Path) -> bool:
    paths = (Path(location).absolute(), Path(location).resolve())
    return any(each.is_relative_to(root) and _INSTALLED.isdisjoint(each.relative_to(root).parts) for each in paths)
