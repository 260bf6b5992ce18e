"""Finds the settings that a function uses, so that copies of a program share its results only if those are equal."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property, lru_cache, partial
from itertools import islice
from pathlib import Path
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final, NamedTuple

from ..limits import ORIGIN_ITEMS_MAX_COUNT, PROGRAM_FILES_MAX_COUNT, SETTINGS_MAX_COUNT
from ._watching import code_of
from .signatures import closure_of, layers, modified_names
from .values import attributes, is_collection, is_proxy, reachable

_INSTALLED: Final = frozenset(("site-packages", "dist-packages"))


class _Variable(NamedTuple):
    value: object
    text: str


class Settings:
    """The variables whose names occur in some functions, or in the program's code that they use.

    A variable counts with its value at the first call. If that code itself modifies it, as it does a counter or a lazily created
    client, the value that it had when the function was decorated counts instead.

    Args:
        root: the program's directory.
        describe: returns a text for a value that is the same in each process.
        starts: the functions, and their class.
    """

    def __init__(self, root: Path, describe: Callable[[object], str], starts: Sequence[object]) -> None:
        self._search = partial(_Search, root, describe)
        self._initial = self._search(starts).variables
        self._text: str | None = None

    def text(self, starts: Sequence[object]) -> str | None:
        """Return a text for all settings, or None if they are not known. It does not change afterwards."""
        if self._text is None and (search := self._search(starts)).is_complete:
            modified = {name for code in search.codes if code.co_name != "__init__" for name in modified_names(code)}
            texts = []
            for (scope, name), current in search.variables.items():
                initial = self._initial.get((scope, name), current)
                # The attributes of a client change with its use.
                is_same_object = current.value is initial.value and not issubclass(type(current.value), dict | list | set)
                texts.append(f"{name}={(initial if name in modified or is_same_object else current).text}")
            self._text, self._initial = ascii(sorted(texts)), {}
        return self._text


class _Search:
    """Looks up each name that the code uses in each scope that it reaches, and continues with the code that this finds."""

    def __init__(self, root: Path, describe: Callable[[object], str], starts: Sequence[object]) -> None:
        self.variables: dict[tuple[int, str], _Variable] = {}  # by the id of their scope's owner, and their name
        self.codes: set[CodeType] = set()
        self.is_complete = True
        self._root = root
        self._root_in_text = re.compile(re.escape(ascii(str(root))[:-1]) + r"(?=['/\\])")
        self._describe = describe
        self._names = {"__init__", "__call__", "__defaults__"}
        self._strings: set[str] = set()  # constants, which may be keys of a dict or arguments of `getattr`
        self._scopes: dict[int, Mapping[str, Any]] = {}  # the variables of modules, classes, functions and objects
        self._globals: dict[int, Mapping[str, Any]] = {}  # those of the functions' own modules, which no string refers to
        for each in starts:
            self._scopes[id(each)] = {}  # a function's defaults are in the keys, and its closure is in the origin
        for each in starts:
            self._follow(each)
        self._look_up()

    def _look_up(self) -> None:
        seen: set[tuple[int, str]] = set()
        while found := [
            (scope, name, variables[name])
            for scopes, names in ((self._globals, self._names), (self._scopes, self._names | self._strings))
            for scope, variables in scopes.items()
            for name in names.intersection(list(variables))
            if (scope, name) not in seen
        ]:
            if len(seen) + len(found) > SETTINGS_MAX_COUNT:
                self.is_complete = False
                return
            for scope, name, value in found:
                seen.add((scope, name))
                if not self._follow(value):
                    self.variables[scope, name] = _Variable(value, self._text_of(value))

    def _text_of(self, value: Any) -> str:
        """Describe data. A path into the program that an object or a dict holds counts in full only if the code names it."""
        for each in islice(reachable(value, is_collection), 1, ORIGIN_ITEMS_MAX_COUNT):
            self._follow(each)
        text, is_dict = self._describe(value), issubclass(type(value), dict)
        if self._root_in_text.search(text) and (is_dict or attributes(value)):
            self._scopes[id(value)] = attributes(value) | (dict(dict.items(value)) if is_dict else {})
            return self._root_in_text.sub("'", text)
        return text

    def _follow(self, value: Any) -> bool:
        """Add the names and scopes that an object leads to. Return whether only those count, and not the object itself."""
        kind = type(value)
        if kind in (staticmethod, classmethod, property, cached_property):
            return self._follow(value.fget if kind is property else value.func if kind is cached_property else value.__func__)
        if kind.__module__ == "django.conf":
            loaded = vars(value).get("_wrapped", value)  # a plain `object` until Django has loaded its settings
            self.is_complete &= type(loaded) is not object
            self._scopes[id(value)] = getattr(loaded, "__dict__", {})
        elif kind is ModuleType:
            if self._is_in_program(vars(value)):
                self._scopes[id(vars(value))] = vars(value)
        elif issubclass(kind, type):
            self._scopes |= {id(each): vars(each) for each in value.__mro__ if self._is_own(each)}
        elif kind in (FunctionType, MethodType, partial) or hasattr(kind, "cache_stats") or hasattr(kind, "cache_info"):
            for each in layers(value):
                if type(each) is MethodType:
                    self._follow(each.__self__)
                elif type(each) is FunctionType and self._is_in_program(each.__globals__):
                    self._add_function(each)
            return kind not in (MethodType, partial)
        elif value is not os.environ:
            if not is_proxy(value) and self._is_own(kind):
                self._scopes[id(value)] = attributes(value)
                self._follow(kind)
            return False
        return True

    def _add_function(self, function: FunctionType) -> None:
        self._globals[id(function.__globals__)] = function.__globals__
        defaults = {"__defaults__": (function.__defaults__, function.__kwdefaults__)}
        self._scopes.setdefault(id(function), closure_of(function) | defaults)
        self._add_code(code_of(function))

    def _add_code(self, code: CodeType) -> None:
        self.codes.add(code)
        self._names.update(name for name in code.co_names + code.co_freevars if name == "__file__" or not name.startswith("__"))
        # An underscore is a common constant, and the environment variable in which a shell names the running program.
        strings = [each for each in code.co_consts if type(each) is str and each.isidentifier() and each != "_"]
        self._strings.update(each for each in strings if not each.startswith("__"))
        for name in filter(os.environ.__contains__, strings):
            self.variables[0, f"${name}"] = _Variable(os.environ[name], ascii(os.environ[name]))
        for each in code.co_consts:
            if type(each) is CodeType:
                self._add_code(each)

    def _is_own(self, kind: type) -> bool:
        module = sys.modules.get(kind.__module__)
        return type(module) is ModuleType and self._is_in_program(vars(module))

    def _is_in_program(self, variables: Mapping[str, Any]) -> bool:
        """Return whether these are the variables of a module in the program's directory, but not in a virtual environment there."""
        location = variables.get("__file__") or next(iter(variables.get("__path__") or ()), None)
        return isinstance(location, str) and _is_within(location, self._root)


@lru_cache(PROGRAM_FILES_MAX_COUNT)
def _is_within(location: str, root: Path) -> bool:
    paths = (Path(location).absolute(), Path(location).resolve())
    return any(each.is_relative_to(root) and _INSTALLED.isdisjoint(each.relative_to(root).parts) for each in paths)
