"""Distinguishes the values of different functions that have the same keys, such as two closures, or ``main.load`` of two scripts.

Such keys are released, and an invalidation must find them from any process. So they stay, and a value gets a *mark*: a hash of the
function's *origin*. A function treats a value with another mark as a miss. If the origin includes a path, the value also gets a
*copy mark*, in which the program's source and the function's settings replace the path, so that copies of a program share values.

A function that is defined once in a package, or that has a ``name`` and is not bound, stores no mark. `pickle` and `json` ignore
trailing white space, so for them the mark is 40 bytes of it. For other serializers and for absent ids, it is the tag
``hypercache:origin:HASH``.
"""

from __future__ import annotations

import json
import linecache
import os
import pickle
import threading
import weakref
from argparse import Namespace
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from hashlib import blake2b
from types import CodeType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any, Final, NamedTuple

from ..forking import ProcessState
from ..limits import ORIGIN_DEPTH_MAX_COUNT, ORIGIN_ITEMS_MAX_COUNT, ORIGINS_MAX_COUNT, PROGRAM_FILES_MAX_COUNT
from ._settings import Settings
from ._sources import locate, program_digest
from .signatures import closure_of, layers
from .values import (
    SIMPLE,
    attributes,
    canonical,
    find,
    has_plain_state,
    holds_proxy,
    import_name,
    is_proxy,
    is_standard,
    stable_text,
)

_TAG_PREFIX: Final = b"hypercache:origin:"
_TRAILER_START: Final = b"\r\t\r\r\t\n\t\r"
_TRAILER_DIGITS: Final = b" \t\n\r"
_MARK_BYTES: Final = 8
TRAILER_BYTES: Final = len(_TRAILER_START) + 4 * _MARK_BYTES
_COMMON_PACKAGES: Final = ("app", "src")
"""Packages that many unrelated applications have."""


class _Outline:
    """Describes objects as far as that gives the same text in every process, and lists those that it cannot describe fully."""

    def __init__(self, skipped: Iterable[object]) -> None:
        self.opaque: list[object] = []
        self._seen = {id(each): each for each in skipped}

    def of(self, value: Any, depth: int = 0) -> str:
        kind = type(value)
        if kind in SIMPLE:
            return ascii(value)
        if id(value) in self._seen:
            return "..."
        if kind is ModuleType:
            return import_name(value.__name__)
        is_collection = kind in (tuple, list, set, frozenset, dict)
        if depth > ORIGIN_DEPTH_MAX_COUNT or (is_collection and len(value) > ORIGIN_ITEMS_MAX_COUNT):
            self.opaque.append(value)
            return kind.__qualname__
        if kind in (dict, set) and not value:  # it may be filled later
            self.opaque.append(value)
        if (text := _canonical_or_none(value)) is not None:
            return text
        self._seen[id(value)] = value
        if is_collection:
            parts = [self.of(each, depth + 1) for each in (value.items() if kind is dict else value)]
            return f"{kind.__name__}({','.join(parts if kind in (tuple, list) else sorted(parts))})"
        return self.of_callable(value, depth + 1)

    def of_callable(self, value: Any, depth: int = 0) -> str:
        kind = type(value)
        if kind is FunctionType:
            variables = {name: each for name, each in closure_of(value).items() if name != "__class__"}
            parts = [import_name(value.__module__), _source(value.__code__), *variables.values()]
            if depth or hasattr(value, "__wrapped__"):  # those of the cached function are in the keys
                parts += [value.__defaults__, value.__kwdefaults__]
        elif kind is MethodType:
            parts = [value.__func__, value.__self__]
        elif issubclass(kind, partial):
            parts = [value.func, *value.args, *value.keywords.items()]
        elif hasattr(kind, "cache_stats"):
            parts = [value.__wrapped__]
        else:
            return self._of_object(value)
        return f"({','.join(self.of(each, depth) for each in parts)})"

    def _of_object(self, value: object) -> str:
        """Describe the attributes that may name a user or tenant. Deeper ones, and times, often differ between processes."""
        self.opaque.append(value)
        kind, state = type(value), {}
        if kind in (SimpleNamespace, Namespace) or not (is_standard(kind) or is_proxy(value)):
            for name, each in attributes(value).items():
                if type(each) is not float and not (name.startswith("_") and type(each) in (dict, list, set)):
                    state[name] = _canonical_or_none(each)
        return f"{kind.__qualname__}{sorted(state.items())}"


def _state_of(value: object, depth: int = 0) -> str:
    """Return a text for all of an object's state. Raises TypeError if some of it cannot be read, such as a connection's."""
    if (text := _canonical_or_none(value)) is not None:
        return text
    kind = type(value)
    if depth > ORIGIN_DEPTH_MAX_COUNT or not has_plain_state(value):
        raise TypeError(f"a {kind.__qualname__} has hidden state")
    return canonical([kind, {name: _state_of(each, depth + 1) for name, each in attributes(value).items()}])


def _instance_text(value: object) -> str:
    """Identify the object of a bound method by its state. If that is impossible, it shares values with no other object."""
    try:
        return _state_of(value)
    except TypeError:
        return os.urandom(_MARK_BYTES).hex()


def _canonical_or_none(value: object) -> str | None:
    with suppress(Exception):  # also from the `__cache_key__` of an object that is not initialized yet
        return None if holds_proxy(value) else stable_text(value)
    return None


def _source(code: CodeType) -> str:
    """Return the text of a function, which unlike its bytecode is the same in all versions of Python."""
    last = max((end or 0 for _, end, _, _ in code.co_positions()), default=0)
    if lines := linecache.getlines(code.co_filename)[code.co_firstlineno - 1 : last]:
        return "".join(lines)
    constants = [sorted(map(ascii, each)) if type(each) is frozenset else each for each in code.co_consts]
    return ascii((code.co_code, code.co_names, [_source(each) if type(each) is CodeType else each for each in constants]))


@dataclass
class _Name:
    """The functions of this process that have one name."""

    first: bytes  # the mark of the first one
    is_shared: bool = False  # whether there is one with another mark
    has_ordinary: bool = False  # whether one of them may have stored values without a mark
    opaque: dict[bytes, list[Callable[[], object]]] = field(default_factory=dict)  # of the first function with each mark

    def distinct(self, mark: bytes, opaque: list[object]) -> bytes:
        """Return a mark, or a random one if a function with other objects has it already."""
        if opaque and mark not in self.opaque and len(self.opaque) < ORIGINS_MAX_COUNT:
            self.opaque[mark] = list(map(_reference, opaque))
        is_same = [id(each()) for each in self.opaque.get(mark, ())] == list(map(id, opaque))
        return mark if is_same else os.urandom(_MARK_BYTES)


def _reference(value: object) -> Callable[[], object]:
    try:
        return weakref.ref(value)
    except TypeError:
        return lambda: value


class _Names(ProcessState):
    """The names of this process's cached functions. A forked process keeps them."""

    def __init__(self) -> None:
        self.known: dict[str, _Name] = {}
        self.settings: dict[object, tuple[str, Settings]] = {}
        super().__init__()

    def _reset(self) -> None:
        self.lock = threading.RLock()


_names: Final = _Names()


class _Marks(NamedTuple):
    trailer: bytes
    tags: list[bytes]


class Origin:
    """The identity of a function besides its name.

    Args:
        name: None if the application has chosen it.
        text: the description, as far as it is known when the function is decorated.
        outline: has produced that description.
        is_ordinary: whether no other process is expected to have another function of this name.
        late: returns the rest of the description at the first call, because it depends on what is assigned later.
        copy_text: returns at the first call a text like ``text`` that is the same in each copy of the program, if there is one.
        settings: those in ``copy_text``.
    """

    def __init__(
        self,
        name: str | None,
        text: str,
        outline: _Outline,
        *,
        is_ordinary: bool,
        late: Callable[[], str] | None = None,
        copy_text: Callable[[], str | None] | None = None,
        settings: Settings | None = None,
    ) -> None:
        self.mark = b""
        self._copy_text = copy_text
        self._settings = settings
        self._name = name
        self._is_ordinary = is_ordinary
        self._pending: tuple[str, _Outline, Callable[[], str] | None] | None = text, outline, late
        if late is None:
            self._derive_own_mark()

    def settle(self, client: object = None) -> None:
        """Derive the marks, unless that has been done. ``client`` is the cache's."""
        with _names.lock:
            self._derive_own_mark()
            if self._copy_text is not None:
                copy_text, self._copy_text = self._copy_text, None
                if (text := copy_text()) is not None and (self._settings is None or self._settings.reach_only(client)):
                    self._use([_mark(text + self._rest), self.mark])  # the own mark comes last, where release 0.5.0 looks for it

    def _derive_own_mark(self) -> None:
        with _names.lock:
            if self._pending is None:
                return
            text, outline, late = self._pending
            self._rest = "" if late is None else late()
            mark = derived = _mark(text + self._rest)
            self._peers = peers = _Name(mark)
            if self._name is not None:
                self._peers = peers = _names.known.setdefault(self._name, peers)
                mark = peers.distinct(mark, outline.opaque)
            peers.is_shared |= mark != peers.first
            peers.has_ordinary |= self._is_ordinary
            if mark != derived:
                self._copy_text = None
            self._use([mark])
            self._pending = None

    def _use(self, marks: list[bytes]) -> None:
        self.tags = [_TAG_PREFIX + each.hex().encode() for each in marks]
        self.mark, self.tag, self.trailer = marks[-1], self.tags[-1], b"".join(map(trailer_of, marks))

    def marks_for(self, args: Iterable[object], kwargs: Mapping[str, object]) -> _Marks:
        """Return the marks for the result of a call. An argument, even an ignored one, may lead to this copy's own database."""
        if len(self.tags) > 1 and self._settings is not None and not all(map(self._settings.cover, (*args, *kwargs.values()))):
            return _Marks(self.trailer[-TRAILER_BYTES:], [self.tag])
        return _Marks(self.trailer, self.tags)

    @property
    def is_marking(self) -> bool:
        """Whether the function's values get its mark."""
        return not self._is_ordinary or self._peers.is_shared

    def owns(self, data: bytes) -> bool:
        """Return whether the function may use a value whose mark is a trailer. Those of earlier releases have none."""
        if data[-TRAILER_BYTES : -4 * _MARK_BYTES] == _TRAILER_START:
            is_copy = not self._peers.is_shared and data.endswith(self.trailer[:TRAILER_BYTES], 0, -TRAILER_BYTES)
            return is_copy or data.endswith(self.trailer[-TRAILER_BYTES:])
        return not (self._peers.is_shared and self._peers.has_ordinary)

    def owns_tagged(self, tags: list[bytes]) -> bool:
        """Like `owns`, for a value whose mark is a tag."""
        if not any(tag.startswith(_TAG_PREFIX) for tag in tags):
            return self.owns(b"")
        return self.tag in tags or (not self._peers.is_shared and self.tags[0] in tags)


def _mark(text: str) -> bytes:
    return blake2b(text.encode(errors="backslashreplace"), digest_size=_MARK_BYTES).digest()


def trailer_of(mark: bytes, start: bytes = _TRAILER_START) -> bytes:
    """Return a mark as white space. ``start`` shows the kind of the mark."""
    return start + bytes(_TRAILER_DIGITS[byte >> shift & 3] for byte in mark for shift in (0, 2, 4, 6))


def mark_in(data: bytes, start: bytes) -> list[bytes]:
    """Return the mark of this kind in some trailers, or nothing."""
    # A value may itself end with white space, so the trailers are counted from the end.
    for end in range(len(data), TRAILER_BYTES - 1, -TRAILER_BYTES):
        digits = [_TRAILER_DIGITS.find(each) for each in data[end - 4 * _MARK_BYTES : end]]
        if data.startswith(start, end - TRAILER_BYTES) and -1 not in digits:
            return [sum(digit << 2 * index for index, digit in enumerate(digits)).to_bytes(_MARK_BYTES, "little")]
    return []


def allows_trailer(serializer: object) -> bool:
    """Return whether a serializer ignores white space after a value, so that earlier releases can read a marked one."""
    return serializer is pickle or serializer is json


def origin_of(function: Any, name: str, key: object, instances: Collection[object], unkeyed: Collection[object]) -> Origin:
    """Return the origin of a function that is named after its definition.

    It is bound to ``instances``. They are in its keys or ignored, except for the ``unkeyed`` ones.
    """
    chain = layers(function)
    outline, inner = _Outline([*chain, *instances]), chain[-1]
    text = "".join(map(outline.of_callable, chain)) + (_source(key.__code__) if type(key) is FunctionType else "")
    module = getattr(function, "__module__", None) or ""
    path = inner.__globals__.get("__file__") if type(inner) is FunctionType else None
    is_local = module in ("__main__", "__mp_main__") or "." not in module or module.partition(".")[0] in _COMMON_PACKAGES
    settings = copy_text = None
    if is_local and path is not None:
        settings, copy_text = _copy_text(chain, path, text) or (None, None)
        text += os.path.realpath(path)
    captured = [each for each in inner.__code__.co_freevars if each != "__class__"] if type(inner) is FunctionType else []
    unassigned = [each for each in captured if each not in closure_of(inner)]
    # A decorator runs once, before its function is assigned. Later, a function may be wrapped for each tenant.
    defined = find(module, function.__qualname__)
    is_rewrapped = any(each is defined for each in chain[1:]) and not (len(chain) == 2 and type(function) is MethodType)
    is_ordinary = not (is_local or captured or unkeyed or is_rewrapped or (len(chain) > 1 and "<locals>" in function.__qualname__))

    # Objects that are equal at their first calls may differ later, for example after a login.
    outline.opaque += unkeyed

    def late() -> str:
        return "".join([*(outline.of(closure_of(inner).get(each)) for each in unassigned), *map(_instance_text, unkeyed)])

    return Origin(
        name,
        text,
        outline,
        is_ordinary=is_ordinary,
        late=late if unassigned or unkeyed else None,
        copy_text=copy_text,
        settings=settings,
    )


def _copy_text(chain: list[Any], path: str, text: str) -> tuple[Settings, Callable[[], str | None]] | None:
    """See `Origin`. The settings are read now, and again at the first call."""
    inner = chain[-1]
    package = inner.__globals__.get("__package__") or ""
    if (digest := program_digest(path, package)) is None:
        return None
    functions = [each for each in chain if type(each) is FunctionType]
    # An application may define a closure for each request.
    identity = (id(inner.__globals__), *(each.__code__ for each in functions))
    try:
        first_text, settings = _names.settings.get(identity) or (text, Settings(locate(path, package)[1], chain))
    except Exception:  # noqa: BLE001 - an object that cannot be examined costs only misses
        return None
    if first_text != text:  # the settings are those of another closure
        return None
    if len(_names.settings) < PROGRAM_FILES_MAX_COUNT:
        _names.settings[identity] = text, settings

    def read() -> str | None:
        owner = find(inner.__module__, inner.__qualname__.rpartition(".")[0])
        with suppress(Exception):
            if (found := settings.text([*chain, owner])) is not None:
                return text + digest + found
        return None

    return settings, read


def origin_of_named(function: Any, instances: Mapping[str, object], ignored: Collection[str]) -> Origin | None:
    """Return the origin of a function whose name stands for its code: the objects that it is bound to, if there are any."""
    chain = layers(function)
    bound = [each for name, each in instances.items() if name not in ignored]
    bound += [each for layer in chain if isinstance(layer, partial) for each in layer.args]
    if not (hasattr(chain[-1], "__qualname__") or "self" in ignored):  # a callable object
        bound.append(chain[-1])
    outline = _Outline(())
    return Origin(None, ",".join(map(outline.of, bound)), outline, is_ordinary=False) if bound else None
