"""Reads a cached value, or computes and stores it under a fill lease."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Any, Final, Protocol

from redis import exceptions

from .keys import Tag, tag_list
from .limits import (
    CACHED_BLOCK_SECONDS,
    CACHED_POOL_RETRY_SECONDS,
    CACHED_WAIT_LEASES_COUNT,
    CACHED_WARNING_SECONDS,
    FILL_LEASE_MAX_SECONDS,
)
from .transports import Command, Transport

Duration = float | timedelta
"""Seconds, or a timedelta."""

_log = logging.getLogger("hypercache.caching")
_FETCH: Final = "HYPERCACHE.FETCH"
_CLIENT_ERRORS: Final = (exceptions.RedisError, exceptions.RedisClusterException)
_OUTAGES: Final = (
    exceptions.ConnectionError,
    exceptions.TimeoutError,
    exceptions.ClusterError,
    exceptions.RedisClusterException,
    exceptions.TryAgainError,
    exceptions.OutOfMemoryError,
    exceptions.ReadOnlyError,
)
_OUTAGE_REPLIES: Final = ("BUSY ", "CLOCKAHEAD ", "CLUSTERDOWN ", "LOADERR ", "MISCONF ", "TRYAGAIN ", "UNKNOWN ")
"""Prefixes of temporary errors for which some versions of redis-py have no exception class."""


class Serializer(Protocol):
    """Converts values to and from what is stored, as the modules ``pickle`` and ``json`` do."""

    def dumps(self, value: Any, /) -> bytes | str:
        """Return the stored form of a value."""

    def loads(self, data: bytes, /) -> Any:
        """Return the value of stored bytes."""


def milliseconds(duration: Duration, name: str, *, may_be_zero: bool = False) -> int:
    """Return a duration in milliseconds, rounded up. Raises ValueError, naming the parameter ``name``, if it is out of range."""
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not (0 < seconds < math.inf or (may_be_zero and seconds == 0)):
        raise ValueError(f"{name} must be a {'non-negative' if may_be_zero else 'positive'} number of seconds, not {seconds}")
    return math.ceil(round(seconds * 1000, 6))


def invalidation(tags: Sequence[Tag], stale: Duration) -> Command:
    """Return the command that invalidates tags. Raises ValueError if there are none."""
    if not tags:
        raise ValueError("at least one tag is required")
    stale_ms = milliseconds(stale, "stale", may_be_zero=True)
    # A tag named "stale" must not be second to last, where it would be read as the option.
    ordered = sorted(tag_list(tags), key=lambda tag: tag.upper() in ("STALE", b"STALE"))
    return ("HYPERCACHE.TAG", "INVALIDATE", *ordered, *(("STALE", stale_ms) if stale_ms else ()))


@dataclass(frozen=True, slots=True)
class Policy:
    """How values are cached. Times are in milliseconds."""

    ttl_ms: int  # how long a value is fresh; 0 for forever
    stale_ms: int
    lease_ms: int
    serializer: Serializer
    fail_open: bool  # whether values are computed without the cache during an outage

    @classmethod
    def of(cls, ttl: Duration | None, stale: Duration, lease: Duration, serializer: Serializer, *, fail_open: bool) -> Policy:
        """Return the policy for a user's arguments. Raises ValueError if one is out of range."""
        stale_ms, lease_ms = milliseconds(stale, "stale", may_be_zero=True), milliseconds(lease, "lease")
        if lease_ms > FILL_LEASE_MAX_SECONDS * 1000:
            raise ValueError(f"lease must be at most {FILL_LEASE_MAX_SECONDS:g} seconds")
        if ttl is None and stale_ms:
            raise ValueError("stale requires a ttl")
        return cls(0 if ttl is None else milliseconds(ttl, "ttl"), stale_ms, lease_ms, serializer, fail_open)


class Fill:
    """One call's attempt to get the value of a key."""

    def __init__(self, transport: Transport, policy: Policy, key: str) -> None:
        self._transport = transport
        self._policy = policy
        self._key = key
        self._give_up_at = time.monotonic() + CACHED_WAIT_LEASES_COUNT * policy.lease_ms / 1000

    async def get(self, compute: Callable[[], Awaitable[Any]], tags: Callable[[], Sequence[Tag]], *, rereads: bool = False) -> Any:
        """Return the cached value, or that of ``compute``, which is stored with ``tags``.

        With ``rereads``, a value that another caller has set during the computation is returned instead.
        """
        data, token = await self._fetch()
        if data is not None and token is None:
            try:
                return self._policy.serializer.loads(data)
            except Exception as error:  # noqa: BLE001 - for example, the class of a pickled value has been renamed
                _log.warning("deleting %s, which cannot be deserialized: %r", self._key, error)
            await self._tolerate(self._execute(("DEL", self._key)))
            _, token = await self._fetch()
        if token is None:
            return await compute()
        try:
            began = time.monotonic()
            value_tags = tags()
            value = await compute()
            stored = await self._tolerate(self._store(value, value_tags, token, began))
        except BaseException as error:
            # A coroutine that is being closed cannot wait any more.
            if not isinstance(error, GeneratorExit):
                await self._release(token)
            raise
        if stored is None:
            await self._release(token)
        elif not stored and rereads and (current := await self._execute(("GET", self._key))) not in (None, data):
            return self._policy.serializer.loads(current)
        return value

    async def _fetch(self) -> tuple[bytes | None, bytes | None]:
        """Return the stored value and the token. Both are None if the value must be computed without the cache."""
        return await self._tolerate(self._fetch_or_wait()) or (None, None)

    async def _fetch_or_wait(self) -> tuple[bytes | None, bytes | None]:
        fetch: Command = (_FETCH, self._key, self._policy.lease_ms, "STALE", self._policy.stale_ms)
        _, data, token = await self._execute(fetch)
        while data is None and token is None and (left := self._give_up_at - time.monotonic()) > 0:
            # The client must not time out while the server blocks.
            socket_timeout = self._transport.client.get_connection_kwargs().get("socket_timeout") or math.inf
            block_ms = math.ceil(1000 * min(left, CACHED_BLOCK_SECONDS, socket_timeout / 2))
            wait = partial(self._transport.wait, self._key, left, fetch, block_ms, self._release_unused)
            _, data, token = await self._retry(wait) or (None, None, None)
        return data, token

    async def _store(self, value: Any, tags: Sequence[Tag], token: bytes, began: float) -> bool:
        policy = self._policy
        command: Command = ("SET", self._key, policy.serializer.dumps(value), "IFLEASE", token)
        if policy.ttl_ms:
            command += ("PX", policy.ttl_ms + policy.stale_ms)
        if tags:
            command += ("TAGS", len(tags), *tags)
        stored = bool(await self._execute(command))
        seconds = time.monotonic() - began
        if not stored and seconds * 1000 >= policy.lease_ms:
            _log.warning("%s was not cached: it took %.1f s to compute, which is longer than its lease", self._key, seconds)
        return stored

    async def _release(self, token: bytes) -> None:
        # After an error, the lease times out.
        with suppress(*_CLIENT_ERRORS):
            await self._execute(("HYPERCACHE.RELEASE", self._key, token))

    def _release_unused(self, reply: Sequence[bytes | None]) -> Command | None:
        return None if reply[2] is None else ("HYPERCACHE.RELEASE", self._key, reply[2])

    async def _execute(self, command: Command) -> Any:
        return await self._retry(partial(self._transport.execute, command, self._release_unused if command[0] == _FETCH else None))

    async def _retry(self, request: Callable[[], Awaitable[Any]]) -> Any:
        """Repeat a request until it gets a connection. A burst of calls may exhaust the pool, which is no outage."""
        while True:
            try:
                return await request()
            except exceptions.ConnectionError as error:
                is_exhausted = isinstance(error, exceptions.MaxConnectionsError) or str(error) == "Too many connections"
                if not is_exhausted or time.monotonic() >= self._give_up_at:
                    raise
            await self._transport.sleep(CACHED_POOL_RETRY_SECONDS)

    async def _tolerate(self, step: Awaitable[Any]) -> Any:
        """Return a step's result, or None if the cache is unavailable and the policy allows that."""
        shared = self._transport.shared
        try:
            return await step
        except _CLIENT_ERRORS as error:
            if not _is_outage(error) or not (self._policy.fail_open or isinstance(error, exceptions.TryAgainError)):
                raise
            if time.monotonic() >= shared.next_warning_at:
                shared.next_warning_at = time.monotonic() + CACHED_WARNING_SECONDS
                _log.warning("the cache is unavailable for %s, so values are computed without it: %r", self._key, error)
            return None


def _is_outage(error: Exception) -> bool:
    """Return whether an error is temporary, unlike a wrong password or a server without fill leases."""
    if isinstance(error, exceptions.AuthenticationError | exceptions.AuthorizationError):
        return False
    return isinstance(error, _OUTAGES) or str(error).startswith(_OUTAGE_REPLIES)
