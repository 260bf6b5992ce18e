"""The type of a whole reactor. Code that needs only time and timers takes Twisted's `IReactorTime`."""

from typing import cast

from twisted.internet.interfaces import (
    IReactorCore,
    IReactorFDSet,
    IReactorPluggableNameResolver,
    IReactorSocket,
    IReactorTCP,
    IReactorThreads,
    IReactorTime,
    IReactorUNIX,
)


class IReactor(
    IReactorTime,
    IReactorCore,
    IReactorFDSet,
    IReactorThreads,
    IReactorTCP,
    IReactorUNIX,
    IReactorSocket,
    IReactorPluggableNameResolver,
):
    """The interfaces that all of Twisted's POSIX reactors provide. It is for annotations only."""


def installed_reactor() -> IReactor:
    """Return the reactor of this process. If there is none yet, this installs the default one."""
    from twisted.internet import reactor

    return cast("IReactor", reactor)
