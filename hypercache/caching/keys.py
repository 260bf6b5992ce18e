"""Derives cache keys and tags from the arguments of a call. A key is the same in every process."""

import inspect
import re
from annotationlib import Format
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from hashlib import blake2b
from inspect import Parameter
from itertools import combinations, islice, permutations
from operator import itemgetter
from string import Formatter
from typing import Any, Final

from .arguments import SIMPLE, NoKeyError, encode
from .copies import snapshot
from .limits import CALL_SHAPES_MAX_COUNT, SPELLINGS_MAX_COUNT
from .names import bound_values, default_name, is_wrapper, keyed_values

Tag = str | bytes
Tags = Tag | Iterable[Tag]
Arguments = tuple[tuple[Any, ...], dict[str, Any]]

_Shape = tuple[Callable[[tuple[Any, ...]], Any], tuple[Any, ...]]
"""A function that picks the identifying values from a call's positional, named and default arguments; and those defaults."""

_EMPTY_DIGEST: Final = blake2b(digest_size=16)
_RECEIVERS: Final = ("self", "cls")
_POSITIONAL: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_VARIADIC: Final = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
_FIELD_ROOT: Final = re.compile(r"[^.\[]*")


def tag_list(tags: Tags) -> list[Tag]:
    """Return one tag or several as a list. Raises TypeError if one is no string."""
    listed = [tags] if isinstance(tags, str | bytes) else list(tags)
    for tag in listed:
        if not isinstance(tag, str | bytes):
            raise TypeError(f"a tag must be a str or bytes, not a {type(tag).__qualname__}")
    return listed


class CallKeys:
    """The keys and tags of one function's calls. `cached` documents the arguments."""

    def __init__(
        self,
        function: Callable[..., object],
        name: str | None,
        key: Callable[..., object] | None,
        ignore: str | Iterable[str],
        tags: Tags | Callable[..., Tags],
        supplied: str | Iterable[str] | None,
    ) -> None:
        if not (name is None or isinstance(name, str)):
            raise TypeError(f"name must be a str, not a {type(name).__qualname__}")
        self.name: Final = name or default_name(function)
        self._key = key
        self._ignored = _name_set(ignore)
        self._supplied = _name_set(supplied or ())
        self._tags = tags if callable(tags) else tag_list(tags)
        self._reported = _signature_of(function)
        self.signature: Final = _without_positions(self._reported, self._supplied)
        """The parameters as callers see them."""
        # A decorator may move the arguments or apply other defaults. Calls are then identified as they are written.
        self._is_opaque = supplied is None and is_wrapper(function)
        parameters, bound = self.signature.parameters, bound_values(function)
        fields = _fields_in(() if callable(self._tags) else self._tags)
        unknown = (self._ignored - {*parameters, *dict(bound)}) | (fields - {*parameters})
        unknown |= self._supplied - {name for name, each in self._reported.parameters.items() if each.kind not in _VARIADIC}
        if unknown:
            raise ValueError(f"{self.name} has no parameter {min(unknown)!r}")
        if key or self._ignored & parameters.keys() or fields or callable(tags):
            self.require_signature()
        self._bound = keyed_values(self.name, [each for each in bound if each[0] not in self._ignored])
        self._defaults = {name: each.default for name, each in parameters.items() if each.default is not each.empty}
        self._required = {name for name, each in parameters.items() if each.kind not in _VARIADIC}
        self._required -= {*self._defaults, *self._supplied}
        # `Signature.bind` takes longer than a local hit may. So each shape of a call is bound once, to positions.
        self._shapes: dict[object, _Shape] = {}
        is_variadic = any(each.kind in _VARIADIC for each in parameters.values())
        self._has_shapes = not (is_variadic or self._is_opaque or self._supplied or self._bound)
        self._keyword_only = [name for name, each in parameters.items() if each.kind is each.KEYWORD_ONLY]
        self._identifying = [name for name in parameters if key or name not in self._ignored]
        self._template = ",".join(f"{name!a}=%s" for name in self._identifying)
        self._simple_template = self._template.replace("%s", "%a")

    def require_signature(self) -> None:
        """Raise ValueError if it is not known which parameter gets which argument."""
        if self._is_opaque:
            raise ValueError(
                f"{self.name} is wrapped by a decorator, which may move its arguments; "
                "pass supplied= with the parameters that the decorator supplies, or supplied=()"
            )

    def key(self, namespace: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        """Return the key of a call."""
        shape_name = (len(args), *kwargs) if kwargs else len(args)
        shape = self._shapes.get(shape_name) or self._add_shape(shape_name, len(args), kwargs)
        if shape is None:
            text = self._text_of(args, kwargs)
        else:
            pick, defaults = shape
            values = pick((*args, *kwargs.values(), *defaults) if kwargs else args + defaults)
            if self._key is not None:
                count = len(values) - len(self._keyword_only)
                named = dict(zip(self._keyword_only, values[count:], strict=True)) if self._keyword_only else {}
                text = encode(self._key(*values[:count], **named))
            else:
                for value in values:
                    if type(value) not in SIMPLE:
                        text = self._template % tuple(map(encode, values))
                        break
                else:
                    text = self._simple_template % values
        digest = _EMPTY_DIGEST.copy()
        digest.update(text.encode())
        return f"{self.name}:{namespace}:{digest.hexdigest()}"

    def all_keys(self, namespace: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> list[str]:
        """Return the keys to invalidate for a call. Behind a decorator, each way to write the call has its own."""
        spellings = list(islice(_spellings(self.signature, args, kwargs), SPELLINGS_MAX_COUNT)) if self._is_opaque else []
        if len(spellings) == SPELLINGS_MAX_COUNT:
            self.require_signature()
        keys = {self.key(namespace, args, kwargs)}
        for spelling in spellings:
            with suppress(NoKeyError):  # of a default, which no cached call can have passed
                keys.add(self.key(namespace, *spelling))
        return list(keys)

    def ignores(self, parameter: str) -> bool:
        """Return whether a parameter is left out of the keys."""
        return self._key is None and parameter in self._ignored

    def bind(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> inspect.BoundArguments:
        """Bind a call to `signature`, with its defaults. The arguments that a decorator supplies may be missing."""
        call = self.signature.bind_partial(*args, **kwargs) if self._supplied else None
        if call is None or not self._required <= call.arguments.keys():
            call = self.signature.bind(*args, **kwargs)
        call.apply_defaults()
        return call

    def snapshot(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Arguments:
        """Return the arguments of a call, with copies of the data that identifies it."""
        names = [each.name for each in self.signature.parameters.values() if each.kind in _POSITIONAL]
        shared = {*self._ignored, *_RECEIVERS}
        values: dict[int | str, Any] = dict([*enumerate(args), *kwargs.items()])
        kept = shared | {position for position, name in enumerate(names) if name in shared}
        values |= {place: snapshot(value) for place, value in values.items() if place not in kept}
        return tuple(values[position] for position in range(len(args))), {name: values[name] for name in kwargs}

    def _text_of(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        if self._is_opaque:
            text = f"written{encode((args, kwargs))}"
        elif self._key is not None:
            text = encode(self._apply(self._key, self.bind(args, kwargs)))
        else:
            given = self.bind(args, kwargs).arguments
            text = ",".join(f"{name!a}={encode(value)}" for name, value in given.items() if name not in self._ignored)
        return f"{encode(self._bound)}.{text}" if self._bound else text

    def _apply(self, function: Callable[..., Any], call: inspect.BoundArguments) -> Any:
        """Call a key or tags function. If it has parameters that a decorator supplies, they are None."""
        if self._supplied and self._supplied & _signature_of(function).parameters.keys():
            call = inspect.BoundArguments(self._reported, {name: call.arguments.get(name) for name in self._reported.parameters})
        return function(*call.args, **call.kwargs)

    def _add_shape(self, shape_name: object, count: int, keywords: Iterable[str]) -> _Shape | None:
        if not self._has_shapes or len(self._shapes) >= CALL_SHAPES_MAX_COUNT:
            return None
        named = {name: count + i for i, name in enumerate(keywords)}
        positions = dict(self.signature.bind(*range(count), **named).arguments)
        defaults = {name: value for name, value in self._defaults.items() if name not in positions}
        positions |= {name: len(positions) + i for i, name in enumerate(defaults)}
        wanted = [positions[name] for name in self._identifying]
        # With fewer than two positions, only a slice yields a tuple.
        pick = itemgetter(*wanted) if len(wanted) > 1 else itemgetter(slice(wanted[0], wanted[0] + 1) if wanted else slice(0))
        shape = self._shapes[shape_name] = pick, tuple(defaults.values())
        return shape

    def tags(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> list[Tag]:
        """Return the tags of a call."""
        if not self._tags:
            return []
        call = self.bind(args, kwargs)
        if callable(self._tags):
            return tag_list(self._apply(self._tags, call))
        return [tag.format_map(call.arguments) if isinstance(tag, str) else tag for tag in self._tags]


def _name_set(names: str | Iterable[str]) -> set[str]:
    return {names} if isinstance(names, str) else set(names)


def _signature_of(function: Callable[..., object]) -> inspect.Signature:
    """Return the signature of a function, whose annotations may name what is imported only for type checkers."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def _spellings(signature: inspect.Signature, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Iterator[Arguments]:
    """Yield a call with each choice of its defaults, each number of positional arguments, and each order of the named ones."""
    try:
        call = signature.bind_partial(*args, **kwargs)
    except TypeError:  # the decorator takes other arguments
        return
    call.apply_defaults()
    parameters = signature.parameters
    defaults = [name for name, value in call.arguments.items() if _is_same(value, parameters[name].default)]
    for omitted in (each for count in range(len(defaults) + 1) for each in combinations(defaults, count)):
        spelled = inspect.BoundArguments(signature, {name: each for name, each in call.arguments.items() if name not in omitted})
        positional = list(zip(parameters, spelled.args, strict=False))
        for count in range(len(spelled.args) + 1):
            for named in permutations([*positional[count:], *spelled.kwargs.items()]):
                yield spelled.args[:count], dict(named)


def _is_same(value: object, default: object) -> bool:
    return value is default or (type(value) is type(default) and encode(value) == encode(default))


def _without_positions(signature: inspect.Signature, names: Collection[str]) -> inspect.Signature:
    """Return a signature in which these parameters are keyword-only, and have no default."""
    parameters = [
        each.replace(kind=each.KEYWORD_ONLY, default=each.empty) if name in names else each
        for name, each in signature.parameters.items()
    ]
    return signature.replace(parameters=sorted(parameters, key=lambda each: each.kind))


def _fields_in(templates: Iterable[Tag]) -> set[str]:
    """Return the parameter names that format strings refer to."""
    fields = (field for each in templates if isinstance(each, str) for _, field, _, _ in Formatter().parse(each))
    return {_FIELD_ROOT.findall(field)[0] for field in fields if field is not None}
