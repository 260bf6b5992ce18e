"""The rule for which copy of a slot wins, without I/O (docs/internals/copies.md).

Each copy has two sets of epochs. It may have any write of its *open* epochs, and it has the agreed end of its *closed* ones. A copy
replaces another if it has all that counts of the other's open epochs. Otherwise the two are merged by stamp.

Epoch 0 has the data without a history: the writes of one of two nodes that has restarted alone. A node with a storage tier saves no
history, and its write-behind queue is in the last epoch in which it was in sync.

A node steps down if it loses a slot of which it has a branch, or becomes its primary while a replica in sync has a better copy:
no branch, or the old primary's. Otherwise it serves the branch as a follower's copy, and logs that. A follower in a handover
takes the old primary's branch, and no other.
"""

from enum import Enum, IntEnum, auto
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from hypercache.replication._copies.epochs import Epochs

if TYPE_CHECKING:
    from collections.abc import Iterable

UNKNOWN_EPOCH: Final = 0
"""Stands for writes without a history, such as those in the files of an earlier release. No copy ever closes it."""


class Role(IntEnum):
    """The relation of a copy to the slot's primary. Files and messages have the numbers."""

    DETACHED = 0
    """It may lack writes of the primary, or have others."""
    FOLLOWER = 1
    """It was equal to the primary's copy, and has been sent all changes since."""
    PRIMARY = 2
    """Its node is the committed primary, and serves it."""
    BRANCH = 3
    """It was a follower, and has got writes of a node that was cut off and was not the committed primary."""


class Copy(msgspec.Struct, frozen=True, array_like=True, cache_hash=True):
    """The history of one node's copy of a slot. Each method returns the history after an event."""

    open: Epochs = Epochs()
    closed: Epochs = Epochs()
    role: Role = Role.DETACHED
    served: int = 0  # the last epoch in which it was `Role.PRIMARY` in this boot; 0 if it has been compared with a primary since
    is_incomplete: bool = False  # whether it has not been attached since its node has started, or since it has dropped records

    @property
    def is_attached(self) -> bool:
        """Whether it is the primary's copy or follows it."""
        return self.role in (Role.FOLLOWER, Role.PRIMARY)

    @property
    def history(self) -> Epochs:
        """All epochs whose writes it has, or has a part of."""
        return self.open | self.closed

    def replaces(self, other: Copy) -> bool:
        """Return True if another copy has no write that counts and that this one lacks. Its later versions are stale then."""
        if self.role is Role.PRIMARY:
            # No write counts in an open epoch of a primary unless it has it.
            return self.history.includes(other.open)
        return bool(other.open) and self.closed.includes(other.open)

    def accepts_writes_of(self, other: Copy) -> bool:
        """Return True if another copy has been the primary's, and no failover has ended its writes."""
        return bool(other.served) and other.served not in self.closed

    def yields_to(self, other: Copy) -> bool:
        """Return True if a branch must not be served while the node of another copy is in sync."""
        return other.role is not Role.BRANCH or self.accepts_writes_of(other)

    def awaits(self, other: Copy, known: Iterable[Copy]) -> bool:
        """Return True if this copy needs another one's writes before it serves. ``known`` are all copies that it can reach."""
        if self.role in (Role.FOLLOWER, Role.BRANCH):
            return self.accepts_writes_of(other)
        if self.role is Role.PRIMARY:
            return not self.replaces(other)
        return not any(each.replaces(other) for each in (self, *known) if each.role is not Role.PRIMARY)

    # Events

    def advanced(self, epochs: Epochs) -> Copy:
        """Return it after new epochs have begun."""
        if not self.is_attached:
            return self
        return replace(self, open=(self.open | epochs).padded(), served=epochs.last if self.role is Role.PRIMARY else self.served)

    def written_in(self, epoch: int) -> Copy:
        """Return it once it may get writes of an epoch although it is not attached."""
        return self if self.is_attached else replace(self, open=(self.open | Epochs.of(epoch)).padded())

    def reported_by(self, primary: Copy) -> Copy:
        """Return it after a report of a primary. A follower may have writes that a primary lacks after its election."""
        has_diverged = self.role is not Role.PRIMARY and not primary.history.includes(self.open.until(primary.served))
        return (self.diverged() if has_diverged else self).written_in(primary.served)

    def agreed(self, epoch: int) -> Copy:
        """Return it after the replicas have agreed on the last write of a primary whose last epoch this was."""
        closed = (self.closed | self.open.until(epoch)).trimmed()
        if self.role is Role.BRANCH:
            # Its own writes are in those epochs too.
            return replace(self, closed=closed)
        return replace(self, open=self.open.after(epoch), closed=closed) if self.is_attached else self

    def promoted(self, epoch: int) -> Copy:
        """Return a follower after it has taken over with all the writes of its primary."""
        return replace(self, role=Role.PRIMARY, served=epoch)

    def elected(self, epoch: int) -> Copy:
        """Return it after it has begun to serve without that certainty. Its open epochs stay unclosed for good."""
        return Copy(Epochs.of(epoch), self.closed, Role.PRIMARY, epoch)

    def demoted(self) -> Copy:
        """Return it after another node has become the primary, while its own node stays in sync."""
        return replace(self, role=Role.FOLLOWER) if self.role is Role.PRIMARY else self

    def detached(self) -> Copy:
        """Return it after it may have missed changes."""
        return replace(self, role=Role.DETACHED) if self.is_attached else self

    def branched(self) -> Copy:
        """Return it after a write by a node that is not the committed primary."""
        if self.role is Role.DETACHED:
            return replace(self, served=0)
        return replace(self, role=Role.BRANCH) if self.role is Role.FOLLOWER else self

    def nominated(self) -> Copy:
        """Return a branch whose node has become the primary. Its successor must not take it for the last copy that has served."""
        return replace(self, served=0)

    def abandoned(self) -> Copy:
        """Return a branch once it can no longer take the place of a follower."""
        return replace(self, role=Role.DETACHED, served=0)

    def diverged(self) -> Copy:
        """Return it after the slot has lost its agreed history."""
        return self.abandoned() if self.role is Role.BRANCH else self.detached()

    def following(self, primary: Copy, epoch: int) -> Copy:
        """Return it after it has become equal to the primary's copy, and the replicas in sync have what was merged from it."""
        opened = primary.open | Epochs.of(primary.open.last, epoch)
        return Copy(opened.padded(), (self.closed | primary.closed).trimmed(), Role.FOLLOWER)

    def merged(self, other: Copy) -> Copy:
        """Return the copy of a committed primary after it has got the writes of another."""
        opened = self.open if self.is_attached else (self.open | other.open).padded()
        return replace(self, open=opened, closed=(self.closed | other.closed).trimmed())

    def half_replaced(self) -> Copy:
        """Return it after it has dropped records whose older versions have yet to arrive. It can then replace no other copy."""
        return self if self.is_attached else replace(self, closed=Epochs(), is_incomplete=True)

    def loaded(self) -> Copy:
        """Return it after a restart."""
        return Copy(self.open, self.closed, is_incomplete=True)


NO_COPY: Final = Copy()


class Verdict(Enum):
    """The decision on a version of a key that is later than the receiver's."""

    ACCEPT = auto()
    MERGE = auto()  # the primary accepts it although the two copies have diverged, and logs that
    DISCARD = auto()  # the primary's version stays
    REFUSE = auto()  # the sender must retry, because the primary decides


def judge(own: Copy, sender: Copy, *, is_primary: bool, is_own_write: bool, known: Iterable[Copy] = ()) -> Verdict:
    """Decide on a version from a copy that is neither the committed primary's nor that of a replica in sync.

    Args:
        own: the receiver's copy.
        sender: the sender's copy.
        is_primary: whether the receiver is the committed primary.
        is_own_write: whether the version comes in the sender's stream of changes, and not from a comparison.
        known: the other copies that the receiver can reach.
    """
    if is_own_write and sender.role is not Role.BRANCH and own.accepts_writes_of(sender):
        return Verdict.ACCEPT
    if own.role is Role.PRIMARY:
        return Verdict.DISCARD if own.replaces(sender) else Verdict.MERGE
    return Verdict.ACCEPT if is_primary and own.awaits(sender, known) else Verdict.REFUSE
