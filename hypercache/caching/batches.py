"""The objects that `cached_batch` returns."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar, cast, overload

from .clients import Client
from .fill import ABSENT, Batch, Item
from .functions import AsyncWrapper, FunctionCache, SyncWrapper
from .keys import CallKeys, signature_of
from .local import MISSING
from .policy import Policy
from .requests import delete
from .transports import AsyncioTransport, SyncTransport, Transport, run_sync

_P = ParamSpec("_P")
_Q = ParamSpec("_Q")
_K = TypeVar("_K")
_R = TypeVar("_R")

_Arguments = tuple[tuple[Any, ...], dict[str, Any]]


class BatchCache(FunctionCache):
    """The cache of a function of a list of ids. An id's key and tags are those of a call with that id in place of the list."""

    def __init__(
        self,
        function: Callable[..., Any],
        client: Client | Callable[[], Client] | None,
        keys: CallKeys,
        policy: Policy,
        local: int,
        ids: str | None,
    ) -> None:
        super().__init__(function, client, keys, policy, local)
        self._signature = signature_of(function)
        parameters = self._signature.parameters
        self._ids = ids or next((name for name in parameters if name not in ("self", "cls")), "ids")
        parameter = parameters.get(self._ids)
        if parameter is None or parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            raise ValueError(f"{keys.name} has no parameter {self._ids!r} that takes a list of ids")
        if keys.ignores(self._ids):
            raise ValueError(f"{keys.name} cannot ignore {self._ids!r}, which holds its ids; name that parameter with ids=")
        self._position = None if parameter.kind is parameter.KEYWORD_ONLY else list(parameters).index(self._ids)

    def _split(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[list[Any], Callable[[Any], _Arguments]]:
        """Return the distinct ids of a call, and a function that returns its arguments with something else in their place."""
        call = self._signature.bind(*args, **kwargs)
        call.apply_defaults()
        ids, args, kwargs, at = call.arguments[self._ids], call.args, call.kwargs, self._position
        if isinstance(ids, str | bytes) or not isinstance(ids, Iterable):
            raise TypeError(f"{self._ids} must be a list of ids, not a {type(ids).__qualname__}")

        def replaced(value: Any) -> _Arguments:
            return (args, {**kwargs, self._ids: value}) if at is None else ((*args[:at], value, *args[at + 1 :]), kwargs)

        return list(dict.fromkeys(ids)), replaced

    def keys_of(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> list[str]:
        """Return the key of each distinct id."""
        ids, replaced = self._split(args, kwargs)
        return [self.keys.key(*replaced(each)) for each in ids]

    async def get(self, kind: type[Transport], args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[Any, Any]:
        """Return the results that exist, in the order of their ids."""
        began, (ids, replaced) = time.monotonic(), self._split(args, kwargs)
        keys = {each: self.keys.key(*replaced(each)) for each in ids}
        items = {key: Item(key, partial(self.keys.tags, *replaced(each)), each) for each, key in keys.items()}

        async def compute(missing: list[Item]) -> list[Any]:
            results = await kind.run(self.function, *replaced([item.argument for item in missing]))
            if not isinstance(results, Mapping):
                raise TypeError(f"{self.keys.name} must return a mapping from id to result, not a {type(results).__qualname__}")
            values = [results.get(item.argument, ABSENT) for item in missing]
            absent = [item.argument for item, value in zip(missing, values, strict=True) if value is ABSENT]
            # Ids from a URL are strings. They must not be cached as absent because the function has converted them.
            if absent and (converted := {str(each): each for each in results}).keys() & map(str, absent):
                requested = next(each for each in absent if str(each) in converted)
                raise TypeError(f"{self.keys.name} has returned the id {converted[str(requested)]!r} instead of {requested!r}")
            return values

        remote = list(items.values())
        if (transport := self.transport(kind)) is None:
            for item, value in zip(remote, await compute(remote), strict=True):
                item.value = value
        else:
            for item in remote:
                item.value = self.get_locally(transport, item.key, time.monotonic())
            if remote := [item for item in remote if item.value is MISSING]:
                await Batch(transport, self._policy, compute, began).resolve(remote)
        return {each: items[key].value for each, key in keys.items() if items[key].value is not ABSENT}


class CachedBatchFunction(SyncWrapper[_P], Generic[_P, _K, _R]):
    """A synchronous function of a list of ids, with a cache entry for each id."""

    def __call__(self, /, *args: _P.args, **kwargs: _P.kwargs) -> dict[_K, _R]:
        """Return the cached results, and call the function for the others."""
        return run_sync(cast("BatchCache", self._cache).get(SyncTransport, self._bound + args, kwargs))

    @overload
    def __get__(self, instance: None, owner: type | None = None) -> Self: ...
    @overload
    def __get__(
        self: CachedBatchFunction[Concatenate[Any, _Q], _K, _R], instance: object, owner: type | None = None
    ) -> CachedBatchFunction[_Q, _K, _R]: ...
    def __get__(self, instance: object, owner: type | None = None) -> Any:
        """Bind the first argument of a method."""
        return self._bind(instance)

    def keys(self, /, *args: _P.args, **kwargs: _P.kwargs) -> list[str]:
        """Return the keys under which the results for these arguments are cached."""
        return cast("BatchCache", self._cache).keys_of(self._bound + args, kwargs)

    def invalidate(self, /, *args: _P.args, **kwargs: _P.kwargs) -> int:
        """Delete the results for these arguments, and return their number. A running call will not store them."""
        return run_sync(delete(self._cache.connect(SyncTransport), self.keys(*args, **kwargs)))


class AsyncCachedBatchFunction(AsyncWrapper[_P], Generic[_P, _K, _R]):
    """A coroutine function of a list of ids, with a cache entry for each id."""

    async def __call__(self, /, *args: _P.args, **kwargs: _P.kwargs) -> dict[_K, _R]:
        """Return the cached results, and await the function for the others."""
        return await cast("BatchCache", self._cache).get(AsyncioTransport, self._bound + args, kwargs)

    @overload
    def __get__(self, instance: None, owner: type | None = None) -> Self: ...
    @overload
    def __get__(
        self: AsyncCachedBatchFunction[Concatenate[Any, _Q], _K, _R], instance: object, owner: type | None = None
    ) -> AsyncCachedBatchFunction[_Q, _K, _R]: ...
    def __get__(self, instance: object, owner: type | None = None) -> Any:
        """Bind the first argument of a method."""
        return self._bind(instance)

    def keys(self, /, *args: _P.args, **kwargs: _P.kwargs) -> list[str]:
        """Return the keys under which the results for these arguments are cached."""
        return cast("BatchCache", self._cache).keys_of(self._bound + args, kwargs)

    async def invalidate(self, /, *args: _P.args, **kwargs: _P.kwargs) -> int:
        """Delete the results for these arguments, and return their number. A running call will not store them."""
        return await delete(self._cache.connect(AsyncioTransport), self.keys(*args, **kwargs))
