"""Copies the data in an argument, for a computation that must not see later changes."""

import copy
import dataclasses
import gc
from collections.abc import Callable, Iterator
from typing import Any, Final

_DATA: Final = (tuple, list, set, frozenset, dict, str, bytes, bytearray)


def reachable(value: object, is_entered: Callable[[object], bool]) -> Iterator[object]:
    """Yield a value and the objects within it, once each. Only those that ``is_entered`` accepts are searched."""
    pending, seen = [value], {id(value)}
    while pending:
        yield (current := pending.pop())
        if is_entered(current):
            for each in gc.get_referents(current):
                if id(each) not in seen:
                    seen.add(id(each))
                    pending.append(each)


def snapshot(value: Any) -> Any:
    """Return a deep copy of the collections and dataclasses in a value. Other objects, such as connections, are not copied."""
    try:
        shared = {id(each): each for each in reachable(value, _is_data) if not _is_data(each)}
        return copy.deepcopy(value, shared)
    except Exception:  # noqa: BLE001 - a subclass may not support copying, and the caller checks for changes
        return value


def _is_data(value: object) -> bool:
    kind = type(value)
    # A row of SQLAlchemy belongs to its session.
    is_object = hasattr(kind, "__cache_key__") or hasattr(kind, "_sa_class_manager")
    return (issubclass(kind, _DATA) or dataclasses.is_dataclass(kind)) and not is_object
