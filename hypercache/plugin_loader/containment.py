"""Limits the harm of an exception in a policy, frame layer, auth provider, audit observer, loader, RDB converter or backend.

`hypercache.plugin_loader.commands` does the same for commands, and `hypercache.values.registry` for data types.
"""

from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet.defer import CancelledError, maybeDeferred
from twisted.python.failure import Failure

from hypercache._hook_results import FAILURES, finished
from hypercache.errors import BackendError
from hypercache.framework._guards import Guard, Overridden, guarded_layers, guarded_providers
from hypercache.interfaces import IStorageBackend
from hypercache.values import type_name_of, type_of
from hypercache.values.blobs import Blob
from hypercache.values.rdb_modules import encode_module_value

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.plugin_loader.loading import Plugins
    from hypercache.store import Candidate


def contained(plugins: Plugins, clock: IReactorTime) -> Plugins:
    """Return the plug-ins with their exceptions logged, at a limited rate, and turned into a safe result."""

    def wrap(change: Callable[[Any, Guard], Any], plugin: Any) -> Any:
        return change(plugin, Guard(plugin.name, clock))

    return msgspec.structs.replace(
        plugins,
        policies={name: wrap(_policy, each) for name, each in plugins.policies.items()},
        layers=tuple(wrap(guarded_layers, each) for each in plugins.layers),
        auth_providers={name: wrap(guarded_providers, each) for name, each in plugins.auth_providers.items()},
        converters=tuple(wrap(_converter, each) for each in plugins.converters),
        loaders={name: wrap(_loader_factory, each) for name, each in plugins.loaders.items()},
        backends={name: wrap(_backend_factory, each) for name, each in plugins.backends.items()},
        audit_observers={name: wrap(_audit_observer, each) for name, each in plugins.audit_observers.items()},
    )


def _policy(policy: Any, guard: Guard) -> Overridden:
    def score(candidate: Candidate) -> float:
        try:
            result: float = policy.score(candidate)
            if not isinstance(result, int):
                result = float(result)
        except FAILURES:
            guard.report("score")
            return candidate.idle_ticks
        return result

    return Overridden(policy, score=score)


def _audit_observer(observer: Any, guard: Guard) -> Overridden:
    return Overridden(observer, on_event=guard.notifying(observer, "on_event"))


def _loader_factory(factory: Any, guard: Guard) -> Overridden:
    def loader(*arguments: Any) -> Any:
        created = guard.created(factory, "loader", *arguments)
        # `loader_named` reports a loader without the method.
        return Overridden(created, close=guard.notifying(created, "close")) if hasattr(created, "close") else created

    return Overridden(factory, loader=loader)


def _converter(converter: Any, guard: Guard) -> Overridden:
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

    return Overridden(converter, from_rdb=from_rdb, to_rdb=to_rdb)


def _backend_factory(factory: Any, guard: Guard) -> Overridden:
    def backend(*arguments: Any) -> Overridden:
        created = guard.created(factory, "backend", *arguments)

        def call(method: str, *given: Any) -> Any:
            # A storage node handles failed Deferreds, but expects no exception.
            result = maybeDeferred(lambda: getattr(created, method)(*given))
            return result.addCallback(finished, may_yield=method == "scan").addErrback(report, method)

        return Overridden(created, **{name: partial(call, name) for name in IStorageBackend.names() if name != "name"})

    def report(failure: Failure, method: str) -> Failure | None:
        if failure.check(BackendError, CancelledError):  # type: ignore[no-untyped-call]
            return failure
        guard.report(method, failure)
        return None if method == "close" else failure

    return Overridden(factory, backend=backend)
