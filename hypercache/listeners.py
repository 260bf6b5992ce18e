"""Typed subscriptions to the events of one object."""

from collections.abc import Callable
from typing import ParamSpec

_Arguments = ParamSpec("_Arguments")


class Listeners(list[Callable[_Arguments, object]]):
    """The subscribers to one event. Its source holds this object as an attribute, and calls it to notify them."""

    __slots__ = ()

    def subscribe(self, *listeners: Callable[_Arguments, object]) -> None:
        """Add listeners after the existing ones."""
        self.extend(listeners)

    def __call__(self, *args: _Arguments.args, **kwargs: _Arguments.kwargs) -> None:
        """Call the listeners in the order of subscription. An exception reaches the source, and skips the remaining ones."""
        for listener in self:
            listener(*args, **kwargs)
