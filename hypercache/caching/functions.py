"""The objects that `cached` returns."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field, replace
from functools import partial, update_wrapper
from time import monotonic
from types import MethodType
from typing import Any, Concatenate, ParamSpec, Protocol, Self, TypeVar, overload

from redis.exceptions import RedisClusterException, RedisError

from ._checks import AmbiguousCallError, Check, CheckedKeys, UncheckedCallError
from .classmethods import is_in_plain_class_method, watch_class_body
from .clients import Client, resolve
from .fill import ABSENT, Batch, deserialize, value_of_hit
from .items import Item
from .keys import Arguments, CallKeys, Tag
from .local import MISSING, LocalTier
from .policy import Duration, Policy
from .requests import delete, invalidate, invalidation
from .statistics import Statistics
from .transports import CLIENT_ERRORS, FETCH, AsyncioTransport, SharedState, SyncTransport, Transport, run_sync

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
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    check: Check | None = field(default=None, kw_only=True)

    @property
    def modifies_arguments(self) -> bool:
        """Whether the function is known to change its arguments itself."""
        return self.cache.keys.modifies_arguments

    def arguments(self, item: Item) -> Arguments:
        """Return the arguments that an item's key and tags are derived from."""
        return self.args, self.kwargs

    async def compute(self, items: list[Item]) -> Sequence[Any]:
        """Run the function."""
        with self._observed(self.args, self.kwargs):
            return [await self.kind.run(self.cache.function, self.args, self.kwargs)]

    def _observed(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> AbstractContextManager[None]:
        return nullcontext() if self.check is None else self.check.running(args, kwargs)

    def is_unchanged(self, item: Item) -> bool:
        """Return whether the arguments still have an item's key."""
        try:
            if self.check is not None:
                return item.key in self.check.keys(*self.arguments(item)).values()
            return self.cache.keys.key(*self.arguments(item)) == item.key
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
        self, function: Callable[..., Any], client: Client | Callable[[], Client] | None, keys: CallKeys, policy: Policy, local: int
    ) -> None:
        self.function = function
        self.keys = keys
        self.checked = None if keys.observed is None else CheckedKeys(keys)
        self.key, self.all_keys = (self.checked or keys).key, (self.checked or keys).all_keys
        self.trusted_key = keys.key if self.checked is None else self.checked.trusted_key
        self._client = client
        self._policy = policy
        self._local = LocalTier(local, policy.kept_ms, partial(deserialize, policy)) if local else None
        self.shared = SharedState(keys.name, self._local, skips_outages=policy.fail_open, origin=keys.origin)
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
        if transport is not self._last_transport and self.keys.origin is not None:
            self.keys.origin.settle(transport.client)
        self._last_transport = transport
        return transport

    def check_class(self, wrapper: object, args: tuple[Any, ...]) -> None:
        """Raise TypeError if these are the arguments of a class method without its class."""
        if next(iter(self.keys.signature.parameters), None) == "cls" and not (args and isinstance(args[0], type)):
            if self._is_class_method is None:
                self._is_class_method = is_in_plain_class_method(wrapper)
            if self._is_class_method:
                raise TypeError(
                    f"{self.keys.name} became a class method outside of its class; pass the class as the first argument"
                )

    def get_locally(self, transport: Transport, key: str, began: float) -> Any:
        """Return the local copy of a key's value, or `MISSING`."""
        value = MISSING if self._local is None else self._local.get((transport.server.trackers, key), began)
        if value is not MISSING:
            self.shared.recorder.record("local_hit", monotonic() - began)
        return value

    def call(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Return the result of a synchronous function. Hits are handled here, because a coroutine would cost too much time."""
        try:
            began, key = monotonic(), self.trusted_key(args, kwargs)
        except UncheckedCallError:
            key = None
        if key is None:
            return run_sync(self._call_unchecked(SyncTransport, args, kwargs))
        if (transport := self.transport(SyncTransport)) is None:
            return self.function(*args, **kwargs)
        if self._local is not None and (value := self.get_locally(transport, key, began)) is not MISSING:
            return value
        try:
            reply = transport.send((FETCH, key, *self._policy.fetch_arguments))
        except CLIENT_ERRORS as error:
            reply = error
        value = value_of_hit(transport, self._policy, key, reply, began)
        return run_sync(self._fill(transport, key, reply, began, args, kwargs)) if value is MISSING else value

    async def call_async(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Like `call`, for a coroutine function."""
        try:
            began, key = monotonic(), self.trusted_key(args, kwargs)
        except UncheckedCallError:
            key = None
        if key is None:
            return await self._call_unchecked(AsyncioTransport, args, kwargs)
        if (transport := self.transport(AsyncioTransport)) is None:
            return await self.function(*args, **kwargs)
        if self._local is not None and (value := self.get_locally(transport, key, began)) is not MISSING:
            return value
        try:
            reply = await transport.execute((FETCH, key, *self._policy.fetch_arguments))
        except CLIENT_ERRORS as error:
            reply = error
        value = value_of_hit(transport, self._policy, key, reply, began)
        return await self._fill(transport, key, reply, began, args, kwargs) if value is MISSING else value

    def check_of(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Check | None:
        """Return the check of a call, if the function needs one."""
        return None if self.checked is None else self.checked.check(args, kwargs)

    def _call_unchecked(self, kind: type[Transport], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Coroutine[Any, Any, Any]:
        """Like `call`, if it is not known yet whether a value under the call's key is its own. It adds no frame to a recursion."""
        began, check = monotonic(), self.check_of(args, kwargs)
        assert check is not None
        try:
            key = check.first_key(args, kwargs)
        except AmbiguousCallError:
            transport = None
        else:
            transport = self.transport(kind)
        if transport is None:
            return kind.run(self.function, args, kwargs)
        return self._fill(transport, key, None, began, args, kwargs, check)

    async def _fill(
        self,
        transport: Transport,
        key: str,
        reply: Any,
        began: float,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        check: Check | None = None,
    ) -> Any:
        call = FunctionCall(self, type(transport), args, kwargs, check=check or self.check_of(args, kwargs))
        item = Item(key, partial(self.keys.tags, args, kwargs))
        await Batch(transport, self._policy, call.compute, began, call=call).resolve([item], reply)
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
        """Call `invalidate_tags` with this function's client."""
        return run_sync(invalidate(self._cache.connect(SyncTransport), invalidation(tags, stale), tags))


class AsyncWrapper(Wrapper[_P]):
    """The methods of all coroutine functions with a cache."""

    async def invalidate_tags(self, *tags: Tag, stale: Duration = 0) -> int:
        """Call `invalidate_tags` with this function's client."""
        return await invalidate(self._cache.connect(AsyncioTransport), invalidation(tags, stale), tags)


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

        Arguments may be numbers, strings, bytes, None, enums, dates, UUIDs, paths, dataclasses, tuples, lists, sets and dicts of
        those types, or objects with a method ``__cache_key__``.

        What the key contains:

        - The value and the type of each argument, so ``1``, ``1.0`` and ``True`` differ. It does not matter whether an argument is
          positional, named or left at its default. The order of a ``dict`` or of named arguments does not count.
        - A datetime's ``fold``, a ``defaultdict``'s factory, a ``memoryview``'s format, and what a subclass hides by overriding
          ``__str__``, ``isoformat``, ``items`` or ``__iter__``.
        - ``self``, the class of a class method, and the object of a bound method if a key can be derived from it.
        - The extra attributes of a dataclass or a subclass, at any depth, unless it has ``__cache_key__``. Hidden state, such as a
          connection, raises TypeError. Functions count by their code, and plain objects by their attributes. Locks, loggers, the
          values of a ``cached_property``, and what the class's own ``__reduce__`` rebuilds or drops do not count.
        - The version of Python, if such an attribute is a function, because its bytecode differs.
        - No global or context variables, and no later changes to a closure's variables or to a bound object that is not in the key.

        If an argument changes after the call has begun, the result is not stored, and a warning is logged. From then on the
        function gets copies. Such a change goes unnoticed if the function itself modifies an argument, as with
        ``query.pop("page")``.

        Equal names:

        - The default name is shared by closures over different values, by wrappers of one function for different values, and by
          several definitions in one module. Other processes compare the values, and the plain attributes of other objects. Within a
          process, such objects must also be identical.
        - It is shared by bound methods of objects without ``__cache_key__``. Other processes compare the attributes at the first
          call, and an object with a connection or other hidden state matches none. If all objects give the same results, pass
          ``ignore="self"``.
        - It is also shared by the functions of scripts, of modules outside of a package, and of the packages ``app`` and ``src``.
          Copies of such a program in different directories share results only if their source is equal, and if the function reaches
          only plain data that is equal too. That includes global, class, closure and environment variables, and Django settings.
        - Such copies share nothing if the function reaches a connection, an ORM model, a library such as ``requests``, ``open``, a
          relative path, its own directory, a variable whose name it computes, or more than 10,000 objects. Nor do they share the
          result of a call with an argument that has no key, such as an ignored session.
        - With another serializer than ``pickle`` or ``json``, a hit of such a function takes a second round trip, unless it has a
          ``name``.
        - Functions with the same explicit ``name`` share results. Only the positional arguments of a partial, and the plain
          attributes of a bound or callable object, still tell them apart.
        - Classes of the same name are told apart by their fields and constants, with a warning. Rename them, because another
          process may see only one.

        Decorators below `cached`, if ``supplied`` is not given:

        - A decorator that passes its arguments on has no effect. One that itself calls ``function(db, *args, **kwargs)`` or
          ``function(*args, db=db, **kwargs)`` is treated as with ``supplied="db"``.
        - If it applies other defaults or edits named arguments, ``f(7)`` and ``f(7, page=1)`` have different keys. `invalidate`
          deletes them all.
        - If it inserts an argument unless the caller has passed it, each value of the ignored argument is checked on its own. Once
          it has moved the arguments of a call, the next rule applies.
        - If it moves positional arguments in another way, they all count, despite ``key`` and ``ignore``. A call runs without the
          cache if one of them has no key. ``tags`` and ``ids`` may get the wrong arguments.
        - A decorator that runs the function in another process may count as one that moves them. Pass ``supplied=()``.
        - ``supplied`` is required if code beyond the wrapper and its direct helpers moves the arguments only for some values.
        - Decorators that set ``__signature__`` are not checked, nor are those of tenacity, stamina, retrying, pybreaker and numba.
          So a tenacity callback must not move the arguments or change defaults.
        - Because of the check, ``f(7)`` recomputes a result that ``f(7, page=1)`` has stored, once per process. This method returns
          the key according to the checks so far.
        """
        return self._cache.key(self._with_instance(args), kwargs)

    def invalidate(self, /, *args: P.args, **kwargs: P.kwargs) -> bool:
        """Delete the result for these arguments, and return whether there was one. A running call will not store its result."""
        return bool(run_sync(delete(self._cache.connect(SyncTransport), self._cache.all_keys(self._with_instance(args), kwargs))))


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
        return bool(await delete(self._cache.connect(AsyncioTransport), self._cache.all_keys(self._with_instance(args), kwargs)))
