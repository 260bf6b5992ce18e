"""Names a cached function, and refuses a name that may also stand for another function."""

import inspect
import weakref
from collections import OrderedDict
from collections.abc import Callable, Collection
from functools import partial
from types import FunctionType, MethodType, ModuleType
from typing import Any, Final

from .arguments import NoKeyError, encode, module_name
from .limits import NAMED_OBJECTS_MAX_COUNT

_definitions: Final[dict[str, tuple[FunctionType, object]]] = {}
"""By default name: its function, and the ``__spec__`` that the module had. Each import or reload has a new one."""
_objects: Final[OrderedDict[str, list[Callable[[], object]]]] = OrderedDict()
"""By explicit name, oldest first: references to the objects without a key that its function is bound to."""


def default_name(function: Any) -> str:
    """Return the module and the qualified name of a function. Raises ValueError if they do not identify it."""
    if is_wrapper(function):
        remedy = "pass name=, and supplied= with the parameters that the decorator supplies, or supplied=()"
        raise ValueError(f"{_label(function)} is wrapped by a decorator, which its name does not identify; {remedy}")
    if kind := _unidentified_kind(function):
        raise ValueError(f"{_label(function)} is {kind}, which its name does not identify; pass name=")
    name, spec = f"{module_name(function.__module__)}.{function.__qualname__}", function.__globals__.get("__spec__")
    first, first_spec = _definitions.get(name, (function, spec))
    is_reloaded = spec is not first_spec and inspect.getfile(function) == inspect.getfile(first)
    if first is not function and not is_reloaded:
        raise ValueError(f"another cached function is already named {name}; pass name=")
    _definitions[name] = function, spec
    return name


def _label(function: object) -> str:
    # The `repr` of a partial or a bound method would show its arguments.
    return getattr(function, "__qualname__", type(function).__qualname__)


def _unidentified_kind(function: Any) -> str | None:
    if isinstance(function, partial):
        return "a partial"
    if type(function) is not FunctionType:
        return "a bound method" if inspect.ismethod(function) else "a callable object"
    if function.__name__ == "<lambda>":
        return "a lambda"
    if {*function.__code__.co_freevars} - {"__class__"}:  # a method that calls `super` has that variable
        return "a closure"
    if "<locals>" in function.__code__.co_qualname:
        return "a local function"
    if module_name(function.__module__) in ("__main__", "builtins", None):
        return "a function without a module file"
    return None


def _layers(function: Any) -> list[Any]:
    """Return a callable and those within it, outermost first."""
    if type(function) is MethodType:
        inner: Any = function.__func__
    else:
        inner = function.func if isinstance(function, partial) else getattr(function, "__wrapped__", None)
    return [function] if inner is None else [function, *_layers(inner)]


def is_wrapper(function: Any) -> bool:
    """Return whether a callable reports the signature of a function within it, as with `functools.wraps`."""
    return any(hasattr(each, "__wrapped__") for each in _layers(function))


def bound_values(function: Any) -> list[tuple[str, object]]:
    """Return the arguments of a partial, and the object of a bound method or a callable object, each with a name for ``ignore``."""
    values: list[tuple[str, object]] = []
    for layer in _layers(function):
        if isinstance(layer, partial):
            values += [*(("", each) for each in layer.args), *layer.keywords.items()]
        elif inspect.isroutine(layer) and not isinstance(owner := getattr(layer, "__self__", None), ModuleType | None):
            values.append(("cls" if isinstance(owner, type) else "self", owner))
        elif not (hasattr(layer, "__qualname__") or hasattr(layer, "__wrapped__")):
            values.append(("self", layer))
    return values


def keyed_values(name: str, values: Collection[tuple[str, object]]) -> list[tuple[str, object]]:
    """Return the bound values that belong in the keys. The name stands for the others.

    Raises ValueError if it already stands for other objects.
    """
    if unkeyed := [value for _, value in values if not _has_key(value)]:
        known = _objects.setdefault(name, list(map(_reference, unkeyed)))
        if [id(each()) for each in known] != list(map(id, unkeyed)):
            remedy = 'give each its own name=, define __cache_key__, or pass ignore="self" if they have the same results'
            raise ValueError(f"{name} is already bound to another {type(unkeyed[0]).__qualname__}; {remedy}")
        if len(_objects) > NAMED_OBJECTS_MAX_COUNT:
            _objects.popitem(last=False)
    return [each for each in values if not any(each[1] is value for value in unkeyed)]


def _has_key(value: object) -> bool:
    try:
        # `__cache_key__` may need attributes that the object does not have yet.
        return hasattr(type(value), "__cache_key__") or bool(encode(value))
    except NoKeyError:
        return False


def _reference(value: object) -> Callable[[], object]:
    try:
        return weakref.ref(value)
    except TypeError:
        return lambda: value
