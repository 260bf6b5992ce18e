"""Lets ``Users.name.invalidate(7)`` know its class if ``name`` is a cached class method.

`classmethod` does not call ``__get__`` of the object within. It returns a plain bound method, whose attributes
are those of the unbound function. Nor does it pass on ``__set_name__``, so a hook is left in the body of the class instead.
"""

import gc
import inspect
from typing import Any, Final

_HOOK: Final = "__hypercache_class_methods__"


class _ChainedClassMethod(classmethod):  # type: ignore[type-arg]
    """A class method that binds the object within."""

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self.__func__.__get__(type(instance) if owner is None else owner)


class _Hook:
    """Replaces the cached class methods when their class is created, and removes itself."""

    def __init__(self, body: dict[str, Any]) -> None:
        self._body = body

    def __set_name__(self, owner: type, name: str) -> None:
        type.__delattr__(owner, name)
        for attribute, each in list(self._body.items()):
            if type(each) is classmethod and hasattr(type(each.__func__), "cache_stats"):
                # `NamedTuple` copies the rest of the body to its class after this call.
                self._body[attribute] = chained = _ChainedClassMethod(each.__func__)
                if vars(owner).get(attribute) is each:
                    type.__setattr__(owner, attribute, chained)


def watch_class_body() -> None:
    """Leave the hook in the class that the caller is defining, if any."""
    frame = inspect.currentframe()
    while frame is not None and frame.f_code.co_flags & inspect.CO_OPTIMIZED:
        frame = frame.f_back
    if frame is not None and frame.f_locals is not frame.f_globals and "__qualname__" in frame.f_locals:
        frame.f_locals.setdefault(_HOOK, _Hook(frame.f_locals))


def is_in_plain_class_method(function: object) -> bool:
    """Return whether a function was made a class method where no hook could see it. This searches all objects."""
    return any(type(each) is classmethod for each in gc.get_referrers(function))
