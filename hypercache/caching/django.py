"""A Django cache backend: ``"BACKEND": "hypercache.caching.django.HyperCache"``."""

import asyncio
import inspect
from collections.abc import Iterable
from functools import cache, partial
from typing import Any, Final

import redis

from ._credentials import renewing
from .clients import is_sentinel_url, sentinel_pool, verifying
from .django_client import SigningClient
from .fill import Fill
from .forking import ProcessState
from .invalidations import own_invalidations
from .keys import Tag, Tags, tag_list
from .limits import CACHED_LEASE_SECONDS
from .policy import Duration, Policy
from .requests import invalidate, invalidation
from .secret import Secret, secret_of
from .transports import AsyncioTransport, SharedState, SyncTransport, run_sync

try:
    from django.conf import settings
    from django.core.cache.backends.base import DEFAULT_TIMEOUT
    from django.core.cache.backends.redis import RedisCache
    from django.core.exceptions import ImproperlyConfigured
    from django.utils.encoding import force_bytes
    from django.utils.module_loading import import_string
except ModuleNotFoundError:
    # Only Django creates a backend, but documentation tools import this module without it.
    DEFAULT_TIMEOUT, RedisCache = object(), object

_COMPUTED: Final = "hypercache:django"
"""The tag of all values from ``get_or_set``. Its invalidation lets ``clear`` end the leases on keys that do not exist yet."""


@cache
def _state_of(servers: tuple[str, ...], fail_open: bool) -> SharedState:
    """Django creates a backend for each thread and task. Those for the same servers wait for a key together."""
    return SharedState("django", skips_outages=fail_open)


class _SentinelPools(ProcessState):
    """Django's ``pool_class`` for Sentinel URLs. Backends share a pool, so that each does not have to find the primary."""

    def _reset(self) -> None:
        self._pools: list[tuple[object, Any]] = []  # one for each configuration in the settings

    def from_url(self, url: str, **options: Any) -> Any:
        pool = next((pool for name, pool in self._pools if name == (url, options)), None)
        if pool is None:
            self._pools.append(((url, options), pool := sentinel_pool(url, **options)))
        return pool


_sentinel_pools: Final = _SentinelPools()


class _Pools:
    """Wraps the configured ``pool_class``, so that its connections check host names and renew their tokens."""

    def __init__(self, pool_class: Any) -> None:
        self._pool_class = import_string(pool_class) if isinstance(pool_class, str) else pool_class or redis.ConnectionPool

    def from_url(self, url: str, **options: Any) -> Any:
        return renewing(self._pool_class.from_url(url, **verifying(url, options)))


def _secret_in(options: dict[str, Any]) -> Secret:
    """Remove the secret from a backend's options, and return it."""
    given = options.pop("secret", None)
    try:
        return secret_of(force_bytes(settings.SECRET_KEY if given is None else given))
    except ImproperlyConfigured, ValueError:
        raise ImproperlyConfigured('the cache requires a secret that is not empty: set SECRET_KEY or OPTIONS["secret"]') from None


class HyperCache(RedisCache):  # type: ignore[misc]
    """Django's Redis backend with fill leases, tags and signed values.

    The secret is ``OPTIONS["secret"]``, or else ``SECRET_KEY``. Each key ends with its namespace, and a value with a wrong
    signature is a miss. ``clear`` scans the store, and deletes the keys of all backends with this secret.

    Integers are signed too. So ``incr`` and ``decr`` read the value, and replace it only if it has not changed. They are atomic,
    and keep the key's TTL and tags. After 1,000 conflicts in a row, they raise redis-py's WatchError.

    Two further ``OPTIONS`` apply to `get_or_set`: ``lease`` (30 s by default) and ``fail_open`` (False by default). They have the
    same meaning as for `cached`.

    ``set``, ``delete`` and ``clear`` end the lease of a running computation, and ``set`` removes the key's tags. ``get`` returns
    stale values too. Tags get the ``KEY_PREFIX``.
    """

    def __init__(self, server: str | list[str], params: dict[str, Any]) -> None:
        options = dict(params.get("OPTIONS", {}))
        self._secret = _secret_in(options)
        self._lease = options.pop("lease", CACHED_LEASE_SECONDS)
        self._fail_open = bool(options.pop("fail_open", False))
        if is_sentinel_url(location := server if isinstance(server, str) else ",".join(server)):
            # Django would split the URL at its commas.
            server, options["pool_class"] = [location], _sentinel_pools
        options["pool_class"] = _Pools(options.get("pool_class"))
        super().__init__(server, {**params, "OPTIONS": options})
        self._shared = _state_of(tuple(self._servers), self._fail_open)
        self._class = partial(SigningClient, self._secret)

    def make_key(self, key: str, version: int | None = None) -> str:
        """Return Django's key, followed by the namespace of the secret."""
        return f"{super().make_key(key, version)}:{self._secret.namespace}"

    def get_or_set(
        self,
        key: str,
        default: Any,
        timeout: Any = DEFAULT_TIMEOUT,
        version: int | None = None,
        *,
        stale: Duration = 0,
        tags: Tags = (),
    ) -> Any:
        """Return the cached value, or store and return ``default``. If that is callable, one of all concurrent callers calls it.

        For ``stale`` seconds after ``timeout``, the others get the old value while one recomputes it.
        """

        async def compute() -> Any:
            return default() if callable(default) else default

        if self.get_backend_timeout(timeout) == 0:
            return super().get_or_set(key, default, timeout, version)
        fill = self._fill(SyncTransport, key, timeout, version, stale)
        # As in Django, a value that another caller has set meanwhile wins.
        return run_sync(fill.get(compute, lambda: [*self._make_tags(tags), _COMPUTED], rereads=True))

    async def aget_or_set(
        self,
        key: str,
        default: Any,
        timeout: Any = DEFAULT_TIMEOUT,
        version: int | None = None,
        *,
        stale: Duration = 0,
        tags: Tags = (),
    ) -> Any:
        """Like `get_or_set`. ``default`` may also be a coroutine function."""

        async def compute() -> Any:
            value = default() if callable(default) else default
            return await value if inspect.isawaitable(value) else value

        if self.get_backend_timeout(timeout) == 0:
            value = await self.aget(key, self._missing_key, version)
            return await compute() if value is self._missing_key else value
        fill = self._fill(AsyncioTransport, key, timeout, version, stale)
        return await fill.get(compute, lambda: [*self._make_tags(tags), _COMPUTED], rereads=True)

    def delete(self, key: str, version: int | None = None) -> bool:
        """Delete a key. Even if that fails, no later call of this process joins a computation that is running."""
        try:
            return bool(super().delete(key, version))
        finally:
            own_invalidations.add([self.make_key(key, version)])

    def delete_many(self, keys: Iterable[str], version: int | None = None) -> None:
        """Like `delete`, for several keys."""
        keys = list(keys)
        try:
            super().delete_many(keys, version)
        finally:
            own_invalidations.add(self.make_key(key, version) for key in keys)

    def clear(self) -> bool:
        """Delete the keys with this backend's secret. Other keys of the store stay."""
        self._invalidate([_COMPUTED], 0)
        self._cache.delete_matching(f"*:{self._secret.namespace}")
        return True

    async def aincr(self, key: str, delta: int = 1, version: int | None = None) -> int:
        """Like ``incr``. Django's default overwrites the key, which would remove its tags."""
        return await asyncio.to_thread(self.incr, key, delta, version)

    def incr_version(self, key: str, delta: int = 1, version: int | None = None) -> int:
        """Move a value and its tags to another version, and return that."""
        # RENAME would need both keys in one hash slot.
        client = self._cache.get_client(write=True)
        tags = client.execute_command("HYPERCACHE.TAG", "LIST", self.make_and_validate_key(key, version=version))
        new_version: int = super().incr_version(key, delta, version)
        if tags:
            client.execute_command("HYPERCACHE.TAG", "ADD", self.make_key(key, version=new_version), *tags)
        return new_version

    async def aincr_version(self, key: str, delta: int = 1, version: int | None = None) -> int:
        """Like `incr_version`."""
        return await asyncio.to_thread(self.incr_version, key, delta, version)

    def invalidate_tags(self, *tags: Tag, stale: Duration = 0) -> int:
        """Delete the keys with one of these tags, or let them expire within ``stale`` seconds. Return their number."""
        return self._invalidate(self._make_tags(tags), stale)

    async def ainvalidate_tags(self, *tags: Tag, stale: Duration = 0) -> int:
        """Like `invalidate_tags`."""
        return await asyncio.to_thread(self.invalidate_tags, *tags, stale=stale)

    def _invalidate(self, tags: list[Tag], stale: Duration) -> int:
        transport, names = SyncTransport(self._cache.get_client(write=True), self._shared), self._secret.tags(tags)
        return run_sync(invalidate(transport, invalidation(names, stale), names))

    def _fill(
        self, transport: type[SyncTransport | AsyncioTransport], key: str, timeout: Any, version: int | None, stale: Duration
    ) -> Fill:
        key = self.make_and_validate_key(key, version=version)
        policy = Policy.of(self.get_backend_timeout(timeout), stale, self._lease, self._cache.serializer, fail_open=self._fail_open)
        return Fill(transport(self._cache.get_client(key, write=True), self._shared), policy, self._secret, key)

    def _make_tags(self, tags: Tags) -> list[Tag]:
        """Apply ``KEY_PREFIX``, so that sites which share a store do not invalidate each other's keys."""
        prefix = f"{self.key_prefix}:" if self.key_prefix else ""
        return [prefix + tag if isinstance(tag, str) else prefix.encode() + tag for tag in tag_list(tags)]
