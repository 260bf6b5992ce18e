"""Finds the settings that a function uses, so that copies of a program share its results only if those are equal."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final

from ..limits import SETTINGS_MAX_COUNT
from ._watching import code_of
from .signatures import layers
from .values import is_proxy

_INSTALLED: Final = frozenset(("site-packages", "dist-packages"))


class Settings:
    """The global, class and environment variables whose names occur in some functions, or in the program's code that they use.

    Each variable counts with the first value other than None that `read` finds, so counters and caches count as they start.

    Args:
        root: the program's directory.
        describe: returns a text for a value that is the same in each process.
    """

    def __init__(self, root: Path, describe: Callable[[object], str]) -> None:
        self._root = root
        self._describe = describe
        self._names = {"__init__", "__call__"}
        self._scopes: dict[int, Mapping[str, Any]] = {}  # the variables of modules, classes and objects, by id
        self._seen: set[tuple[int, str]] = set()
        self._texts: list[str] = []

    def read(self, starts: Iterable[object]) -> str | None:
        """Add the variables that are assigned by now, and return a text for all. Return None if there are too many."""
        for each in starts:
            self._follow(each)
        while found := [
            (scope, name, value)
            for scope, variables in list(self._scopes.items())
            for name in sorted(self._names)
            if (scope, name) not in self._seen and (value := variables.get(name)) is not None
        ]:
            if len(self._seen) + len(found) > SETTINGS_MAX_COUNT:
                return None
            for scope, name, value in found:
                self._seen.add((scope, name))
                if not self._follow(value):
                    self._texts.append(f"{name}={self._describe(value)}")
        return ascii(sorted(self._texts))

    def _follow(self, value: Any) -> bool:
        """Add the names and variables that an object leads to. Return whether it is code, which has no value of its own."""
        kind = type(value)
        if kind in (staticmethod, classmethod, property):
            return self._follow(value.fget if kind is property else value.__func__)
        if kind.__module__ == "django.conf":  # the lazy object must not be loaded
            if (module := sys.modules.get(os.environ.get("DJANGO_SETTINGS_MODULE", ""))) is not None:
                self._scopes[id(vars(module))] = vars(module)
            return True
        if kind is ModuleType or issubclass(kind, type):
            for each in [value] if kind is ModuleType else value.__mro__:
                if self._is_own(each if kind is ModuleType else sys.modules.get(each.__module__)):
                    self._scopes[id(vars(each) if kind is ModuleType else each)] = vars(each)
            return True
        if kind in (FunctionType, MethodType, partial) or hasattr(kind, "cache_stats") or hasattr(kind, "cache_info"):
            for each in layers(value):
                if type(each) is FunctionType and self._is_in_program(each.__globals__):
                    self._scopes[id(each.__globals__)] = each.__globals__
                    self._add_names(code_of(each))
            return kind not in (MethodType, partial)
        if kind.__dictoffset__ and not is_proxy(value) and self._is_own(sys.modules.get(kind.__module__)):
            self._scopes[id(vars(value))] = vars(value)
            self._follow(kind)
        return False

    def _add_names(self, code: CodeType) -> None:
        self._names.update(name for name in code.co_names if name == "__file__" or not name.startswith("__"))
        for each in code.co_consts:
            if type(each) is CodeType:
                self._add_names(each)
            elif type(each) is str and each.isidentifier() and (0, each) not in self._seen and each in os.environ:
                self._seen.add((0, each))
                self._texts.append(f"${each}={os.environ[each]!a}")

    def _is_own(self, module: object) -> bool:
        return type(module) is ModuleType and self._is_in_program(vars(module))

    def _is_in_program(self, variables: Mapping[str, Any]) -> bool:
        """Return whether these are the variables of a module in the program's directory, but not in a virtual environment there."""
        location = variables.get("__file__") or next(iter(variables.get("__path__") or ()), None)
        if not isinstance(location, str):
            return False
        paths = (Path(location).absolute(), Path(location).resolve())
        return any(each.is_relative_to(self._root) and _INSTALLED.isdisjoint(each.relative_to(self._root).parts) for each in paths)
