"""Compares all values of two operands of a filter in linear time, instead of pair by pair."""

from collections.abc import Hashable, Iterable
from typing import Any, Final

from hypercache.json_documents.selectors import Deadline

_ORDERED_KINDS: Final[dict[type, type]] = {int: float, float: float, str: str, bool: bool}
"""Only values of the same kind have an order."""


def _hashable(value: Any) -> Hashable:
    """Return a form that is equal exactly for equal JSON values. Unlike in Python, true is not 1."""
    kind = type(value)
    if kind is dict:
        return frozenset(zip(value, map(_hashable, value.values()), strict=True))
    if kind is list:
        return tuple(map(_hashable, value))
    return (bool, value) if kind is bool else value


class ValueSet:
    """Decoded values, with the lowest and the highest of each kind."""

    __slots__ = ("_highest", "_lowest", "_members")

    def __init__(self, values: Iterable[Any], deadline: Deadline) -> None:
        self._members: set[Hashable] = set()
        by_kind: dict[type, list[Any]] = {}
        for value in values:
            deadline.check()
            self._members.add(_hashable(value))
            if kind := _ORDERED_KINDS.get(type(value)):
                by_kind.setdefault(kind, []).append(value)
        self._lowest = {kind: min(each) for kind, each in by_kind.items()}
        self._highest = {kind: max(each) for kind, each in by_kind.items()}

    def has_pair(self, symbol: str, right: ValueSet) -> bool:
        """Return whether one of these values and one of ``right`` satisfy ``==``, ``<``, ``<=``, ``>`` or ``>=``."""
        if "=" in symbol and not self._members.isdisjoint(right._members):
            return True
        if symbol == "==":
            return False
        lowest, highest = (self._lowest, right._highest) if "<" in symbol else (right._lowest, self._highest)
        return any(lowest[kind] < highest[kind] for kind in lowest.keys() & highest.keys())
