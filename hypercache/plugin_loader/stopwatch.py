"""Detection of slow plug-in calls. A node has one thread, so a slow call blocks all clients."""

import time
from functools import partial
from inspect import isgenerator
from operator import call
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.logger import Logger
from zope.interface import directlyProvides
from zope.interface.interface import Method

from hypercache.interfaces import IConflictResolver, IEvictionPolicy
from hypercache.limits import REPORTS_SECONDS
from hypercache.plugin_loader._limits import PLUGIN_SLOW_SECONDS
from hypercache.plugin_loader.generators import relayed
from hypercache.resp.table import Shares

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.plugin_loader.loading import Plugins
    from hypercache.resp.table import Command

_log = Logger()


class SlowCalls(msgspec.Struct):
    """The calls of one plug-in that took `PLUGIN_SLOW_SECONDS` or more."""

    count: int = 0
    longest: float = 0.0  # in seconds
    silent_until: float = 0.0  # no warning before this time of the reactor's clock


class Stopwatch:
    """Times plug-in calls on the reactor thread, counts the slow ones, and logs them at a limited rate."""

    def __init__(self, clock: IReactorTime, timer: Callable[[], float] = time.perf_counter) -> None:
        self.slow: dict[str, SlowCalls] = {}  # by plug-in name, after its first slow call
        self._clock = clock
        self._timer = timer  # a monotonic clock, in seconds

    def over(self, plugins: Plugins) -> Plugins:
        """Return the plug-ins with their commands, eviction policies and conflict resolvers timed."""
        return msgspec.structs.replace(
            plugins,
            commands=tuple(self._command(each) for each in plugins.commands),
            policies={name: self.watched(IEvictionPolicy, each, name) for name, each in plugins.policies.items()},
            resolvers={name: self.watched(IConflictResolver, each, name) for name, each in plugins.resolvers.items()},
        )

    def watched(self, interface: Any, plugin: Any, name: str) -> Any:
        """Return a timing proxy for a plug-in. It has only the members of the interface; attributes are copied once."""
        found = _StandIn()
        for attribute, described in interface.namesAndDescriptions():
            own = getattr(plugin, attribute)
            setattr(found, attribute, self._timed(name, own) if isinstance(described, Method) else own)
        directlyProvides(found, interface)
        return found

    def call(self, name: str, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call a function of a plug-in, and time it."""
        return self._timed(name, function)(*arguments)

    def stats(self) -> dict[str, dict[str, float]]:
        """Return the statistics by plug-in name."""
        return {name: {"slow_calls": slow.count, "slowest_seconds": slow.longest} for name, slow in self.slow.items()}

    def _command(self, command: Command) -> Command:
        subcommands = {name: self._command(each) for name, each in command.subcommands.items()}
        function = (self._timed_steps if command.is_async else self._timed)(command.name, command.function)
        steps = command.steps and self._timed_steps(command.name, command.steps)
        return msgspec.structs.replace(command, function=function, steps=steps, subcommands=subcommands)

    def _timed_steps(self, name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        """Time a function, each step of a generator that it returns, and the ``join`` of a resulting `Shares`."""
        timed = self._timed(name, function)
        return lambda *arguments: self._timed_result(name, timed(*arguments))

    def _timed_result(self, name: str, result: Any) -> Any:
        if isinstance(result, Shares):
            return msgspec.structs.replace(result, join=self._timed_steps(name, result.join))
        return relayed(result, self._timed(name, call), partial(self._timed_result, name)) if isgenerator(result) else result

    def _timed(self, name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        timer = self._timer

        def timed(*arguments: Any) -> Any:
            started = timer()
            try:
                return function(*arguments)
            finally:
                elapsed = timer() - started
                if elapsed >= PLUGIN_SLOW_SECONDS:
                    self._record_slow(name, elapsed)

        return timed

    def _record_slow(self, name: str, elapsed: float) -> None:
        slow = self.slow.setdefault(name, SlowCalls())
        slow.count += 1
        slow.longest = max(slow.longest, elapsed)
        now = self._clock.seconds()
        if now >= slow.silent_until:
            slow.silent_until = now + REPORTS_SECONDS
            _log.warn(
                "the plug-in {name} took {ms} ms for one call, which blocked the node; {count} such calls so far",
                name=name,
                ms=round(elapsed * 1000),
                count=slow.count,
            )


class _StandIn:
    """Holds the interface members of a plug-in."""
