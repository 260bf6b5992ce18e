"""Reads cached values, or computes and stores them under fill leases. A single call is a batch of one key."""

import asyncio
import inspect
import math
import pickle
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final

from redis import exceptions

from . import failures
from .clients import is_async, socket_timeout, synchronous_client
from .computations import Computation, Computations, Deadlock, running
from .forking import reset_if_forked
from .items import Call, Compute, Item, State
from .keys import Tag
from .limits import (
    CACHED_BLOCK_SECONDS,
    CACHED_POLL_SECONDS,
    CACHED_WAIT_LEASES_COUNT,
    FAILED_REFRESHES_MAX_COUNT,
    NESTED_WAIT_SECONDS,
    REFRESH_RETRY_SECONDS,
)
from .local import MISSING
from .policy import Policy
from .requests import LEASED_TO_ANOTHER, Requests, is_wrong_type
from .secret import Secret, SignatureError
from .statistics import Event, log
from .transports import (
    CLIENT_ERRORS,
    FETCH,
    RELEASE,
    Command,
    SyncTransport,
    Transport,
    end_abandoned_refreshes,
    start_refresh_thread,
)
from .values import ABSENT, deserialize, serialize

_ANY_TTL_MS: Final = 1 << 52
_SERIALIZER_FAILED: Final = "%s is not cached, because the serializer or the ttl function has raised %s"
_RETURNED_COROUTINE: Final = "%s is not cached, because it is a coroutine (%s); put @cached directly above the async def"
_CACHE_FAILED: Final = "the cache has failed for %s, so values are computed without it: %s"


def _copy_locally(transport: Transport, key: str, data: bytes) -> None:
    if transport.shared.local is not None:
        reset_if_forked()
        transport.server.trackers.copy(transport.client, transport.shared.local, key, data)


def value_of_hit(transport: Transport, policy: Policy, secret: Secret, key: str, reply: Any, began: float) -> Any:
    """Return the value in the reply to a fetch if it is a plain hit. Otherwise return `MISSING`, and `Batch` must handle it."""
    if type(reply) is not list or reply[0] != b"hit":
        return MISSING
    try:
        value = deserialize(policy.serializer, secret, key, reply[1])
    except Exception:  # noqa: BLE001 - `Batch` replaces the value
        return MISSING
    if value is ABSENT:
        return MISSING
    shared = transport.shared
    if shared.local is not None:
        _copy_locally(transport, key, reply[1])
    shared.recorder.record("hit", time.monotonic() - began)
    return value


class Fill:
    """One call's attempt to get the value of a key. ``began`` is the monotonic time of the call; by default, now."""

    def __init__(self, transport: Transport, policy: Policy, secret: Secret, key: str, began: float | None = None) -> None:
        self._transport = transport
        self._policy = policy
        self._secret = secret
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
            if (value := value_of_hit(transport, policy, self._secret, key, reply, self._began)) is not MISSING:
                return value

        async def compute_one(_: list[Item]) -> list[Any]:
            return [await compute()]

        item = Item(key, tags)
        await Batch(transport, policy, self._secret, compute_one, self._began, rereads=rereads).resolve([item], reply)
        return None if item.value is ABSENT else item.value


class Batch:
    """One call's attempt to get the values of some keys.

    It computes what it has leases for before it waits for anything else, so overlapping batches cannot deadlock.
    """

    def __init__(
        self,
        transport: Transport,
        policy: Policy,
        secret: Secret,
        compute: Compute,
        began: float,
        *,
        rereads: bool = False,
        call: Call | None = None,
    ) -> None:
        reset_if_forked()
        self._call = call
        self._transport = transport
        self._policy = policy
        self._secret = secret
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
            await self._resolve(items, first_reply)
        except BaseException as error:
            self._abandon(items)
            # A coroutine that is being closed cannot wait any more.
            if not isinstance(error, GeneratorExit):
                await self._release(items)
            raise
        finally:
            seconds = (time.monotonic() - self._began) / len(items)
            for item in items:
                self._recorder.record(item.event or "miss", seconds)
                item.watch = None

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
            await self._share_failures(items)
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
            if item.state is not State.DONE and item.watch is None:
                item.watch = self._computations.watch(item.key)
        if old:
            end_abandoned_refreshes()
        if unusable := _in_state(State.FETCH, items):
            await self._replace(unusable)
        await self._release(_in_state(State.DONE, items))

    async def _replace(self, items: list[Item]) -> None:
        """Get leases on keys whose values the call cannot use. Other calls may need those values until there are new ones."""
        deleted = []
        replies = await self._requests.run([(FETCH, item.key, self._policy.lease_ms, "STALE", _ANY_TTL_MS) for item in items])
        for item, reply in zip(items, replies, strict=True):
            item.event = "miss"
            if is_wrong_type(reply):
                deleted.append(item)
            elif isinstance(reply, Exception):
                self._classify(item, reply, is_expired=False)
            else:
                status, data, token = reply
                item.token = token or item.token
                if status == b"hit":  # a value without a TTL is never leased
                    deleted.append(item)
                elif data is None or data == item.old_data or time.monotonic() > self._give_up_at:
                    item.state = State.WAIT if item.token is None else State.COMPUTE
        for item in deleted:
            item.state, item.was_deleted = State.COMPUTE if item.was_deleted else State.FETCH, True
        await self._requests.run([("DEL", item.key) for item in _in_state(State.FETCH, deleted)])
        await self._release(_in_state(State.FETCH, items))

    def _classify(self, item: Item, reply: Any, *, is_expired: bool) -> None:
        if is_wrong_type(reply):
            item.state = State.FETCH
            return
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
        elif is_paused or (data is not None and not is_expired and (item.token is None or self._is_background())):
            if self._load(item, data, "stale") and item.token is not None and not is_paused:
                item.state = State.REFRESH
        else:
            item.event = "miss"
            item.state = State.WAIT if item.token is None else State.COMPUTE

    def _is_background(self) -> bool:
        return self._policy.background and not self._transport.shared.refreshes_in_caller

    def _load(self, item: Item, data: bytes, event: Event) -> bool:
        """Give an item a stored value. If that has a wrong signature or is unreadable, return False and have it replaced."""
        try:
            item.value = deserialize(self._policy.serializer, self._secret, item.key, data)
        except Exception as error:  # noqa: BLE001 - for example, the class of a pickled value has been renamed
            self._recorder.warn("replacing the value of %s, which cannot be used: %s", item.key, error)
            self._recorder.record("error")
            item.state = State.FETCH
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
        with self._computations.waiting(first.key) as deadlock:
            left = min(left, self._wait_limit(deadlock))
            if left <= 0:
                first.state = State.COMPUTE
                for item in items[1:]:
                    with self._computations.waiting(item.key) as other:
                        item.state = State.COMPUTE if self._wait_limit(other) <= 0 else State.FETCH
                return
            for item in items:
                item.state = State.FETCH
            await self._subscribe(first)
            if first.old_data is not None:
                # The server does not block on an expired value that is kept for errors.
                await self._transport.sleep(CACHED_POLL_SECONDS)
                return
            # The client must not time out while the server blocks.
            block_ms = math.ceil(1000 * min(left, CACHED_BLOCK_SECONDS, socket_timeout(self._transport.client) / 2))
            fetch, has_failed = self._fetch_of(first), partial(self._has_failed, first)
            wait = partial(self._transport.wait, first.key, left, fetch, block_ms, is_over=has_failed)
            await self._accept([first], [await self._requests.attempt(first.key, wait) or LEASED_TO_ANOTHER])

    def _wait_limit(self, deadlock: Deadlock) -> float:
        """Return how much longer the call may wait."""
        if deadlock is Deadlock.CERTAIN:
            return 0
        # The keys of Django do not show which function they belong to.
        is_limited = deadlock is Deadlock.POSSIBLE and self._call is not None
        return min(self._began + NESTED_WAIT_SECONDS if is_limited else math.inf, self._give_up_at) - time.monotonic()

    async def _join(self, item: Item) -> None:
        other, item.computation = item.computation, None
        assert other is not None
        with self._computations.waiting(item.key) as deadlock:
            if deadlock is Deadlock.CERTAIN and not other.data.done():
                item.state = State.COMPUTE
                return
            data = await self._transport.result(other.data, max(0, min(other.deadline, self._give_up_at) - time.monotonic()))
        if data is None:
            item.state = State.SHARE if time.monotonic() < self._give_up_at else State.COMPUTE
        elif not self._load(item, data, "miss"):
            item.state = State.COMPUTE

    # Failing

    async def _subscribe(self, item: Item) -> None:
        """Ask the process that computes a key for a notice if it fails. The request is repeated, because notices expire."""
        if not self._computations.is_running(item.key) and time.monotonic() >= item.subscribed_at + CACHED_BLOCK_SECONDS:
            item.subscribed_at = time.monotonic()
            earlier, _ = await self._requests.run(failures.subscription(item.key, self._policy))
            if item.notice is None and not isinstance(earlier, Exception):
                item.notice = earlier or b""

    async def _report(self, items: list[Item], error: Exception | None) -> None:
        """Notify the waiting calls that these items get no value, before their leases are released."""
        for item in items:
            if item.watch is not None and item.computation is not None:
                item.watch.report(item.computation, error)
        await self._notify(items, error)

    async def _notify(self, items: list[Item], error: Exception | None) -> None:
        if tokens := {item.key: item.token for item in items if item.token is not None}:
            exception = failures.serialized(error, self._policy)
            await self._requests.run([failures.publication(key, token, self._secret, exception) for key, token in tokens.items()])

    def _has_failed(self, item: Item) -> bool:
        failed = None if item.watch is None else item.watch.failed
        return failed is not None and failed.serves(self._began)

    async def _share_failures(self, items: list[Item]) -> None:
        """Raise the exception of a computation that the call has waited for. Without one, all its waiters compute at once."""
        for item in items:
            if item.notice is not None and item.token is not None and item.watch is not None and not self._has_failed(item):
                (notice,) = await self._requests.run([("GET", failures.notice_key(item.key))])
                if isinstance(notice, bytes) and notice not in (b"", item.notice):
                    item.notice = notice
                    try:
                        error = failures.exception_in(notice, item.key, self._secret, self._policy)
                    except SignatureError:
                        continue
                    if error is not None:
                        item.watch.report(Computation(item.key, (), 0), error)
                    else:
                        await self._release([item])
                        item.state = State.SHARE
        failed = [item for item in items if item.state is not State.DONE and self._has_failed(item)]
        await self._release(failed)
        for item in failed:
            assert item.watch is not None
            if (error := item.watch.error) is None:
                item.state = State.COMPUTE
            elif not (self._policy.stale_if_error_ms and await self._fall_back([item])):
                raise error.with_traceback(item.watch.traceback)

    # Computing

    def _claim(self, items: list[Item]) -> None:
        """Register the computations that this call will perform, and find those that it can join."""
        computations = self._computations
        for item in items:
            if item.state not in (State.COMPUTE, State.SHARE):
                continue
            try:
                item.tag_list = self._secret.tags(item.tags())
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

    async def _disown_if_changed(self, items: list[Item]) -> None:
        """Keep the results from being stored or shared if the application has changed the arguments since the call began."""
        call = self._call
        owned = [item for item in items if item.computation is not None or item.token is not None]
        if call is not None and (changed := [item for item in owned if not call.is_unchanged(item)]):
            self._recorder.warn("%s is not cached, because its arguments have changed during the call", changed[0].key)
            self._transport.shared.copies_arguments = True
            self._abandon(changed)
            await self._release(changed)

    async def _compute(self, items: list[Item]) -> Sequence[Any]:
        await self._disown_if_changed(items)
        began = time.monotonic()
        try:
            with running(item.computation for item in items if item.computation is not None):
                values = await self._function(items)
        except Exception as error:
            self._recorder.record("failure", time.monotonic() - began)
            await self._report(items, error)
            raise
        self._recorder.record("computation", time.monotonic() - began)
        return values

    def _copy_arguments(self) -> None:
        """Detach the call from the caller's arguments. The function gets a second copy, which it may change."""
        if self._call is not None:
            self._call = call = self._call.snapshot()
            self._function = lambda items: call.snapshot().compute(items)

    async def _compute_or_fall_back(self, items: list[Item]) -> None:
        began, self._transport.shared.refreshes_in_caller = time.monotonic(), False
        if self._transport.shared.copies_arguments:
            self._copy_arguments()
        try:
            values = await self._compute(items)
        except Exception as error:
            if not (self._policy.stale_if_error_ms and await self._fall_back(items)):
                raise
            self._recorder.warn("returning the old value of %s, because the function has raised %s", items[0].key, error)
        else:
            await self._disown_if_changed(items)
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

    # Refreshing

    def _refresh(self, items: list[Item]) -> None:
        """Pass the leases on stale values to a background thread or task. If there is none, they stay with the items."""
        if not items:
            return
        batch = Batch(self._transport, self._policy, self._secret, self._function, self._began, call=self._call)
        batch._copy_arguments()
        copies = [replace(item, state=State.COMPUTE) for item in items]
        for item in copies:
            item.tags = item.tags if batch._call is None else partial(batch._call.tags, item)
        is_started = self._transport.refresh(partial(batch._try_refresh, copies), partial(batch._move_to_thread, copies))
        for item in items:
            item.state, item.token = State.DONE, None if is_started else item.token

    async def _try_refresh(self, items: list[Item]) -> bool:
        """Compute and store the items that have leases. Return False after an exception."""
        # After a cancellation, the leases stay with the items for `_move_to_thread`.
        try:
            self._claim(items)
            began = time.monotonic()
            if computing := _in_state(State.COMPUTE, items):
                values = await self._compute(computing)
                await self._disown_if_changed(computing)
                await self._store(computing, values, began)
            await self._release(items)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - there is no caller to raise it to
            self._abandon(items)
            await self._release(items)
            self._pause_refreshes(items)
            self._recorder.warn("the background refresh of %s has failed: %s", items[0].key, error)
            return False
        return True

    def _move_to_thread(self, items: list[Item]) -> None:
        """Repeat a refresh that has ended with its event loop, in a thread with its own loop. If that fails, a caller must."""
        shared, client, policy = self._transport.shared, self._transport.client, self._policy

        async def compute(computing: list[Item]) -> Sequence[Any]:
            try:
                return asyncio.run(asyncio.wait_for(self._function(computing), policy.lease_ms / 1000))
            except asyncio.CancelledError as error:
                raise RuntimeError("the function was cancelled") from error

        async def repeat() -> None:
            is_done = False
            with ExitStack() as stack, suppress(*CLIENT_ERRORS):
                own = stack.enter_context(synchronous_client(client, items[0].key)) if is_async(client) else client
                batch = Batch(SyncTransport(own, shared), policy, self._secret, compute, time.monotonic(), call=self._call)
                is_done = await batch._try_refresh(copies)
            shared.refreshes_in_caller = not is_done

        self._abandon(items)
        copies = [replace(item, state=State.COMPUTE, computation=None) for item in items if item.token is not None]
        if copies and not start_refresh_thread(repeat):
            shared.refreshes_in_caller = True

    # Storing

    async def _store(self, items: list[Item], values: Sequence[Any], began: float) -> None:
        """Store the values that have leases, and pass all values to the calls that have joined their computations."""
        for item in items:
            if item.computation is not None:
                item.computation.ended_at = time.monotonic()
        try:
            prepared = {item: self._prepare(item, value) for item, value in zip(items, values, strict=True)}
        except Exception as error:
            await self._report(items, error)
            raise
        commands = {item: command for item, (_, command) in prepared.items() if command is not None}
        await self._notify([item for item in commands if item.is_transient], None)
        replies = dict(zip(commands, await self._requests.run(list(commands.values()), holds_leases=True), strict=True))
        await self._report([item for item, (data, _) in prepared.items() if data is None], None)
        unstored = [item for item in items if item not in replies or isinstance(replies[item], exceptions.ResponseError)]
        await self._notify([item for item in unstored if prepared[item][0] is not None], None)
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
            data = serialize(self._policy.serializer, self._secret, item.key, value)
            if isinstance(value, Iterator) and self._policy.serializer is not pickle:  # which may have consumed it
                item.value = deserialize(self._policy.serializer, self._secret, item.key, data)
            expiry = self._policy.expiry(None if value is ABSENT else value)
        except Exception as error:  # noqa: BLE001 - raised again unless the policy tolerates it
            self._tolerate(item, error, _RETURNED_COROUTINE if inspect.iscoroutine(value) else _SERIALIZER_FAILED)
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
            if isinstance(current, bytes) and current != item.old_data:
                with suppress(SignatureError):
                    item.value = deserialize(self._policy.serializer, self._secret, item.key, current)
            elif isinstance(current, Exception) and not is_wrong_type(current):
                self._tolerate(item, current)

    async def _release(self, items: list[Item]) -> None:
        """Release the leases that these items still hold. After an error, a probe ends them or they time out."""
        commands: list[Command] = [(RELEASE, item.key, item.token) for item in items if item.token is not None]
        for item in items:
            item.token = None
        if commands:
            await self._requests.run(commands, holds_leases=True)


def _in_state(state: State, items: list[Item]) -> list[Item]:
    return [item for item in items if item.state is state]
