"""Limits the harm of an exception in a policy, frame layer, auth provider, audit observer, loader, RDB converter or backend.

`hypercache.plugin_loader.commands` does the same for commands, and `hypercache.values.registry` for data types.
"""

from __future__ import annotations

from functools import partial
from inspect import iscoroutine, iscoroutinefunction
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache._hook_results import finished, started
from hypercache.errors import AuthenticationError, BackendError, ConfigurationError, WireError
from hypercache.interfaces import IStorageBackend
from hypercache.net.log_limiter import LogLimiter
from hypercache.plugin_loader.replies import FAILURES
from hypercache.values import type_name_of, type_of
from hypercache.values.blobs import Blob
from hypercache.values.rdb_modules import encode_module_value

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.layers.stack import LinkView
    from hypercache.plugin_loader.loading import Plugins
    from hypercache.store import Candidate

_log = Logger()


def contained(plugins: Plugins, clock: IReactorTime) -> Plugins:
    """Return the plug-ins with their exceptions logged, at a limited rate, and turned into a safe result."""

    def wrap(change: Callable[[Any, _Guard], Any], plugin: Any) -> Any:
        return change(plugin, _Guard(plugin.name, LogLimiter(_log, clock, f"failures of the plug-in {plugin.name}")))

    return msgspec.structs.replace(
        plugins,
        policies={name: wrap(_policy, each) for name, each in plugins.policies.items()},
        layers=tuple(wrap(_layer_factory, each) for each in plugins.layers),
        auth_providers={name: wrap(_provider_factory, each) for name, each in plugins.auth_providers.items()},
        converters=tuple(wrap(_converter, each) for each in plugins.converters),
        loaders={name: wrap(_loader_factory, each) for name, each in plugins.loaders.items()},
        backends={name: wrap(_backend_factory, each) for name, each in plugins.backends.items()},
        audit_observers={name: wrap(_audit_observer, each) for name, each in plugins.audit_observers.items()},
    )


def _same(result: Any) -> Any:
    return result


class _Guard:
    """Reports the failures of one plug-in."""

    def __init__(self, name: str, log: LogLimiter) -> None:
        self._name = name
        self._log = log

    def report(self, method: str, failure: Failure | None = None) -> str:
        """Log a failure, by default the exception that is being handled, and return a line that names the plug-in."""
        problem = f"{method} of the plug-in {self._name} failed"
        self._log.error("{problem}", problem=problem, log_failure=failure or Failure())  # type: ignore[no-untyped-call]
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
            result = maybeDeferred(lambda: getattr(plugin, method)(*arguments))
            return result.addCallback(started).addErrback(partial(self.report, method))

        return call

    def created(self, method: str, result: object) -> Any:
        """Return what a factory has created at start-up. Raises ConfigurationError if that is still to come."""
        try:
            return finished(result)
        except TypeError as error:
            raise ConfigurationError(f"{method} of the plug-in {self._name}: {error}") from None

    def refusing_link(self, plugin: Any, method: str, argument: object, check: Callable[[Any], Any] = _same) -> Any:
        """Call a method during a handshake. Any exception becomes an AuthenticationError."""
        try:
            return check(getattr(plugin, method)(argument))
        except AuthenticationError:
            raise
        except FAILURES:
            raise AuthenticationError(self.report(method)) from None


class _Overridden:
    """An object of a plug-in with some of its methods replaced."""

    def __init__(self, plugin: Any, **methods: Callable[..., Any]) -> None:
        vars(self).update(methods, _plugin=plugin)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._plugin, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._plugin, name, value)


def _policy(policy: Any, guard: _Guard) -> _Overridden:
    def score(candidate: Candidate) -> float:
        try:
            result: float = policy.score(candidate)
            if not isinstance(result, int):
                result = float(result)
        except FAILURES:
            guard.report("score")
            return candidate.idle_ticks
        return result

    return _Overridden(policy, score=score)


def _layer_factory(factory: Any, guard: _Guard) -> _Overridden:
    def layer(link: LinkView) -> _Overridden | None:
        created = guard.refusing_link(factory, "layer", link, finished)
        return None if created is None else _layer(created, link, guard)

    return _Overridden(factory, layer=layer)


def _layer(layer: Any, link: LinkView, guard: _Guard) -> _Overridden:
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

    return _Overridden(
        layer, send=partial(process, "send"), receive=partial(process, "receive"), close=guard.notifying(layer, "close")
    )


def _provider_factory(factory: Any, guard: _Guard) -> _Overridden:
    # The handshake waits for the results of `authenticate` and `verify`, and checks them.
    def guarded(authentication: Any) -> Any:
        if iscoroutine(authentication) or isinstance(authentication, Deferred):
            return authentication
        return _Overridden(authentication, verify=guard.falling_back(authentication, "verify", False))

    def provider(*arguments: Any) -> _Overridden:
        created = guard.created("provider", factory.provider(*arguments))
        for flag in ("required", "proves"):
            # Only an explicit False turns a check off.
            if not (value := getattr(created, flag, True)) and value != 0:
                raise ConfigurationError(f"{flag} of the plug-in {factory.name} must be True or False, not {value!r}")
        if iscoroutinefunction(getattr(created, "key_id", None)):
            raise ConfigurationError(f"key_id of the plug-in {factory.name} cannot be async")
        return _Overridden(
            created,
            authenticate=partial(guard.refusing_link, created, "authenticate", check=guarded),
            key_id=guard.falling_back(created, "key_id", "", finished),
        )

    return _Overridden(factory, provider=provider)


def _audit_observer(observer: Any, guard: _Guard) -> _Overridden:
    return _Overridden(observer, on_event=guard.notifying(observer, "on_event"))


def _loader_factory(factory: Any, guard: _Guard) -> _Overridden:
    def loader(*arguments: Any) -> Any:
        created = guard.created("loader", factory.loader(*arguments))
        # `loader_named` reports a loader without the method.
        return _Overridden(created, close=guard.notifying(created, "close")) if hasattr(created, "close") else created

    return _Overridden(factory, loader=loader)


def _converter(converter: Any, guard: _Guard) -> _Overridden:
    def from_rdb(encoding: int, items: Any) -> Any:
        try:
            value = converter.from_rdb(encoding, items)
            if not value or type_name_of(value) != converter.type_name:
                raise TypeError(f"the result is empty, or not of the type {converter.type_name}")
        except ValueError:
            raise
        except FAILURES:
            raise ValueError(guard.report("from_rdb")) from None
        # The converter may keep its result, and must not share it with the store. Other types are serialized when stored.
        return value.copy() if type(value) is Blob else value

    def to_rdb(value: Any) -> tuple[int, list[Any]]:
        try:
            encoding, items = finished(converter.to_rdb(type_of(value).copy(value)), may_yield=True)
            # Only to report an invalid result as the plug-in's failure.
            encode_module_value(converter.name, encoding, items := list(finished(items, may_yield=True)))
        except FAILURES:
            raise ValueError(guard.report("to_rdb")) from None
        return encoding, items

    return _Overridden(converter, from_rdb=from_rdb, to_rdb=to_rdb)


def _backend_factory(factory: Any, guard: _Guard) -> _Overridden:
    def backend(*arguments: Any) -> _Overridden:
        created = guard.created("backend", factory.backend(*arguments))

        def call(method: str, *given: Any) -> Any:
            # A storage node handles failed Deferreds, but expects no exception.
            result = maybeDeferred(lambda: getattr(created, method)(*given))
            return result.addCallback(finished, may_yield=method == "scan").addErrback(report, method)

        return _Overridden(created, **{name: partial(call, name) for name in IStorageBackend.names() if name != "name"})

    def report(failure: Failure, method: str) -> Failure | None:
        if failure.check(BackendError, CancelledError):  # type: ignore[no-untyped-call]
            return failure
        guard.report(method, failure)
        return None if method == "close" else failure

    return _Overridden(factory, backend=backend)
