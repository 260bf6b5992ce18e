"""Distributes the changed keys of one store to its subscriptions."""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any

from hypercache.store.changed_keys import new_changed_keys, set_recorder

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.store import Keyspace, Store
    from hypercache.store_plugins.subscription import Subscription
    from hypercache.store_plugins.throttle import WriteThrottle


class ChangeFeed:
    """The subscriptions of all plug-ins to one store. ``timer`` returns monotonic seconds."""

    def __init__(
        self,
        store: Store,
        keyspace: Keyspace,
        timer: Callable[[], float],
        on_work: Callable[[], None],
        throttle: WriteThrottle | None = None,
    ) -> None:
        self.store = store
        self.timer = timer
        self.throttle = throttle  # None if writers are never slowed down
        self.subscriptions: tuple[Subscription, ...] = ()
        self.tasks: deque[Callable[[], bool]] = deque()  # each call runs one step, and returns whether more follow
        self.paused_at = 0.0  # when the host last found that scans must wait for eviction; 0 if they need not
        self._keyspace = keyspace
        self._on_work = on_work  # called when a new subscription or task needs its first step, or writers begin to wait
        self._recorder: Any = None

    @property
    def now_ms(self) -> int:
        """The time at which keys count as expired. The time of a raft store advances only with its log."""
        return max(self.store.table.now_ms, self._keyspace.now_ms)

    def add(self, subscription: Subscription) -> None:
        """Start recording the keys of a subscription."""
        self._replace((*self.subscriptions, subscription))
        self._on_work()

    def remove(self, subscription: Subscription) -> None:
        """Stop recording the keys of a subscription."""
        self._replace(tuple(each for each in self.subscriptions if each is not subscription))

    def add_task(self, task: Callable[[], bool]) -> None:
        """Have the host call ``task`` between commands until it returns False."""
        self.tasks.append(task)
        self._on_work()

    def distribute(self) -> None:
        """Pass the keys that the table has recorded to the subscriptions."""
        keys = {} if self._recorder is None else self._recorder.take()
        if keys is None:
            for each in self.subscriptions:
                each.restart()
        elif keys:
            for each in self.subscriptions:
                each.enqueue(keys)

    def _replace(self, subscriptions: tuple[Subscription, ...]) -> None:
        self.distribute()
        self.subscriptions = subscriptions
        prefixes = [prefix for each in subscriptions for prefix in each.prefixes]
        self._recorder = new_changed_keys(prefixes) if prefixes else None
        if self._recorder is not None and self.throttle is not None:
            self._recorder.on_added = partial(self._count, self.throttle)
        set_recorder(self.store.table, self._recorder)

    def _count(self, throttle: WriteThrottle, key: bytes, size: int) -> None:
        """Add a key to the backlogs at once. Many clients can write seconds of work before the next `distribute`."""
        for each in self.subscriptions:
            backlog = each.backlog
            if backlog is not None and key.startswith(each.prefixes) and not each.needs_reset and throttle.add(backlog, key, size):
                self._on_work()
