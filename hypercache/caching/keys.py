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
from pathlib import PurePath
from string import Formatter
from typing import Any, Final
from uuid import UUID

Tag = str | bytes
Tags = Tag | Iterable[Tag]

_DIGEST_BYTES: Final = 16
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
    if value is None or kind in (bool, int, float, str, bytes):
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


class CallKeys:
    """The keys and tags of one function's calls. `hypercache.caching.cached` documents the arguments."""

    def __init__(
        self,
        function: Callable[..., object],
        name: str | None,
        key: Callable[..., object] | None,
        ignore: str | Iterable[str],
        tags: Tags | Callable[..., Tags],
    ) -> None:
        self._signature = inspect.signature(function)
        self._name = name or _name_of(function)
        self._key = key
        self._ignored = {ignore} if isinstance(ignore, str) else set(ignore)
        self._tags = tags if callable(tags) else tag_list(tags)
        unknown = (self._ignored | _fields_in(() if callable(self._tags) else self._tags)) - self._signature.parameters.keys()
        if unknown:
            raise ValueError(f"{self._name} has no parameter {min(unknown)!r}")

    def key(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        """Return the key of a call. It does not depend on whether an argument is positional, named or a default."""
        call = self._bind(args, kwargs)
        if self._key is not None:
            identity = self._key(*call.args, **call.kwargs)
        else:
            identity = {name: value for name, value in call.arguments.items() if name not in self._ignored}
        return f"{self._name}:{blake2b(_canonical(identity).encode(), digest_size=_DIGEST_BYTES).hexdigest()}"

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
