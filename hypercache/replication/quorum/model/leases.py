"""Leases of nodes: who may answer reads, and for how long (consistency.md, rule 4; docs/internals/quorum.md).

Times are seconds: the holder's of its CLOCK_BOOTTIME, the leader's of any clock that does not go back.
"""

from __future__ import annotations

from typing import Final

import msgspec

from hypercache.limits import LEASE_GRANTS_WAITING_MAX_COUNT, LEASE_SECONDS

MARGIN: Final = 1.1
"""How much longer than a lease its successor waits: clocks may differ by this much in their rates."""


class Lease:
    """The holder's side. A lease runs from the moment of the asking, whenever the answer comes.

    ``seconds`` is the longest lease that is believed.
    """

    __slots__ = ("_seconds", "until")

    def __init__(self, seconds: float = LEASE_SECONDS) -> None:
        self._seconds = seconds
        self.until = 0.0

    def granted(self, asked: float, seconds: float) -> None:
        """Note a grant. It runs for ``seconds`` from when the request that it answers was sent."""
        self.until = max(self.until, asked + min(seconds, self._seconds))

    def is_valid(self, now: float) -> bool:
        """Say whether it runs. A read asks after it has taken the value: the node may have slept in between."""
        return now < self.until


def successor_wait(applied: float, seconds: float = LEASE_SECONDS) -> float:
    """Return when the leases of those who did not apply a change have surely ended.

    ``applied`` is when this node applied it; a lease runs for ``seconds``.
    """
    return applied + MARGIN * seconds


class LeaseRound(msgspec.Struct, frozen=True):
    """Requests that one round of the leader answers: each (node id, boot, what it had applied, the number of the exchange)."""

    number: int
    requests: tuple[tuple[int, int, int, int], ...]


class LeaseGrant(msgspec.Struct, frozen=True):
    """An answer to a request.

    Attributes:
        node_id: who asked.
        exchange: the number of its request.
        seconds: how long the lease runs; 0 where it is refused.
    """

    node_id: int
    exchange: int
    seconds: float


class Grants:
    """The leader's side: no grant without a round of reads that began after the request.

    A leader that was replaced does not know: its round does not succeed. One that is still leader has in its log all that was
    committed before the round began, and grants to nobody who has not applied every change of a view that it has there.
    """

    def __init__(self, seconds: float = LEASE_SECONDS) -> None:
        self._seconds = seconds
        self._waiting: list[tuple[int, int, int, int]] = []
        self._rounds = 0

    def ask(self, node_id: int, boot: int, applied: int, exchange: int) -> bool:
        """Take a request; the next round answers it. False where too many wait.

        Args:
            node_id: who asks.
            boot: its start.
            applied: the last entry that it has applied.
            exchange: the number of its request.
        """
        if len(self._waiting) >= LEASE_GRANTS_WAITING_MAX_COUNT:
            return False
        self._waiting.append((node_id, boot, applied, exchange))
        return True

    def begin_round(self) -> LeaseRound | None:
        """Return what the round of reads that begins now will answer; None where nobody waits."""
        if not self._waiting:
            return None
        self._rounds += 1
        requests, self._waiting = tuple(self._waiting), []
        return LeaseRound(self._rounds, requests)

    def grant(self, confirmed: LeaseRound, needed: int, boots: dict[int, int]) -> list[LeaseGrant]:
        """Answer the requests of a round that a majority has confirmed.

        Args:
            confirmed: the round.
            needed: the last entry in the leader's log, committed or not, that changes a view.
            boots: the start of each member that is in that log.
        """
        grants = []
        for node_id, boot, applied, exchange in confirmed.requests:
            seconds = self._seconds if applied >= needed and boots.get(node_id) == boot else 0.0
            grants.append(LeaseGrant(node_id, exchange, seconds))
        return grants

    def clear(self) -> None:
        """Forget all: this node leads no longer."""
        self._waiting.clear()
