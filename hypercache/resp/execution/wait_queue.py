"""The waiters of one key, arranged so that no operation visits those that are not served.

A queue consists of *lanes*. The waiters of a lane compete for the same data: if one gets nothing, so would all behind it.

| waiters | lanes | order within a lane |
|---|---|---|
| BLPOP, BLMOVE and the other list pops; likewise those of sorted sets | one | arrival |
| XREADGROUP | one per consumer group | arrival |
| XREAD | one | by the ID after which they read |
| HYPERCACHE.FETCH | one | arrival |
| a plug-in's command | one per group that it declares | arrival |
| the clients of another node | one per node and awaited type, with a single entry | |

Clients that have sent READONLY have separate lanes for their reads.

A lane is *due* from a change of the key until one of its waiters gets nothing, and *idle* otherwise. Due lanes take turns in the
order in which their first waiters blocked.
"""

from collections import OrderedDict
from heapq import heappop, heappush, heapreplace
from typing import TYPE_CHECKING, Any

from sortedcontainers import SortedList

from hypercache.resp.execution.remote_blocking import satisfies
from hypercache.resp.execution.waiters import BlockedClient, RemoteWaiter

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterator

    from hypercache.resp.execution.waiters import Waiter

    _Entry = tuple[Any, tuple[float, int], Waiter]  # the rank, `Waiter.order` and the waiter


class Lane:
    """Waiters of one key that compete for the same data."""

    __slots__ = ("_head", "has_failed", "is_listed", "kind", "name", "needs_key", "serving", "streak", "waiting")

    def __init__(self, name: Hashable, first: Waiter) -> None:
        self.name, self.kind, self.needs_key = name, first.kind, first.needs_key
        self.waiting: SortedList[_Entry] = SortedList()
        self._head: _Entry | None = None  # the first of `waiting`, if it is known. Looking it up costs 5 % of a job
        self.serving: set[Waiter] = set()  # the waiters whose attempts are in flight; they are not in `waiting`
        self.has_failed = False  # whether an attempt that started together with those got nothing
        self.streak = 0  # the number of waiters served since one last got nothing
        self.is_listed = False  # whether it is in the queue's heap

    @property
    def first(self) -> Waiter:
        """The next waiter to try."""
        head = self._head
        if head is None:
            head = self._head = self.waiting[0]
        return head[2]

    def add(self, entry: _Entry) -> None:
        """Put a waiter in its place."""
        self.waiting.add(entry)
        if self._head is not None and entry < self._head:
            self._head = entry

    def remove(self, entry: _Entry) -> None:
        """Remove a waiter from `waiting`, if it is there."""
        if entry is self._head:
            self._head = None
            self.waiting.pop(0)
        else:
            self.waiting.discard(entry)

    @property
    def rank(self) -> Any:
        """The rank of `first`."""
        return self.waiting[0][0]

    def matches(self, found: str) -> bool:
        """Return whether a key whose `kind_of` is ``found`` may end a wait."""
        return self.needs_key or satisfies(found, self.kind)


class WaitQueue:
    """The waiters of one key.

    Attributes:
        clients: the local clients by awaited type, in the order of arrival.
        watchers: the other nodes by link and awaited type.
        attempts: the number of attempts in flight by awaited type, without zeros.
        replica_lanes: the lanes whose waiters may read this node's replica.
        has_changed: whether this node's copy of the key has changed since the lanes were last woken for it.
        changed_at: the node's count of changes at the last one that waiters may have missed.
    """

    __slots__ = (
        "_due",
        "_entries",
        "_idle",
        "_lanes",
        "attempts",
        "changed_at",
        "clients",
        "has_changed",
        "replica_lanes",
        "watchers",
    )

    def __init__(self) -> None:
        self.clients: dict[str, OrderedDict[BlockedClient, None]] = {}
        self.watchers: dict[tuple[object, str], RemoteWaiter] = {}
        self.attempts: dict[str, int] = {}
        self.replica_lanes: dict[Lane, None] = {}
        self.has_changed = False
        self.changed_at = 0
        self._entries: dict[Waiter, tuple[Lane, _Entry]] = {}
        self._lanes: dict[Hashable, Lane] = {}
        self._idle: dict[Lane, None] = {}
        # A heap of due lanes by `Waiter.order` of their first waiters. Outdated entries are corrected when they reach the top.
        self._due: list[tuple[tuple[float, int], Lane]] = []

    def __bool__(self) -> bool:
        return bool(self._entries)

    def __contains__(self, waiter: Waiter) -> bool:
        return waiter in self._entries

    @property
    def kinds(self) -> set[str]:
        """The awaited types."""
        return {*self.clients, *(kind for _, kind in self.watchers)}

    @property
    def has_due_lanes(self) -> bool:
        """Whether `first_due` may find a lane."""
        return bool(self._due)

    def all_clients(self) -> Iterator[BlockedClient]:
        """Yield the local clients. The caller may remove them."""
        yield from [client for clients in self.clients.values() for client in clients]

    def lanes(self) -> list[Lane]:
        """Return all lanes."""
        return list(self._lanes.values())

    def lane_of(self, waiter: Waiter) -> Lane:
        """Return a waiter's lane."""
        return self._entries[waiter][0]

    # Joining and leaving

    def add(self, waiter: Waiter, rank: Any) -> None:
        """Add a waiter behind those of its lane that have no higher rank."""
        lane = self._lanes.get(waiter.lane)
        if lane is None:
            lane = self._lanes[waiter.lane] = Lane(waiter.lane, waiter)
            self._idle[lane] = None
            if waiter.reads_replica:
                self.replica_lanes[lane] = None
        entry = rank, waiter.order, waiter
        self._entries[waiter] = lane, entry
        lane.add(entry)
        self.offer(lane)
        if isinstance(waiter, BlockedClient):
            self.clients.setdefault(waiter.kind, OrderedDict())[waiter] = None
        elif isinstance(waiter, RemoteWaiter):
            self.watchers[waiter.origin_link, waiter.kind] = waiter

    def remove(self, waiter: Waiter) -> None:
        """Remove a waiter that has no attempt in flight."""
        lane, entry = self._entries.pop(waiter)
        lane.remove(entry)
        if not (lane.waiting or lane.serving):
            del self._lanes[lane.name]
            self.replica_lanes.pop(lane, None)
            self._idle.pop(lane, None)
        if isinstance(waiter, BlockedClient):
            del self.clients[waiter.kind][waiter]
            if not self.clients[waiter.kind]:
                del self.clients[waiter.kind]
        elif isinstance(waiter, RemoteWaiter):
            del self.watchers[waiter.origin_link, waiter.kind]

    # Taking turns

    def wake_all(self, found: str) -> None:
        """Make the lanes due that a key whose `kind_of` is ``found`` may serve."""
        for lane in [each for each in self._idle if each.matches(found)]:
            self.wake(lane)

    def wake(self, lane: Lane) -> None:
        """Make a lane due."""
        self._idle.pop(lane, None)
        self.offer(lane)

    def offer(self, lane: Lane) -> None:
        """Give a lane a turn if it is due."""
        if not (lane.is_listed or lane in self._idle) and lane.waiting:
            lane.is_listed = True
            heappush(self._due, (lane.first.order, lane))

    def first_due(self) -> Lane | None:
        """Return the lane whose turn it is. It keeps the turn until `pass_over` or `make_idle`."""
        while self._due:
            order, lane = self._due[0]
            if not lane.waiting:
                self.pass_over()
            elif len(self._due) > 1 and order != lane.first.order:
                heapreplace(self._due, (lane.first.order, lane))
            else:
                return lane
        return None

    def pass_over(self) -> None:
        """End the turn of `first_due`, which stays due until it is offered another."""
        heappop(self._due)[1].is_listed = False

    def make_idle(self, lane: Lane) -> None:
        """End the turn of `first_due` until the next change."""
        self.pass_over()
        self._idle[lane] = None

    def start_attempt(self, lane: Lane) -> None:
        """Set a lane's first waiter aside until `end_attempt`."""
        waiter = lane.first
        lane.remove(self._entries[waiter][1])
        lane.serving.add(waiter)
        self.attempts[lane.kind] = self.attempts.get(lane.kind, 0) + 1

    def end_attempt(self, waiter: Waiter, *, is_served: bool, continues: bool) -> None:
        """Put a waiter back in its place, unless it ``is_served`` and about to be removed.

        If ``continues``, its lane becomes due once all of its attempts have succeeded.
        """
        lane, entry = self._entries[waiter]
        lane.serving.remove(waiter)
        if not is_served:
            lane.add(entry)
        self.attempts[lane.kind] -= 1
        if not self.attempts[lane.kind]:
            del self.attempts[lane.kind]
        lane.has_failed |= not is_served
        lane.streak = 0 if lane.has_failed else lane.streak + 1
        if not lane.serving:
            if continues and not lane.has_failed:
                self._idle.pop(lane, None)
            lane.has_failed = False
            self.offer(lane)
