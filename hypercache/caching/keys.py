"""Derives cache keys and tags from the arguments of a call. A key is the same in every process."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from hashlib import blake2b
from itertools import combinations, filterfalse, islice
from operator import itemgetter
from string import Formatter
from types import BuiltinMethodType, MethodType, MethodWrapperType, ModuleType
from typing import Any, Final

from .identity.origins import origin_of, origin_of_named
from .identity.signatures import (
    POSITIONAL,
    VARIADIC,
    Accepted,
    Change,
    accepted_by,
    layers,
    modifies,
    named_by_wrappers,
    signature_of,
)
from .identity.values import SIMPLE, canonical, find, import_name, is_identifiable, snapshot
from .limits import CALL_SHAPES_MAX_COUNT

Tag = str | bytes
Tags = Tag | Iterable[Tag]
Arguments = tuple[tuple[Any, ...], dict[str, Any]]

_Shape = tuple[Callable[[tuple[Any, ...]], Any], tuple[Any, ...]]
"""A function that picks the identifying values from a call's positional, named and default arguments; and those defaults."""

_EMPTY_DIGEST: Final = blake2b(digest_size=16)
RECEIVERS: Final = ("self", "cls")
_IGNORED: Final = object()
_IN_PLACE: Final = (Change.INDIRECT, Change.KEYWORDS)
"""The changes that leave positional arguments in place."""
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
        supplied: str | Iterable[str] | None = None,
    ) -> None:
        self.name: Final = name or _name_of(function)
        self._key = key
        self._ignored = {ignore} if isinstance(ignore, str) else set(ignore)
        self._tags = tags if callable(tags) else tag_list(tags)
        self._reported = signature_of(function)
        self.is_doubtful = False
        """Whether a wrapper's own code rebuilds the arguments. They are then presumed to move until a call shows otherwise."""
        self._declared = {supplied} if isinstance(supplied, str) else set(supplied or ())
        accepted = self._accepted_by(function) if supplied is None else self._declared_by(function)
        self._signature, self._change = accepted.signature, accepted.change
        self.is_conditional: Final = accepted.is_conditional
        self.has_key_function: Final = key is not None
        self.observed: Final = accepted.source if accepted.is_assumed else None
        """The function that is assumed to get the arguments in their positions. `_checks` verifies that."""
        self.signature: Final = self._reported if self._change is Change.UNKNOWN else self._signature
        """The parameters that tags and the ids of a batch refer to."""
        parameters, instances = self._signature.parameters, _instances_of(function)
        unknown = self._ignored - {*parameters, *self._reported.parameters, *instances, *_receiver_of(function)}
        unknown |= _fields_in(() if callable(self._tags) else self._tags) - self.signature.parameters.keys()
        unknown |= self._declared - {name for name, each in self._reported.parameters.items() if each.kind not in VARIADIC}
        if unknown:
            raise ValueError(f"{self.name} has no parameter {min(unknown)!r}")
        # The required parameters that a caller may leave to a wrapper.
        required = {name for name, each in parameters.items() if each.default is each.empty and each.kind not in VARIADIC}
        self._supplied = named_by_wrappers(function, required) if supplied is None else self._declared
        if self._change in _IN_PLACE:
            self._supplied = required
        self._required = required - self._supplied
        self._instances, unkeyed = ((), ()) if name else self._split_instances(function, instances)
        self.origin: Final = (
            origin_of_named(function, instances, self._ignored)
            if name
            else origin_of(function, self.name, key, instances.values(), unkeyed)
        )
        self.modifies_arguments: Final = modifies(function, self._reported.parameters.keys() - self._ignored)
        # `Signature.bind` takes longer than a local hit may. So each shape of a call is bound once, to positions.
        self._shapes: dict[object, _Shape] = {}
        self._is_variadic = any(each.kind in VARIADIC for each in parameters.values())
        self._is_plain = not (self._is_variadic or self._instances or self._change)
        self._defaults = {name: each.default for name, each in parameters.items() if each.default is not each.empty}
        self._keyword_only = [name for name, each in parameters.items() if each.kind is each.KEYWORD_ONLY]
        # The parameters that the key depends on: in the order of the key function, or in that of `canonical` for a dict.
        self._identifying = list(parameters) if key else sorted(parameters.keys() - self._ignored, key=ascii)
        self._template = "dict(" + ",".join(f"{name!a}:%s" for name in self._identifying) + ")"
        self._simple_template = self._template.replace("%s", "%a")

    def _declared_by(self, function: Any) -> Accepted:
        signature = _without_positions(self._reported, self._declared)
        return Accepted(signature, function, Change.KNOWN if self._declared else Change.NONE)

    def _accepted_by(self, function: Any) -> Accepted:
        """Return the parameters that keys follow. `key` and `ignore` show whose parameters the application means."""
        accepted = accepted_by(function, self._ignored)
        own, reported, taken = (
            [name for name in names if name not in RECEIVERS]
            for names in (_names_of(self._key) if self._key else (), self._reported.parameters, accepted.signature.parameters)
        )
        if accepted.change is not Change.UNKNOWN:
            if accepted.is_assumed and own and own[0] in taken[1:]:  # the key function leaves out a supplied parameter
                return Accepted(signature_of(lambda *args, **kwargs: None), function, Change.UNKNOWN)
            return accepted
        positional = {name for name in reported if self._reported.parameters[name].kind in POSITIONAL}
        meant = self._ignored & positional if self._key is None else {*own[:1]} & {*reported[:1]}
        if meant - {*taken} or (meant and accepted.is_conditional and taken[:1] == reported[:1]):
            self.is_doubtful = True
            return Accepted(self._reported, layers(function)[-1], is_assumed=True, is_conditional=accepted.is_conditional)
        return accepted._replace(is_assumed=False)

    def _split_instances(self, function: Any, instances: Mapping[str, object]) -> tuple[tuple[object, ...], tuple[object, ...]]:
        """Return the objects of bound methods that belong in the keys, and those that only the origin can distinguish."""
        named = find(function.__module__, function.__qualname__.rpartition(".")[0])
        relevant = [each for name, each in instances.items() if name not in self._ignored and each is not named]
        return tuple(filter(is_identifiable, relevant)), tuple(filterfalse(is_identifiable, relevant))

    def key(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        """Return the key of a call. It does not depend on whether an argument is positional, named or a default."""
        shape_name = (len(args), *kwargs) if kwargs else len(args)
        shape = self._shapes.get(shape_name) or self._add_shape(shape_name, len(args), kwargs)
        if shape is None:
            text = self._identity(args, kwargs)
        else:
            pick, defaults = shape
            values = pick((*args, *kwargs.values(), *defaults) if kwargs else args + defaults)
            if self._key is not None:
                count = len(values) - len(self._keyword_only)
                named = dict(zip(self._keyword_only, values[count:], strict=True)) if self._keyword_only else {}
                text = canonical(self._key(*values[:count], **named))
            else:
                for value in values:
                    if type(value) not in SIMPLE:
                        text = self._template % tuple(map(canonical, values))
                        break
                else:
                    text = self._simple_template % values
        digest = _EMPTY_DIGEST.copy()
        digest.update(text.encode())
        return f"{self.name}:{digest.hexdigest()}"

    def all_keys(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> list[str]:
        """Return the keys to invalidate for a call. Behind a wrapper that changes arguments, its spellings may differ in key."""
        keys = [self.key(args, kwargs)]
        if self._change > Change.KNOWN:
            for spelling in self.spellings(args, kwargs):
                with suppress(TypeError):
                    keys.append(self.key(*spelling))
        return list(dict.fromkeys(keys))

    def spellings(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Iterator[Arguments]:
        """Yield the ways to write a call."""
        with suppress(TypeError):
            yield from _spellings(self.signature.bind_partial(*args, **kwargs))

    def key_as_passed(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        """Return a key for a call whose positional arguments may reach any parameter, so that all count but the receiver."""
        receiver = next((name for name in list(self.signature.parameters)[:1] if name in RECEIVERS), None)
        start = int(receiver is not None and (self._key is not None or receiver in self._ignored))
        named = {name: value for name, value in kwargs.items() if not self.ignores(name)}
        chosen = "" if self._key is None else self._text_of(self.bind(args, kwargs))  # it may depend on more than the arguments
        return self.key_of(f"{chosen};{canonical([self._instances, args[start:], named])}")

    def key_of(self, text: str) -> str:
        """Return the key for a text that identifies a call."""
        return f"{self.name}:{blake2b(text.encode(), digest_size=_EMPTY_DIGEST.digest_size).hexdigest()}"

    @property
    def hidden(self) -> list[int]:
        """The positions of the arguments that the keys may leave out, other than the receiver."""
        names = [each.name for each in self.signature.parameters.values() if each.kind in (*POSITIONAL, each.VAR_POSITIONAL)]
        return [index for index, name in enumerate(names) if name not in RECEIVERS and (self._key or name in self._ignored)]

    @property
    def keyed_defaults(self) -> dict[str, Any]:
        """The defaults that get the same key whether or not a call passes them."""
        is_spelled = self._change in _IN_PLACE
        return {name: value for name, value in self._defaults.items() if not (is_spelled or self.ignores(name))}

    @property
    def has_tags(self) -> bool:
        """Whether calls may have tags."""
        return bool(self._tags)

    def ignores(self, parameter: str) -> bool:
        """Return whether a parameter is left out of the keys."""
        return self._key is None and parameter in self._ignored

    def bind(
        self, args: tuple[Any, ...], kwargs: Mapping[str, Any], signature: inspect.Signature | None = None
    ) -> inspect.BoundArguments:
        """Bind a call to `signature`, with its defaults. The arguments that a wrapper supplies by keyword may be missing."""
        signature = signature or self.signature
        call = signature.bind_partial(*args, **kwargs) if self._supplied else None
        if call is None or not self._required <= call.arguments.keys():
            call = signature.bind(*args, **kwargs)
        call.apply_defaults()
        return call

    def assign(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> inspect.BoundArguments | None:
        """Like `bind`, but without defaults and the keywords for a wrapper. Return None if the call does not fit."""
        parameters = self.signature.parameters
        if self._change in _IN_PLACE and not any(each.kind is each.VAR_KEYWORD for each in parameters.values()):
            kwargs = {name: value for name, value in kwargs.items() if name in parameters}
        with suppress(TypeError):
            call = self.signature.bind_partial(*args, **kwargs)
            return call if self._required <= call.arguments.keys() else None
        return None

    def snapshot(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Arguments:
        """Return the arguments of a call, with copies of the data that identifies it."""
        names = [each.name for each in self.signature.parameters.values() if each.kind in POSITIONAL]
        shared = {*self._ignored, *RECEIVERS}
        values: dict[int | str, Any] = dict([*enumerate(args), *kwargs.items()])
        kept = shared | {position for position, name in enumerate(names) if name in shared}
        values |= {place: snapshot(value) for place, value in values.items() if place not in kept}
        return tuple(values[position] for position in range(len(args))), {name: values[name] for name in kwargs}

    def _identity(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        if self._change in _IN_PLACE:
            text = self._spelled_identity(args, kwargs)
        else:
            call = self.bind(args, kwargs, self._signature)
            text = self._wrapped_identity(call) if self._change and self._key is None else self._text_of(call)
        return f"{canonical(self._instances)}.{text}" if self._instances else text

    def _spelled_identity(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        """Identify a call whose positional arguments stay in place, but whose defaults or named arguments may be replaced."""
        parameters = self._signature.parameters.values()
        names = {each.name for each in parameters if each.kind in (each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY)}
        has_others = any(each.kind is each.VAR_KEYWORD for each in parameters)
        extra = {name: value for name, value in kwargs.items() if not (has_others or name in names)}  # for the wrapper
        known = {name: value for name, value in kwargs.items() if name not in extra}
        spelling = self._spelling(self._signature.bind_partial(*args, **known), known if self._change is Change.KEYWORDS else ())
        extra = {name: value for name, value in extra.items() if name not in self._ignored}
        return self._text_of(self.bind(args, known)) + spelling + (f";{canonical(extra)}" if extra else "")

    def _spelling(self, call: inspect.BoundArguments, named: Collection[str]) -> str:
        """Return how a call differs from its shortest form: the defaults that it passes, and its needless keywords."""
        given = [call.signature.parameters[name] for name in call.arguments if name not in self._ignored]
        defaults = [
            each.name for each in given if each.default is not each.empty and is_same(call.arguments[each.name], each.default)
        ]
        needless = sorted({each.name for each in given if each.name in named} - _shortest(call)[1].keys())
        return f";{defaults}{needless}" if defaults or needless else ""

    def _text_of(self, call: inspect.BoundArguments) -> str:
        if self._key is not None:
            return canonical(self._apply(self._key, call))
        return canonical({name: value for name, value in call.arguments.items() if name not in self._ignored})

    def _wrapped_identity(self, call: inspect.BoundArguments) -> str:
        """Identify a call of a wrapper that changes its arguments.

        Earlier releases bound it to the reported signature. Of all calls that they gave one key, the shortest keeps it.
        """
        call.arguments.update(dict.fromkeys(self._ignored & call.arguments.keys(), _IGNORED))
        args, kwargs = _shortest(call)
        kwargs = {name: value for name, value in kwargs.items() if name not in self._ignored}
        if args and any(name in RECEIVERS and name in self._ignored for name in list(self._reported.parameters)[:1]):
            args = (_IGNORED, *args[1:])
        with suppress(TypeError):
            reported = self._reported.bind(*args, **kwargs)
            is_aligned = all((value is _IGNORED) == (name in self._ignored) for name, value in reported.arguments.items())
            shortest_args, shortest_kwargs = _shortest(reported)
            if is_aligned and len(shortest_args) == len(args) and shortest_kwargs.keys() == kwargs.keys():
                reported.apply_defaults()
                return self._text_of(reported)
        return canonical([{position: value for position, value in enumerate(args) if value is not _IGNORED}, kwargs])

    def _apply(self, function: Callable[..., Any], call: inspect.BoundArguments) -> Any:
        """Call a key or tags function. If it has parameters that a wrapper supplies, they are None."""
        lacking = (self._reported.parameters.keys() - call.arguments.keys()) | self._declared
        if lacking and self.signature is self._signature and lacking & _names_of(function).keys():
            call = inspect.BoundArguments(self._reported, {name: call.arguments.get(name) for name in self._reported.parameters})
        return function(*call.args, **call.kwargs)

    def _add_shape(self, shape_name: object, count: int, keywords: Iterable[str]) -> _Shape | None:
        if not self._is_plain or len(self._shapes) >= CALL_SHAPES_MAX_COUNT:
            return None
        named = {name: count + i for i, name in enumerate(keywords)}
        if self._supplied and not _accepts(self._signature, tuple(range(count)), named):
            return None
        positions = dict(self._signature.bind(*range(count), **named).arguments)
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


def _accepts(signature: inspect.Signature, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> bool:
    with suppress(TypeError):
        signature.bind(*args, **kwargs)
        return True
    return False


def _shortest(call: inspect.BoundArguments) -> Arguments:
    """Return the arguments of a call without those that equal their defaults, and by position as far as possible."""
    parameters, given = call.signature.parameters, dict(call.arguments)
    has_more = any(parameters[name].kind is inspect.Parameter.VAR_POSITIONAL and value for name, value in given.items())
    for name, value in reversed(call.arguments.items()):
        parameter = parameters[name]
        can_be_left_out = parameter.kind is parameter.KEYWORD_ONLY or not has_more
        if (
            can_be_left_out
            and parameter.default is not parameter.empty
            and (value is _IGNORED or is_same(value, parameter.default))
        ):
            del given[name]
        elif parameter.kind is parameter.POSITIONAL_ONLY:
            has_more = True
    shortest = inspect.BoundArguments(call.signature, given)
    return shortest.args, shortest.kwargs


def is_same(value: object, default: object) -> bool:
    """Return whether two values have the same key."""
    with suppress(TypeError):
        return value is default or (type(value) is type(default) and canonical(value) == canonical(default))
    return False


def _spellings(call: inspect.BoundArguments) -> Iterator[Arguments]:
    """Yield a call with each choice of its defaults, and with each number of positional arguments."""
    call.apply_defaults()
    parameters = call.signature.parameters
    defaults = [name for name, value in call.arguments.items() if is_same(value, parameters[name].default)]
    choices = (each for count in range(len(defaults)) for each in combinations(defaults, count))
    for kept in (defaults, *islice(choices, CALL_SHAPES_MAX_COUNT)):
        given = {name: value for name, value in call.arguments.items() if name in kept or name not in defaults}
        spelled = inspect.BoundArguments(call.signature, given)
        args, kwargs = spelled.args, spelled.kwargs
        for count in range(len(args) + 1):
            yield args[:count], {**dict(list(zip(parameters, args, strict=False))[count:]), **kwargs}


def _without_positions(signature: inspect.Signature, names: Collection[str]) -> inspect.Signature:
    """Return a signature in which these parameters are keyword-only, and have no default."""
    parameters = [
        each.replace(kind=each.KEYWORD_ONLY, default=each.empty) if name in names else each
        for name, each in signature.parameters.items()
    ]
    return signature.replace(parameters=sorted(parameters, key=lambda each: each.kind))


def _names_of(function: Callable[..., object]) -> Mapping[str, object]:
    try:
        return signature_of(function).parameters
    except ValueError:  # some built-in functions have no signature
        return {}


def _instances_of(function: Callable[..., object]) -> dict[str, object]:
    """Return the objects that a callable and those within it are bound to, by the name of their parameter."""
    instances: dict[str, object] = {}
    for layer in layers(function):
        if type(layer) in (MethodType, BuiltinMethodType, MethodWrapperType) and not isinstance(layer.__self__, ModuleType | None):
            name = next(iter(_names_of(layer.__func__)), "self") if type(layer) is MethodType else "self"
            instances[name + "_" * len(instances)] = layer.__self__
    return instances


def _receiver_of(function: Callable[..., object]) -> tuple[str, ...]:
    """Return ``self`` for a callable object."""
    return () if hasattr(layers(function)[-1], "__qualname__") else ("self",)


def _name_of(function: Callable[..., object]) -> str:
    name = getattr(function, "__qualname__", "<lambda>")
    if name.endswith("<lambda>"):
        raise ValueError(f"{function!r} has no name of its own; pass name=")
    return f"{import_name(function.__module__)}.{name}"


def _fields_in(templates: Iterable[Tag]) -> set[str]:
    """Return the parameter names that format strings refer to."""
    fields = (field for each in templates if isinstance(each, str) for _, field, _, _ in Formatter().parse(each))
    return {_FIELD_ROOT.findall(field)[0] for field in fields if field is not None}
