"""Sequential models against which histories are checked."""

from enum import Enum
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

if TYPE_CHECKING:
    from collections.abc import Hashable

    from hypercache.testing.checker.histories import Call

NOT_A_NUMBER: Final = "not a number"
"""The result of ``incr`` on a non-numeric value."""

_DIGITS_MAX_COUNT: Final = 19


class States(Enum):
    """Placeholders for sets of states."""

    EVERY = 1
    SOME = 2
    SAME = 3


class AllExcept(NamedTuple):
    """All states except those with a mark. A mark is a property of a state, such as its value or length."""

    mark: Hashable


class Effect(NamedTuple):
    """The constraints that a call puts on the states before and after it. Used to prune the search."""

    # The mark that the previous state must have for this result or, if the result is unknown, for the call to have an effect. EVERY
    # or `AllExcept` for many states; SOME if unknown.
    needs: Hashable | States = States.SOME
    # The state after the call. SAME if it changes nothing; SOME if that depends on the previous state.
    leaves: Hashable | States = States.SOME
    grows: bool = False  # if all writes are such calls of one name, earlier marks never reappear


class Model(Protocol):
    """The sequential specification of an object."""

    @property
    def initial(self) -> Hashable:
        """The state before the first operation."""

    def apply(self, state: Hashable, call: Call) -> tuple[Hashable, Any]:
        """Return the state after a call, and its result. Must be a pure function."""

    def effect(self, call: Call, answer: Any) -> Effect:
        """Return the effect of a call with this result. ``Effect()`` is always correct."""

    def unknown_effect(self, call: Call) -> Effect:
        """Return the effect of a call of unknown outcome. ``Effect()`` is always correct."""

    def marks(self, state: Hashable) -> tuple[Hashable, ...]:
        """Return the marks of a state, as used in `Effect.needs`."""


class RegisterModel:
    """A register that holds bytes, or None for no value.

    Results: ``("get",)`` the value; ``("set", v)`` True; ``("delete",)`` whether there was a value; ``("incr", n)`` the new number;
    ``("cas", old, new)`` whether it swapped; ``("add", v)`` whether there was no value; ``("swap", v)`` the previous value;
    ``("append", v)`` the new length.
    """

    def __init__(self, initial: bytes | None = None) -> None:
        self.initial: Hashable = initial

    def apply(self, state: Any, call: Call) -> tuple[Hashable, Any]:
        """Return the value after a call, and its result. Raises ValueError for an unknown call."""
        name = call[0]
        if name == "get":
            return state, state
        if name == "set":
            return call[1], True
        if name == "incr":
            return _incremented(state, call[1])
        if name == "cas":
            return (call[2], True) if state == call[1] else (state, False)
        if name == "add":
            return (call[1], True) if state is None else (state, False)
        if name == "swap":
            return call[1], state
        if name == "delete":
            return None, state is not None
        if name == "append":
            value = (state or b"") + call[1]
            return value, len(value)
        raise ValueError(f"a register knows no {name!r}")

    def effect(self, call: Call, answer: Any) -> Effect:
        """Return the effect of a call with this result."""
        name = call[0]
        if name == "get":
            return Effect(answer, States.SAME)
        if name == "swap":
            return Effect(answer, call[1])
        if name == "incr" and isinstance(answer, int):
            return Effect(_Number(answer - call[1]), b"%d" % answer, call[1] > 0)
        if name == "append" and isinstance(answer, int):
            return Effect(_Length(answer - len(call[1])), States.SOME, bool(call[1]))
        if name == "delete" and isinstance(answer, bool):
            return Effect(AllExcept(None), None) if answer else Effect(None, States.SAME)
        if name == "cas" and answer is False:
            return Effect(AllExcept(call[1]), States.SAME)
        if name == "add" and answer is False:
            return Effect(AllExcept(None), States.SAME)
        return self.unknown_effect(call) if answer is True else Effect()

    def unknown_effect(self, call: Call) -> Effect:
        """Return the effect of a call of unknown outcome."""
        name = call[0]
        if name == "get":
            return Effect(States.EVERY, States.SAME)
        if name in ("set", "swap"):
            return Effect(States.EVERY, call[1])
        if name == "delete":
            return Effect(States.EVERY, None)
        if name == "cas":
            return Effect(call[1], call[2])
        if name == "add":
            return Effect(None, call[1])
        return Effect(States.EVERY, States.SOME, bool(call[1]) if name == "append" else call[1] > 0)

    def marks(self, state: Any) -> tuple[Hashable, ...]:
        """Return the value itself, its length and, if it is numeric, its number."""
        length = _Length(len(state or b""))
        number = _number(state)
        return (state, length) if number is None else (state, length, _Number(number))


class _Length(NamedTuple):
    """The mark of values with this length."""

    length: int


class _Number(NamedTuple):
    """The mark of values equal to this number."""

    number: int
    kind: str = "number"


def _number(state: bytes | None) -> int | None:
    """Return a value as a number, or None if it is not numeric."""
    if state is None:
        return 0
    digits = state.removeprefix(b"-")
    if len(digits) > _DIGITS_MAX_COUNT or not digits.isdigit():
        return None
    number = int(state)
    return number if b"%d" % number == state else None


def _incremented(state: bytes | None, by: int) -> tuple[Hashable, Any]:
    before = _number(state)
    if before is None:
        return state, NOT_A_NUMBER
    return b"%d" % (before + by), before + by
