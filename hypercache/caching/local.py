"""The local tier: copies of one function's results in the process. `tracking` adds them, and removes those that change."""

import threading
from collections.abc import AsyncIterator, Hashable, Iterator, MutableMapping
from dataclasses import dataclass
from logging import Logger
from types import FunctionType, ModuleType
from typing import Any, Final, Protocol

from .copies import reachable
from .forking import ProcessState
from .invalidations import own_invalidations
from .keys import Tag
from .policy import Serializer
from .secret import Secret
from .values import deserialize

MISSING: Final[Any] = object()

CopyKey = tuple[Hashable, str]
"""The cache, because a client factory may choose among several, and the key."""


class Source(Protocol):
    """The connection on which a copy's invalidation will arrive."""

    trusted_until: float


@dataclass(slots=True)
class Copy:
    """A value that was read from the server."""

    data: bytes
    source: Source
    fresh_until: float
    names: tuple[Tag, ...]  # the key and its tags
    invalidations: int  # the count of this process's invalidations that are known not to concern it
    value: Any = MISSING  # deserialized by the first hit, so that no application code runs in the tracking thread
    is_consumable: bool = False  # reading the value changes it, so each hit deserializes its own


def _is_consumable(value: object) -> bool:
    """Return whether a value is or holds an iterator, which includes files."""
    parts = reachable(value, lambda each: not isinstance(each, type | ModuleType | FunctionType | Logger))
    return any(issubclass(kind, Iterator | AsyncIterator) for kind in set(map(type, parts)))


class LocalTier(ProcessState):
    """An LRU cache of up to ``size`` copies. The server keeps a value for ``kept_ms`` when it is no longer fresh."""

    def __init__(self, size: int, kept_ms: int, serializer: Serializer) -> None:
        if isinstance(size, bool) or not isinstance(size, int) or size < 0:
            raise ValueError(f"local must be the number of results to keep in the process, not {size!r}")
        self.kept_ms = kept_ms
        self._size = size
        self._serializer = serializer
        super().__init__()

    def _reset(self) -> None:
        try:
            from cachetools import LRUCache
        except ModuleNotFoundError:
            raise ModuleNotFoundError("local= requires cachetools: install the extra 'local'", name="cachetools") from None
        self._lock = threading.RLock()
        self._copies: MutableMapping[CopyKey, Copy] = LRUCache(self._size)

    def get(self, key: CopyKey, secret: Secret, now: float) -> Any:
        """Return the value of a key, or `MISSING`."""
        try:
            with self._lock:
                copy = self._copies[key]
        except KeyError:
            return MISSING
        if now >= copy.fresh_until or now >= copy.source.trusted_until:
            return MISSING
        if copy.invalidations != (count := own_invalidations.count):
            if own_invalidations.include(copy.names, copy.invalidations):
                return MISSING
            copy.invalidations = count
        if copy.value is not MISSING:
            return copy.value
        try:
            value = deserialize(self._serializer, secret, key[1], copy.data)
        except Exception:  # noqa: BLE001 - the read from the server handles it
            return MISSING
        copy.is_consumable = copy.is_consumable or _is_consumable(value)
        if not copy.is_consumable:
            copy.value = value
        return value

    def put(self, key: CopyKey, copy: Copy) -> None:
        """Add a copy."""
        with self._lock:
            self._copies[key] = copy

    def discard(self, key: CopyKey) -> None:
        """Remove a copy, if there is one."""
        with self._lock:
            self._copies.pop(key, None)

    def clear(self) -> None:
        """Remove all copies."""
        with self._lock:
            self._copies.clear()
