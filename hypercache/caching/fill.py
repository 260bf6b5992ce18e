"""Reads cached values, or computes and stores them under fill leases. A single call is a batch of one key."""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import partial
from typing import Any, Final

from redis import exceptions

from .clients import socket_timeout
from .computations import Computation, Computations, running
from .forking import reset_if_forked
from .keys import Tag
from .limits import (
    CACHED_BLOCK_SECONDS,
    CACHED_POLL_SECONDS,
    CACHED_WAIT_LEASES_COUNT,
    FAILED_REFRESHES_MAX_COUNT,
    REFRESH_RETRY_SECONDS,
)
from .local import MISSING
from .policy import Policy
from .requests import LEASED_TO_ANOTHER, Requests
from .statistics import Event, log
from .transports import CLIENT_ERRORS, FETCH, RELEASE, Command, Transport

ABSENT: Final[Any] = object()
"""The value of an id that a batch function has left out of its result."""
_ABSENT_DATA: Final = b"\x00hypercache:absent\x00"
_CACHE_FAILED: Final = "the cache has failed for %s, so values are computed without it: %s"


class State(Enum):
    """The next step of a call for one key."""

    FETCH = auto()
    WAIT = auto()  # another client holds the lease
    SHARE = auto()  # there is no lease to be had: join a computation of this process, or start one
    JOINED = auto()
    COMPUTE = auto()
    REFRESH = auto()  # return the stale value, and compute in the background
    DONE = auto()


@dataclass(slots=True, eq=False)
class Item:
    """One key of a call."""

    key: str
    tags: Callable[[], Sequence[Tag]]
    argument: Any = None  # the id in a batch
    state: State = State.FETCH
    value: Any = None
    event: Event | None = None
    old_data: bytes | None = None  # the stored value that is no longer fresh
    token: bytes | None = None  # of a lease that the call must still use or release
    computation: Computation | None = None  # the call's own, or in the state JOINED another's
    tag_list: Sequence[Tag] | None = None  # None if the tags could not be derived
    was_deleted: bool = False  # because its stored value could not be deserialized
    is_transient: bool = False  # its result must not be cached


Compute = Callable[[list[Item]], Awaitable[Sequence[Any]]]
"""Runs the function, and returns a value for each item."""


def deserialize(policy: Policy, data: bytes) -> Any:
    """Return the value of stored bytes."""
    return ABSENT if data == _ABSENT_DATA else policy.serializer.loads(data)


def _copy_locally(transport: Transport, key: str, data: bytes) -> None:
    if transport.shared.local is not None:
        reset_if_forked()
        transport.server.trackers.copy(transport.client, transport.shared.local, key, data)


def value_of_hit(transport: Transport, policy: Policy, key: str, reply: Any, began: float) -> Any:
    """Return the value in the reply to a fetch if it is a plain hit. Otherwise return `MISSING`, and `Batch` must handle it."""
    if type(reply) is not list or reply[0] != b"hit" or reply[1] == _ABSENT_DATA:
        return MISSING
    try:
        value = policy.serializer.loads(reply[1])
    except Exception:  # noqa: BLE001 - `Batch` replaces the value
        return MISSING
    shared = transport.shared
    if shared.local is not None:
        _copy_locally(transport, key, reply[1])
    shared.recorder.record("hit", time.monotonic() - began)
    return value


class Fill:
    """One call's attempt to get the value of a key. ``began`` is the monotonic time of the call; by default, now."""

    def __init__(self, transport: Transport, policy: Policy, key: str, began: float | None = None) -> None:
        self._transport = transport
        self._policy = policy
        self._key = key
        self._began = time.monotonic() if began is None else began

    async def get(
        self,
        compute: Callable[[], Awaitable[Any]],
        tags: Callable[[], Sequence[Tag]],
        *,
        rereads: bool = False,
        reply: Any = None,
    ) -> Any:
        """Return the cached value, or that of ``compute``, which is stored with ``tags``.

        With ``rereads``, a value that another caller has set during the computation is returned instead. ``reply`` is the reply
        or error of a fetch that the caller has already sent.
        """
        transport, policy, key = self._transport, self._policy, self._key
        if reply is None:
            try:
                reply = await transport.execute((FETCH, key, *policy.fetch_arguments))
            except CLIENT_ERRORS as error:
                reply = error
            if (value := value_of_hit(transport, policy, key, reply, self._began)) is not MISSING:
                return value

        async def compute_one(_: list[Item]) -> list[Any]:
            return [await compute()]

        item = Item(key, tags)
        await Batch(transport, policy, compute_one, self._began, rereads=rereads).resolve([item], reply)
        return None if item.value is ABSENT else item.value


class Batch:
    """One call's attempt to get the values of some keys.

    It computes what it has leases for before it waits for anything else, so overlapping batches cannot deadlock.
    """

    def __init__(self, transport: Transport, policy: Policy, compute: Compute, began: float, *, rereads: bool = False) -> None:
        reset_if_forked()
        self._transport = transport
        self._policy = policy
        self._function = compute
        self._began = began
        self._rereads = rereads
        self._recorder = transport.shared.recorder
        self._computations: Computations = transport.server.computations
        self._give_up_at = began + CACHED_WAIT_LEASES_COUNT * policy.lease_ms / 1000
        self._requests = Requests(transport, self._give_up_at)

    async def resolve(self, items: list[Item], first_reply: Any = None) -> None:
        """Give each item its value. ``first_reply`` is the reply or error of a fetch that was already sent for the only item."""
        try:
            await self._releasing(items, partial(self._resolve, items, first_reply))
        finally:
            seconds = (time.monotonic() - self._began) / len(items)
            for item in items:
                self._recorder.record(item.event or "miss", seconds)

    async def _releasing(self, items: list[Item], work: Callable[[], Awaitable[None]]) -> None:
        """Run work, and leave no lease and no computation of these items behind."""
        try:
            await work()
        except BaseException as error:
            self._abandon(items)
            # A coroutine that is being closed cannot wait any more.
            if not isinstance(error, GeneratorExit):
                await self._release(items)
            raise

    async def _resolve(self, items: list[Item], reply: Any) -> None:
        requests, first = self._requests, items[0]
        if isinstance(reply, Exception):
            reply = await requests.attempt(first.key, partial(self._transport.execute, self._fetch_of(first)), reply)
        replies = await requests.run([self._fetch_of(item) for item in items]) if reply is None else [reply]
        seconds = time.monotonic() - self._began
        replies = [requests.unless_resent(item.key, each, seconds) for item, each in zip(items, replies, strict=True)]
        await self._accept(items, replies)
        while items := [item for item in items if item.state is not State.DONE]:
            if fetching := _in_state(State.FETCH, items):
                await self._accept(fetching, await self._requests.run([self._fetch_of(item) for item in fetching]))
                continue
            self._refresh(_in_state(State.REFRESH, items))
            self._claim(items)
            await self._release([item for item in items if item.state is not State.COMPUTE])
            if computing := _in_state(State.COMPUTE, items):
                await self._compute_or_fall_back(computing)
            elif joined := _in_state(State.JOINED, items):
                for item in joined:
                    await self._join(item)
            elif waiting := _in_state(State.WAIT, items):
                await self._wait(waiting)

    # Reading

    def _fetch_of(self, item: Item) -> Command:
        return (FETCH, item.key, *self._policy.fetch_arguments)

    async def _accept(self, items: list[Item], replies: list[Any]) -> None:
        """Set the items' states from the replies to their fetches."""
        policy = self._policy
        for item, reply in zip(items, replies, strict=True):
            item.token = None if isinstance(reply, Exception) else reply[2]
        # Only the server's clock tells stale from expired: fetch again, with only the expired period as the stale time.
        old = [index for index, reply in enumerate(replies) if not isinstance(reply, Exception) and reply[0] == b"stale"]
        expired = set(old) if policy.stale_if_error_ms else set()
        if expired and policy.stale_ms:
            fetches = [(FETCH, items[index].key, policy.lease_ms, "STALE", policy.stale_if_error_ms) for index in old]
            for index, reply in zip(old, await self._requests.run(fetches), strict=True):
                if isinstance(reply, Exception) or reply[0] != b"hit":
                    replies[index] = reply
                    items[index].token = (None if isinstance(reply, Exception) else reply[2]) or items[index].token
                else:
                    replies[index] = [b"stale", *reply[1:]]
                    expired.remove(index)
        for index, (item, reply) in enumerate(zip(items, replies, strict=True)):
            self._classify(item, reply, is_expired=index in expired)
        if unreadable := _in_state(State.FETCH, items):
            await self._requests.run([("DEL", item.key) for item in unreadable])
        await self._release(_in_state(State.DONE, items))

    def _classify(self, item: Item, reply: Any, *, is_expired: bool) -> None:
        if isinstance(reply, Exception):
            self._tolerate(item, reply)
            item.state = State.SHARE
            return
        status, data, _ = reply
        item.old_data = data
        is_paused = data is not None and time.monotonic() < self._transport.shared.retry_at.get(item.key, -math.inf)
        if status == b"hit":
            if self._load(item, data, item.event or "hit"):
                _copy_locally(self._transport, item.key, data)
        elif is_paused or (data is not None and not is_expired and (item.token is None or self._policy.background)):
            if self._load(item, data, "stale") and item.token is not None and not is_paused:
                item.state = State.REFRESH
        else:
            item.event = "miss"
            item.state = State.WAIT if item.token is None else State.COMPUTE

    def _load(self, item: Item, data: bytes, event: Event) -> bool:
        """Give an item a stored value. If that cannot be deserialized, return False and have the key deleted, once."""
        try:
            item.value = deserialize(self._policy, data)
        except Exception as error:  # noqa: BLE001 - for example, the class of a pickled value has been renamed
            log.warning("deleting %s, which cannot be deserialized: %r", item.key, error)
            self._recorder.record("error")
            item.state, item.was_deleted = State.COMPUTE if item.was_deleted else State.FETCH, True
            return False
        item.state, item.event = State.DONE, event
        return True

    def _tolerate(self, item: Item, error: Exception, message: str = _CACHE_FAILED) -> None:
        """Count an error of the cache, and log or raise it."""
        self._recorder.record("error")
        is_full = isinstance(error, exceptions.TryAgainError)  # the node has too many leases
        if not (self._policy.fail_open or is_full):
            raise error
        self._recorder.warn(message, item.key, error)

    # Waiting

    async def _wait(self, items: list[Item]) -> None:
        """Wait for the first of the keys that others compute, and then fetch the rest again."""
        first, left = items[0], self._give_up_at - time.monotonic()
        if hopeless := [item for item in items if left <= 0 or self._computations.is_recursive(item.key)]:
            for item in hopeless:
                item.state = State.COMPUTE
            return
        for item in items:
            item.state = State.FETCH
        if first.old_data is not None:
            # The server does not block on an expired value that is kept for errors.
            await self._transport.sleep(CACHED_POLL_SECONDS)
            return
        # The client must not time out while the server blocks.
        block_ms = math.ceil(1000 * min(left, CACHED_BLOCK_SECONDS, socket_timeout(self._transport.client) / 2))
        wait = partial(self._transport.wait, first.key, left, self._fetch_of(first), block_ms)
        await self._accept([first], [await self._requests.attempt(first.key, wait) or LEASED_TO_ANOTHER])

    async def _join(self, item: Item) -> None:
        other, item.computation = item.computation, None
        assert other is not None
        data = await self._transport.result(other.data, max(0, min(other.deadline, self._give_up_at) - time.monotonic()))
        if data is None:
            item.state = State.SHARE if time.monotonic() < self._give_up_at else State.COMPUTE
        elif not self._load(item, data, "miss"):
            item.state = State.COMPUTE

    # Computing

    def _claim(self, items: list[Item]) -> None:
        """Register the computations that this call will perform, and find those that it can join."""
        computations = self._computations
        for item in items:
            if item.state not in (State.COMPUTE, State.SHARE):
                continue
            try:
                item.tag_list = item.tags()
            except Exception as error:  # noqa: BLE001 - raised again unless the policy tolerates it
                self._tolerate(item, error, "%s is not cached, because its tags cannot be derived: %s")
            own = Computation(item.key, item.tag_list or (), self._policy.lease_ms / 1000)
            if computations.is_recursive(item.key) or (item.state is State.COMPUTE and item.token is None):
                item.state = State.COMPUTE
                continue
            if item.state is State.SHARE:
                item.computation = computations.join(own, self._began)
            else:
                # If the previous holder has not stored its value, the waiters would otherwise compute one after the other.
                item.computation = computations.unstored(item.key, self._began) or computations.start(own)
            item.state = State.COMPUTE if item.computation is own else State.JOINED

    def _abandon(self, items: list[Item]) -> None:
        """End the computations of these items without a value."""
        for item in items:
            if item.computation is not None and item.state is not State.JOINED:
                self._computations.end(item.computation, None)
                item.computation = None

    async def _compute(self, items: list[Item]) -> Sequence[Any]:
        began = time.monotonic()
        try:
            with running(item.computation for item in items if item.computation is not None):
                values = await self._function(items)
        except Exception:
            self._recorder.record("failure", time.monotonic() - began)
            raise
        self._recorder.record("computation", time.monotonic() - began)
        return values

    async def _compute_or_fall_back(self, items: list[Item]) -> None:
        began = time.monotonic()
        try:
            values = await self._compute(items)
        except Exception as error:
            if not (self._policy.stale_if_error_ms and await self._fall_back(items)):
                raise
            self._recorder.warn("returning the old value of %s, because the function has raised %s", items[0].key, error)
        else:
            await self._store(items, values, began)

    async def _fall_back(self, items: list[Item]) -> bool:
        """Give all items their old values, if possible. They are read again, so that an invalidated value is never returned."""
        self._pause_refreshes(items)
        self._abandon(items)
        await self._release(items)
        if any(item.old_data is None for item in items):
            return False
        replies = await self._requests.run([("GET", item.key) for item in items])
        return all(isinstance(data, bytes) and self._load(item, data, "stale") for item, data in zip(items, replies, strict=True))

    def _pause_refreshes(self, items: list[Item]) -> None:
        retry_at = self._transport.shared.retry_at
        for item in items:
            if item.old_data is not None:
                retry_at.pop(item.key, None)
                retry_at[item.key] = time.monotonic() + REFRESH_RETRY_SECONDS
        while len(retry_at) > FAILED_REFRESHES_MAX_COUNT:
            retry_at.popitem(last=False)

    def _refresh(self, items: list[Item]) -> None:
        """Pass the leases on stale values to a background thread or task. If there is none, they stay with the items."""
        copies = [replace(item, state=State.COMPUTE) for item in items]

        async def refresh() -> None:
            self._claim(copies)
            began = time.monotonic()
            if computing := _in_state(State.COMPUTE, copies):
                await self._store(computing, await self._compute(computing), began)
            await self._release(copies)

        async def run() -> None:
            try:
                await self._releasing(copies, refresh)
            except Exception as error:  # noqa: BLE001 - there is no caller to raise it to
                self._pause_refreshes(copies)
                self._recorder.warn("the background refresh of %s has failed: %s", copies[0].key, error)

        is_started = bool(copies) and self._transport.refresh(run)
        for item in items:
            item.state, item.token = State.DONE, None if is_started else item.token

    # Storing

    async def _store(self, items: list[Item], values: Sequence[Any], began: float) -> None:
        """Store the values that have leases, and pass all values to the calls that have joined their computations."""
        for item in items:
            if item.computation is not None:
                item.computation.ended_at = time.monotonic()
        prepared = {item: self._prepare(item, value) for item, value in zip(items, values, strict=True)}
        commands = {item: command for item, (_, command) in prepared.items() if command is not None}
        replies = dict(zip(commands, await self._requests.run(list(commands.values()), holds_leases=True), strict=True))
        for item, (data, command) in prepared.items():
            reply = replies.get(item)
            has_failed = command is None or isinstance(reply, Exception)
            is_refused = not has_failed and not reply
            is_stored = not (has_failed or is_refused or item.is_transient)
            if not has_failed:
                item.token = None
            if item.computation is not None:
                self._computations.end(item.computation, None if is_refused else data, keeps=not is_stored)
                item.computation = None
            if isinstance(reply, Exception):
                self._tolerate(item, reply)
            elif is_refused:
                await self._after_refusal(item, time.monotonic() - began)
            elif is_stored and data is not None:
                _copy_locally(self._transport, item.key, data)
        await self._release(items)

    def _prepare(self, item: Item, value: Any) -> tuple[bytes | None, Command | None]:
        """Give an item its new value. Return the serialized value and the command that uses the lease, as far as they exist."""
        item.value, item.state = value, State.DONE
        if item.computation is None and item.token is None:
            return None, None
        try:
            data = _ABSENT_DATA if value is ABSENT else self._policy.serializer.dumps(value)
            if not isinstance(data, bytes):
                data = bytes(self._transport.client.get_encoder().encode(data))
            expiry = self._policy.expiry(None if value is ABSENT else value)
        except Exception as error:  # noqa: BLE001 - raised again unless the policy tolerates it
            self._tolerate(item, error, "%s is not cached, because the serializer or the ttl function has raised %s")
            return None, None
        if item.token is None or item.tag_list is None:
            return data, None
        if expiry is None:
            # A deadline in the past deletes an older value, and the reply shows whether waiting calls may use the result.
            expiry, item.is_transient = ("PXAT", 1), True
        tags = ("TAGS", len(item.tag_list), *item.tag_list) if item.tag_list else ()
        return data, ("SET", item.key, data, "IFLEASE", item.token, *expiry, *tags)

    async def _after_refusal(self, item: Item, seconds: float) -> None:
        if seconds * 1000 >= self._policy.lease_ms:
            log.warning("%s was not cached: it took %.1f s to compute, which is longer than its lease", item.key, seconds)
        if self._rereads:
            (current,) = await self._requests.run([("GET", item.key)])
            if isinstance(current, Exception):
                self._tolerate(item, current)
            elif current not in (None, item.old_data):
                item.value = deserialize(self._policy, current)

    async def _release(self, items: list[Item]) -> None:
        """Release the leases that these items still hold. After an error, a probe ends them or they time out."""
        commands: list[Command] = [(RELEASE, item.key, item.token) for item in items if item.token is not None]
        for item in items:
            item.token = None
        if commands:
            await self._requests.run(commands, holds_leases=True)


def _in_state(state: State, items: list[Item]) -> list[Item]:
    return [item for item in items if item.state is state]
