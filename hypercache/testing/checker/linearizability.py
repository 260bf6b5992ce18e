"""Linearizability check: could each operation have taken effect atomically between its invocation and its response?

Linearizability is a local property, so each key is checked separately by `hypercache.testing.checker.ordering`.
"""

from bisect import bisect_left
from collections.abc import Hashable, Iterable, Sequence
from typing import Any, Final

import msgspec

from hypercache.errors import UndecidedError
from hypercache.testing.checker.histories import Operation, Outcome, by_key
from hypercache.testing.checker.ordering import Search
from hypercache.testing.checker.registers import Model, RegisterModel

STEPS_MAX_COUNT: Final = 20_000_000
"""Step limit of a search, which corresponds to one or two minutes."""

EXPLAINING_STEPS_MAX_COUNT: Final = 200_000
"""Step limit of the searches that only shorten an explanation."""

_REPORTED_OPERATIONS: Final = 12
_REPORTED_STATES: Final = 8


class Violation(msgspec.Struct, frozen=True):
    """Why a history is not linearizable."""

    key: Hashable
    # The operation whose response made the history non-linearizable: the operations invoked until then can be ordered without it
    # but not with it, given the later responses of those in progress. May be a later one if that search is too expensive.
    blocked: Operation
    ordered: tuple[Operation, ...]  # one valid order without it; empty if too expensive to find
    states: tuple[Any, ...]  # the key's values in that order while the operation was in progress
    # Concurrent operations, and those of unknown outcome, that this order omits.
    waiting: tuple[Operation, ...]
    length: int  # number of operations invoked before its response

    def __str__(self) -> str:
        shown = [repr(state) for state in self.states[:_REPORTED_STATES]]
        shown += [f"{len(self.states) - _REPORTED_STATES} more"] * (len(self.states) > _REPORTED_STATES)
        lines = [
            f"key {self.key!r} is not linearizable: this answer fits no order of the {self.length} operations asked until then:",
            f"  {self.blocked}",
            f"In one order of all others the key held meanwhile: {', '.join(shown)}",
        ]
        lines.append("The end of that order:" if self.ordered else "No order of others was found, or none was answered.")
        lines += [f"  {each}" for each in self.ordered[-_REPORTED_OPERATIONS:]]
        if self.waiting:
            lines.append("Under way, or of unknown outcome, and left out of it:")
            lines += [f"  {each}" for each in self.waiting]
        return "\n".join(lines)


def find_violation(
    operations: Iterable[Operation], model: Model | None = None, *, steps_max: int = STEPS_MAX_COUNT
) -> Violation | None:
    """Return why a history is not linearizable, None if it is.

    By default a key is a `RegisterModel` without a value. Raises UndecidedError if a search takes more than ``steps_max`` steps.
    """
    chosen = RegisterModel() if model is None else model
    for key, of_key in by_key(operations).items():
        if Search(of_key, chosen, steps_max=steps_max).order() is None:
            return _explained(key, of_key, chosen)
    return None


def _explained(key: Hashable, operations: Sequence[Operation], model: Model) -> Violation:
    """Locate the violation in a non-linearizable history. A prefix that takes too long to check counts as valid."""
    answers = sorted(each.end for each in operations if each.outcome is Outcome.OK)

    def is_bad_until(end: int) -> bool:
        try:
            return Search(operations, model, until=end, steps_max=EXPLAINING_STEPS_MAX_COUNT).order() is None
        except UndecidedError:
            return False

    end = answers[min(bisect_left(answers, True, key=is_bad_until), len(answers) - 1)]
    blocked = next(each for each in operations if each.end == end)
    begun = [each for each in operations if each.start < end]
    others = [each for each in begun if each is not blocked]
    try:
        ordered = Search(others, model, until=end, steps_max=EXPLAINING_STEPS_MAX_COUNT).order() or []
    except UndecidedError:
        ordered = []
    left_out = {each.start for each in others if each.outcome is not Outcome.FAILED} - {each.start for each in ordered}
    waiting = tuple(each for each in others if ordered and each.start in left_out)
    return Violation(key, blocked, tuple(ordered), _held(ordered, blocked, model), waiting, len(begun))


def _held(ordered: Sequence[Operation], blocked: Operation, model: Model) -> tuple[Any, ...]:
    """Return the states of an order between the operations that must precede ``blocked`` and those that must follow it."""
    first = max((index + 1 for index, each in enumerate(ordered) if each.end < blocked.start), default=0)
    last = next((index for index, each in enumerate(ordered) if each.start > blocked.end), len(ordered))
    state = model.initial
    states = [state]
    for each in ordered[:last]:
        state, _ = model.apply(state, each.call)
        states.append(state)
    return tuple(dict.fromkeys(states[first:]))
