"""The `cached` decorator."""

from __future__ import annotations

import inspect
import os
import pickle
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from dataclasses import dataclass
from functools import cache, partial, update_wrapper
from types import MethodType
from typing import Any, Concatenate, Final, Generic, ParamSpec, Protocol, Self, TypeVar, overload

import redis
import redis.asyncio

from .fill import Duration, Fill, Policy, Serializer, invalidation
from .keys import CallKeys, Tag, Tags
from .limits import CACHED_LEASE_SECONDS, CACHED_SOCKET_TIMEOUT_SECONDS
from .transports import AsyncioTransport, SharedState, SyncTransport, is_async, run_sync

_P = ParamSpec("_P")
_Q = ParamSpec("_Q")
_R = TypeVar("_R")

SyncClient = redis.Redis | redis.RedisCluster
AsyncClient = redis.asyncio.Redis | redis.asyncio.RedisCluster
Client = SyncClient | AsyncClient

_DEFAULT_URL: Final = "redis://localhost:6379"


@cache
def _client_at(url: str) -> redis.Redis:
    seconds = CACHED_SOCKET_TIMEOUT_SECONDS
    return redis.Redis.from_url(url, socket_timeout=seconds, socket_connect_timeout=seconds)


def _resolve(client: Client | Callable[[], Client] | None) -> Any:
    if client is None:
        return _client_at(os.environ.get("HYPERCACHE_URL", _DEFAULT_URL))
    return client() if callable(client) else client


@dataclass(frozen=True, slots=True)
class _Cache:
    """The cache of one function, which its bound methods share."""

    function: Callable[..., Any]
    client: Client | Callable[[], Client] | None
    keys: CallKeys
    policy: Policy
    shared: SharedState


class _Wrapper(Generic[_P]):
    """Looks like the function that it wraps to `inspect`, `typing` and `pickle`, and binds like it."""

    def __init__(self, cache: _Cache, bound: tuple[object, ...] = ()) -> None:
        self._wrapped = MethodType(cache.function, *bound) if bound else cache.function
        update_wrapper(self, self._wrapped, updated=())  # type: ignore[arg-type]
        self._cache = cache
        self._bound = bound

    def __getattr__(self, name: str) -> Any:
        return getattr(self.__dict__.get("_wrapped"), name)

    def __reduce__(self) -> str | tuple[Any, ...]:
        return (getattr, (*self._bound, self.__name__)) if self._bound else str(self.__qualname__)

    def __repr__(self) -> str:
        return f"<cached {self._wrapped!r}>"

    def _bind(self, instance: object) -> Self:
        return self if instance is None or self._bound else type(self)(self._cache, (instance,))

    def key(self, /, *args: _P.args, **kwargs: _P.kwargs) -> str:
        """Return the key under which the result for these arguments is cached."""
        return self._cache.keys.key((*self._bound, *args), kwargs)

    def _tags(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Callable[[], list[Tag]]:
        return partial(self._cache.keys.tags, (*self._bound, *args), kwargs)


class CachedFunction(_Wrapper[_P], Generic[_P, _R]):
    """A synchronous function with a cache."""

    def __call__(self, /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """Return the cached result, or call the function."""

        async def compute() -> Any:
            return self._wrapped(*args, **kwargs)

        fill = Fill(self._transport(), self._cache.policy, self.key(*args, **kwargs))
        result: _R = run_sync(fill.get(compute, self._tags(args, kwargs)))
        return result

    @overload
    def __get__(self, instance: None, owner: type | None = None) -> Self: ...
    @overload
    def __get__(
        self: CachedFunction[Concatenate[Any, _Q], _R], instance: object, owner: type | None = None
    ) -> CachedFunction[_Q, _R]: ...
    def __get__(self, instance: object, owner: type | None = None) -> Any:
        """Bind the first argument of a method."""
        return self._bind(instance)

    def invalidate(self, /, *args: _P.args, **kwargs: _P.kwargs) -> bool:
        """Delete the result for these arguments, and return whether there was one. A running call will not store its result."""
        return bool(run_sync(self._transport().execute(("DEL", self.key(*args, **kwargs)))))

    def invalidate_tags(self, *tags: Tag, stale: Duration = 0) -> int:
        """Call `invalidate_tags` with this function's client."""
        return int(run_sync(self._transport().execute(invalidation(tags, stale))))

    def _transport(self) -> SyncTransport:
        return SyncTransport(_resolve(self._cache.client), self._cache.shared)


class AsyncCachedFunction(_Wrapper[_P], Generic[_P, _R]):
    """A coroutine function with a cache."""

    async def __call__(self, /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        """Return the cached result, or await the function."""
        fill = Fill(self._transport(), self._cache.policy, self.key(*args, **kwargs))
        result: _R = await fill.get(partial(self._wrapped, *args, **kwargs), self._tags(args, kwargs))
        return result

    @overload
    def __get__(self, instance: None, owner: type | None = None) -> Self: ...
    @overload
    def __get__(
        self: AsyncCachedFunction[Concatenate[Any, _Q], _R], instance: object, owner: type | None = None
    ) -> AsyncCachedFunction[_Q, _R]: ...
    def __get__(self, instance: object, owner: type | None = None) -> Any:
        """Bind the first argument of a method."""
        return self._bind(instance)

    async def invalidate(self, /, *args: _P.args, **kwargs: _P.kwargs) -> bool:
        """Delete the result for these arguments, and return whether there was one. A running call will not store its result."""
        return bool(await self._transport().execute(("DEL", self.key(*args, **kwargs))))

    async def invalidate_tags(self, *tags: Tag, stale: Duration = 0) -> int:
        """Call `invalidate_tags` with this function's client."""
        return int(await self._transport().execute(invalidation(tags, stale)))

    def _transport(self) -> AsyncioTransport:
        return AsyncioTransport(_resolve(self._cache.client), self._cache.shared)


class _Decorator(Protocol):
    @overload
    def __call__(self, function: Callable[_P, Coroutine[Any, Any, _R]], /) -> AsyncCachedFunction[_P, _R]: ...  # type: ignore[overload-overlap]
    @overload
    def __call__(self, function: Callable[_P, _R], /) -> CachedFunction[_P, _R]: ...


def cached(
    client: Client | Callable[[], Client] | None = None,
    *,
    ttl: Duration | None,
    stale: Duration = 0,
    tags: Tags | Callable[..., Tags] = (),
    lease: Duration = CACHED_LEASE_SECONDS,
    key: Callable[..., object] | None = None,
    ignore: str | Iterable[str] = (),
    name: str | None = None,
    serializer: Serializer = pickle,
    fail_open: bool = True,
) -> _Decorator:
    """Cache the results of a function or coroutine function. Of all callers in all processes, one computes a result.

    Args:
        client: a redis-py client, or a function that returns one for each call. By default, a client for ``$HYPERCACHE_URL``.
        ttl: how long a result is fresh, in seconds; None for forever.
        stale: how much longer it is returned to other callers while one recomputes it.
        tags: format strings over the parameters, such as ``"user:{user_id}"``, or a function of the arguments that returns tags.
        lease: the longest time that a computation may take, at most 60 seconds.
        key: a function of the arguments that returns what identifies the result. By default, all arguments do.
        ignore: parameters that do not affect the result, such as ``self`` or a database session.
        name: the prefix of the keys. By default, the function's module and qualified name.
        serializer: an object with ``dumps`` and ``loads``.
        fail_open: whether to call the function while the cache is unavailable, instead of raising the client's exception.

    Raises:
        ValueError: a time is out of range, or ``tags`` or ``ignore`` names an unknown parameter.
    """
    policy = Policy.of(ttl, stale, lease, serializer, fail_open=fail_open)
    if isinstance(client, str):
        raise TypeError("client must be a redis-py client; use redis.Redis.from_url for a URL")

    def decorate(function: Callable[..., Any]) -> Any:
        if isinstance(function, classmethod | staticmethod):
            raise TypeError(f"@{type(function).__name__} must be above @cached")
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"{function!r} is a generator, whose result cannot be cached")
        wrapper = AsyncCachedFunction if inspect.iscoroutinefunction(function) else CachedFunction
        return wrapper(_Cache(function, client, CallKeys(function, name, key, ignore, tags), policy, SharedState()))

    return decorate


@overload
def invalidate_tags(*tags: Tag, client: SyncClient | None = None, stale: Duration = 0) -> int: ...
@overload
def invalidate_tags(*tags: Tag, client: AsyncClient, stale: Duration = 0) -> Awaitable[int]: ...
def invalidate_tags(*tags: Tag, client: Client | None = None, stale: Duration = 0) -> Any:
    """Delete all keys with one of these tags, and return their number. With an asyncio client, await the result.

    With ``stale``, the keys expire within that many seconds instead. Running calls will not store results with these tags.
    """
    resolved, command = _resolve(client), invalidation(tags, stale)
    if is_async(resolved):
        return AsyncioTransport(resolved, SharedState()).execute(command)
    return run_sync(SyncTransport(resolved, SharedState()).execute(command))
