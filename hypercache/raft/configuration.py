"""Raft membership: voters, learners and joint consensus (dissertation, chapter 4)."""

from typing import TYPE_CHECKING

import msgspec

from hypercache.errors import ConfigurationChangeError, MalformedMessageError
from hypercache.limits import RAFT_VOTERS_MAX_COUNT
from hypercache.raft._limits import RAFT_MEMBERS_MAX_COUNT

if TYPE_CHECKING:
    from collections.abc import Iterable


class Configuration(msgspec.Struct, frozen=True, array_like=True):
    """The members of a group. Each tuple is sorted."""

    voters: tuple[int, ...] = ()  # in a joint configuration, the incoming voters
    outgoing: tuple[int, ...] = ()  # the voters of the old configuration; empty unless joint
    learners: tuple[int, ...] = ()  # members that receive the log but do not vote
    learners_next: tuple[int, ...] = ()  # outgoing voters that become learners when the joint configuration is left
    auto_leave: bool = False  # whether the leader automatically leaves the joint configuration once it is committed

    @property
    def joint(self) -> bool:
        """Whether both the old and the new voters must agree."""
        return bool(self.outgoing)

    def votes(self, node: int) -> bool:
        """Whether a node votes in either configuration."""
        return node in self.voters or node in self.outgoing

    def members(self) -> tuple[int, ...]:
        """Return the ids of all members that receive the log, ascending."""
        return tuple(sorted({*self.voters, *self.outgoing, *self.learners}))

    def change(self, voters: Iterable[int], learners: Iterable[int] = (), *, auto_leave: bool = True) -> Configuration:
        """Return the first configuration of a change: a joint one if the voters differ, otherwise the target itself.

        ``auto_leave`` makes the leader leave the joint configuration automatically. Raises ConfigurationChangeError if a change is
        in progress, there are no voters or too many members, or a node is both voter and learner.
        """
        new, learning = set(voters), set(learners)
        if self.joint:
            raise ConfigurationChangeError("a configuration change is in progress")
        if not new or new & learning or 0 in new | learning:
            raise ConfigurationChangeError("a configuration needs voters, none of them also a learner, none with id 0")
        if len(new) > RAFT_VOTERS_MAX_COUNT or len(new | learning) > RAFT_MEMBERS_MAX_COUNT:
            raise ConfigurationChangeError(f"at most {RAFT_VOTERS_MAX_COUNT} voters and {RAFT_MEMBERS_MAX_COUNT} members")
        old = set(self.voters)
        if new == old or not old:
            return Configuration(_ordered(new), learners=_ordered(learning))
        return Configuration(_ordered(new), self.voters, _ordered(learning - old), _ordered(learning & old), auto_leave)

    def leave(self) -> Configuration:
        """Return the configuration that follows a joint one. Raises ConfigurationChangeError if this one is not joint."""
        if not self.joint:
            raise ConfigurationChangeError("there is no joint configuration to leave")
        return Configuration(self.voters, learners=_ordered({*self.learners, *self.learners_next}))

    def encode(self) -> bytes:
        """Return the data of a configuration entry (msgpack)."""
        return msgspec.msgpack.encode(self)


def decode_configuration(data: bytes) -> Configuration:
    """Decode a configuration entry's data. Raises MalformedMessageError if it is invalid."""
    try:
        return msgspec.msgpack.decode(data, type=Configuration)
    except msgspec.MsgspecError as error:
        raise MalformedMessageError(f"a configuration entry is damaged: {error}") from None


def _ordered(nodes: Iterable[int]) -> tuple[int, ...]:
    return tuple(sorted(nodes))
