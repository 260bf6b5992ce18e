"""Gives the members of a module that has just been loaded their former names."""

from __future__ import annotations

from functools import wraps
from importlib import import_module
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from hypercache.former_names.adapters import ADAPTERS
from hypercache.former_names.attributes import ATTRIBUTES
from hypercache.former_names.callbacks import CALLBACKS
from hypercache.former_names.members import RENAMED
from hypercache.former_names.parameters import PARAMETERS
from hypercache.listeners import Listeners

if TYPE_CHECKING:
    from collections.abc import Mapping
    from types import ModuleType

WITH_ALIASES: Final = frozenset(f"hypercache.{name}" for name in (*RENAMED, *ATTRIBUTES, *PARAMETERS, *CALLBACKS, *ADAPTERS))
"""The modules that need `add_aliases`."""


class MethodAlias:
    """The former name of a method. Like a method, it gives way to an instance attribute of that name."""

    def __init__(self, current: str, keywords: Mapping[str, str] | None) -> None:
        self._current = current
        self._keywords = keywords

    def __get__(self, instance: object, owner: type) -> Any:
        found = getattr(owner, self._current, self) if instance is None else attrgetter(self._current)(instance)
        return _accepting(found, self._keywords)


class AttributeAlias(MethodAlias):
    """The former name of an attribute. The current name is dotted if the attribute has moved into another object."""

    def __set__(self, instance: object, value: object) -> None:
        path, _, name = self._current.rpartition(".")
        setattr(attrgetter(path)(instance) if path else instance, name, value)


def add_aliases(module: ModuleType) -> None:
    """Add the former names of a module's members, of the attributes of its classes, and of parameters."""
    name = module.__name__.removeprefix("hypercache.")
    renamed, parameters = RENAMED.get(name, {}), PARAMETERS.get(name, {})
    for path, keywords in parameters.items():
        class_name, _, function = path.rpartition(".")
        owner = getattr(module, class_name) if class_name else module
        if function in vars(owner):
            setattr(owner, function, _accepting(vars(owner)[function], keywords))
    for class_name, attributes in ATTRIBUTES.get(name, {}).items():
        owner = getattr(module, class_name)
        for former, current in attributes.items():
            alias = MethodAlias if callable(getattr(owner, current, None)) else AttributeAlias
            setattr(owner, former, alias(current, parameters.get(f"{class_name}.{former}")))
    for class_name, callbacks in CALLBACKS.get(name, {}).items():
        for callback in callbacks:
            _make_assignable(getattr(module, class_name), callback)
    if name in ADAPTERS:
        ADAPTERS[name](module)
    if renamed:
        _add_lookup(module, renamed, parameters)


def _make_assignable(owner: type, name: str) -> None:
    """Make an attribute turn an assigned function or list into `Listeners`. Reading it runs no Python code."""
    storage = f"_{name}_listeners"
    if slot := vars(owner).get(name):
        setattr(owner, storage, slot)

    def assign(instance: object, value: Any) -> None:
        if not isinstance(value, Listeners):
            value = Listeners([value] if callable(value) else value)
        setattr(instance, storage, value)

    setattr(owner, name, property(attrgetter(storage), assign))


def _add_lookup(module: ModuleType, renamed: Mapping[str, str], parameters: Mapping[str, Mapping[str, str]]) -> None:
    own_lookup = vars(module).get("__getattr__")

    def lookup(name: str) -> Any:
        if name in renamed:
            other, _, current = renamed[name].rpartition(":")
            return _accepting(getattr(import_module(f"hypercache.{other}") if other else module, current), parameters.get(name))
        if own_lookup is None:
            raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
        return own_lookup(name)

    vars(module)["__getattr__"] = lookup


def _accepting(function: Any, keywords: Mapping[str, str] | None) -> Any:
    """Return a function that also accepts former keywords."""
    if not keywords:
        return function

    @wraps(function)
    def call(*arguments: Any, **named: Any) -> Any:
        translated = {keywords[name]: named.pop(name) for name in keywords if name in named}
        return function(*arguments, **named, **translated)

    vars(call)["former_keywords"] = keywords
    return call
