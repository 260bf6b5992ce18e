"""The entries of the control plane: what can be asked of it, and what it answers."""

from __future__ import annotations

from enum import StrEnum

import msgspec

from hypercache.cluster_state.entries import EntryKind, undecided
from hypercache.cluster_state.state import MemberState, NodeKind
from hypercache.errors import MalformedMessageError
from hypercache.limits import MAX_NODES_COUNT, REPLICAS_COUNT, VNODES_COUNT
from hypercache.scripting.libraries import Library
from hypercache.slots import Placement


class _Command(msgspec.Struct, frozen=True, tag=True):
    """One entry. Its class's name is in the log: it is never changed."""


class AddMember(_Command, frozen=True):
    """A node becomes a member, or a member has started again."""

    node_id: int
    address: str  # where other nodes reach it; empty where they cannot
    node_type: int = NodeKind.CACHE
    capabilities: int = 0
    name: str = ""
    client_address: str = ""
    boot: int = 0  # which of its starts this is
    extended: bool = True  # False for a base peer
    fresh: bool = False  # it belongs to no cluster yet, as its Hello says: whatever was known of it, it holds nothing of that
    max_nodes: int = MAX_NODES_COUNT  # how many members there may be, by the settings of the node that proposes this
    # The weight in its settings; 0 where it has not said it to the node that proposes this: then it holds no slots before it says
    # so itself (`SetWeight`).
    vnodes: int = VNODES_COUNT
    cluster_client_address: str | None = None  # where clients of Redis Cluster reach it; None where the proposer does not know


class FoundCluster(_Command, frozen=True):
    """The first entry of a cluster: its id, and the node that founds it, which holds all slots."""

    cluster_id: int
    founder: AddMember
    replicas: int = REPLICAS_COUNT  # how many nodes hold each key of a store that does not say otherwise
    placement: int = Placement.SCATTERED  # how the slots lie in the ring (`hypercache.slots.Placement`)


class UpdateMember(_Command, frozen=True):
    """A member is reached elsewhere; what is None stays."""

    node_id: int
    address: str | None = None
    client_address: str | None = None
    name: str | None = None
    cluster_client_address: str | None = None


class SetMemberState(_Command, frozen=True):
    """The cluster holds something else of a member."""

    node_id: int
    state: MemberState  # what it holds; never REJOINING, which `AddMember` brings about
    reason: str = ""  # why, for people
    was: MemberState | None = None  # the state that the proposer saw; where it is another by now, nothing happens. None for any.
    gone: bool = False  # a member that leaves is dead; of who was down before it began to leave that is known


class RemoveMember(_Command, frozen=True):
    """A member leaves for good."""

    node_id: int


class MemberLevel(_Command, frozen=True):
    """A start of a member holds all that it should (consistency.md, rule 6), or asks to be passed over."""

    node_id: int
    boot: int
    # False where others should serve what it serves: it is about to stop, or is cut off from too many of them (rule 4).
    level: bool = True


class SetWeight(_Command, frozen=True):
    """A member should hold a share of the slots by this weight."""

    node_id: int
    vnodes: int  # its weight; 0 for nothing: it is drained
    # It is the weight in the member's settings. That counts where it is another than it said before: a restart changes nothing of
    # what an operator set in between.
    said: bool = False


class CreateStore(_Command, frozen=True):
    """A store comes to be (`hypercache.cluster_state.state.StoreDefinition`)."""

    name: str
    level: str
    replicas: int = 0
    maxmemory: int = 0
    eviction: str = "none"
    ttl_ms: int = 0
    resolver: str = ""


class DropStore(_Command, frozen=True):
    """A store goes, and all that is in it."""

    name: str


class AcceptLoss(_Command, frozen=True):
    """What is left of a store of level quorum is taken for all of it: too few of its replicas can prove what they hold (rule 3)."""

    name: str


class EmptyStore(_Command, frozen=True):
    """A store of level quorum begins anew: nothing that was written before this entry is of it."""

    name: str


class SetUser(_Command, frozen=True):
    """An ACL user has these rules from now on."""

    name: str
    rules: bytes


class DropUser(_Command, frozen=True):
    """An ACL user goes."""

    name: str


class UserChange(msgspec.Struct, frozen=True):
    """A user that is made or changed."""

    name: str
    was: bytes | None  # the rules that the proposer saw; where they are others by now, nothing happens. None for no such user.
    rules: bytes  # those from now on


class ChangeUsers(_Command, frozen=True):
    """ACL users come, change and go, all of them or none."""

    put: tuple[UserChange, ...] = ()
    drop: tuple[str, ...] = ()  # the names of those that go; nothing happens to one that is gone


class ChangeLibraries(_Command, frozen=True):
    """Libraries of functions come and go, all of them or none."""

    add: tuple[Library, ...] = ()
    drop: tuple[str, ...] = ()  # the names of those that go before
    clear: bool = False  # whether all go before
    replace: bool = False  # whether one that comes may take the place of another of its name


class BeginPlan(_Command, frozen=True):
    """A rebalancing plan begins (`hypercache.cluster_state.plans.PlanData`); its entry's index names it."""

    reason: str
    data: bytes


class EndPlan(_Command, frozen=True):
    """A rebalancing plan ends."""

    index: int  # the plan
    done: bool  # whether it was carried out, and its target is the active ring from now on; else it is given up
    # Who holds by now all that the target gives it, each with its start; one that has started again since refuses the end.
    level: tuple[tuple[int, int], ...] = ()
    # The ring version in which all were ready, where there are stores of level quorum; another one refuses the end. Else 0.
    view: int = 0


Command = (
    AddMember
    | AcceptLoss
    | FoundCluster
    | UpdateMember
    | SetMemberState
    | RemoveMember
    | MemberLevel
    | SetWeight
    | CreateStore
    | DropStore
    | EmptyStore
    | SetUser
    | DropUser
    | ChangeUsers
    | ChangeLibraries
    | BeginPlan
    | EndPlan
)

_decoder: msgspec.msgpack.Decoder[Command] = msgspec.msgpack.Decoder(Command)


def encode_command(command: Command) -> bytes:
    """Return a command as msgpack."""
    return msgspec.msgpack.encode(command)


def decode_command(data: bytes) -> Command:
    """Return the command that an entry holds. Raises MalformedMessageError where it holds none that this release knows."""
    try:
        return _decoder.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise MalformedMessageError(f"an entry of the control plane is no command: {error}") from None


def proposal(command: Command) -> bytes:
    """Return a command as a proposal's data, for the leader to decide on."""
    return undecided(EntryKind.CONTROL, encode_command(command))


class Code(StrEnum):
    """What became of a command."""

    OK = "ok"
    REJOIN = "rejoin"
    """The node came without its log: it is asked again once it has left the group."""
    EXISTS = "exists"
    UNKNOWN = "unknown"
    INVALID = "invalid"
    RESERVED = "reserved"
    FULL = "full"
    UNSUPPORTED = "unsupported"
    PENDING = "pending"
    LEFT = "left"
    LAST = "last"
    STALE = "stale"
    MALFORMED = "malformed"


class Outcome(msgspec.Struct, frozen=True):
    """What a command is answered."""

    code: Code  # what became of it; anything but OK changed nothing that was asked for
    text: str = ""  # why it was refused, for people; of characters that a RESP error may hold
    index: int = 0  # the entry; it names a plan or a store that was made
    version: int = 0  # the control plane's version behind it

    @property
    def ok(self) -> bool:
        """Whether what was asked for is so now."""
        return self.code is Code.OK


def encode_outcome(outcome: Outcome) -> bytes:
    """Return an outcome as msgpack."""
    return msgspec.msgpack.encode(outcome)


def decode_outcome(data: bytes) -> Outcome:
    """Return the outcome that a proposal's answer holds. Raises MalformedMessageError where it holds none."""
    try:
        return msgspec.msgpack.decode(data, type=Outcome)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise MalformedMessageError(f"the answer to a command of the control plane is damaged: {error}") from None
