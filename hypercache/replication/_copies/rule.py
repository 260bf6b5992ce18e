"""The rule for which copy of a slot wins, without I/O (docs/internals/copies.md).

Each copy has two sets of epochs. It may have any write of its *open* epochs, and it has the agreed end of its *closed* ones. A copy
replaces another if it has all that counts of the other's open epochs. Otherwise the two are merged by stamp.

Epoch 0 has the data without a history. A node with a storage tier saves no history, and its write-behind queue is in the last
epoch in which it was in sync.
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
    """Only in the files and reports of 0.7.0. It is read as `DETACHED` (`Copy.decoded`)."""


class Copy(msgspec.Struct, frozen=True, array_like=True, cache_hash=True):
    """The history of one node's copy of a slot. Each method returns the history after an event."""

    open: Epochs = Epochs()
    closed: Epochs = Epochs()
    role: Role = Role.DETACHED
    served: int = 0  # the last epoch in which it was `Role.PRIMARY` in this boot; 0 if it has been compared with a primary since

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

    def awaits(self, other: Copy, known: Iterable[Copy]) -> bool:
        """Return True if this copy needs another one's writes before it serves. ``known`` are all copies that it can reach."""
        if self.role is Role.FOLLOWER:
            return self.accepts_writes_of(other)
        if self.role is Role.PRIMARY:
            return not self.replaces(other)
        return not any(each.replaces(other) for each in (self, *known) if each.role is not Role.PRIMARY)

    def lacks_end_of(self, epochs: Epochs) -> bool:
        """Return True if it is attached, and has not closed all of some epochs."""
        return self.is_attached and not self.closed.includes(epochs)

    # Events

    def with_closed(self, epochs: Epochs) -> Copy:
        """Return it after the cluster has given up the writes that other copies have of some epochs."""
        return replace(self, closed=(self.closed | epochs).trimmed())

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
        return (self.detached() if has_diverged else self).written_in(primary.served)

    def agreed(self, epoch: int) -> Copy:
        """Return it after the replicas have agreed on the last write of a primary whose last epoch this was."""
        closed = (self.closed | self.open.until(epoch)).trimmed()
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

    def decoded(self) -> Copy:
        """Return it as read from a file or a report."""
        return replace(self, role=Role.DETACHED, served=0) if self.role is Role.BRANCH else self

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
        return self if self.is_attached else replace(self, closed=Epochs())

    def loaded(self) -> Copy:
        """Return it after a restart."""
        return Copy(self.open, self.closed)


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
    if is_own_write and own.accepts_writes_of(sender):
        return Verdict.ACCEPT
    if own.role is Role.PRIMARY:
        return Verdict.DISCARD if own.replaces(sender) else Verdict.MERGE
    return Verdict.ACCEPT if is_primary and own.awaits(sender, known) else Verdict.REFUSE
