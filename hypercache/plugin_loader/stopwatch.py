"""Which plug-ins hold their node up: all that a node does, it does in one thread, and what they do is not limited in time."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.logger import Logger
from zope.interface import directlyProvides
from zope.interface.interface import Method

from hypercache.interfaces import IConflictResolver, IEvictionPolicy
from hypercache.limits import PLUGIN_SLOW_SECONDS, REPORTS_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.plugin_loader.loading import Plugins
    from hypercache.resp.table import Command

_log = Logger()


class SlowCalls(msgspec.Struct):
    """The calls of one plug-in that took `PLUGIN_SLOW_SECONDS` or more."""

    count: int = 0
    longest: float = 0.0  # how long the longest took, in seconds
    silent_until: float = 0.0  # when the log hears of the next, by the reactor's clock


class Stopwatch:
    """Takes the time of what plug-ins do in the reactor's thread; counts what takes long, and says so in the log now and then."""

    def __init__(self, clock: Any, timer: Callable[[], float] = time.perf_counter) -> None:
        self.slow: dict[str, SlowCalls] = {}  # by the plug-in's name, once it was slow
        self._clock = clock
        self._timer = timer  # returns seconds that never go back, to measure with

    def over(self, plugins: Plugins) -> Plugins:
        """Return plug-ins whose commands, eviction policies and conflict resolvers are watched."""
        return msgspec.structs.replace(
            plugins,
            commands=tuple(self._command(each) for each in plugins.commands),
            policies={name: self.watched(IEvictionPolicy, each, name) for name, each in plugins.policies.items()},
            resolvers={name: self.watched(IConflictResolver, each, name) for name, each in plugins.resolvers.items()},
        )

    def watched(self, interface: Any, plugin: Any, name: str) -> Any:
        """Return a stand-in for a plug-in. It has what the interface names and no more; attributes are copied once."""
        found = _StandIn()
        for attribute, described in interface.namesAndDescriptions():
            own = getattr(plugin, attribute)
            setattr(found, attribute, self._timed(name, own) if isinstance(described, Method) else own)
        directlyProvides(found, interface)
        return found

    def figures(self) -> dict[str, dict[str, float]]:
        """Return what operators see, by the plug-in's name."""
        return {name: {"slow_calls": slow.count, "slowest_seconds": slow.longest} for name, slow in self.slow.items()}

    def _command(self, command: Command) -> Command:
        subcommands = {name: self._command(each) for name, each in command.subcommands.items()}
        return msgspec.structs.replace(command, function=self._timed(command.name, command.function), subcommands=subcommands)

    def _timed(self, name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        timer = self._timer

        def timed(*arguments: Any) -> Any:
            started = timer()
            try:
                return function(*arguments)
            finally:
                took = timer() - started
                if took >= PLUGIN_SLOW_SECONDS:
                    self._note(name, took)

        return timed

    def _note(self, name: str, took: float) -> None:
        slow = self.slow.setdefault(name, SlowCalls())
        slow.count += 1
        slow.longest = max(slow.longest, took)
        now = self._clock.seconds()
        if now >= slow.silent_until:
            slow.silent_until = now + REPORTS_SECONDS
            _log.warn(
                "the plug-in {name} took {ms} ms for one call, and the node did nothing else meanwhile; {count} such calls so far",
                name=name,
                ms=round(took * 1000),
                count=slow.count,
            )


class _StandIn:
    """Has what an interface names of a plug-in."""
