"""The objects that `cached` returns."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial, update_wrapper
from time import monotonic
from types import MethodType
from typing import Any, Concatenate, ParamSpec, Protocol, Self, TypeVar, overload

from redis.exceptions import RedisClusterException, RedisError

from .classmethods import is_in_plain_class_method, watch_class_body
from .clients import Client, resolve
from .fill import Batch, value_of_hit
from .items import Item
from .keys import Arguments, CallKeys, Tag, tag_list
from .local import MISSING, LocalTier
from .policy import Duration, Policy
from .requests import delete, invalidate, invalidation
from .secret import Secret, secret_of
from .statistics import Statistics
from .transports import CLIENT_ERRORS, FETCH, AsyncioTransport, SharedState, SyncTransport, Transport, run_sync
from .values import ABSENT

_P = ParamSpec("_P")
_Q = ParamSpec("_Q")
_T = TypeVar("_T")


# A type checker does not apply `classmethod` or `staticmethod` to a descriptor. So the overloads of `__get__` tell the kind of a
# method by its first parameter: by the name, or else by whether it takes just the instance.
class TakesCls(Protocol[_Q]):
    """A class method."""

    def __call__(_, /, cls: Any, *args: _Q.args, **kwargs: _Q.kwargs) -> Any: ...  # noqa: D102, N805


class TakesSelf(Protocol[_Q]):
    """An instance method."""

    def __call__(_, /, self: Any, *args: _Q.args, **kwargs: _Q.kwargs) -> Any: ...  # noqa: D102, N805


class Unrelated:
    """A type that only a parameter for any object takes."""


@dataclass(frozen=True, slots=True)
class FunctionCall:
    """A call of a function with one result. See `fill.Call`."""

    cache: FunctionCache
    kind: type[Transport]
    secret: Secret
    args: tuple[Any, ...]
    kwargs: dict[str, Any]

    def arguments(self, item: Item) -> Arguments:
        """Return the arguments that an item's key and tags are derived from."""
        return self.args, self.kwargs

    async def compute(self, items: list[Item]) -> Sequence[Any]:
        """Run the function."""
        return [await self.kind.run(self.cache.function, self.args, self.kwargs)]

    def is_unchanged(self, item: Item) -> bool:
        """Return whether the arguments still have an item's key."""
        try:
            return self.cache.keys.key(self.secret.namespace, *self.arguments(item)) == item.key
        except Exception:  # noqa: BLE001 - they had a key when the call began
            return False

    def tags(self, item: Item) -> Sequence[Tag]:
        """Return the tags of an item."""
        return self.cache.keys.tags(*self.arguments(item))

    def snapshot(self) -> Self:
        """Return the call with copies of its arguments."""
        args, kwargs = self.cache.keys.snapshot(self.args, self.kwargs)
        return replace(self, args=args, kwargs=kwargs)


class FunctionCache:
    """The cache of one function, which its bound methods share. Its methods take the bound instance as the first of ``args``."""

    def __init__(
        self,
        function: Callable[..., Any],
        client: Client | Callable[[], Client] | None,
        secret: str | bytes | None,
        keys: CallKeys,
        policy: Policy,
        local: int,
    ) -> None:
        self.function = function
        self.keys = keys
        self._secret = secret
        self._client = client
        self._policy = policy
        self._local = LocalTier(local, policy.kept_ms, policy.serializer) if local else None
        self.shared = SharedState(keys.name, self._local, skips_outages=policy.fail_open)
        self._is_class_method: bool | None = None
        self._last_transport: Transport | None = None

    def connect(self, kind: type[Transport]) -> Transport:
        """Return the transport for the current client."""
        transport, client = self._last_transport, resolve(self._client)
        return kind(client, self.shared) if transport is None or transport.client is not client else transport

    def transport(self, kind: type[Transport]) -> Transport | None:
        """Like `connect`, for a call. Return None if a client factory fails and the policy tolerates that."""
        transport = self._last_transport
        if transport is not None and transport.client is self._client:
            return transport
        try:
            transport = self.connect(kind)
        except (RedisError, RedisClusterException) as error:
            self.shared.recorder.record("error")
            if not self._policy.fail_open:
                raise
            self.shared.recorder.warn("%s runs without the cache, because there is no client: %s", self.keys.name, error)
            return None
        self._last_transport = transport
        return transport

    def key(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str:
        """Return the key of a call."""
        return self.keys.key(secret_of(self._secret).namespace, args, kwargs)

    async def invalidate(self, kind: type[Transport], args: tuple[Any, ...], kwargs: dict[str, Any]) -> int:
        """Delete the result of a call, and return the number of keys."""
        keys = self.keys.all_keys(secret_of(self._secret).namespace, args, kwargs)
        return await delete(self.connect(kind), keys)

    async def invalidate_tags(self, kind: type[Transport], tags: Sequence[Tag], stale: Duration) -> int:
        """Invalidate tags, and return the number of keys."""
        names = secret_of(self._secret).tags(tag_list(tags))
        return await invalidate(self.connect(kind), invalidation(names, stale), names)

    def check_class(self, wrapper: object, args: tuple[Any, ...]) -> None:
        """Raise TypeError if these are the arguments of a class method without its class."""
        if next(iter(self.keys.signature.parameters), None) == "cls" and not (args and isinstance(args[0], type)):
            if self._is_class_method is None:
                self._is_class_method = is_in_plain_class_method(wrapper)
            if self._is_class_method:
                raise TypeError(
                    f"{self.keys.name} became a class method outside of its class; pass the class as the first argument"
                )

    def get_locally(self, transport: Transport, secret: Secret, key: str, began: float) -> Any:
        """Return the local copy of a key's value, or `MISSING`."""
        value = MISSING if self._local is None else self._local.get((transport.server.trackers, key), secret, began)
        if value is not MISSING:
            self.shared.recorder.record("local_hit", monotonic() - began)
        return value

    def call(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Return the result of a synchronous function. Hits are handled here, because a coroutine would cost too much time."""
        began, secret = monotonic(), secret_of(self._secret)
        key = self.keys.key(secret.namespace, args, kwargs)
        if (transport := self.transport(SyncTransport)) is None:
            return self.function(*args, **kwargs)
        if self._local is not None and (value := self.get_locally(transport, secret, key, began)) is not MISSING:
            return value
        try:
            reply = transport.send((FETCH, key, *self._policy.fetch_arguments))
        except CLIENT_ERRORS as error:
            reply = error
        value = value_of_hit(transport, self._policy, secret, key, reply, began)
        return run_sync(self._fill(transport, secret, key, reply, began, args, kwargs)) if value is MISSING else value

    async def call_async(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Like `call`, for a coroutine function."""
        began, secret = monotonic(), secret_of(self._secret)
        key = self.keys.key(secret.namespace, args, kwargs)
        if (transport := self.transport(AsyncioTransport)) is None:
            return await self.function(*args, **kwargs)
        if self._local is not None and (value := self.get_locally(transport, secret, key, began)) is not MISSING:
            return value
        try:
            reply = await transport.execute((FETCH, key, *self._policy.fetch_arguments))
        except CLIENT_ERRORS as error:
            reply = error
        value = value_of_hit(transport, self._policy, secret, key, reply, began)
        return await self._fill(transport, secret, key, reply, began, args, kwargs) if value is MISSING else value

    async def _fill(
        self,
        transport: Transport,
        secret: Secret,
        key: str,
        reply: Any,
        began: float,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> Any:
        call = FunctionCall(self, type(transport), secret, args, kwargs)
        item = Item(key, partial(self.keys.tags, args, kwargs))
        await Batch(transport, self._policy, secret, call.compute, began, call=call).resolve([item], reply)
        return None if item.value is ABSENT else item.value


class Wrapper[**P]:
    """Looks like the function that it wraps to `inspect`, `typing` and `pickle`, and binds like it."""

    def __init__(self, cache: FunctionCache) -> None:
        update_wrapper(self, cache.function, updated=())  # type: ignore[arg-type]
        self._cache = cache
        self._bound: tuple[object, ...] = ()
        watch_class_body()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.__dict__.get("__wrapped__"), name)

    def __reduce__(self) -> str | tuple[Any, ...]:
        return (getattr, (*self._bound, self.__name__)) if self._bound else str(self.__qualname__)

    def __repr__(self) -> str:
        return f"<cached {self.__wrapped__!r}>"

    def _bind(self, instance: object) -> Self:
        if instance is None or self._bound:
            return self
        bound = object.__new__(type(self))
        bound.__dict__ = attributes = self.__dict__.copy()
        attributes["_bound"], attributes["__wrapped__"] = (instance,), MethodType(attributes["__wrapped__"], instance)
        return bound

    def _with_instance(self, args: tuple[Any, ...]) -> tuple[Any, ...]:
        if not self._bound:
            self._cache.check_class(self, args)
        return self._bound + args

    def cache_stats(self) -> Statistics:
        """Return the function's counters in this process."""
        return self._cache.shared.recorder.statistics()


class SyncWrapper(Wrapper[_P]):
    """The methods of all synchronous functions with a cache."""

    def invalidate_tags(self, *tags: Tag, stale: Duration = 0) -> int:
        """Call `invalidate_tags` with this function's client and secret."""
        return run_sync(self._cache.invalidate_tags(SyncTransport, tags, stale))


class AsyncWrapper(Wrapper[_P]):
    """The methods of all coroutine functions with a cache."""

    async def invalidate_tags(self, *tags: Tag, stale: Duration = 0) -> int:
        """Call `invalidate_tags` with this function's client and secret."""
        return await self._cache.invalidate_tags(AsyncioTransport, tags, stale)


class CachedFunction[**P, R](SyncWrapper[P]):
    """A synchronous function with a cache."""

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Return the cached result, or call the function."""
        result: R = self._cache.call(self._bound + args, kwargs)
        return result

    @overload
    def __get__(self: TakesCls[_Q], instance: object, owner: type | None = None) -> CachedFunction[_Q, R]: ...
    @overload
    def __get__(self, instance: None, owner: type | None = None) -> Self: ...
    @overload
    def __get__(self: TakesSelf[_Q], instance: object, owner: type | None = None) -> CachedFunction[_Q, R]: ...
    @overload
    def __get__(  # type: ignore[misc]
        self: Callable[Concatenate[Unrelated, _Q], Any], instance: object, owner: type | None = None
    ) -> CachedFunction[P, R]: ...
    @overload
    def __get__(self: Callable[Concatenate[_T, _Q], Any], instance: _T, owner: type | None = None) -> CachedFunction[_Q, R]: ...
    @overload
    def __get__(self, instance: object, owner: type | None = None) -> Self: ...
    def __get__(self, instance: object, owner: type | None = None) -> Any:
        """Bind the first argument of a method."""
        return self._bind(instance)

    def key(self, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Return the key under which the result for these arguments is cached.

        The key is ``NAME:NAMESPACE:HASH``. The hash covers the value and the type of each argument, so ``1``, ``1.0`` and ``True``
        differ, as do ``0.0`` and ``-0.0``. It does not matter whether an argument is positional, named or left at its default.
        ``self`` and ``cls`` are arguments too. Global and context variables are not in the key.

        An argument may be one of these, at any depth. Anything else raises TypeError.

        - None, a number, a string, bytes, an enum, a UUID, a path, a range or a compiled pattern.
        - A date, a time or a timedelta. The time zone and ``fold`` count.
        - A tuple, a list, a set or a dict. The order counts, also that of a dict and of ``**kwargs``, but not that of a set. The
          factory of a ``defaultdict`` counts, and must be a class.
        - A dataclass, or an instance of a subclass of these types that is written in Python. Its class and all its attributes
          count, including the values that a ``cached_property`` has stored.
        - A class. It counts by its module and qualified name. As for ``pickle``, every class must be importable by that name.
        - An object with a method ``__cache_key__``. The name of its class and the method's result count.

        If an argument changes after the call has begun, the result is not stored, and a warning is logged. From then on the
        function gets copies. This also applies to a function that modifies an argument itself, as with ``query.pop("page")``.

        With ``name``:

        - Functions with the same ``name`` share results. The name must stand for everything that a closure or decorator holds.
        - The arguments of a partial, and the object of a bound method or a callable object, are in the key if the list above covers
          them. Otherwise the name stands for them, and a process refuses the same name for another object. If all objects give the
          same results, pass ``ignore="self"``.
        - Behind a decorator without ``supplied``, the arguments count as they are written, so ``f(7)`` and ``f(user=7)`` have
          different keys. `invalidate` deletes each spelling that the function's signature allows.
        """
        return self._cache.key(self._with_instance(args), kwargs)

    def invalidate(self, /, *args: P.args, **kwargs: P.kwargs) -> bool:
        """Delete the result for these arguments, and return whether there was one. A running call will not store its result."""
        return bool(run_sync(self._cache.invalidate(SyncTransport, self._with_instance(args), kwargs)))


class AsyncCachedFunction[**P, R](AsyncWrapper[P]):
    """A coroutine function with a cache."""

    async def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Return the cached result, or await the function."""
        result: R = await self._cache.call_async(self._bound + args, kwargs)
        return result

    @overload
    def __get__(self: TakesCls[_Q], instance: object, owner: type | None = None) -> AsyncCachedFunction[_Q, R]: ...
    @overload
    def __get__(self, instance: None, owner: type | None = None) -> Self: ...
    @overload
    def __get__(self: TakesSelf[_Q], instance: object, owner: type | None = None) -> AsyncCachedFunction[_Q, R]: ...
    @overload
    def __get__(  # type: ignore[misc]
        self: Callable[Concatenate[Unrelated, _Q], Any], instance: object, owner: type | None = None
    ) -> AsyncCachedFunction[P, R]: ...
    @overload
    def __get__(
        self: Callable[Concatenate[_T, _Q], Any], instance: _T, owner: type | None = None
    ) -> AsyncCachedFunction[_Q, R]: ...
    @overload
    def __get__(self, instance: object, owner: type | None = None) -> Self: ...
    def __get__(self, instance: object, owner: type | None = None) -> Any:
        """Bind the first argument of a method."""
        return self._bind(instance)

    def key(self, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Return the key under which the result for these arguments is cached."""
        return self._cache.key(self._with_instance(args), kwargs)

    async def invalidate(self, /, *args: P.args, **kwargs: P.kwargs) -> bool:
        """Delete the result for these arguments, and return whether there was one. A running call will not store its result."""
        return bool(await self._cache.invalidate(AsyncioTransport, self._with_instance(args), kwargs))
