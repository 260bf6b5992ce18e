"""Values that nobody needs any more, freed in steps: a million members at once would hold the node up."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

_STEP_COUNT: Final = 2000
_CONTAINERS: Final = (list, dict, set, deque)
_OWN: Final = ("hypercache.", "sortedcontainers.")
"""Where the classes are defined that containers lie in."""


def dwindles(value: Any) -> bool:
    """Free a part of a value, which is of no use then; return whether there is more."""
    for part in _parts_of(value):
        count = min(len(part), _STEP_COUNT)
        if isinstance(part, list):
            # A part of a part may be long itself.
            if isinstance(part[-1], _CONTAINERS):
                count = 1
            del part[-count:]
        elif isinstance(part, dict):
            for _ in range(count):
                dict.popitem(part)
        else:
            for _ in range(count):
                part.pop()
        return True
    return False


def _parts_of(value: Any) -> Iterator[Any]:
    """Yield the containers that a value consists of, and which hold something."""
    if isinstance(value, _CONTAINERS) and value:
        yield value
    names = [name for each in type(value).__mro__ for name in getattr(each, "__slots__", ())]
    held = [getattr(value, name, None) for name in names if name != "__weakref__"]
    for each in [*held, *getattr(value, "__dict__", {}).values()]:
        if isinstance(each, _CONTAINERS) or type(each).__module__.startswith(_OWN):
            yield from _parts_of(each)
