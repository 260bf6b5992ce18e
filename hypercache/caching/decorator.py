"""The decorators `cached` and `cached_batch`."""

import inspect
import pickle
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from typing import Any, ParamSpec, Protocol, TypeVar, overload

from .batches import AsyncCachedBatchFunction, BatchCache, CachedBatchFunction
from .clients import AsyncClient, Client, SyncClient, is_async, resolve
from .functions import AsyncCachedFunction, CachedFunction, FunctionCache
from .keys import CallKeys, Tag, Tags, tag_list
from .limits import CACHED_LEASE_SECONDS
from .policy import Duration, Lifetime, Policy, Serializer
from .requests import invalidate, invalidation
from .secret import secret_of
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
    secret: str | bytes | None = None,
) -> _Decorator:
    """Cache the results of a function or coroutine function. Of all callers in all processes, one computes a result.

    Times are seconds or a ``timedelta``. Put ``@classmethod`` or ``@staticmethod`` above this decorator.
    ``Users.name.invalidate(7)`` then takes the arguments of ``Users.name(7)``. `CachedFunction.key` has the rules for keys. Forking
    servers need no hooks: a forked process starts with an empty local tier and new statistics.

    Waiting and exceptions:

    - The callers that have waited for a computation share its exception. Other processes get it only if ``pickle`` is the
      serializer and can restore it. Otherwise, and after a result that cannot be stored, they run the function concurrently.
    - If the computing task is cancelled, the next waiter takes over. After twice ``lease``, a waiter runs the function without the
      cache.
    - Waiting takes one connection per key and process, up to 32 or half of the client's pool. Further keys are polled every 50 ms.
    - A nested call never waits for a computation that is waiting for it. A recursive call, or a call within a batch function, waits
      at most 1 s for another process.
    - A nested call does not pass on its tags. It may return a stale result, a local copy, or a result that a running invalidation
      has not reached yet. ``inner.__wrapped__(…)`` bypasses the cache.

    Stale results:

    - With ``stale_if_error``, an exception in the period ``stale`` also gives the old result. An invalidated result is never
      returned after an exception.
    - After an exception that no caller gets, a warning is logged, and the process returns the old result for 1 s before it tries
      again.
    - The periods are derived from the key's remaining TTL. While a deployment raises ``stale`` or ``stale_if_error``, the old
      processes treat new results as fresh for that much longer. Change ``name`` as well if that matters.
    - A background refresh has the caller's context variables, and copies of the collections and dataclasses among the arguments.
      Other objects, ``self`` and ignored arguments are not copied. The result is dropped if the key has changed.
    - If the event loop ends during a refresh, as with one ``asyncio.run`` per call, the refresh starts again in a thread, for which
      the process waits at exit. If it fails there, the next caller recomputes the result and waits.
    - A process runs up to 8 refresh threads and 100 refresh tasks. Beyond that, a later call refreshes the result.

    The local tier:

    - A thread copies a result shortly after a call has read or stored it, unless it is stale or larger than 1 MiB. Each copy is
      read again after 60 s. A result that is or holds an iterator is deserialized for each caller.
    - The thread has one connection for each node. It needs the commands CLIENT TRACKING, GET, PTTL and HYPERCACHE.TAG LIST.
    - The tier is emptied if a connection fails or a primary changes. It is not used while its node has no majority.

    Outages:

    - ``fail_open`` covers each error that concerns only the cache: an unreachable or full server, a wrong password, a tag that is
      too long, or an exception of the serializer or of a ``tags`` or ``ttl`` function. A warning is logged once per minute. A
      missing secret, a malformed URL, and arguments from which no key can be derived, always raise.
    - While the circuit breaker skips a node, a probe in the background tries it at most every 0.5 s.
    - If a result cannot be stored, the concurrent calls of one process still share one computation, and each gets its own copy. A
      call never joins a computation that its own process has invalidated, even if the invalidation raised.
    - The asyncio ``RedisCluster`` of redis-py 5.1 can forget all nodes during a failover and never reconnect. Use a newer version.

    Args:
        client: a ``Redis``, a ``RedisCluster`` or a Sentinel's ``master_for``, with any ``protocol`` and ``decode_responses``. It
            may also be a function that returns one for each call, or an object that forwards to one, such as a Flask extension. The
            default is a synchronous client for ``$HYPERCACHE_URL``, with timeouts of 5 s, and of at most 1 s for Sentinels. A
            coroutine function uses a synchronous client in threads, which makes a hit slower. Several event loops cannot share a
            client of ``redis.asyncio``, so pass a function that returns the running loop's client.
        ttl: how long a result is fresh; None for forever. It may be a function of the result, which returns 0 not to cache it.
        stale: how much longer the result is returned to other callers while one recomputes it.
        tags: format strings over the parameters, such as ``"user:{user.id}"``, or a function of the arguments that returns tags.
        lease: the longest time that a computation may take, at most 60 s. A slower result is not cached, and a warning is logged.
        key: a function of the arguments that returns what identifies the result. By default, all arguments do.
        ignore: parameters that do not affect the result, such as ``self`` or a database session.
        name: the prefix of the keys. By default, the function's module and qualified name. It is required if those do not identify
            the function: for a closure, a lambda, a local function, a partial, a bound method, a callable object, a function with
            another decorator below this one, a function without a module file, and a second function of the same name.
        serializer: an object with ``dumps`` and ``loads``, such as the module ``json``. It reads only values with a valid
            signature. A stored value that it cannot read is recomputed.
        fail_open: whether to call the function if the cache fails, instead of raising the cache's exception.
        local: how many results are also kept in the process. Their callers share one object.
        stale_if_error: how long after ``ttl`` and ``stale`` a result is returned if the function raises an exception.
        background: whether a stale result is recomputed in a thread or task, so that no caller waits.
        jitter: the largest share by which each ``ttl`` is shortened at random, such as 0.1, so that results do not expire together.
        supplied: the parameters that the decorators below supply, or ``()`` if they pass all arguments on. A caller leaves such a
            parameter out, or passes it by name. A ``key`` or ``tags`` function gets None for one that was left out. Behind a
            decorator, ``key``, ``ignore``, ``tags`` that depend on arguments, and `cached_batch` require it.
        secret: the secret of the deployment, which separates its keys and tags and signs its values. By default,
            ``$HYPERCACHE_SECRET`` at the time of each call. Surrounding white space does not count. Without a secret, or with an
            empty one, each call raises ValueError.

    Raises:
        ValueError: a time is out of range, ``tags``, ``ignore`` or ``supplied`` names an unknown parameter, or the function
            requires ``name`` or ``supplied``.
    """
    policy = Policy.of(
        ttl, stale, lease, serializer, fail_open=fail_open, stale_if_error=stale_if_error, background=background, jitter=jitter
    )
    _check_types(client, key, serializer, secret)

    def decorate(function: Callable[..., Any]) -> Any:
        wrapper = AsyncCachedFunction if _is_coroutine_function(function) else CachedFunction
        return wrapper(
            FunctionCache(function, client, secret, CallKeys(function, name, key, ignore, tags, supplied), policy, local)
        )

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
    secret: str | bytes | None = None,
) -> _BatchDecorator:
    """Cache a function that takes a list of ids and returns a mapping from id to result. It is called with only the missing ids.

    ``ids`` names the parameter with the list; by default, it is the first one after ``self`` or ``cls``. The other arguments are
    those of `cached`, and apply to each id: in ``tags`` and ``key``, that parameter stands for one id.

    - The ids must be hashable, and the result is a ``dict`` in their order. Returning ``1`` for the id ``"1"`` raises TypeError.
    - An id that the function leaves out is cached as absent, and is left out of later results too. A ``ttl`` function gets None for
      it.
    - The function is called a second time only for ids that another caller has leased but not stored. If that caller's function
      raises, all calls that have waited for one of its ids get the exception.
    - ``stale_if_error`` applies only if every id that the function was called with has an old result.
    """
    policy = Policy.of(
        ttl, stale, lease, serializer, fail_open=fail_open, stale_if_error=stale_if_error, background=background, jitter=jitter
    )
    _check_types(client, key, serializer, secret)

    def decorate(function: Callable[..., Any]) -> Any:
        wrapper = AsyncCachedBatchFunction if _is_coroutine_function(function) else CachedBatchFunction
        return wrapper(
            BatchCache(function, client, secret, CallKeys(function, name, key, ignore, tags, supplied), policy, local, ids)
        )

    return decorate


def _check_types(client: object, key: object, serializer: object, secret: object) -> None:
    _check_secret(secret)
    if issubclass(type(client), str):
        raise TypeError("client must be a redis-py client; use redis.Redis.from_url for a URL")
    if not (client is None or callable(client) or _may_have(client, "execute_command")):
        raise TypeError(f"client must be a redis-py client or a function that returns one, not a {type(client).__qualname__}")
    if not (key is None or callable(key)):
        raise TypeError(f"key must be a function of the arguments, not {key!r}")
    if not (_may_have(serializer, "dumps") and _may_have(serializer, "loads")):
        raise TypeError(f"serializer must have dumps and loads, as the module json does, but is {serializer!r}")


def _check_secret(secret: object) -> None:
    if not isinstance(secret, str | bytes | None):
        raise TypeError(f"secret must be a str or bytes, not a {type(secret).__qualname__}")


def _may_have(value: object, attribute: str) -> bool:
    """Return whether an object has an attribute, or is of a class of the application that may provide it by the first call."""
    package = type(value).__module__.partition(".")[0]
    return not (package in sys.stdlib_module_names or package == "redis") or hasattr(value, attribute)


def _is_coroutine_function(function: Callable[..., Any]) -> bool:
    """Raises TypeError if the function cannot be cached."""
    if isinstance(function, classmethod | staticmethod):
        raise TypeError(f"@{type(function).__name__} must be above @cached")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{function!r} is a generator, whose result cannot be cached")
    # An object with an `async def __call__` need not mark itself as a coroutine function.
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


@overload
def invalidate_tags(
    *tags: Tag, client: SyncClient | None = None, stale: Duration = 0, secret: str | bytes | None = None
) -> int: ...
@overload
def invalidate_tags(*tags: Tag, client: AsyncClient, stale: Duration = 0, secret: str | bytes | None = None) -> Awaitable[int]: ...
def invalidate_tags(*tags: Tag, client: Client | None = None, stale: Duration = 0, secret: str | bytes | None = None) -> Any:
    """Delete all keys with one of these tags, and return their number. With an asyncio client, await the result.

    Running calls will not store results with these tags. Only the keys of one ``secret`` are affected, as for `cached`.

    With ``stale``, the keys expire within that many seconds instead. A function with at least that ``stale`` returns the old
    results while one caller recomputes them. A function with at least that ``stale_if_error`` returns them only after an exception.
    """
    _check_secret(secret)
    names = secret_of(secret).tags(tag_list(tags))
    resolved, command = resolve(client), invalidation(names, stale)
    if is_async(resolved):
        return invalidate(AsyncioTransport(resolved, SharedState()), command, names)
    return run_sync(invalidate(SyncTransport(resolved, SharedState()), command, names))
