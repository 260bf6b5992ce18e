"""Incremental freeing of large values. Freeing a million members at once would stall the node."""

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from hypercache.values.expiring_hashes import ExpiringHash
from hypercache.values.registry import Opaque
from hypercache.values.streams import Consumer, Group

if TYPE_CHECKING:
    from collections.abc import Iterator

_STEP_COUNT: Final = 2000
_CONTAINERS: Final = (list, dict, set, deque)
_OWN: Final = ("hypercache.", "sortedcontainers.")
"""Module prefixes of the classes whose attributes are searched for containers."""


def free_step(value: Any) -> bool:
    """Free part of a value, which becomes unusable. Return False once nothing is left to free."""
    if type(value) is Opaque:
        # The key's next value may have the same object of the plug-in.
        return False
    if type(value) is ExpiringHash and (shed := getattr(value.order, "shed", None)) is not None and shed(_STEP_COUNT):
        return True
    for container in _containers_in(value):
        count = min(len(container), _STEP_COUNT)
        if isinstance(container, list):
            # An item may be a block of many elements. It must not be emptied, because another stream may share it.
            weight = 1 + sum(map(len, _containers_in(container[-1])))
            del container[-max(1, _STEP_COUNT // weight) :]
        elif isinstance(container, dict):
            if isinstance(last := next(reversed(container.values())), Group | Consumer):
                # It may have many pending entries.
                count = 0 if free_step(last) else 1
            for _ in range(count):
                dict.popitem(container)
        else:
            for _ in range(count):
                container.pop()
        return True
    return False


def _containers_in(value: Any) -> Iterator[Any]:
    """Yield the non-empty containers inside a value."""
    if isinstance(value, _CONTAINERS) and value:
        yield value
    names = [name for each in type(value).__mro__ for name in getattr(each, "__slots__", ())]
    attributes = [getattr(value, name, None) for name in names if name != "__weakref__"]
    for each in [*attributes, *getattr(value, "__dict__", {}).values()]:
        if isinstance(each, _CONTAINERS) or type(each).__module__.startswith(_OWN):
            yield from _containers_in(each)
