"""Lease rules: which node may serve reads, and for how long (consistency.md, rule 4; docs/internals/quorum.md).

Times are in seconds. The holder uses CLOCK_BOOTTIME; the leader may use any monotonic clock.
"""

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.limits import LEASE_SECONDS
from hypercache.replication.quorum._limits import LEASE_GRANTS_WAITING_MAX_COUNT

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

Holder = tuple[int, int]
"""A node id and a boot number."""

MARGIN: Final = 1.1
"""A new primary waits this multiple of the lease duration, to allow for different clock rates."""


class Lease:
    """The holder's view of its lease. A lease starts when it is requested, however late the response arrives.

    ``seconds`` is the longest grant that the holder accepts.
    """

    __slots__ = ("_seconds", "until")

    def __init__(self, seconds: float = LEASE_SECONDS) -> None:
        self._seconds = seconds
        self.until = 0.0

    def granted(self, requested_at: float, seconds: float) -> None:
        """Record a grant. It lasts ``seconds`` from the time its request was sent."""
        self.until = max(self.until, requested_at + min(seconds, self._seconds))

    def is_valid(self, now: float) -> bool:
        """Return True if the lease is valid. A read checks this after fetching the value, since the node may have been paused."""
        return now < self.until


def successor_wait(applied: float, seconds: float = LEASE_SECONDS) -> float:
    """Return the time by which the leases of all nodes that did not apply a change have ended.

    ``applied`` is when this node applied the change. ``seconds`` is the lease duration.
    """
    return applied + MARGIN * seconds


class LeaseRound(msgspec.Struct, frozen=True):
    """The requests answered by one ReadIndex round, each as (node id, boot, applied index, request number)."""

    number: int
    requests: tuple[tuple[int, int, int, int], ...]


class LeaseGrant(msgspec.Struct, frozen=True):
    """The response to a lease request.

    Attributes:
        node_id: the requesting node.
        exchange: its request number.
        seconds: the lease duration; 0 if refused.
    """

    node_id: int
    exchange: int
    seconds: float


class Grants:
    """The leader's side. Every grant requires a ReadIndex round that began after the request.

    A deposed leader may not know that it was replaced, but its round fails. A current leader's log contains everything committed
    before the round began, and it grants leases only to nodes that have applied every view change in that log.
    """

    def __init__(self, seconds: float = LEASE_SECONDS) -> None:
        self._seconds = seconds
        self._waiting: list[tuple[int, int, int, int]] = []
        self._rounds = 0

    def ask(self, node_id: int, boot: int, applied: int, exchange: int) -> bool:
        """Queue a request for the next round. Returns False if the queue is full.

        Args:
            node_id: the requesting node.
            boot: its boot number.
            applied: the index of its last applied entry.
            exchange: its request number.
        """
        if len(self._waiting) >= LEASE_GRANTS_WAITING_MAX_COUNT:
            return False
        self._waiting.append((node_id, boot, applied, exchange))
        return True

    def begin_round(self) -> LeaseRound | None:
        """Start a round for the queued requests. Returns None if there are none."""
        if not self._waiting:
            return None
        self._rounds += 1
        requests, self._waiting = tuple(self._waiting), []
        return LeaseRound(self._rounds, requests)

    def grant(self, confirmed: LeaseRound, needed: int, boots: dict[int, int]) -> list[LeaseGrant]:
        """Decide the requests of a round that a majority has confirmed.

        Args:
            confirmed: the round.
            needed: the index of the last view change in the leader's log, committed or not.
            boots: the boot number of each member according to that log.
        """
        grants = []
        for node_id, boot, applied, exchange in confirmed.requests:
            seconds = self._seconds if applied >= needed and boots.get(node_id) == boot else 0.0
            grants.append(LeaseGrant(node_id, exchange, seconds))
        return grants

    def clear(self) -> None:
        """Drop the queued requests after losing leadership."""
        self._waiting.clear()


class Durations:
    """The longest lease that each node may hold. ``assumed`` is that of a node which has not recorded its own."""

    def __init__(self, assumed: float) -> None:
        self.by_holder: dict[Holder, float] = {}
        self._assumed = assumed
        self._removed_until: dict[Holder, float] = {}  # when the last lease of each removed node ends

    @property
    def longest(self) -> float:
        """The longest of all."""
        return max(self.by_holder.values(), default=self._assumed)

    def update(self, recorded: Mapping[Holder, float], now: float) -> None:
        """Follow the members, each with its recorded duration or 0. A removed node counts until its lease has ended."""
        nodes = {node for node, _ in recorded}
        removed = {holder: seconds for holder, seconds in self.by_holder.items() if holder[0] not in nodes}
        ends = {holder: self._removed_until.get(holder, successor_wait(now, seconds)) for holder, seconds in removed.items()}
        self._removed_until = {holder: until for holder, until in ends.items() if until > now}
        self.by_holder = {holder: seconds or self._assumed for holder, seconds in recorded.items()}
        self.by_holder |= {holder: removed[holder] for holder in self._removed_until}


class Ledger:
    """Tracks the leases that may be valid, for the leader of one term. ``began`` is any time after its election.

    An earlier leader needed a majority for each grant. So its leases began before the last contact that some voter of any majority
    has had with an earlier leader.
    """

    def __init__(self, began: float) -> None:
        self._inherited_at = began  # all leases of earlier leaders began before this time
        self._contacts: dict[int, float] = {}  # by node, its last contact with an earlier leader
        self._until: dict[Holder, float] = {}  # when the leases of this term end
        self._views: dict[Holder, int] = {}  # the ring version that each node has applied

    def granted(self, holder: Holder, seconds: float, now: float) -> None:
        """Record a grant."""
        self._until[holder] = max(self._until.get(holder, 0.0), successor_wait(now, seconds))

    def applied(self, holder: Holder, view: int) -> None:
        """Record that a node has applied a ring version, and so has stopped serving the slots that it has lost."""
        self._views[holder] = max(self._views.get(holder, 0), view)

    def contact_ended(self, node_id: int, at: float, voters: Collection[int]) -> None:
        """Record a node's last contact with an earlier leader. ``voters`` have elected this one."""
        self._contacts[node_id] = at
        times = sorted(self._contacts[voter] for voter in voters if voter in self._contacts)
        if len(times) > len(voters) // 2:
            self._inherited_at = min(self._inherited_at, times[len(voters) // 2])

    def end_of_leases(self, view: int, durations: Mapping[Holder, float]) -> float:
        """Return the time by which the leases of all nodes that may not have applied a ring version have ended."""
        inherited = [(holder, successor_wait(self._inherited_at, seconds)) for holder, seconds in durations.items()]
        return max(
            (until for holder, until in (*inherited, *self._until.items()) if self._views.get(holder, 0) < view), default=0.0
        )
