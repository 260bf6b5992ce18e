"""Public API for plug-in commands that block on keys (docs/guide/plugins.md)."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.commands.types.lists import TIMEOUT_MAX_SECONDS, parse_timeout
from hypercache.resp.table import ANY_CHANGE, Blocks

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Sequence


def until_changed(
    timeout: int | Callable[[Sequence[bytes]], float | None],
    *,
    group: Callable[[Sequence[bytes]], Hashable] | None = None,
    empty: bytes | None = None,
    key_count: int | None = None,
) -> Blocks:
    """Return the ``blocks`` argument of `hypercache.resp.table.command` for a command that waits for its keys to change.

    If the command's function returns nil, the client blocks, and the function runs again after one of the keys is written or
    removed. The client gets the first other reply, or nil at the timeout. In a transaction or a script it gets nil at once.

    A new TTL, expiry, eviction and a flush count as changes too. A call that returns nil must not write, or the client gets an
    error. CLIENT UNBLOCK, CLIENT LIST and ``blocked_clients`` treat the client like one in BLPOP. If the store is dropped, the
    client gets an error. The function is not retried for a client that has disconnected.

    A change costs one failed attempt per group, however many clients wait. So if each request has its own token or name, as with a
    lock, pass ``group=lambda request: None``. If the reply depends on the user, requests of different users must not share a group.

    Each attempt runs at the primary, also for a read. The keys must share a slot, unless the store is unsharded. For a write, nodes
    take turns by how long their first client has waited; in a ``raft`` store they compete.

    Args:
        timeout: the index of the argument with the timeout in seconds, as in BLPOP; negative counts from the end. Or a function
            that returns a request's timeout in seconds, or None if it must not block. A timeout of 0 waits forever.
        group: returns a value that is equal for requests that compete for the same data. They are retried in the order in which
            they blocked, until one gets nothing. By default, requests compete if their arguments are equal, except for the timeout.
        empty: the encoded reply that means "nothing yet", instead of nil.
        key_count: the number of leading keys to wait for, if the others are destinations. By default, all.

    Raises:
        TypeError: an argument has the wrong type.
        ValueError: ``timeout`` is 0, or ``key_count`` is not positive.
    """
    if not (callable(timeout) or type(timeout) is int) or not (group is None or callable(group)):
        raise TypeError("timeout must be the index of an argument or a function, and group must be a function")
    if not isinstance(empty, bytes | None) or not isinstance(key_count, int | None):
        raise TypeError("empty must be an encoded reply, and key_count must be an integer")
    if timeout == 0 or (key_count is not None and key_count < 1):
        raise ValueError("timeout must be the index of an argument after the command's name, and key_count must be positive")
    blocks = Blocks(
        ANY_CHANGE,
        partial(_computed_seconds, timeout) if callable(timeout) else lambda request: parse_timeout(request[timeout]),
        shared=True,
        optional=True,
        key_count=key_count,
        group=group or partial(_other_arguments, None if callable(timeout) else timeout),
    )
    return blocks if empty is None else msgspec.structs.replace(blocks, empty_replies=frozenset((empty,)))


def _computed_seconds(timeout: Callable[[Sequence[bytes]], float | None], request: Sequence[bytes]) -> float | None:
    seconds = timeout(request)
    if seconds is not None and not seconds >= 0:
        raise CommandError("ERR timeout is negative")
    return None if seconds is None else float(min(seconds, TIMEOUT_MAX_SECONDS))


def _other_arguments(timeout_index: int | None, request: Sequence[bytes]) -> Hashable:
    arguments = list(request)
    if timeout_index is not None:
        del arguments[timeout_index]
    return tuple(arguments[1:])
