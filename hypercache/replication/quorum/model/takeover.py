"""A primary's state machine for a slot, from takeover to serving (consistency.md, rules 1 to 4 and 12).

`Epoch` takes responses and times as input and returns effects as values. It never touches records. See docs/internals/quorum.md.
"""

from copy import copy
from enum import IntEnum
from math import inf
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.replication.quorum._limits import TAKEOVER_RETRY_SECONDS
from hypercache.replication.quorum.model.pending_writes import SlotQuorum, is_majority

if TYPE_CHECKING:
    from hypercache.replication.quorum.model.views import Acting


class Phase(IntEnum):
    """The phases of a takeover."""

    GATHERING = 1
    """Probing the replicas. A replica that responds knows of this primary and rejects former ones."""
    PULLING = 2
    """Pulling missing records from replicas."""
    WAITING = 3
    """Data is complete. Waiting for the leases of former primaries to end."""
    SETTLING = 4
    """Waiting until a majority is in sync with this primary."""
    SERVING = 5
    """Serving reads and writes while the node's lease is valid."""


SETTLED: Final = (Phase.SETTLING, Phase.SERVING)
"""The phases in which the primary's data defines the epoch."""

LEFT_OVER: Final = 1
"""Synced epoch of data that an operator accepted after a loss. No real epoch is 1, because the first ring predates all stores."""


class Probe(msgspec.Struct, frozen=True):
    """Effect: compare digests with a replica (QuorumCompare).

    Attributes:
        node: the replica.
        settled: whether this node's data defines the epoch. A replica with equal data is then in sync with it.
        attempt: passed back with the response. A response to an earlier attempt compared outdated data.
    """

    node: int
    settled: bool
    attempt: int


class Pull(msgspec.Struct, frozen=True):
    """Effect: pull the slot from a replica, then call `Epoch.pulled`.

    Attributes:
        node: the replica.
        synced_epoch: the synced epoch that the replica must still have when it is read.
        overwrite: the local data is from an older epoch and loses regardless of stamps: a key that is later here, or exists only
            here, is rewritten to the replica's state. Otherwise the later stamp of each key wins.
    """

    node: int
    synced_epoch: int
    overwrite: bool


class Refill(msgspec.Struct, frozen=True):
    """Effect: read the slot from the storage tier. If `Epoch.refill` is still this effect, apply it and call `Epoch.refilled`.

    Attributes:
        has_survivor: a replica has kept its data, so the tier adds only unknown keys. Otherwise the later stamp of each key wins.
    """

    has_survivor: bool


class Settle(msgspec.Struct, frozen=True):
    """Effect: this node's data now defines the epoch. Mark it in sync in `SlotViews`.

    Then call `Epoch.record_synced_epoch` for this node as for any other: immediately or, if the node waits for the disk,
    once the data is durable.
    """


class Serve(msgspec.Struct, frozen=True):
    """Effect: start serving the slot."""


class Pause(msgspec.Struct, frozen=True):
    """Effect: stop serving the slot, because no majority of the new replica list is in sync."""


class Confirm(msgspec.Struct, frozen=True):
    """Effect: call `Epoch.confirmed` once the node has all data that is here now (for this node: once it is durable).

    Equal digests prove this, as does an anti-entropy round that starts later. An empty outbox does not, because the node may have
    been out of the replica lists for a while.
    """

    node: int


class Ready(msgspec.Struct, frozen=True):
    """Effect: report to the leader that the plan may become active for this slot, as long as the view does not change."""

    view: int


Effect = Probe | Pull | Refill | Settle | Serve | Pause | Confirm | Ready


class _Response(msgspec.Struct, frozen=True):
    """A replica's response to a probe."""

    synced_epoch: int
    equal: bool


class Epoch:
    """The primary's state for one slot, or for several slots in the same state.

    Args:
        acting: the slot's primary and replicas in this epoch.
        synced_epoch: the synced epoch of this node's records; 0 if they prove nothing.
        until: when all leases of former primaries have ended (`leases.successor_wait`), in seconds.
        now: the current time, in seconds.
        former: the former primary and its epoch, if it can confirm that it has stepped down; otherwise None.
        retry: seconds after which an unanswered request is repeated.
        has_tier: whether a storage tier has the store's records.

    Attributes:
        acting: the slot's primary and replicas.
        quorum: the nodes whose acknowledgements count.
        phase: the current phase.
        ready: the view for which `Ready` was emitted; 0 for none.
        refill: the refill that this epoch waits for; None if there is none.
        token: an identity token that all forks share (`fork`).
    """

    def __init__(
        self,
        me: int,
        acting: Acting,
        *,
        synced_epoch: int,
        until: float,
        now: float,
        former: tuple[int, int] | None = None,
        retry: float = TAKEOVER_RETRY_SECONDS,
        has_tier: bool = False,
    ) -> None:
        self.acting = acting
        self.quorum = SlotQuorum(acting.active)
        self.phase = Phase.GATHERING
        self.ready = 0
        self.token = object()
        self.refill: Refill | None = None
        self._has_tier = has_tier
        self._planned_refill: Refill | None = None
        self._me = me
        self._synced_epoch = synced_epoch
        self._until = until
        self._former = former
        self._retry = retry
        self._now = self._requested_at = now
        self._attempt = 1
        self._responses: dict[int, _Response] = {}
        self._planned_pulls: list[Pull] = []
        # Nodes that have all the data that was here when a majority of the planned nodes was first in sync.
        self._confirmed: set[int] = set()

    @property
    def serves(self) -> bool:
        """Whether the slot's state allows commands to run."""
        return self.phase is Phase.SERVING

    @property
    def forgotten(self) -> int:
        """Number of replicas without a synced epoch if the rest are too few, so that a loss must be accepted; else 0."""
        if self.phase is not Phase.GATHERING:
            return 0
        epochs = [self._synced_epoch, *(response.synced_epoch for response in self._responses.values())]
        count, total = epochs.count(0), len(self.acting.active)
        # The other half suffices only if all its replicas have kept their data.
        is_lost = 2 * count > total or (2 * count == total and LEFT_OVER in epochs)
        return count if is_lost else 0

    @property
    def needs_refill(self) -> bool:
        """Whether the slot cannot be served before a `Refill`."""
        return self._planned_refill is not None

    def fork(self) -> Epoch:
        """Return an independent copy, for slots whose state diverges from the others'."""
        other = copy(self)
        other.quorum = SlotQuorum(self.quorum.active, self.quorum.planned)
        other.quorum.in_sync.update(self.quorum.in_sync)
        other._responses = self._responses.copy()
        other._planned_pulls = self._planned_pulls.copy()
        other._confirmed = self._confirmed.copy()
        return other

    def start(self) -> list[Effect]:
        """Return the initial effects."""
        return [*self._probes(), *self._gathered()]

    @property
    def due(self) -> float:
        """The time in seconds before which `tick` has no effect."""
        if self.refill is not None:
            return inf
        due = self._requested_at + self._retry
        return min(due, self._until) if self.phase is Phase.WAITING else due

    # Events

    def on_probe_response(self, node: int, attempt: int, synced_epoch: int, now: float, *, equal: bool) -> list[Effect]:
        """Handle the response to a probe.

        Args:
            node: the replica.
            attempt: the probe's attempt number.
            synced_epoch: the replica's synced epoch.
            now: the current time, in seconds.
            equal: whether its data equals this node's at the time of the probe.
        """
        self._now = now
        if self._former == (node, synced_epoch):
            # The former primary has stepped down, and it had waited out earlier leases before settling its own epoch.
            self._until = 0.0
            if self.phase is Phase.WAITING:
                return self._settle()
        if self.phase is Phase.GATHERING:
            if node in self.acting.active and attempt == self._attempt:
                self._responses[node] = _Response(synced_epoch, equal)
            return self._gathered()
        return self.record_synced_epoch(node, synced_epoch)

    def end_lease_wait(self, now: float) -> list[Effect]:
        """Record that the leases of all former primaries have ended."""
        self._now, self._until = now, 0.0
        return self._settle() if self.phase is Phase.WAITING else []

    def pulled(self, node: int, now: float) -> list[Effect]:
        """Record that the records requested by `Pull` have been applied."""
        if self.phase is not Phase.PULLING or self._planned_pulls[0].node != node:
            return []
        self._now = self._requested_at = now
        self._planned_pulls.pop(0)
        return self._pull_next()

    def refilled(self, now: float) -> list[Effect]:
        """Record that the records requested by `refill` have been applied."""
        assert self.refill is not None
        self._now = now
        self.refill = self._planned_refill = None
        return self._settle()

    def record_synced_epoch(self, node: int, synced_epoch: int) -> list[Effect]:
        """Record a node's synced epoch from any response. Its acknowledgements count while that is this epoch.

        The caller must call `PendingWrites.recount` if `quorum.synced_epoch` has changed.
        """
        quorum = self.quorum
        if self.phase not in SETTLED:
            return []
        if synced_epoch != self.acting.epoch:
            # The node has restarted and can no longer prove what it holds.
            quorum.in_sync.discard(node)
            self._confirmed.discard(node)
            return []
        if node in quorum.in_sync or node not in self.acting.nodes:
            return []
        quorum.in_sync.add(node)
        return self._progress(node)

    def confirmed(self, node: int) -> list[Effect]:
        """Record that a node has, without restarting, received all data that was here when `Confirm` was emitted."""
        if not self.quorum.planned or node not in self.quorum.in_sync:
            return []
        self._confirmed.add(node)
        return self._report()

    def changed(self, acting: Acting) -> list[Effect]:
        """Continue with new replica lists after a committed change that keeps this primary and its boot."""
        assert acting.epoch == self.acting.epoch, "a new epoch is another object"
        before, self.acting = self.acting, acting
        quorum = self.quorum
        quorum.active = acting.active
        quorum.in_sync.intersection_update(acting.nodes)
        if acting.planned != before.planned:
            quorum.planned = ()
            self._confirmed.clear()
        self.ready = 0
        if self.phase < Phase.SETTLING:
            return self._begin_again()
        effects: list[Effect] = list(self._probes())
        if self.phase is Phase.SERVING and not self._is_in_sync:
            self.phase = Phase.SETTLING
            effects.append(Pause())
        return effects + self._progress()

    def tick(self, now: float) -> list[Effect]:
        """Advance the time: repeat overdue requests and end the lease wait if it is over."""
        self._now = now
        if self.phase is Phase.WAITING and now >= self._until:
            return self._settle()
        if now - self._requested_at < self._retry:
            return []
        self._requested_at = now
        if self.phase is Phase.PULLING:
            # The source may be down. Start again with the replicas that respond.
            return self._begin_again()
        return list(self._probes())

    # Internals

    @property
    def _is_in_sync(self) -> bool:
        return is_majority(self.quorum.in_sync, self.acting.active)

    def _probes(self) -> list[Probe]:
        """Return probes for the nodes whose response is still needed in this phase."""
        if self.phase is Phase.GATHERING:
            return [
                Probe(node, False, self._attempt) for node in self.acting.active if node != self._me and node not in self._responses
            ]
        if self.phase in SETTLED:
            in_sync = self.quorum.in_sync
            return [Probe(node, True, self._attempt) for node in self.acting.nodes if node != self._me and node not in in_sync]
        if self.phase is Phase.WAITING and self._until and self._former is not None:
            return [Probe(self._former[0], False, self._attempt)]
        return []

    def _begin_again(self) -> list[Effect]:
        self.phase = Phase.GATHERING
        self._planned_pulls.clear()
        self.refill = self._planned_refill = None
        # The responses refer to local data that has changed since.
        self._responses.clear()
        self._attempt += 1
        return [*self._probes(), *self._gathered()]

    def _gathered(self) -> list[Effect]:
        """Choose the replicas to pull from, once those that have responded must have every acknowledged write."""
        if self.phase is not Phase.GATHERING:
            return []
        responses = {node: response for node, response in self._responses.items() if response.synced_epoch}
        counted = set(responses)
        if self._synced_epoch:
            counted.add(self._me)
        proven = {
            node for node in counted if (responses[node].synced_epoch if node in responses else self._synced_epoch) > LEFT_OVER
        }
        is_complete = is_majority(proven, self.acting.active) or self._half_suffices(proven)
        if not (is_complete or is_majority(counted, self.acting.active)):
            return []
        # Everything acknowledged in or before the latest epoch is on a majority that is in sync with that epoch. Any other data on
        # the remaining replicas was never acknowledged or has been overwritten, and must not win by its stamp.
        latest = max(response.synced_epoch for response in (*responses.values(), _Response(self._synced_epoch, True)))
        sources = [node for node, response in responses.items() if response.synced_epoch == latest and not response.equal]
        overwrite = self._synced_epoch < latest and not any(
            response.synced_epoch == latest and response.equal for response in responses.values()
        )
        self._planned_pulls = [Pull(node, latest, overwrite and not index) for index, node in enumerate(sources)]
        if self._has_tier and not is_complete:
            self._planned_refill = Refill(has_survivor=bool(proven))
        self.phase = Phase.PULLING
        return self._pull_next()

    def _half_suffices(self, proven: set[int]) -> bool:
        """Return True for exactly half of the replicas, which meet every majority, if the others can be synced or replaced."""
        active = self.acting.active
        can_continue = bool(self.acting.planned) or is_majority((self._me, *self._responses), active)
        return can_continue and 2 * len(proven.intersection(active)) == len(active)

    def _pull_next(self) -> list[Effect]:
        if self._planned_pulls:
            return [self._planned_pulls[0]]
        self.phase = Phase.WAITING
        return self._settle() if self._now >= self._until else list(self._probes())

    def _settle(self) -> list[Effect]:
        if self._planned_refill is not None:
            # No replica may get this epoch before the data is complete, or the next primary would not repeat the refill.
            is_requested, self.refill = self.refill is not None, self._planned_refill
            return [] if is_requested else [self.refill]
        self.phase = Phase.SETTLING
        self._requested_at = self._now
        return [Settle(), *self._probes()]

    def _progress(self, node: int | None = None) -> list[Effect]:
        """Serve once a majority is in sync. Once a majority of the planned nodes is, require their acks and confirm them."""
        effects: list[Effect] = []
        if self.phase is Phase.SETTLING and self._is_in_sync:
            self.phase = Phase.SERVING
            effects.append(Serve())
        acting, quorum = self.acting, self.quorum
        # A settled primary has every acknowledged write, so a plan can replace replicas without which it cannot serve.
        if acting.planned:
            if quorum.planned:
                joined = [each for each in acting.planned if each == node and each not in self._confirmed]
            elif is_majority(quorum.in_sync, acting.planned):
                # From now on every change also needs a majority of the planned nodes. Some of them may lack earlier changes.
                quorum.planned = acting.planned
                joined = [each for each in acting.planned if each in quorum.in_sync]
            else:
                joined = []
            effects += [Confirm(each) for each in joined]
            effects += self._report()
        return effects

    def _report(self) -> list[Effect]:
        if self.ready or not is_majority(self._confirmed, self.acting.planned):
            return []
        self.ready = self.acting.view
        return [Ready(self.ready)]
