"""Derives cache keys and tags from the arguments of a call. A key is the same in every process."""

from __future__ import annotations

import dataclasses
import inspect
import re
import sys
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from hashlib import blake2b
from operator import itemgetter
from pathlib import PurePath
from string import Formatter
from typing import Any, Final
from uuid import UUID

from .limits import CALL_SHAPES_MAX_COUNT

Tag = str | bytes
Tags = Tag | Iterable[Tag]

_Shape = tuple[Callable[[tuple[Any, ...]], Any], tuple[Any, ...]]
"""A function that picks the identifying values from a call's positional, named and default arguments; and those defaults."""

_EMPTY_DIGEST: Final = blake2b(digest_size=16)
_SIMPLE: Final = frozenset((type(None), bool, int, float, str, bytes))
_IDENTIFIED_BY_STR: Final = (complex, Decimal, Fraction, UUID, PurePath, timedelta, range)
_FIELD_ROOT: Final = re.compile(r"[^.\[]*")


def tag_list(tags: Tags) -> list[Tag]:
    """Return one tag or several as a list. Raises TypeError if one is no string."""
    listed = [tags] if isinstance(tags, str | bytes) else list(tags)
    for tag in listed:
        if not isinstance(tag, str | bytes):
            raise TypeError(f"a tag must be a str or bytes, not a {type(tag).__qualname__}")
    return listed


def _canonical(value: object) -> str:
    """Return a text that identifies a value and its type. Raises TypeError if there is none that is stable across processes."""
    kind = type(value)
    if kind in _SIMPLE:
        return ascii(value)
    if hasattr(kind, "__cache_key__"):
        content = _canonical(kind.__cache_key__(value))
    elif isinstance(value, Enum):
        content = _canonical(value.value)
    elif isinstance(value, str):
        content = ascii(str.__str__(value))
    elif isinstance(value, bytes | bytearray | memoryview):
        content = bytes(value).hex()
    elif isinstance(value, date | time):
        content = ascii(f"{value.isoformat()} {getattr(value, 'tzinfo', None)}")
    elif isinstance(value, _IDENTIFIED_BY_STR):
        content = ascii(str(value))
    elif isinstance(value, type):
        content = _class_name(value)
    elif dataclasses.is_dataclass(value):
        content = ",".join(_canonical(getattr(value, field.name)) for field in dataclasses.fields(value))
    elif isinstance(value, tuple | list):
        content = ",".join(map(_canonical, value))
    elif isinstance(value, AbstractSet):
        content = ",".join(sorted(map(_canonical, value)))
    elif isinstance(value, OrderedDict):
        content = _canonical(list(OrderedDict.items(value)))
    elif isinstance(value, dict) or (isinstance(value, Mapping) and _is_standard(kind)):
        # The `items` of other mappings may hide values, as those for the query strings of web frameworks do.
        items = dict.items(value) if isinstance(value, dict) else value.items()
        content = ",".join(sorted(f"{_canonical(name)}:{_canonical(item)}" for name, item in items))
    else:
        raise TypeError(f"cannot derive a cache key from a {kind.__qualname__}; use key= or ignore=, or define __cache_key__")
    return f"{_class_name(kind)}({content})"


def _is_standard(kind: type) -> bool:
    return kind.__module__.partition(".")[0] in sys.stdlib_module_names


def _class_name(kind: type) -> str:
    # The module of a standard type, such as pathlib's, changes between Python versions.
    return kind.__qualname__ if _is_standard(kind) else f"{_import_name(kind.__module__)}.{kind.__qualname__}"


def _import_name(module: str) -> str:
    """Return the name under which other programs import a module. All scripts call themselves ``__main__``."""
    if module not in ("__main__", "__mp_main__"):
        return module
    script = sys.modules.get(module)
    spec = getattr(script, "__spec__", None)
    return PurePath(getattr(script, "__file__", "__main__")).stem if spec is None else str(spec.name)


def signature_of(function: Callable[..., object]) -> inspect.Signature:
    """Return the signature of a function, whose annotations may name what is imported only for type checkers."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    return inspect.signature(function)


class CallKeys:
    """The keys and tags of one function's calls. `cached` documents the arguments."""

    def __init__(
        self,
        function: Callable[..., object],
        name: str | None,
        key: Callable[..., object] | None,
        ignore: str | Iterable[str],
        tags: Tags | Callable[..., Tags],
    ) -> None:
        self._signature = signature_of(function)
        self.name: Final = name or _name_of(function)
        self._key = key
        self._ignored = {ignore} if isinstance(ignore, str) else set(ignore)
        self._tags = tags if callable(tags) else tag_list(tags)
        parameters = self._signature.parameters
        unknown = (self._ignored | _fields_in(() if callable(self._tags) else self._tags)) - parameters.keys()
        if unknown:
            raise ValueError(f"{self.name} has no parameter {min(unknown)!r}")
        # `Signature.bind` takes longer than a local hit may. So each shape of a call is bound once, to positions.
        self._shapes: dict[object, _Shape] = {}
        self._is_variadic = any(each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD) for each in parameters.values())
        self._defaults = {name: each.default for name, each in parameters.items() if each.default is not each.empty}
        self._keyword_only = [name for name, each in parameters.items() if each.kind is each.KEYWORD_ONLY]
        # The parameters that the key depends on: in the order of the key function, or in that of `_canonical` for a dict.
        self._identifying = list(parameters) if key else sorted(parameters.keys() - self._ignored, key=ascii)
        self._template = "dict(" + ",".join(f"{name!a}:%s" for name in self._identifying) + ")"
        self._simple_template = self._template.replace("%s", "%a")

    def key(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        """Return the key of a call. It does not depend on whether an argument is positional, named or a default."""
        shape_name = (len(args), *kwargs) if kwargs else len(args)
        shape = self._shapes.get(shape_name) or self._add_shape(shape_name, len(args), kwargs)
        if shape is None:
            text = _canonical(self._identity(self._bind(args, kwargs)))
        else:
            pick, defaults = shape
            values = pick((*args, *kwargs.values(), *defaults) if kwargs else args + defaults)
            if self._key is not None:
                count = len(values) - len(self._keyword_only)
                named = dict(zip(self._keyword_only, values[count:], strict=True)) if self._keyword_only else {}
                text = _canonical(self._key(*values[:count], **named))
            else:
                for value in values:
                    if type(value) not in _SIMPLE:
                        text = self._template % tuple(map(_canonical, values))
                        break
                else:
                    text = self._simple_template % values
        digest = _EMPTY_DIGEST.copy()
        digest.update(text.encode())
        return f"{self.name}:{digest.hexdigest()}"

    def ignores(self, parameter: str) -> bool:
        """Return whether a parameter is left out of the keys."""
        return self._key is None and parameter in self._ignored

    def _identity(self, call: inspect.BoundArguments) -> object:
        if self._key is not None:
            return self._key(*call.args, **call.kwargs)
        return {name: value for name, value in call.arguments.items() if name not in self._ignored}

    def _add_shape(self, shape_name: object, count: int, keywords: Iterable[str]) -> _Shape | None:
        if self._is_variadic or len(self._shapes) >= CALL_SHAPES_MAX_COUNT:
            return None
        positions = dict(self._signature.bind(*range(count), **{name: count + i for i, name in enumerate(keywords)}).arguments)
        defaults = {name: value for name, value in self._defaults.items() if name not in positions}
        positions |= {name: len(positions) + i for i, name in enumerate(defaults)}
        wanted = [positions[name] for name in self._identifying]
        # With fewer than two positions, only a slice yields a tuple.
        pick = itemgetter(*wanted) if len(wanted) > 1 else itemgetter(slice(wanted[0], wanted[0] + 1) if wanted else slice(0))
        shape = self._shapes[shape_name] = pick, tuple(defaults.values())
        return shape

    def tags(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> list[Tag]:
        """Return the tags of a call."""
        call = self._bind(args, kwargs)
        if callable(self._tags):
            return tag_list(self._tags(*call.args, **call.kwargs))
        return [tag.format_map(call.arguments) if isinstance(tag, str) else tag for tag in self._tags]

    def _bind(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> inspect.BoundArguments:
        call = self._signature.bind(*args, **kwargs)
        call.apply_defaults()
        return call


def _name_of(function: Callable[..., object]) -> str:
    name = getattr(function, "__qualname__", "<lambda>")
    if name.endswith("<lambda>"):
        raise ValueError(f"{function!r} has no name of its own; pass name=")
    return f"{_import_name(function.__module__)}.{name}"


def _fields_in(templates: Iterable[Tag]) -> set[str]:
    """Return the parameter names that format strings refer to."""
    fields = (field for each in templates if isinstance(each, str) for _, field, _, _ in Formatter().parse(each))
    return {_FIELD_ROOT.findall(field)[0] for field in fields if field is not None}
