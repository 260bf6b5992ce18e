"""Sends the commands of one call, and handles their errors: an exhausted pool is waited for, and a dead node is skipped."""

import time
from collections.abc import Awaitable, Callable, Hashable, Sequence
from functools import partial
from typing import Any, Final

from redis import exceptions

from .clients import socket_timeout
from .invalidations import own_invalidations
from .keys import Tag
from .limits import CACHED_POOL_RETRY_SECONDS
from .policy import Duration, milliseconds
from .statistics import describe
from .transports import CLIENT_ERRORS, RACE_ERRORS, Command, SkippedError, Transport

LEASED_TO_ANOTHER: Final = [b"miss", None, None]
_OUTAGES: Final = (
    exceptions.ConnectionError,
    exceptions.TimeoutError,
    exceptions.ClusterError,
    exceptions.RedisClusterException,
    *RACE_ERRORS,
)
_OUTAGE_CODES: Final = ("CLUSTERDOWN", "UNKNOWN ")


def invalidation(tags: Sequence[Tag], stale: Duration) -> Command:
    """Return the command that invalidates tags, which have their namespace. Raises ValueError if there are none."""
    if not tags:
        raise ValueError("at least one tag is required")
    stale_ms = milliseconds(stale, "stale", may_be_zero=True)
    return ("HYPERCACHE.TAG", "INVALIDATE", *tags, *(("STALE", stale_ms) if stale_ms else ()))


async def invalidate(transport: Transport, command: Command, names: Sequence[Tag]) -> int:
    """Run a command that invalidates keys or tags, even if a circuit breaker is open. Return the number of keys."""
    try:
        return int(await transport.execute(command))
    finally:
        own_invalidations.add(names)


async def delete(transport: Transport, keys: Sequence[str]) -> int:
    """Invalidate keys, and return how many existed. A cluster client may not split one DEL across nodes."""
    if len(keys) == 1:
        return await invalidate(transport, ("DEL", *keys), keys)
    try:
        replies = await transport.pipeline([("DEL", key) for key in keys])
    finally:
        own_invalidations.add(keys)
    for reply in replies:
        if isinstance(reply, Exception):
            raise reply
    return sum(replies)


def is_wrong_type(reply: object) -> bool:
    """Return whether a key holds something other than a string, which is a miss like any value without a signature."""
    return isinstance(reply, exceptions.ResponseError) and str(reply).startswith("WRONGTYPE")


def _is_exhausted(error: object) -> bool:
    """Return whether a pool has no free connection. A burst of calls may cause that, which is no outage."""
    return isinstance(error, exceptions.MaxConnectionsError) or (
        isinstance(error, exceptions.ConnectionError) and str(error) in ("Too many connections", "No connection available.")
    )


def _is_outage(error: object) -> bool:
    """Return whether an error concerns the node, and not only one request."""
    is_down = isinstance(error, _OUTAGES) or (isinstance(error, exceptions.ResponseError) and str(error).startswith(_OUTAGE_CODES))
    return is_down and not _is_exhausted(error)


class Requests:
    """Runs commands whose first argument is their key. Errors are returned in place of replies."""

    def __init__(self, transport: Transport, give_up_at: float) -> None:
        self._transport = transport
        self._give_up_at = give_up_at

    async def run(self, commands: Sequence[Command], *, holds_leases: bool = False) -> list[Any]:
        """Return the replies to commands. ``holds_leases`` means that skipping a command leaves its lease without a holder."""
        transport = self._transport
        replies: list[Any] = [transport.skip_error(command[1]) for command in commands]
        pending = [index for index, reply in enumerate(replies) if reply is None]
        if commands and not pending:
            await transport.sleep(0)  # a probe in the same event loop must get its turn
        while pending:
            for index, reply in zip(pending, await _replies(transport, [commands[index] for index in pending]), strict=True):
                replies[index] = reply
            pending = [index for index in pending if _is_exhausted(replies[index])]
            if pending and not await self._pause():
                break
        for command, reply in zip(commands, replies, strict=True):
            self._observe(str(command[1]), reply, holds_lease=holds_leases)
        return replies

    async def attempt(self, key: str, request: Callable[[], Awaitable[Any]], reply: Any = None) -> Any:
        """Return the reply to a request for one key. ``reply`` is the error of an attempt that the caller has already made."""
        while reply is None or (_is_exhausted(reply) and await self._pause()):
            try:
                return await request()
            except CLIENT_ERRORS as error:
                reply = error
        self._observe(key, reply)
        return reply

    def unless_resent(self, key: str, reply: Any, seconds: float) -> Any:
        """Return the reply to a fetch that took ``seconds``, or an error if the client itself may hold the lease.

        redis-py resends a request that has timed out. A frozen node then grants the lease to the first one.
        """
        transport = self._transport
        if reply == LEASED_TO_ANOTHER and transport.shared.skips_outages and seconds >= socket_timeout(transport.client):
            reply = exceptions.TimeoutError("a fetch has timed out, and was sent again")
            self._observe(key, reply)
        return reply

    def _observe(self, key: str, reply: Any, *, holds_lease: bool = False) -> None:
        """Open the circuit breaker if a reply shows an outage, and start a probe if one is due."""
        transport = self._transport
        if not transport.shared.skips_outages or not _is_outage(reply):
            return
        breakers, node = transport.server.breakers, transport.node_of(key)
        if holds_lease or not isinstance(reply, SkippedError):
            breakers.open(node, describe(reply), key)
        if (lost := breakers.begin_probe(node, transport.probe_seconds)) is not None:
            transport.probe(partial(_probe, node, lost), partial(breakers.close, node))

    async def _pause(self) -> bool:
        if may_retry := time.monotonic() < self._give_up_at:
            await self._transport.sleep(CACHED_POOL_RETRY_SECONDS)
        return may_retry


async def _replies(transport: Transport, commands: Sequence[Command]) -> list[Any]:
    try:
        return [await transport.execute(commands[0])] if len(commands) == 1 else await transport.pipeline(commands)
    except CLIENT_ERRORS as error:
        return [error] * len(commands)


async def _probe(node: Hashable, lost: set[str], transport: Transport) -> None:
    # One key goes first, because the pipelines of some cluster clients do not reload the slots after an error.
    lost = {lost.pop()}
    while lost:
        # This changes no key, but ends the lease on a missing one.
        replies = await _replies(transport, [("PEXPIRE", key, 1, "GT") for key in lost])
        has_failed = any(_is_outage(reply) or _is_exhausted(reply) for reply in replies)
        lost = transport.server.breakers.end_probe(node, None if has_failed else lost)
