"""The objects that `cached_batch` returns."""

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from inspect import Parameter
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, cast, overload

from .clients import Client
from .fill import Batch
from .functions import AsyncWrapper, FunctionCache, FunctionCall, SyncWrapper, TakesCls, TakesSelf, Unrelated
from .items import Item
from .keys import Arguments, CallKeys
from .local import MISSING
from .policy import Policy
from .requests import delete
from .secret import secret_of
from .transports import AsyncioTransport, SyncTransport, Transport, run_sync
from .values import ABSENT

_Q = ParamSpec("_Q")
_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class _BatchCall(FunctionCall):
    """A call of a function of a list of ids. ``place`` is the position or name of that argument."""

    place: int | str

    def with_ids(self, value: Any) -> Arguments:
        """Return the arguments with something else in place of the ids."""
        args, kwargs, at = self.args, self.kwargs, self.place
        return (args, {**kwargs, at: value}) if isinstance(at, str) else ((*args[:at], value, *args[at + 1 :]), kwargs)

    def arguments(self, item: Item) -> Arguments:
        """See `FunctionCall.arguments`."""
        return self.with_ids(item.argument)

    async def compute(self, items: list[Item]) -> Sequence[Any]:
        """Run the function for the ids of these items."""
        name, arguments = self.cache.keys.name, self.with_ids([item.argument for item in items])
        results = await self.kind.run(self.cache.function, *arguments)
        if not isinstance(results, Mapping):
            raise TypeError(f"{name} must return a mapping from id to result, not a {type(results).__qualname__}")
        values = [results.get(item.argument, ABSENT) for item in items]
        absent = [item.argument for item, value in zip(items, values, strict=True) if value is ABSENT]
        # Ids from a URL are strings. They must not be cached as absent because the function has converted them.
        if absent and (converted := {str(each): each for each in results}).keys() & map(str, absent):
            requested = next(each for each in absent if str(each) in converted)
            raise TypeError(f"{name} has returned the id {converted[str(requested)]!r} instead of {requested!r}")
        return values


class BatchCache(FunctionCache):
    """The cache of a function of a list of ids. An id's key and tags are those of a call with that id in place of the list."""

    def __init__(
        self,
        function: Callable[..., Any],
        client: Client | Callable[[], Client] | None,
        secret: str | bytes | None,
        keys: CallKeys,
        policy: Policy,
        local: int,
        ids: str | None,
    ) -> None:
        super().__init__(function, client, secret, keys, policy, local)
        keys.require_signature()
        self._signature = keys.signature
        parameters = self._signature.parameters
        self._ids = ids or next((name for name in parameters if name not in ("self", "cls")), "ids")
        parameter = parameters.get(self._ids)
        if parameter is None or parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            raise ValueError(f"{keys.name} has no parameter {self._ids!r} that takes a list of ids")
        if keys.ignores(self._ids):
            raise ValueError(f"{keys.name} cannot ignore {self._ids!r}, which holds its ids; name that parameter with ids=")
        self._position = None if parameter.kind is parameter.KEYWORD_ONLY else list(parameters).index(self._ids)

    def _split(self, kind: type[Transport], args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[list[Any], _BatchCall]:
        """Return the distinct ids of a call, and the call."""
        bound = self.keys.bind(args, kwargs)
        place = self._position if self._position is not None and self._position < len(args) else self._ids
        if self._signature.parameters[self._ids].kind is Parameter.POSITIONAL_ONLY and self._position is not None:
            place, args, kwargs = self._position, bound.args, bound.kwargs
        ids = bound.arguments[self._ids]
        if isinstance(ids, str | bytes) or not isinstance(ids, Iterable):
            raise TypeError(f"{self._ids} must be a list of ids, not a {type(ids).__qualname__}")
        return list(dict.fromkeys(ids)), _BatchCall(self, kind, secret_of(self._secret), args, kwargs, place)

    def keys_of(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> list[str]:
        """Return the key of each distinct id."""
        ids, call = self._split(SyncTransport, args, kwargs)
        return [self.key(*call.with_ids(each)) for each in ids]

    async def invalidate(self, kind: type[Transport], args: tuple[Any, ...], kwargs: dict[str, Any]) -> int:
        """Delete the results of a call, and return their number."""
        keys = self.keys_of(args, kwargs)
        return await delete(self.connect(kind), keys)

    async def get(self, kind: type[Transport], args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[Any, Any]:
        """Return the results that exist, in the order of their ids."""
        began, (ids, call) = time.monotonic(), self._split(kind, args, kwargs)
        keys = {each: self.keys.key(call.secret.namespace, *call.with_ids(each)) for each in ids}
        transport = self.transport(kind)
        items = {key: Item(key, partial(self.keys.tags, *call.with_ids(each)), each) for each, key in keys.items()}
        remote = list(items.values())
        if transport is None:
            for item, value in zip(remote, await call.compute(remote), strict=True):
                item.value = value
        else:
            for item in remote:
                item.value = self.get_locally(transport, call.secret, item.key, time.monotonic())
            if remote := [item for item in remote if item.value is MISSING]:
                await Batch(transport, self._policy, call.secret, call.compute, began, call=call).resolve(remote)
        return {each: items[key].value for each, key in keys.items() if items[key].value is not ABSENT}


class CachedBatchFunction[**P, K, R](SyncWrapper[P]):
    """A synchronous function of a list of ids, with a cache entry for each id."""

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> dict[K, R]:
        """Return the cached results, and call the function for the others."""
        return run_sync(cast("BatchCache", self._cache).get(SyncTransport, self._bound + args, kwargs))

    @overload
    def __get__(self: TakesCls[_Q], instance: object, owner: type | None = None) -> CachedBatchFunction[_Q, K, R]: ...
    @overload
    def __get__(self, instance: None, owner: type | None = None) -> Self: ...
    @overload
    def __get__(self: TakesSelf[_Q], instance: object, owner: type | None = None) -> CachedBatchFunction[_Q, K, R]: ...
    @overload
    def __get__(  # type: ignore[misc]
        self: Callable[Concatenate[Unrelated, _Q], Any], instance: object, owner: type | None = None
    ) -> CachedBatchFunction[P, K, R]: ...
    @overload
    def __get__(
        self: Callable[Concatenate[_T, _Q], Any], instance: _T, owner: type | None = None
    ) -> CachedBatchFunction[_Q, K, R]: ...
    @overload
    def __get__(self, instance: object, owner: type | None = None) -> Self: ...
    def __get__(self, instance: object, owner: type | None = None) -> Any:
        """Bind the first argument of a method."""
        return self._bind(instance)

    def keys(self, /, *args: P.args, **kwargs: P.kwargs) -> list[str]:
        """Return the keys under which the results for these arguments are cached."""
        return cast("BatchCache", self._cache).keys_of(self._with_instance(args), kwargs)

    def invalidate(self, /, *args: P.args, **kwargs: P.kwargs) -> int:
        """Delete the results for these arguments, and return their number. A running call will not store them."""
        return run_sync(self._cache.invalidate(SyncTransport, self._with_instance(args), kwargs))


class AsyncCachedBatchFunction[**P, K, R](AsyncWrapper[P]):
    """A coroutine function of a list of ids, with a cache entry for each id."""

    async def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> dict[K, R]:
        """Return the cached results, and await the function for the others."""
        return await cast("BatchCache", self._cache).get(AsyncioTransport, self._bound + args, kwargs)

    @overload
    def __get__(self: TakesCls[_Q], instance: object, owner: type | None = None) -> AsyncCachedBatchFunction[_Q, K, R]: ...
    @overload
    def __get__(self, instance: None, owner: type | None = None) -> Self: ...
    @overload
    def __get__(self: TakesSelf[_Q], instance: object, owner: type | None = None) -> AsyncCachedBatchFunction[_Q, K, R]: ...
    @overload
    def __get__(  # type: ignore[misc]
        self: Callable[Concatenate[Unrelated, _Q], Any], instance: object, owner: type | None = None
    ) -> AsyncCachedBatchFunction[P, K, R]: ...
    @overload
    def __get__(
        self: Callable[Concatenate[_T, _Q], Any], instance: _T, owner: type | None = None
    ) -> AsyncCachedBatchFunction[_Q, K, R]: ...
    @overload
    def __get__(self, instance: object, owner: type | None = None) -> Self: ...
    def __get__(self, instance: object, owner: type | None = None) -> Any:
        """Bind the first argument of a method."""
        return self._bind(instance)

    def keys(self, /, *args: P.args, **kwargs: P.kwargs) -> list[str]:
        """Return the keys under which the results for these arguments are cached."""
        return cast("BatchCache", self._cache).keys_of(self._with_instance(args), kwargs)

    async def invalidate(self, /, *args: P.args, **kwargs: P.kwargs) -> int:
        """Delete the results for these arguments, and return their number. A running call will not store them."""
        return await self._cache.invalidate(AsyncioTransport, self._with_instance(args), kwargs)
