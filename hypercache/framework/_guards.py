"""Limits the harm of an exception in a plug-in's hook, frame layer or auth provider."""

from functools import partial
from inspect import iscoroutine, iscoroutinefunction
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache._hook_results import FAILURES, finished, started
from hypercache.errors import AuthenticationError, ConfigurationError, WireError
from hypercache.net.log_limiter import LogLimiter
from hypercache.net.reactor.asyncio_reactor import call_hook

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.layers.stack import LinkView

_log = Logger()


def _same(result: Any) -> Any:
    return result


class Guard:
    """Reports the failures of one plug-in."""

    def __init__(self, name: str, clock: IReactorTime) -> None:
        self._name = name
        self._clock = clock
        self._log = LogLimiter(_log, clock, f"failures of the plug-in {name}")

    def report(self, method: str, failure: Failure | None = None) -> str:
        """Log a failure, by default the exception that is being handled, and return a line that names the plug-in."""
        problem = f"{method} of the plug-in {self._name} failed"
        self._log.error("{problem}", problem=problem, log_failure=failure or Failure())
        return problem

    def falling_back(self, plugin: Any, method: str, fallback: object, check: Callable[[Any], Any] = _same) -> Callable[..., Any]:
        """Return a method that returns ``fallback`` if it raises, or if ``check`` refuses its result."""

        def call(*arguments: Any) -> Any:
            try:
                return check(getattr(plugin, method)(*arguments))
            except FAILURES:
                self.report(method)
                return fallback

        return call

    def notifying(self, plugin: Any, method: str) -> Callable[..., Deferred[Any]]:
        """Return a method whose result is not needed. It may be ``async``, and its failure is only logged."""

        def call(*arguments: Any) -> Deferred[Any]:
            result = call_hook(self._clock, lambda: getattr(plugin, method)(*arguments))
            return result.addCallback(started).addErrback(partial(self.report, method))

        return call

    def created(self, factory: Any, method: str, *arguments: Any) -> Any:
        """Call a factory at start-up. Raises ConfigurationError, with one line, if it fails or its result is still to come."""
        try:
            return finished(getattr(factory, method)(*arguments))
        except ConfigurationError:
            raise
        except FAILURES as error:
            reason = " ".join(f"{type(error).__name__}: {error}".split())
            raise ConfigurationError(f"{method} of the plug-in {self._name} failed: {reason}") from None

    def refusing_link(self, plugin: Any, method: str, argument: object, check: Callable[[Any], Any] = _same) -> Any:
        """Call a method during a handshake. Any exception becomes an AuthenticationError."""
        try:
            return check(getattr(plugin, method)(argument))
        except AuthenticationError:
            raise
        except FAILURES:
            raise AuthenticationError(self.report(method)) from None


class Overridden:
    """An object of a plug-in with some of its methods replaced."""

    def __init__(self, plugin: Any, **methods: Callable[..., Any]) -> None:
        vars(self).update(methods, _plugin=plugin)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._plugin, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._plugin, name, value)


def guarded_layers(factory: Any, guard: Guard) -> Overridden:
    """Return a frame layer factory whose exceptions close only their link."""

    def layer(link: LinkView) -> Overridden | None:
        created = guard.refusing_link(factory, "layer", link, finished)
        return None if created is None else _layer(created, link, guard)

    return Overridden(factory, layer=layer)


def _layer(layer: Any, link: LinkView, guard: Guard) -> Overridden:
    """Return a layer that closes its link after an exception. Frames are lost then, so no later frame may pass."""
    has_failed = False

    def process(method: str, frames: list[Any]) -> None:
        nonlocal has_failed
        if has_failed:
            return
        try:
            started(getattr(layer, method)(frames))
        except FAILURES as error:
            if method == "receive" and isinstance(error, WireError):
                raise
            has_failed = True
            link.clock.callLater(0, link.fail, WireError(guard.report(method)))

    return Overridden(
        layer, send=partial(process, "send"), receive=partial(process, "receive"), close=guard.notifying(layer, "close")
    )


def guarded_providers(factory: Any, guard: Guard) -> Overridden:
    """Return an auth provider factory whose exceptions refuse only their link."""

    # The handshake waits for the results of `authenticate` and `verify`, and checks them.
    def guarded(authentication: Any) -> Any:
        if iscoroutine(authentication) or isinstance(authentication, Deferred):
            return authentication
        return Overridden(authentication, verify=guard.falling_back(authentication, "verify", False))

    def provider(*arguments: Any) -> Overridden:
        created = guard.created(factory, "provider", *arguments)
        for flag in ("required", "proves"):
            # Only an explicit False turns a check off.
            if not (value := getattr(created, flag, True)) and value != 0:
                raise ConfigurationError(f"{flag} of the plug-in {factory.name} must be True or False, not {value!r}")
        if iscoroutinefunction(getattr(created, "key_id", None)):
            raise ConfigurationError(f"key_id of the plug-in {factory.name} cannot be async")
        return Overridden(
            created,
            authenticate=partial(guard.refusing_link, created, "authenticate", check=guarded),
            key_id=guard.falling_back(created, "key_id", "", finished),
        )

    return Overridden(factory, provider=provider)
