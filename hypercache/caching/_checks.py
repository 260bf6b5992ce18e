"""Checks the assumption that the decorators below `cached` pass the arguments on.

A call first tries the key that the function's signature gives. The first computation of each *shape* of call observes what the
function receives, and that `Verdict` chooses the keys of the shape from then on. A value under the signature's key carries a
`Proof`, so that another process can use it without a computation of its own.

An argument is *hidden* if ``ignore`` or ``key`` may leave it out of the key. If a decorator moves the arguments, the wrong one
would be left out. A decorator may do so for only some calls of a shape. So if its code shows a choice, each value of the hidden
arguments is a shape of its own. And as long as a shape has room for an inserted argument, each of its computations is observed.

While a call recomputes a value whose proof does not cover it, the value stays, unless it has no TTL. If the function then receives
the same arguments and raises, the caller gets the stored value.

The observed computation leases the keys of all possible verdicts, so its result is stored in any case, and an invalidation still
wins. A proof is stored as a trailer, or as the tag ``hypercache:proof:HEX``.
"""

from __future__ import annotations

import sys
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from enum import IntEnum
from inspect import BoundArguments, Parameter
from typing import Any, Final, NamedTuple

from .identity._watching import watchable, watching
from .identity.origins import TRAILER_BYTES, mark_in, trailer_of
from .identity.values import canonical
from .keys import RECEIVERS, CallKeys, is_same
from .limits import CALL_SHAPES_MAX_COUNT
from .statistics import log

_TAG_PREFIX: Final = b"hypercache:proof:"
_TRAILER_START: Final = b"\r\t\r\r\t\n\n\r"
_ABSENT: Final = object()


class UncheckedCallError(Exception):
    """A call needs a `Check` before it uses a value."""


class AmbiguousCallError(TypeError):
    """A call has no key, because it is not known which parameters get its arguments. It runs without the cache."""


class Verdict(IntEnum):
    """What decorators do to a call."""

    PASSED = 0  # the key follows the signature
    DEFAULTS = 1  # they replace defaults, so the key also shows which ones the call leaves out
    MOVED = 2  # the key has the arguments as they are passed


_PASSED: Final = Verdict.PASSED  # a hit reads a global faster than a member


class Proof(NamedTuple):
    """The changes to a call that were ruled out when its value was computed, or that a call needs to have ruled out."""

    changes: int  # 32 bits: the lowest for reordering the positional arguments, and one for replacing each omitted default
    hidden_type: int  # a hash of the first hidden argument's type or value, by which a decorator may decide to supply it; or 0

    def covers(self, other: Proof) -> bool:
        """Return whether decorators that passed on this call are believed to pass on the other."""
        return not other.changes & ~self.changes and other.hidden_type in (0, self.hidden_type)

    @property
    def trailer(self) -> bytes:
        """The proof as white space."""
        return trailer_of(self._mark(), _TRAILER_START)

    @property
    def tags(self) -> list[bytes]:
        """The proof for a value that cannot have a trailer."""
        return [_TAG_PREFIX + self._mark().hex().encode()]

    def _mark(self) -> bytes:
        return self.changes.to_bytes(4) + self.hidden_type.to_bytes(4)


@dataclass(slots=True)
class _Shape:
    """The calls with the same number of positional arguments, the same keywords and the same type of the first hidden argument."""

    fits: bool  # the function's signature
    omitted: list[str]  # the keyed defaults that they leave out
    hidden: list[int]  # the positions of the arguments that their keys may leave out
    fits_one_more: bool  # positional argument, so that a decorator could insert one
    needed: Proof  # by a call, to use a value
    proof: Proof | None  # for their values; None if a value without one is as good
    verdict: Verdict | None  # once it is known, it can only change to MOVED
    is_proven: bool = False  # by a stored value
    was_called: bool = False  # and not only passed to `key` or `invalidate`
    is_watchable: bool = True  # until a computation returns without having been observed
    by_value: dict[str, _Shape] = field(default_factory=dict)  # they replace this shape if a decorator makes a choice
    general: _Shape | None = None  # the shape that this one replaces

    @property
    def unobserved(self) -> Verdict:
        """The verdict that is safe if the function was not seen to receive the arguments."""
        return Verdict.MOVED if self.fits_one_more and self.hidden else Verdict.DEFAULTS if self.omitted else Verdict.PASSED

    def settle(self, verdict: Verdict) -> None:
        """Record a verdict. One moved call overrules any number that were passed on."""
        if verdict is Verdict.MOVED:
            self.verdict = (self.general or self).verdict = verdict
        elif self.verdict is None:
            self.verdict = verdict


class CheckedKeys:
    """The keys of a function whose decorators are assumed to pass the arguments on."""

    def __init__(self, keys: CallKeys) -> None:
        self.keys: Final = keys
        self.function: Final = watchable(keys.observed)
        self.defaults: Final = keys.keyed_defaults
        self._hidden = keys.hidden
        self.hides: Final = bool(self._hidden)
        self._first = self._hidden[0] if self._hidden else sys.maxsize
        self._shapes: dict[object, _Shape] = {}
        self._has_warned = False

    def _shape(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> _Shape:
        kind = type(args[self._first]) if len(args) > self._first else None
        name = (len(args), kind, *kwargs) if kwargs else (len(args), kind)
        if (shape := self._shapes.get(name)) is None:
            shape = _remember(self._shapes, name, self._new_shape(args, kwargs))
        if not (self.keys.is_conditional and shape.verdict is None and shape.unobserved is Verdict.MOVED):
            return shape
        # A key function hides all positions, but is written for the first to be supplied.
        deciding = [args[each] for each in shape.hidden[: 1 if self.keys.has_key_function else None]]
        text = ",".join(map(_value_or_type, deciding))
        if (special := shape.by_value.get(text)) is None:
            special = _remember(shape.by_value, text, self._new_shape(args, kwargs, text))
            special.general = shape
            if text not in shape.by_value:
                self.warn(shape)
        return special

    def _new_shape(self, args: tuple[Any, ...], kwargs: Mapping[str, Any], hidden_text: str = "") -> _Shape:
        hidden = [each for each in self._hidden if each < len(args)]
        if (call := self.keys.assign(args, kwargs)) is None:
            return _Shape(False, [], hidden, False, Proof(0, 0), None, Verdict.MOVED)
        omitted = [each for each in self.defaults if each not in call.arguments]
        bits = sum({1 << min(index, 31) for index, each in enumerate(self.defaults, 1) if each in omitted})
        count = len(args) - (next(iter(call.arguments), None) in RECEIVERS)
        fits_one_more = self.keys.assign((None, *args), kwargs) is not None
        hidden_type = zlib.crc32((hidden_text or type(args[hidden[0]]).__qualname__).encode()) if hidden else 0
        needed = Proof(bits | (count > 1), hidden_type if fits_one_more else 0)
        # If all arguments are in the key, ``f(7)`` vouches for the order of ``f(7, "en")``.
        proof: Proof | None = Proof(bits | (count > (1 if self.hides else 0)), hidden_type)
        if not self.hides and count > 0 and len(omitted) == len(self.defaults):
            proof = None
        return _Shape(True, omitted, hidden, fits_one_more, needed, proof, None if any(needed) else Verdict.PASSED)

    def trusted_key(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        """Return the key of a call, if any value under it is the call's own. Raises `UncheckedCallError` otherwise."""
        kind = type(args[self._first]) if len(args) > self._first else None  # as in `_shape`, whose call would slow down a hit
        shape = self._shapes.get((len(args), kind, *kwargs) if kwargs else (len(args), kind))
        if shape is None or shape.by_value:
            shape = self._shape(args, kwargs)
        verdict = shape.verdict
        if shape.is_proven if verdict is None else verdict is _PASSED:
            return self.keys.key(args, kwargs)
        if verdict is not None:
            shape.was_called = True
            with suppress(AmbiguousCallError):
                return self.key_for(verdict, shape, args, kwargs)
        raise UncheckedCallError

    def key(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        """Return the key of a call, as far as this process knows."""
        shape = self._shape(args, kwargs)
        self._refuse_mistake(shape, args, kwargs)
        is_doubted = self.keys.is_doubtful and not shape.is_proven and shape.unobserved is Verdict.MOVED
        presumed = Verdict.MOVED if is_doubted else Verdict.PASSED
        return self.key_for(presumed if shape.verdict is None else shape.verdict, shape, args, kwargs)

    def all_keys(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> list[str]:
        """Return the keys to invalidate for a call: those of each spelling and each verdict."""
        shape = self._shape(args, kwargs)
        self._refuse_mistake(shape, args, kwargs)
        with suppress(AmbiguousCallError):
            self.key_for(shape.verdict or Verdict.PASSED, shape, args, kwargs)  # raises for an argument without a key
        calls = [(args, kwargs), *self.keys.spellings(args, kwargs)]
        return list(dict.fromkeys(key for call in calls for key in self.candidates(self._new_shape(*call), *call).values()))

    def _refuse_mistake(self, shape: _Shape, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> None:
        """Raise TypeError for arguments that do not fit, if the decorators are known to pass other calls on."""
        if not (shape.fits or shape.was_called) and any(
            any(each.needed) and (each.verdict is Verdict.PASSED or each.is_proven) for each in list(self._shapes.values())
        ):
            self.keys.key(args, kwargs)

    def candidates(self, shape: _Shape, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> dict[Verdict, str]:
        """Return the keys that a call may have."""
        keys = {}
        for verdict, is_possible in zip(Verdict, (shape.fits, shape.omitted, args or not shape.fits), strict=True):
            if is_possible:
                with suppress(Exception):  # a key function may raise anything for the wrong arguments
                    keys[verdict] = self._key_for(verdict, shape, args, kwargs)
        return keys

    def key_for(self, verdict: Verdict, shape: _Shape, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        """Return the key of a call under a verdict."""
        if verdict is not Verdict.MOVED:
            return self._key_for(verdict, shape, args, kwargs)
        self.warn(shape)
        try:
            return self._key_for(verdict, shape, args, kwargs)
        except Exception as error:
            if not (shape.hidden or (self._hidden and not shape.fits)):
                raise
            message = f"{self.keys.name} needs supplied=, because a decorator may move its arguments: {error}"
            raise AmbiguousCallError(message) from error

    def _key_for(self, verdict: Verdict, shape: _Shape, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        if verdict is Verdict.MOVED:
            return self.keys.key_as_passed(args, kwargs)
        key = self.keys.key(args, kwargs)
        return key if verdict is Verdict.PASSED else self.keys.key_of(f"{key} without {shape.omitted}")

    def warn(self, shape: _Shape) -> None:
        """Log once that calls are identified as they are passed, if that matters."""
        if not self._has_warned and (shape.hidden or self.keys.has_tags or not shape.fits):
            self._has_warned = True
            log.warning(
                "the arguments of %s may not reach it in their positions, so they count despite key= or ignore=, and tags may be "
                "wrong; name the parameters that its decorators supply with supplied=, or pass supplied=()",
                self.keys.name,
            )

    def check(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Check:
        """Return the check of a call."""
        shape = self._shape(args, kwargs)
        shape.was_called = True
        return Check(self, shape)


def _remember(shapes: dict[Any, _Shape], name: object, shape: _Shape) -> _Shape:
    return shapes.setdefault(name, shape) if len(shapes) < CALL_SHAPES_MAX_COUNT else shape


def _value_or_type(value: object) -> str:
    with suppress(Exception):  # nothing about an ignored argument may fail a call
        return canonical(value)
    return type(value).__qualname__


class Check:
    """Finds the right key of one call."""

    def __init__(self, owner: CheckedKeys, shape: _Shape) -> None:
        self._owner = owner
        self._shape = shape
        self.verdict = shape.verdict
        """After a computation, the verdict for its result."""
        self.is_settled: Final = shape.verdict is not None
        """Whether the verdict was known when the call began."""
        self.is_trusted: Final = self.is_settled or shape.is_proven
        """Whether any value under `first_key` is the call's own."""
        self.first_verdict: Final = shape.verdict or Verdict.PASSED
        """The verdict of `first_key`."""
        self.is_refuted = False
        """Whether a computation has shown that `first_key` is another call's."""

    @property
    def proof(self) -> Proof | None:
        """The proof to store with the result."""
        return self._shape.proof if self.verdict in (Verdict.PASSED, Verdict.DEFAULTS) else None

    def first_key(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        """Return the key to read."""
        return self._owner.key_for(self.first_verdict, self._shape, args, kwargs)

    def keys(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> dict[Verdict, str]:
        """Return the keys that the call may have."""
        if self.is_settled:
            return {self.first_verdict: self.first_key(args, kwargs)}
        return self._owner.candidates(self._shape, args, kwargs)

    @property
    def later_verdict(self) -> Verdict | None:
        """The verdict that is known by now."""
        return self._shape.verdict

    def adopt(self, verdict: Verdict, data: bytes) -> None:
        """Follow the verdict under which another call has stored a value, if that call was like this one."""
        if self._shape.verdict is None and (verdict is Verdict.MOVED or self._is_covered(_proof_in(data, ()))):
            self._shape.settle(verdict)

    @contextmanager
    def running(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Iterator[None]:
        """Observe the function while its decorators run with these arguments, and set `verdict`."""
        owner, shape = self._owner, self._shape
        known = self.first_verdict if self.is_settled else shape.verdict
        if known is Verdict.MOVED or (known is not None and not (shape.unobserved is Verdict.MOVED and shape.is_watchable)):
            self.verdict = known
            yield
            return
        observation, has_returned = _Observation(owner, shape, args, kwargs), False
        try:
            with nullcontext() if owner.function is None else watching(owner.function, observation):
                yield
            has_returned = True
        finally:
            seen = observation.verdicts
            shape.is_watchable = bool(seen) or not has_returned
            self.verdict = max(seen, default=Verdict.PASSED if shape.is_proven else shape.unobserved)
            if known is not None and not (seen == {Verdict.MOVED} and observation.has_moves):
                self.verdict = known
            self.is_refuted = bool(seen) and self.verdict is not self.first_verdict
            if self.verdict is Verdict.MOVED:
                is_certain = len(seen) == 1 and observation.has_changes
                if seen or has_returned:
                    owner.warn(shape)
            else:  # equal arguments would not show that they were reordered
                is_certain = (len(seen) == 1 or (has_returned and not seen)) and len(set(map(id, args))) == len(args)
            if is_certain:
                shape.settle(self.verdict)

    def accepts(self, data: bytes, tags: Sequence[bytes]) -> bool:
        """Return whether the call may use a value with this trailer or these tags."""
        is_covered = self._is_covered(proof := _proof_in(data, tags))
        self._shape.is_proven |= is_covered and (proof is not None or not self._owner.hides)
        return is_covered or Verdict.PASSED in (self.verdict, self._shape.verdict)

    def _is_covered(self, proof: Proof | None) -> bool:
        if proof is None:  # it may also be the value of an earlier release
            return not (self._shape.unobserved is Verdict.MOVED or self._owner.keys.is_doubtful)
        return proof.covers(self._shape.needed)


def _proof_in(data: bytes, tags: Sequence[bytes]) -> Proof | None:
    marks = [bytes.fromhex(tag.removeprefix(_TAG_PREFIX).decode()) for tag in tags if tag.startswith(_TAG_PREFIX)]
    marks += mark_in(data[-3 * TRAILER_BYTES :], _TRAILER_START)  # up to two marks of the origin follow it
    return Proof(int.from_bytes(marks[0][:4]), int.from_bytes(marks[0][4:])) if marks else None


class _Observation:
    """Compares what a function receives with the arguments of one call. See `_watching.Listener`."""

    def __init__(self, owner: CheckedKeys, shape: _Shape, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> None:
        call, positional = owner.keys.assign(args, kwargs), owner.keys.signature.bind_partial(*args)
        assert call is not None
        self._owner = owner
        self._shape = shape
        self._positional = _by_place(positional)
        self._expected: dict[object, Any] = {name: each.default for name, each in call.signature.parameters.items()}
        self._expected |= _by_place(call)
        self.has_moves = False  # whether a positional argument has arrived in another place instead of its own
        self.has_changes = False  # whether a positional argument has not arrived; otherwise a move may be a coincidence
        self.verdicts: set[Verdict] = set()

    def __call__(self, received: dict[object, Any], *, is_own: bool) -> None:
        if (verdict := self._verdict(received, is_own=is_own)) is not None:
            self.verdicts = {verdict} if is_own else self.verdicts | {verdict}

    def _verdict(self, received: dict[object, Any], *, is_own: bool) -> Verdict | None:
        """Return None if the function has probably received the arguments of another call."""
        shape, passed = self._shape, self._positional
        ignored = {each for each in self._expected if type(each) is str and self._owner.keys.ignores(each)}
        changed = {place for place, value in passed.items() if not is_same(received.get(place, _ABSENT), value)}
        unexpected = {place for place, value in received.items() if value is not self._expected.get(place, _ABSENT)}
        if not changed:  # a decorator may also copy an argument to a parameter that is not in the key
            unexpected = {each for each in unexpected if type(each) is int or (each in self._expected and each not in ignored)}
        self.has_changes |= bool(changed)
        if not {id(received[each]) for each in unexpected}.isdisjoint(map(id, passed.values())):
            self.has_moves |= any(received[each] is passed[place] for each in unexpected for place in changed)
            return Verdict.MOVED
        if changed and not is_own:
            return None
        # A decorator may convert arguments, as a validator does. It may have moved them if none is left in its place from the
        # first hidden one on, or if a changed one equals another argument or a default, which would conceal its move.
        rest = [place for place in list(passed)[min(shape.hidden, default=0) :] if place not in RECEIVERS]
        is_concealed = any(is_same(passed[place], value) for place in changed for value in received.values())
        if shape.fits_one_more and changed and (is_concealed or changed.issuperset(rest)):
            return shape.unobserved
        has_defaults = all(is_same(received.get(name, _ABSENT), self._owner.defaults[name]) for name in shape.omitted)
        return Verdict.PASSED if has_defaults else Verdict.DEFAULTS


def _by_place(call: BoundArguments) -> dict[object, Any]:
    """Return the arguments of a call by the names of their parameters, and those in ``*args`` by their indexes."""
    places: dict[object, Any] = {}
    for name, value in call.arguments.items():
        kind = call.signature.parameters[name].kind
        if kind is Parameter.VAR_POSITIONAL:
            places |= enumerate(value)
        else:
            places |= value if kind is Parameter.VAR_KEYWORD else {name: value}
    return places
