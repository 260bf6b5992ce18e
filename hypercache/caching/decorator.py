"""The decorators `cached` and `cached_batch`."""

from __future__ import annotations

import inspect
import pickle
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from typing import Any, ParamSpec, Protocol, TypeVar, overload

from .batches import AsyncCachedBatchFunction, BatchCache, CachedBatchFunction
from .clients import AsyncClient, Client, SyncClient, is_async, resolve
from .functions import AsyncCachedFunction, CachedFunction, FunctionCache
from .identity.values import is_standard
from .keys import CallKeys, Tag, Tags
from .limits import CACHED_LEASE_SECONDS
from .policy import Duration, Lifetime, Policy, Serializer
from .requests import invalidate, invalidation
from .transports import AsyncioTransport, SharedState, SyncTransport, run_sync

_P = ParamSpec("_P")
_R = TypeVar("_R")
_K = TypeVar("_K")


class _Decorator(Protocol):
    @overload
    def __call__(self, function: Callable[_P, Coroutine[Any, Any, _R]], /) -> AsyncCachedFunction[_P, _R]: ...  # type: ignore[overload-overlap]
    @overload
    def __call__(self, function: Callable[_P, _R], /) -> CachedFunction[_P, _R]: ...


class _BatchDecorator(Protocol):
    @overload
    def __call__(self, function: Callable[_P, Coroutine[Any, Any, Mapping[_K, _R]]], /) -> AsyncCachedBatchFunction[_P, _K, _R]: ...
    @overload
    def __call__(self, function: Callable[_P, Mapping[_K, _R]], /) -> CachedBatchFunction[_P, _K, _R]: ...


def cached(
    client: Client | Callable[[], Client] | None = None,
    *,
    ttl: Lifetime,
    stale: Duration = 0,
    tags: Tags | Callable[..., Tags] = (),
    lease: Duration = CACHED_LEASE_SECONDS,
    key: Callable[..., object] | None = None,
    ignore: str | Iterable[str] = (),
    name: str | None = None,
    serializer: Serializer = pickle,
    fail_open: bool = True,
    local: int = 0,
    stale_if_error: Duration = 0,
    background: bool = False,
    jitter: float = 0.0,
    supplied: str | Iterable[str] | None = None,
) -> _Decorator:
    """Cache the results of a function or coroutine function. Of all callers in all processes, one computes a result.

    Args:
        client: a redis-py client, or a function that returns one for each call. By default, a client for ``$HYPERCACHE_URL``.
        ttl: how long a result is fresh, in seconds; None for forever. A function of the result may also return 0, not to cache it.
        stale: how much longer it is returned to other callers while one recomputes it.
        tags: format strings over the parameters, such as ``"user:{user_id}"``, or a function of the arguments that returns tags.
        lease: the longest time that a computation may take, at most 60 seconds.
        key: a function of the arguments that returns what identifies the result. By default, all arguments do.
        ignore: parameters that do not affect the result, such as ``self`` or a database session.
        name: the prefix of the keys. By default, the function's module and qualified name.
        serializer: an object with ``dumps`` and ``loads``.
        fail_open: whether to call the function if the cache fails, instead of raising the cache's exception.
        local: how many results are also kept in the process. Their callers share one object.
        stale_if_error: how long after ``ttl`` and ``stale`` a result is returned if the function raises an exception.
        background: whether a stale result is recomputed in a thread or task, so that no caller waits.
        jitter: the largest share by which each ``ttl`` is shortened at random, such as 0.1.
        supplied: the parameters that the decorators below supply, or ``()`` if they pass all arguments on. By default, a call
            whose arguments reach the function in other positions is identified by all of them.

    Raises:
        ValueError: a time is out of range, ``tags``, ``ignore`` or ``supplied`` names an unknown parameter, or the function's
            calls cannot be told from those of others, as for a lambda.
    """
    policy = Policy.of(
        ttl, stale, lease, serializer, fail_open=fail_open, stale_if_error=stale_if_error, background=background, jitter=jitter
    )
    _check_types(client, key, serializer)

    def decorate(function: Callable[..., Any]) -> Any:
        wrapper = AsyncCachedFunction if _is_coroutine_function(function) else CachedFunction
        return wrapper(FunctionCache(function, client, CallKeys(function, name, key, ignore, tags, supplied), policy, local))

    return decorate


def cached_batch(
    client: Client | Callable[[], Client] | None = None,
    *,
    ttl: Lifetime,
    ids: str | None = None,
    stale: Duration = 0,
    tags: Tags | Callable[..., Tags] = (),
    lease: Duration = CACHED_LEASE_SECONDS,
    key: Callable[..., object] | None = None,
    ignore: str | Iterable[str] = (),
    name: str | None = None,
    serializer: Serializer = pickle,
    fail_open: bool = True,
    local: int = 0,
    stale_if_error: Duration = 0,
    background: bool = False,
    jitter: float = 0.0,
    supplied: str | Iterable[str] | None = None,
) -> _BatchDecorator:
    """Cache a function that takes a list of ids and returns a mapping from id to result. It is called with only the missing ids.

    ``ids`` names the parameter with the list; by default, it is the first one after ``self`` or ``cls``. The other arguments are
    those of `cached`, and apply to each id: in ``tags`` and ``key``, that parameter stands for one id.
    """
    policy = Policy.of(
        ttl, stale, lease, serializer, fail_open=fail_open, stale_if_error=stale_if_error, background=background, jitter=jitter
    )
    _check_types(client, key, serializer)

    def decorate(function: Callable[..., Any]) -> Any:
        wrapper = AsyncCachedBatchFunction if _is_coroutine_function(function) else CachedBatchFunction
        return wrapper(BatchCache(function, client, CallKeys(function, name, key, ignore, tags, supplied), policy, local, ids))

    return decorate


def _check_types(client: object, key: object, serializer: object) -> None:
    if issubclass(type(client), str):
        raise TypeError("client must be a redis-py client; use redis.Redis.from_url for a URL")
    if not (client is None or callable(client) or _may_have(client, "execute_command")):
        raise TypeError(f"client must be a redis-py client or a function that returns one, not a {type(client).__qualname__}")
    if not (key is None or callable(key)):
        raise TypeError(f"key must be a function of the arguments, not {key!r}")
    if not (_may_have(serializer, "dumps") and _may_have(serializer, "loads")):
        raise TypeError(f"serializer must have dumps and loads, as the module json does, but is {serializer!r}")


def _may_have(value: object, attribute: str) -> bool:
    """Return whether an object has an attribute, or is of a class of the application that may provide it by the first call."""
    kind = type(value)
    return not (is_standard(kind) or kind.__module__.startswith("redis.")) or hasattr(value, attribute)


def _is_coroutine_function(function: Callable[..., Any]) -> bool:
    """Raises TypeError if the function cannot be cached."""
    if isinstance(function, classmethod | staticmethod):
        raise TypeError(f"@{type(function).__name__} must be above @cached")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{function!r} is a generator, whose result cannot be cached")
    # Before Python 3.12, an object such as that of asgiref's `sync_to_async` cannot mark itself as a coroutine function.
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


@overload
def invalidate_tags(*tags: Tag, client: SyncClient | None = None, stale: Duration = 0) -> int: ...
@overload
def invalidate_tags(*tags: Tag, client: AsyncClient, stale: Duration = 0) -> Awaitable[int]: ...
def invalidate_tags(*tags: Tag, client: Client | None = None, stale: Duration = 0) -> Any:
    """Delete all keys with one of these tags, and return their number. With an asyncio client, await the result.

    With ``stale``, the keys expire within that many seconds instead. Running calls will not store results with these tags.
    """
    resolved, command = resolve(client), invalidation(tags, stale)
    if is_async(resolved):
        return invalidate(AsyncioTransport(resolved, SharedState()), command, tags)
    return run_sync(invalidate(SyncTransport(resolved, SharedState()), command, tags))
