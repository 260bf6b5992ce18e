"""The primary's part in one slot, from taking over to serving (consistency.md, rules 1 to 4 and 12; docs/internals/quorum.md).

`Epoch` takes answers and times, and returns what is to be done as values; it touches no record itself.
"""

from __future__ import annotations

from copy import copy
from enum import IntEnum
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.limits import TAKEOVER_RETRY_SECONDS
from hypercache.replication.quorum.model.pending_writes import SlotQuorum, is_majority

if TYPE_CHECKING:
    from hypercache.replication.quorum.model.views import Acting


class Phase(IntEnum):
    """How far a primary is with its slot."""

    GATHERING = 1
    """It asks the slot's replicas what they hold; who answers has heard of this primary, and listens to no former one."""
    TAKING = 2
    """It takes what others hold and it lacks."""
    WAITING = 3
    """It has all, and waits until no lease of a former primary can run."""
    SETTLING = 4
    """It waits until a majority holds what it has."""
    SERVING = 5
    """It answers reads and writes, as long as its own lease runs."""


SETTLED: Final = (Phase.SETTLING, Phase.SERVING)
"""What a primary holds is its epoch's in these."""


class Probe(msgspec.Struct, frozen=True):
    """Ask a replica whether it holds the same (QuorumCompare).

    Attributes:
        node: the replica.
        settled: whether what this node holds is the epoch's: who holds the same is in sync with it from then on.
        attempt: to be given with the answer: one to an earlier question compares with what was held then.
    """

    node: int
    settled: bool
    attempt: int


class Take(msgspec.Struct, frozen=True):
    """Take what a replica holds of the slot; `Epoch.taken` follows when all of it is here.

    Attributes:
        node: the replica.
        level: what it holds must still be in sync with this epoch when it is read.
        whole: what is held here is older than that and yields to it, whatever the stamps say: a key that is later here, or only
            here, is written anew as the replica has it. Else the later stamp of each key wins.
    """

    node: int
    level: int
    whole: bool


class Settle(msgspec.Struct, frozen=True):
    """What this node holds is the epoch's now: mark it in sync in `SlotViews`.

    `Epoch.heard` of this node follows, as of any other: at once, or, where a start must find what it holds, once that is durable.
    """


class Serve(msgspec.Struct, frozen=True):
    """The slot may be served from now on."""


class Pause(msgspec.Struct, frozen=True):
    """The slot may not be served for now: under the new lists no majority is in sync."""


class Confirm(msgspec.Struct, frozen=True):
    """Say `Epoch.confirmed` once the node holds all that is held here now, at this moment; of this node, once that is durable.

    Equal digests say so, or a round of anti-entropy that begins after this; that nothing waits to be sent to the node does not: it
    may have been out of the lists for a while.
    """

    node: int


class Ready(msgspec.Struct, frozen=True):
    """The plan may become active for this slot, as long as the view stays this one; for the leader."""

    view: int


Effect = Probe | Take | Settle | Serve | Pause | Confirm | Ready


class _Answer(msgspec.Struct, frozen=True):
    """What a replica said."""

    level: int
    equal: bool


class Epoch:
    """One slot of which this node is the primary, or several that go through the same.

    Args:
        acting: who acts for the slot; its epoch is this one.
        level: what this node's own records are in sync with; 0 where they prove nothing.
        until: when no lease of a former primary can run any more (`leases.successor_wait`), seconds.
        now: the time, seconds.
        former: the former primary and its epoch, where it can confirm that it has given up; None for nobody.
        retry: after how long an unanswered question is asked again, seconds.

    Attributes:
        acting: who acts for the slot.
        quorum: whose acknowledgements count.
        phase: how far it is.
        ready: the view for which `Ready` was said; 0 for none.
        life: the same object in all that were made from one another (`fork`).
    """

    def __init__(
        self,
        me: int,
        acting: Acting,
        *,
        level: int,
        until: float,
        now: float,
        former: tuple[int, int] | None = None,
        retry: float = TAKEOVER_RETRY_SECONDS,
    ) -> None:
        self.acting = acting
        self.quorum = SlotQuorum(acting.active)
        self.phase = Phase.GATHERING
        self.ready = 0
        self.life = object()
        self._me = me
        self._level = level
        self._until = until
        self._former = former
        self._retry = retry
        self._now = self._asked = now
        self._attempt = 1
        self._answers: dict[int, _Answer] = {}
        self._takes: list[Take] = []
        # Who holds all that was held here when a majority of the planned nodes were first in sync.
        self._confirmed: set[int] = set()

    @property
    def serves(self) -> bool:
        """Whether commands may run, as far as the slot goes."""
        return self.phase is Phase.SERVING

    @property
    def forgotten(self) -> int:
        """How many replicas can prove nothing, where the others are no majority: somebody must accept a loss; else 0."""
        if self.phase is not Phase.GATHERING:
            return 0
        count = sum(not answer.level for answer in self._answers.values()) + (not self._level)
        return count if 2 * (len(self.acting.active) - count) <= len(self.acting.active) else 0

    def fork(self) -> Epoch:
        """Return another one that goes on from here by itself: for slots that hear something else than the others from now on."""
        other = copy(self)
        other.quorum = SlotQuorum(self.quorum.active, self.quorum.planned)
        other.quorum.level.update(self.quorum.level)
        other._answers = self._answers.copy()
        other._takes = self._takes.copy()
        other._confirmed = self._confirmed.copy()
        return other

    def start(self) -> list[Effect]:
        """Return what is to be done first."""
        return [*self._probes(), *self._gathered()]

    @property
    def due(self) -> float:
        """When time changes something next, seconds: `tick` does nothing before that."""
        due = self._asked + self._retry
        return min(due, self._until) if self.phase is Phase.WAITING else due

    # What is heard

    def answered(self, node: int, attempt: int, level: int, now: float, *, equal: bool) -> list[Effect]:
        """Take the answer to a probe.

        Args:
            node: the replica.
            attempt: the probe's.
            level: the epoch that it is in sync with.
            now: the time, seconds.
            equal: whether it holds the same as this node did when it asked.
        """
        self._now = now
        if self._former == (node, level):
            # It serves no more, and had itself waited before it was in sync with its own epoch.
            self._until = 0.0
            if self.phase is Phase.WAITING:
                return self._settle()
        if self.phase is Phase.GATHERING:
            if node in self.acting.active and attempt == self._attempt:
                self._answers[node] = _Answer(level, equal)
            return self._gathered()
        return self.heard(node, level)

    def taken(self, node: int, now: float) -> list[Effect]:
        """Note that all that `Take` asked for is here and applied."""
        if self.phase is not Phase.TAKING or self._takes[0].node != node:
            return []
        self._now = self._asked = now
        self._takes.pop(0)
        return self._take_next()

    def heard(self, node: int, level: int) -> list[Effect]:
        """Note the synced epoch that a node tells, with any answer; what it acknowledges counts while that is this epoch.

        `PendingWrites.recount` follows where `quorum.level` has changed.
        """
        quorum = self.quorum
        if self.phase not in SETTLED:
            return []
        if level != self.acting.epoch:
            # It has started anew and proves nothing.
            quorum.level.discard(node)
            self._confirmed.discard(node)
            return []
        if node in quorum.level or node not in self.acting.nodes:
            return []
        quorum.level.add(node)
        return self._progress(node)

    def confirmed(self, node: int) -> list[Effect]:
        """Note that a node, without starting anew, has come to hold all that was held here when `Confirm` was said."""
        if not self.quorum.planned or node not in self.quorum.level:
            return []
        self._confirmed.add(node)
        return self._report()

    def changed(self, acting: Acting) -> list[Effect]:
        """Go on under other lists: a change was committed that leaves this primary, and this start of it, in place."""
        assert acting.epoch == self.acting.epoch, "a new epoch is another object"
        before, self.acting = self.acting, acting
        quorum = self.quorum
        quorum.active = acting.active
        quorum.level.intersection_update(acting.nodes)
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
        """Let time pass: what is overdue is asked again, and a wait may be over."""
        self._now = now
        if self.phase is Phase.WAITING and now >= self._until:
            return self._settle()
        if now - self._asked < self._retry:
            return []
        self._asked = now
        if self.phase is Phase.TAKING:
            # The source may be gone: begin anew with those who answer.
            return self._begin_again()
        return list(self._probes())

    # Inside

    @property
    def _is_in_sync(self) -> bool:
        return is_majority(self.quorum.level, self.acting.active)

    def _probes(self) -> list[Probe]:
        """Ask those who have not said what they should have said by now."""
        if self.phase is Phase.GATHERING:
            return [
                Probe(node, False, self._attempt) for node in self.acting.active if node != self._me and node not in self._answers
            ]
        if self.phase in SETTLED:
            level = self.quorum.level
            return [Probe(node, True, self._attempt) for node in self.acting.nodes if node != self._me and node not in level]
        if self.phase is Phase.WAITING and self._until and self._former is not None:
            return [Probe(self._former[0], False, self._attempt)]
        return []

    def _begin_again(self) -> list[Effect]:
        self.phase = Phase.GATHERING
        self._takes.clear()
        # What they compared with is not what is held here any more.
        self._answers.clear()
        self._attempt += 1
        return [*self._probes(), *self._gathered()]

    def _gathered(self) -> list[Effect]:
        """Choose what to take, once a majority has said what it holds."""
        if self.phase is not Phase.GATHERING:
            return []
        answers = {node: answer for node, answer in self._answers.items() if answer.level}
        counted = set(answers)
        if self._level:
            counted.add(self._me)
        if not is_majority(counted, self.acting.active):
            return []
        # What was acknowledged under the latest epoch is with a majority that is in sync with it, and so is what was acknowledged
        # before. Whatever the others hold beyond it was never acknowledged, or is overwritten: it must not win by its stamp.
        latest = max(answer.level for answer in (*answers.values(), _Answer(self._level, True)))
        sources = [node for node, answer in answers.items() if answer.level == latest and not answer.equal]
        whole = self._level < latest and not any(answer.level == latest and answer.equal for answer in answers.values())
        self._takes = [Take(node, latest, whole and not place) for place, node in enumerate(sources)]
        self.phase = Phase.TAKING
        return self._take_next()

    def _take_next(self) -> list[Effect]:
        if self._takes:
            return [self._takes[0]]
        self.phase = Phase.WAITING
        return self._settle() if self._now >= self._until else list(self._probes())

    def _settle(self) -> list[Effect]:
        self.phase = Phase.SETTLING
        self._asked = self._now
        return [Settle(), *self._probes()]

    def _progress(self, node: int | None = None) -> list[Effect]:
        """Serve once a majority is in sync; let the planned nodes count once a majority of them is, and confirm them."""
        effects: list[Effect] = []
        if self.phase is Phase.SETTLING and self._is_in_sync:
            self.phase = Phase.SERVING
            effects.append(Serve())
        acting, quorum = self.acting, self.quorum
        if self.phase is Phase.SERVING and acting.planned:
            if quorum.planned:
                joined = [node] if node in acting.planned and node not in self._confirmed else []
            elif is_majority(quorum.level, acting.planned):
                # From now on every change needs a majority of them too. Those before may be missing with some.
                quorum.planned = acting.planned
                joined = [each for each in acting.planned if each in quorum.level]
            else:
                joined = []
            effects += [Confirm(each) for each in joined if each is not None]
            effects += self._report()
        return effects

    def _report(self) -> list[Effect]:
        if self.ready or not is_majority(self._confirmed, self.acting.planned):
            return []
        self.ready = self.acting.view
        return [Ready(self.ready)]


Tenure = Epoch
"""As earlier releases called it."""
