"""Keeps followers from starving when several members run plug-in commands on the same keys of a Raft store.

These run optimistically (`hypercache.resp.lua.optimistic_run`) and are retried after a conflict. The leader's proposals reach the
log first, so under a steady load it would win every conflict. Every member sees in the log whose proposal has failed, and delays
its own new attempts on those keys until that member's retry has succeeded, for at most `RAFT_RETRY_PRIORITY_SECONDS`.
"""

from collections import OrderedDict
from typing import TYPE_CHECKING, Any

from hypercache.raft_stores._limits import RAFT_RETRY_PRIORITY_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import IReactorTime

_Key = tuple[int, bytes]
"""A store's number and a key."""


class Contention:
    """The pending retries of all members, and the local runs that wait for them."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        # By key, least recently failed first: the members whose last batch failed, and when they lose their priority.
        self._retrying: OrderedDict[_Key, tuple[set[int], float]] = OrderedDict()
        self._waiting: dict[Any, list[_Key]] = {}  # the keys of each waiting run, by its timer

    def batch_applied(self, store: int, keys: Iterable[bytes], proposer: int, succeeded: bool) -> None:
        """Record the outcome of a member's conditional batch."""
        if succeeded and not self._retrying:
            return
        self._expire()
        until = self._clock.seconds() + RAFT_RETRY_PRIORITY_SECONDS
        for key in keys:
            members, _ = self._retrying.get((store, key), (set(), 0.0))
            if succeeded:
                members.discard(proposer)
                if not members:
                    self._retrying.pop((store, key), None)
            else:
                self._retrying[store, key] = members | {proposer}, until
                self._retrying.move_to_end((store, key))
        for timer, awaited in self._waiting.items():
            if self._retrying.keys().isdisjoint(awaited):
                timer.reset(0)

    def wait_for_retries(self, store: int, keys: Iterable[bytes], start: Callable[[], None]) -> None:
        """Call ``start`` once no member is retrying on these keys: at once, or within `RAFT_RETRY_PRIORITY_SECONDS`."""
        self._expire()
        awaited = [(store, key) for key in keys]
        if self._retrying.keys().isdisjoint(awaited):
            start()
            return

        timer: Any = None

        def resume() -> None:
            nonlocal timer
            del self._waiting[timer]
            timer = None  # it refers to this function
            start()

        timer = self._clock.callLater(RAFT_RETRY_PRIORITY_SECONDS, resume)
        self._waiting[timer] = awaited

    def _expire(self) -> None:
        now = self._clock.seconds()
        while self._retrying and next(iter(self._retrying.values()))[1] <= now:
            self._retrying.popitem(last=False)
