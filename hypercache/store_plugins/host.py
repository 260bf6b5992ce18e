"""Attaches the store plug-ins of a node to its stores, delivers key changes between commands, and accounts for their memory."""

from __future__ import annotations

from functools import partial
from inspect import getattr_static
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache._tasks import Task, scheduler_of
from hypercache.errors import CommandError, PluginError
from hypercache.framework.discovery import failure_line
from hypercache.limits import STEP_PAUSE_SECONDS, STEP_SECONDS
from hypercache.store_plugins._limits import CHANGED_KEYS_STEP_MAX_SECONDS, INDEXING_BACKLOG_COUNT, INDEXING_BACKLOG_SECONDS
from hypercache.store_plugins.calls import PluginCalls
from hypercache.store_plugins.feed import ChangeFeed
from hypercache.store_plugins.metadata import MetadataView
from hypercache.store_plugins.view import StoreView

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.contracts import Metadata
    from hypercache.resp.session import Session
    from hypercache.store import Keyspace, Store
    from hypercache.store_plugins.subscription import Subscription
    from hypercache.store_plugins.throttle import WriteThrottle

_KEYS_PER_STEP_COUNT: Final = 2000
"""A step takes `STEP_SECONDS` longer for each this many keys that wait."""
_SCAN_BACKLOG_COUNT: Final = 3 * _KEYS_PER_STEP_COUNT
"""A scan counts as this many waiting keys, because queries fail until it ends."""
_THROTTLED_BACKLOG_COUNT: Final = 4 * _KEYS_PER_STEP_COUNT
"""While writers wait, a step is as long as for this many keys, however few there are."""
_TASK_STEPS_COUNT: Final = 32
"""The task steps in one time slice, so that a task that only waits does not use all of it."""


def state_of(session: Session, name: str) -> Any:
    """Return what the store plug-in ``name`` returned when it was attached to the selected store on this node.

    Raises:
        CommandError: this is a proxy, the plug-in is not loaded or has failed, or the store is loading or was dropped.
    """
    host = session.server.local.store_plugins
    if host is None:
        raise CommandError(f"ERR the plug-in '{name}' has no state here, because only cache nodes have stores")
    return host.state_of(session.store.name, name)


class _Attachment(msgspec.Struct):
    """One plug-in on one store."""

    calls: PluginCalls
    view: StoreView
    state: Any = None
    has_failed: bool = False  # whether `attach` has raised an exception
    lacks_metadata: bool = False  # whether the last `metadata_changed` has raised one
    reports_memory: bool = False
    used_bytes: int = 0  # its last valid report


class _AttachedStore(msgspec.Struct):
    """A store that clients can use, and its plug-ins by name."""

    feed: ChangeFeed
    created: int  # a store object is reused after its store was dropped
    plugins: dict[str, _Attachment]


class StorePlugins:
    """The store plug-ins of one node.

    Args:
        factories: the `IStorePluginFactory` objects by name.
        timer: returns monotonic seconds.
        timed: calls a function of a plug-in and records if it is slow. It takes the plug-in's name, the function and its arguments.
        is_suspended: returns whether a script has been interrupted, whose partial writes must not be seen.
        metadata: the cluster metadata of all plug-ins; None for an engine without a cluster.
        throttle: slows down the clients that write faster than an observer works; None to never do that.
    """

    def __init__(
        self,
        factories: Mapping[str, Any],
        keyspace: Keyspace,
        *,
        clock: IReactorTime,
        timer: Callable[[], float],
        timed: Callable[..., Any],
        is_suspended: Callable[[], bool],
        metadata: Metadata | None = None,
        throttle: WriteThrottle | None = None,
    ) -> None:
        self._factories = factories
        self._keyspace = keyspace
        self._metadata = metadata
        self._throttle = throttle
        self._timer = timer
        self._is_suspended = is_suspended
        self._calls = {name: PluginCalls(name, clock, partial(timed, name)) for name in factories}
        self._stores: dict[str, _AttachedStore] = {}
        self._task = Task(scheduler_of(clock, timer), "plugin-index", self._deliver)
        self._is_stopped = False
        self._is_behind = False  # whether the last time slice has left changes to deliver
        self._turn = 0  # rotates the subscription that goes first
        if metadata is not None:
            metadata.on_change.subscribe(self._metadata_changed)

    def state_of(self, store: str, plugin: str) -> Any:
        """Implement the function `state_of`."""
        if plugin not in self._factories:
            raise CommandError(f"ERR the store plug-in '{plugin}' is not loaded on this node")
        attached = self._attached(store)
        if attached is None:
            raise CommandError(f"TRYAGAIN the store '{store}' is not available on this node")
        attachment = attached.plugins[plugin]
        if attachment.has_failed:
            raise CommandError(f"ERR the plug-in '{plugin}' failed to start for this store, see the node's log")
        if attachment.lacks_metadata:
            _report_metadata(attachment)
        if attachment.lacks_metadata:
            raise CommandError(f"ERR the plug-in '{plugin}' failed to process an entry of HYPERCACHE.METADATA, see the node's log")
        return attachment.state

    def require_attached(self) -> None:
        """Attach the plug-ins to the stores that are loaded. Raises PluginError if one fails."""
        if self._factories:
            self._follow_stores()
        for store, attached in self._stores.items():
            for name, attachment in attached.plugins.items():
                if attachment.has_failed:
                    raise PluginError(failure_line(f"the plug-in {name} failed to start for the store {store}", name))

    def maintain(self) -> None:
        """Follow created and dropped stores, and start delivering changes. The node calls this periodically."""
        if not self._factories or self._is_suspended():
            return
        self._follow_stores()
        # Otherwise two full time slices could run in one cycle of the event loop.
        if not (self._task.is_scheduled and self._is_behind):
            self._task.run_now()

    def is_indexing(self) -> bool:
        """Return whether a working observer has not got the existing keys yet, or lags far behind."""
        if self._factories and not self._is_suspended():
            self._follow_stores()
        is_behind = any(each.progress < 1 or each.backlog_count > INDEXING_BACKLOG_COUNT for each in self._collect())
        return is_behind or self.backlog_seconds() > INDEXING_BACKLOG_SECONDS

    def backlog_seconds(self) -> float:
        """Return the estimated time that the slowest subscription needs to catch up."""
        backlogs = (each.backlog for attached in self._stores.values() for each in attached.feed.subscriptions)
        return max((each.seconds for each in backlogs if each is not None), default=0.0)

    def stop(self) -> None:
        """Stop delivering changes."""
        self._is_stopped = True
        self._task.cancel()
        if self._throttle is not None:
            self._throttle.stop()

    def _follow_stores(self) -> None:
        for name in dict.fromkeys((*self._stores, *self._keyspace.stores, *self._keyspace.logged)):
            self._attached(name)

    def _attached(self, name: str) -> _AttachedStore | None:
        """Return a store with its plug-ins, which are attached if necessary; None while it is loading, and after it was dropped."""
        store, attached = self._keyspace.named(name), self._stores.get(name)
        if attached is not None:
            if attached.feed.store is store and attached.created == store.created:
                return attached
            self._detach(name)
        return None if store is None else self._attach(store)

    def _attach(self, store: Store) -> _AttachedStore:
        feed = ChangeFeed(store, self._keyspace, self._timer, self._schedule, self._throttle)
        attached = self._stores[store.name] = _AttachedStore(feed, store.created, {})
        for name, factory in self._factories.items():
            calls, before = self._calls[name], feed.subscriptions
            attachment = attached.plugins[name] = _Attachment(
                calls, StoreView(feed, calls, MetadataView(self._metadata, store.name, name, lambda: store.write_refusal))
            )
            succeeded, attachment.state = calls.attempt_method(factory, "attach", attachment.view)
            attachment.reports_memory = _has_method(attachment.state, "used_bytes")
            if not succeeded:
                attachment.has_failed = True
                for subscription in set(feed.subscriptions) - set(before):
                    subscription.cancel()
            elif attachment.view.metadata.entries:
                _report_metadata(attachment)
        return attached

    def _metadata_changed(self, store: str, plugin: str) -> None:
        known = self._stores.get(store)
        # A plug-in that is attached now gets its entries with that.
        if plugin in self._factories and self._attached(store) is known and known is not None:
            _report_metadata(known.plugins[plugin])

    def _detach(self, name: str) -> None:
        feed = self._stores.pop(name).feed
        for subscription in feed.subscriptions:
            subscription.cancel()
        feed.store.report_plugin_bytes(0, is_current=True)

    def _schedule(self) -> None:
        if not self._is_stopped:
            self._task.schedule(STEP_PAUSE_SECONDS)

    def _collect(self) -> list[Subscription]:
        """Queue the latest changes, and return the subscriptions that have work."""
        subscriptions = [each for attached in self._stores.values() for each in attached.feed.subscriptions]
        for each in subscriptions:
            each.collect()
        return [each for each in subscriptions if each.has_work]

    def _deliver(self) -> None:
        """Deliver changes for one time slice, and schedule the next one if work remains.

        Indexing is faster than eviction. So while eviction is behind, scans pause until a later `maintain`.
        """
        if self._is_suspended():
            return
        busy = self._collect()
        for attached in self._stores.values():
            feed = attached.feed
            feed.paused_at = self._timer() if feed.subscriptions and self._keyspace.is_eviction_behind(feed.store) else 0.0
        backlog = sum(each.backlog_count for each in busy) + any(each.progress < 1 for each in busy) * _SCAN_BACKLOG_COUNT
        throttle = self._throttle if self._throttle is not None and self._throttle.is_active else None
        if throttle is not None:
            backlog = max(backlog, _THROTTLED_BACKLOG_COUNT)
        end = self._timer() + min(STEP_SECONDS * (1 + backlog / _KEYS_PER_STEP_COUNT), CHANGED_KEYS_STEP_MAX_SECONDS)
        while busy:
            self._turn += 1
            subscription = busy[self._turn % len(busy)]
            subscription.step(may_pause=True)
            if not subscription.has_work or subscription.is_paused:
                busy.remove(subscription)
            if self._timer() > end:
                break
        self._is_behind = bool(busy)
        for attached in list(self._stores.values()):
            self._run_tasks(attached.feed)
            _account(attached)
        if busy or throttle is not None or any(attached.feed.tasks for attached in self._stores.values()):
            self._schedule()
        if throttle is not None:
            throttle.release()

    def _run_tasks(self, feed: ChangeFeed) -> None:
        """Run the tasks of `StoreView.run_in_steps` in turn, for one time slice."""
        end = self._timer() + STEP_SECONDS
        for _ in range(_TASK_STEPS_COUNT):
            if not feed.tasks or self._timer() > end:
                break
            task = feed.tasks.popleft()
            if task():
                feed.tasks.append(task)


def _has_method(state: Any, name: str) -> bool:
    """Return whether a state implements an optional interface, even if its class does not declare that."""
    member = getattr_static(state, name, None)
    return callable(member) or isinstance(member, classmethod)


def _report_metadata(attachment: _Attachment) -> None:
    if _has_method(attachment.state, "metadata_changed"):
        entries = attachment.view.metadata.entries
        attachment.lacks_metadata = not attachment.calls.attempt_method(attachment.state, "metadata_changed", entries)[0]


def _account(attached: _AttachedStore) -> None:
    """Add the memory of a store's plug-ins to that of the store."""
    feed = attached.feed
    for each in attached.plugins.values():
        if each.reports_memory:
            succeeded, size = each.calls.attempt_method(each.state, "used_bytes")
            if type(size) is int and size >= 0:
                each.used_bytes = size
            elif succeeded:
                each.calls.complain("used_bytes", f"returned {size!r:.80} instead of a number of bytes")
    size = sum(each.used_bytes for each in attached.plugins.values()) + sum(each.used_bytes for each in feed.subscriptions)
    backlog = max((each.backlog_count for each in feed.subscriptions), default=0)
    feed.store.report_plugin_bytes(
        size,
        is_current=all(each.is_current for each in feed.subscriptions),
        # An observer that awaits its reset may hold any number of removed keys.
        backlog_count=None if any(each.needs_reset for each in feed.subscriptions) else backlog,
    )
