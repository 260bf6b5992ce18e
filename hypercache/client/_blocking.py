"""Runs a blocking command as several shorter ones, between which its connection can renew its token."""

import math
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.client.command_info import CommandInfo

_MIN_SECONDS: Final = 0.001
"""A timeout of 0 would block for ever."""


async def run_in_parts(
    info: CommandInfo,
    request: list[bytes],
    seconds: float,
    send: Callable[[list[bytes], float], Awaitable[Any]],
    limit: Callable[[], float],
    clock: IReactorTime,
) -> Any:
    """Return the reply to a request that blocks for ``seconds``, or without a limit if that is 0.

    ``send`` runs a request that blocks for some seconds, and ``limit`` returns how many these may be at present.
    """
    place = info.timeout_place(request)
    if place is None or (seconds or math.inf) <= limit():
        return await send(request, seconds)
    (position, unit), end = place, clock.seconds() + (seconds or math.inf)
    request = await _with_fixed_ids(request, send) if info.name == "xread" else request.copy()
    while True:
        remaining = end - clock.seconds()
        part = max(_MIN_SECONDS, min(remaining, limit()))
        if part == math.inf:
            request[position] = b"0"
            return await send(request, 0)
        request[position] = b"%.3f" % part if unit == 1 else b"%d" % round(part / unit)
        reply = await send(request, part)
        if part >= remaining or not _has_timed_out(info.name, request, reply):
            return reply


def _has_timed_out(name: str, request: list[bytes], reply: Any) -> bool:
    if name == "wait":
        return bool(reply < int(request[1]))
    if name == "waitaof":
        return bool(reply[0] < int(request[1]) or reply[1] < int(request[2]))
    if name == "hypercache.fetch":
        return reply[1] is None and reply[2] is None
    return reply is None


async def _with_fixed_ids(request: list[bytes], send: Callable[[list[bytes], float], Awaitable[Any]]) -> list[bytes]:
    """Replace each ``$`` of XREAD by the stream's last id. Otherwise an entry between two parts would be missed."""
    request, words = request.copy(), [each.upper() for each in request]
    first = words.index(b"STREAMS") + 1 if b"STREAMS" in words else len(request)
    count = (len(request) - first) // 2
    for position in range(first + count, len(request)):
        if request[position] == b"$":
            try:
                last = await send([b"XREVRANGE", request[position - count], b"+", b"-", b"COUNT", b"1"], _MIN_SECONDS)
            except CommandError:
                # XREAD reports an error that concerns the key.
                continue
            request[position] = last[0][0] if last else b"0-0"
    return request
