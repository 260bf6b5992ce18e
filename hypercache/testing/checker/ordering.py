"""Search for a linearization of the operations on one key.

Follows Wing and Gong ("Testing and verifying concurrent objects", 1993) and Lowe ("Testing for linearizability", 2017): a
depth-first search, memoized on the set of ordered operations and the state. An operation may come next once all operations that
completed before its invocation are ordered. Further pruning:

- A read that may come next and matches the state is ordered immediately, without backtracking: it cannot block anything.
- An operation of unknown outcome is optional. A configuration reached with fewer of them subsumes one reached with more, and
  equivalent ones are used in invocation order.
- The search never leaves a state that a remaining operation needs and no remaining operation can restore.
- A write whose value is never observed is ordered just before any other write that may come next, or omitted if optional.
"""

from collections.abc import Hashable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from hypercache.errors import UndecidedError
from hypercache.testing.checker.histories import NEVER, Operation, Outcome
from hypercache.testing.checker.registers import AllExcept, Effect, Model, States

_SIMPLE: Final = object()
"""Represents all states that no operation refers to."""


class _Trail(NamedTuple):
    """Linked list of the ordered operations, last first."""

    operation: Operation
    before: _Trail | None


class _Config(NamedTuple):
    """A configuration of the search."""

    base: int  # the first of the required operations that is not ordered yet
    ordered: int  # bit n: the required operation ``base + n`` is ordered
    used: int  # bit n: optional operation n is ordered
    state: Hashable  # the key's state
    trail: _Trail | None  # the order that led here


class Search:
    """The search for an order of the operations on one key.

    With ``until``, a position in the history, only earlier invocations count, and operations that completed later are optional.
    """

    def __init__(self, operations: Sequence[Operation], model: Model, *, until: int = NEVER, steps_max: int) -> None:
        self._model = model
        self._steps_max = steps_max
        self._steps = 0
        begun = [each for each in operations if each.start < until and each.outcome is not Outcome.FAILED]
        begun.sort(key=lambda operation: operation.start)
        self._required = [each for each in begun if each.outcome is Outcome.OK and each.end <= until]
        self._starts = [each.start for each in self._required]
        self._ends = [each.end for each in self._required]
        self._effects = [model.effect(each.call, each.result) for each in self._required]
        self._learn([each for each in begun if each.outcome is Outcome.UNKNOWN or each.end > until])
        self._seen: dict[tuple[int, int, Hashable], list[int]] = {}

    def _learn(self, optional: list[Operation]) -> None:
        """Index which operations need and which produce each mark, and drop irrelevant optional operations."""
        effects = [self._effect(each) for each in optional]
        everything = [*self._effects, *effects]
        is_known = all(effect.leaves is not States.SOME for effect in everything)
        changing = [
            (operation, effect)
            for operation, effect in zip([*self._required, *optional], everything, strict=True)
            if effect.leaves is not States.SAME
        ]
        self._is_growing = len({each.call[0] for each, _ in changing}) < 2 and all(effect.grows for _, effect in changing)
        self._is_closed = self._is_growing or is_known
        """Whether it is known which marks can reappear."""
        self._is_simple = is_known and all(effect.needs is not States.SOME for effect in everything)
        """Whether all states without a referenced mark are equivalent."""
        self._is_exact = self._is_simple and not any(isinstance(effect.needs, AllExcept) for effect in everything)
        """Whether such states also satisfy no operation."""
        self._needed = {effect.needs.mark if isinstance(effect.needs, AllExcept) else effect.needs for effect in everything}
        self._idle = [self._is_exact and needs is States.EVERY and not self._is_named(leaves) for needs, leaves, _ in self._effects]
        matter = [leaves is not States.SAME and not (self._is_exact and not self._is_named(leaves)) for _, leaves, _ in effects]
        self._optional = [each for each, matters in zip(optional, matter, strict=True) if matters]
        self._optional_effects = [effect for effect, matters in zip(effects, matter, strict=True) if matters]
        self._consumers: dict[Hashable, list[int]] = {}
        self._producers: dict[Hashable, list[int]] = {}
        for number, effect in enumerate(self._effects):
            self._consumers.setdefault(effect.needs, []).append(number)
            for mark in self._produced(effect):
                self._producers.setdefault(mark, []).append(number)
        self._optional_producers: dict[Hashable, int] = {}
        self._twins: list[int] = []
        """For each optional operation, the previous equivalent one, or -1."""
        twins: dict[Hashable, int] = {}
        for number, (operation, effect) in enumerate(zip(self._optional, self._optional_effects, strict=True)):
            for mark in self._produced(effect):
                self._optional_producers[mark] = self._optional_producers.get(mark, 0) | 1 << number
            is_simple = self._is_simple and not self._is_named(effect.leaves)
            call = (operation.call[0], effect.needs) if is_simple else operation.call
            signature = (is_simple, operation.outcome, call, operation.result)
            self._twins.append(twins.get(signature, -1))
            twins[signature] = number

    def _produced(self, effect: Effect) -> tuple[Hashable, ...]:
        """Return the marks that an operation can restore."""
        if self._is_growing or isinstance(effect.leaves, States):
            return ()
        return self._model.marks(effect.leaves)

    def _is_named(self, state: Hashable) -> bool:
        return not self._needed.isdisjoint(self._model.marks(state)) if not isinstance(state, States) else True

    def _effect(self, operation: Operation) -> Effect:
        if operation.outcome is Outcome.UNKNOWN:
            return self._model.unknown_effect(operation.call)
        return self._model.effect(operation.call, operation.result)

    def order(self) -> list[Operation] | None:
        """Return a linearization, or None if there is none. Raises UndecidedError after too many steps."""
        stack = [self._settled(_Config(0, 0, 0, self._model.initial, None))]
        # Each configuration is visited twice: first to try the required operations, then, if those fail, the optional ones.
        tried = [False]
        while stack:
            config = stack.pop()
            if tried.pop():
                following = list(self._after_optional(config))
            else:
                if config.base == len(self._required):
                    return _ordered(config.trail)
                if self._is_covered(config):
                    continue
                following = list(self._after_required(config))
                if self._optional:
                    stack.append(config)
                    tried.append(True)
            stack += reversed(following)
            tried += [False] * len(following)
        return None

    def _is_covered(self, config: _Config) -> bool:
        """Return whether this configuration, or one that subsumes it, was already visited."""
        state = _SIMPLE if self._is_simple and not self._is_named(config.state) else config.state
        key = (config.base, config.ordered, state)
        known = self._seen.get(key)
        if known is None:
            self._seen[key] = [config.used]
            return False
        used = config.used
        if any(other & used == other for other in known):
            return True
        known[:] = [other for other in known if other & used != used]
        known.append(used)
        return False

    def _candidates(self, base: int, ordered: int) -> tuple[list[int], int]:
        """Return the required operations that may come next, and the event before which one of them must."""
        starts, ends = self._starts, self._ends
        count = len(starts)
        found: list[int] = []
        limit = NEVER
        while base < count and starts[base] < limit:
            found.append(base)
            limit = min(limit, ends[base])
            # Skip this operation and the ordered ones after it.
            ordered >>= 1
            run = (~ordered & (ordered + 1)).bit_length()
            base += run
            ordered >>= run - 1
        return found, limit

    def _settled(self, config: _Config) -> _Config:
        """Greedily order all operations that need no backtracking, and return the resulting configuration."""
        base, ordered, used, state, trail = config
        required, effects, idle = self._required, self._effects, self._idle
        moved = True
        while moved:
            moved = False
            unneeded = self._is_exact and not self._is_named(state)
            for number in self._candidates(base, ordered)[0]:
                operation = required[number]
                if effects[number].leaves is States.SAME:
                    if self._step(state, operation)[1] != operation.result:
                        continue
                elif unneeded and idle[number]:
                    state, _ = self._step(state, operation)
                else:
                    continue
                trail = _Trail(operation, trail)
                ordered |= 1 << (number - base)
                moved = True
            base, ordered = _advanced(base, ordered)
        return _Config(base, ordered, used, state, trail)

    def _after_required(self, config: _Config) -> Iterator[_Config]:
        """Yield the successors by one required operation, earliest response first."""
        base, ordered, used, state, trail = config
        found, _ = self._candidates(base, ordered)
        found.sort(key=self._ends.__getitem__)
        idle = [number for number in found if self._idle[number]]
        for number in found:
            effect = self._effects[number]
            if effect.leaves is States.SAME or number in idle[1:]:
                continue
            operation = self._required[number]
            after, result = self._step(state, operation)
            if result != operation.result:
                continue
            before = config
            if effect.needs is States.EVERY and effect.leaves is not States.SOME:
                before = self._with(config, [each for each in idle if each != number])
            base, ordered, trail = before.base, before.ordered | 1 << (number - before.base), before.trail
            base, ordered = _advanced(base, ordered)
            if after == state or not self._is_missed(state, after, base, ordered, used):
                yield self._settled(_Config(base, ordered, used, after, _Trail(operation, trail)))

    def _after_optional(self, config: _Config) -> Iterator[_Config]:
        """Yield the successors by one optional operation."""
        used, state = config.used, config.state
        found, limit = self._candidates(config.base, config.ordered)
        idle = [number for number in found if self._idle[number]]
        for number, operation in enumerate(self._optional):
            if operation.start > limit:
                return
            twin = self._twins[number]
            if used >> number & 1 or (twin >= 0 and not used >> twin & 1):
                continue
            after, result = self._step(state, operation)
            if after == state or (operation.outcome is Outcome.OK and result != operation.result):
                continue
            effect = self._optional_effects[number]
            overwrites = effect.needs is States.EVERY and effect.leaves is not States.SOME
            base, ordered, _, _, trail = self._with(config, idle) if overwrites else config
            base, ordered = _advanced(base, ordered)
            if not self._is_missed(state, after, base, ordered, used | 1 << number):
                yield self._settled(_Config(base, ordered, used | 1 << number, after, _Trail(operation, trail)))

    def _with(self, config: _Config, numbers: Sequence[int]) -> _Config:
        """Also order the given required writes, which the next operation overwrites unobserved."""
        base, ordered, used, state, trail = config
        for number in numbers:
            ordered |= 1 << (number - base)
            trail = _Trail(self._required[number], trail)
        return _Config(base, ordered, used, state, trail)

    def _is_missed(self, state: Hashable, after: Hashable, base: int, ordered: int, used: int) -> bool:
        """Return whether leaving a state is a dead end, because it is needed later and cannot be restored."""
        if not self._is_closed:
            return False
        kept = self._model.marks(after)
        return any(
            mark not in kept
            and _is_any_open(self._consumers.get(mark, ()), base, ordered)
            and not self._optional_producers.get(mark, 0) & ~used
            and not _is_any_open(self._producers.get(mark, ()), base, ordered)
            for mark in self._model.marks(state)
        )

    def _step(self, state: Hashable, operation: Operation) -> tuple[Hashable, Any]:
        self._steps += 1
        if self._steps > self._steps_max:
            raise UndecidedError(
                f"{len(self._required)} operations on {operation.key!r} are not ordered in {self._steps_max} steps"
            )
        return self._model.apply(state, operation.call)


def _is_any_open(numbers: Sequence[int], base: int, ordered: int) -> bool:
    """Return whether any of these operations is not yet ordered."""
    for number in reversed(numbers):
        if number < base:
            return False
        if not ordered >> (number - base) & 1:
            return True
    return False


def _advanced(base: int, ordered: int) -> tuple[int, int]:
    """Advance ``base`` past the leading ordered operations, and return the new base and bits."""
    run = (~ordered & (ordered + 1)).bit_length() - 1
    return base + run, ordered >> run


def _ordered(trail: _Trail | None) -> list[Operation]:
    operations: list[Operation] = []
    while trail is not None:
        operations.append(trail.operation)
        trail = trail.before
    operations.reverse()
    return operations
