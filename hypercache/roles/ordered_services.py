"""Twisted services that start and stop one after the other."""

from contextlib import AsyncExitStack
from typing import TYPE_CHECKING

from twisted.application.service import MultiService, Service
from twisted.internet.defer import Deferred, ensureDeferred, maybeDeferred

from hypercache.listeners import Listeners

if TYPE_CHECKING:
    from collections.abc import Callable


class Step(Service):
    """A service made of two functions. Each may return a Deferred or a coroutine."""

    def __init__(self, name: str, start: Callable[[], object] = lambda: None, stop: Callable[[], object] = lambda: None) -> None:
        self.setName(name)
        self._start = start
        self._stop = stop

    def startService(self) -> object:
        """Call the first function."""
        super().startService()
        return self._start()

    def stopService(self) -> object:
        """Call the second function."""
        super().stopService()
        return self._stop()


class OrderedServices(MultiService):
    """Starts its children in order, and stops them in reverse order. Unlike `MultiService`, it waits for each."""

    def __init__(self, name: str, *children: Service) -> None:
        super().__init__()
        self.setName(name)
        self.starting: Listeners[[str]] = Listeners()  # gets the name of each child before it starts
        for child in children:
            child.setServiceParent(self)

    def startService(self) -> Deferred[None]:
        """Start the children, until one fails or `stopService` is called."""
        Service.startService(self)
        return ensureDeferred(self._start())

    def stopService(self) -> Deferred[None]:
        """Stop all children, even if one fails. That includes those that never started, which may hold files since construction."""
        Service.stopService(self)
        return ensureDeferred(self._stop())

    async def _start(self) -> None:
        for child in self:
            if not self.running:
                return
            self.starting(child.name)
            await maybeDeferred(child.startService)

    async def _stop(self) -> None:
        async with AsyncExitStack() as stack:
            for child in self:
                stack.push_async_callback(_stop_child, child)


async def _stop_child(child: Service) -> None:
    await maybeDeferred(child.stopService)
