"""The reasons why a node does not serve: the events that set and clear each, and the requests that it holds or refuses.

The values of the enums are the words of the table in docs/internals/consistency.md, which a test compares with `REASONS`.
"""

from enum import Enum
from typing import Final, NamedTuple

SCRIPT_REMEDY: Final = (
    "run SCRIPT KILL or FUNCTION KILL; if it has written, HYPERCACHE.SCRIPT ABORT ends it without a restart "
    '("Long scripts" in docs/guide/scripting.md)'
)


class Event(Enum):
    """Something that has happened to this node."""

    STALLED = "stalled"  # it has run no timer for `ClusterSettings.stall_seconds`
    VIEW_DOUBTED = "view doubted"  # it has slots in a replayed state, or cannot follow the log
    MAJORITY_LATE = "majority late"  # it has had no contact with a majority of the voters, which may be about to replace it
    VIEW_CONFIRMED = "view confirmed"  # a later read of the Raft log has ended, and it has that contact
    CONFIRMATION_FAILED = "confirmation failed"  # it lacks a leader or that contact, and busy voters do not explain that
    REJOINED = "rejoined"  # it is marked up and linked to all live members, or has waited long enough for that
    CUT_OFF = "cut off"  # it has no leader and suspects a majority of the voters
    RECONNECTED = "reconnected"
    LEADER_LOST = "leader lost"
    ELECTION_OVERDUE = "election overdue"  # it has had no leader for `READY_NO_LEADER_SECONDS`
    LEADER_FOUND = "leader found"
    CLOCK_DIFFERS = "clock differs"  # its wall clock differs too much from most others. The detail is the difference
    CLOCK_AGREES = "clock agrees"
    DUPLICATE_FOUND = "duplicate found"  # another process runs with its node id
    DUPLICATE_MEMBER_FOUND = "duplicate member found"  # the same, in a cluster with other members
    DISK_FAILED = "disk failed"  # a disk that it needs is sick, and another node has none that is. The detail names the disk
    ALL_DISKS_FAILED = "all disks failed"  # the same, but no other node is known to have working disks
    DISKS_WORK = "disks work"
    LOG_BLOCKED = "log blocked"  # it reaches a majority only with voters that cannot write. The detail names them
    LOG_WRITABLE = "log writable"
    SCRIPT_OVERDUE = "script overdue"  # a script has exceeded the busy threshold. The detail names the script
    SCRIPT_ENDED = "script ended"
    OLD_DATA_FOUND = "old data found"  # its cluster is below the lowest feature level. The detail is what the raise waits for
    LEVEL_RAISED = "level raised"
    FORK_FOUND = "fork found"
    STOPPING = "stopping"  # it has begun to close its clients, because it shuts down or leaves the cluster
    # These two set no reason. They concern only the commands that were in progress.
    REPLACED = "replaced"  # it has applied a state in which it is marked down


class StoreKind(Enum):
    """The rules by which a store is served."""

    RING = "quorum or async"  # the ring gives each slot a primary
    RAFT = "raft"
    NONE = "no store"  # for requests that concern the whole node; a refused READ or WRITE is refused at admission


class Request(Enum):
    """A kind of request."""

    READ = "read"
    WRITE = "write"
    FORWARDED = "forwarded command"  # a command of a proxy that another node could run as well
    CONFIRMATION = "confirmation"  # WAIT and WAITAOF; without a store, SUBSCRIBE and other changes that concern all nodes
    PROBE = "probe"  # readiness and SENTINEL CKQUORUM. They fail if this is refused for no store, or for a store that exists


class Verdict(Enum):
    """What happens to a request."""

    SERVE = "serve"
    HOLD = "hold"
    REFUSE = "refuse"


class Rule(NamedTuple):
    """The verdict of a reason on some requests to some stores."""

    verdict: Verdict
    requests: tuple[Request, ...]
    stores: tuple[StoreKind, ...]


class Reason(NamedTuple):
    """A row of the table."""

    name: str
    text: str  # for error replies and probes; ``{}`` stands for the detail of the event
    set_by: tuple[Event, ...]
    cleared_by: tuple[Event, ...]
    rules: tuple[Rule, ...]
    code: str = "CLUSTERDOWN"  # the first word of an error reply


_HOLD: Final = Verdict.HOLD
_REFUSE: Final = Verdict.REFUSE
_WRITES: Final = (Request.WRITE,)
_COMMANDS: Final = (Request.READ, Request.WRITE)
_RING: Final = (StoreKind.RING,)
_STORES: Final = (StoreKind.RING, StoreKind.RAFT, StoreKind.NONE)
_NOT_READY: Final = Rule(_REFUSE, (Request.PROBE,), (StoreKind.NONE,))
_RING_HELD: Final = Rule(_HOLD, (*_COMMANDS, Request.CONFIRMATION), _RING)
_MINORITY_TEXT: Final = "it does not reach a majority of the voters (if they are lost for good, see hypercache recover)"
_MINORITY_RULES: Final = (_RING_HELD, Rule(_REFUSE, (Request.FORWARDED,), (StoreKind.RAFT,)), _NOT_READY)

FORKED: Final = Reason(
    "forked",
    "this node founded a second cluster with the id of an existing one",
    set_by=(Event.FORK_FOUND,),
    cleared_by=(),
    rules=(Rule(_REFUSE, _COMMANDS, _STORES), _NOT_READY),
)
OLD_DATA: Final = Reason(
    "old data",
    "it has data of an older release, and the raise of the feature level waits for {}",
    set_by=(Event.OLD_DATA_FOUND,),
    cleared_by=(Event.LEVEL_RAISED,),
    rules=(Rule(_REFUSE, _COMMANDS, _STORES), _NOT_READY),
    code="LOADING",
)
DUPLICATE: Final = Reason(
    "duplicate",
    "another process is running with this node id: writes here would not be replicated",
    set_by=(Event.DUPLICATE_FOUND, Event.DUPLICATE_MEMBER_FOUND),
    cleared_by=(),
    rules=(Rule(_REFUSE, _WRITES, _STORES), _NOT_READY),
    code="READONLY",
)
DUPLICATE_MEMBER: Final = Reason(
    "duplicate member",
    DUPLICATE.text,
    set_by=(Event.DUPLICATE_MEMBER_FOUND,),
    cleared_by=(),
    rules=(Rule(_REFUSE, (Request.READ,), _STORES),),
)
CLOCK_SKEW: Final = Reason(
    "clock skew",
    "the clock of this node is {} the other nodes, so its keys follow their time; correct the clock",
    set_by=(Event.CLOCK_DIFFERS,),
    cleared_by=(Event.CLOCK_AGREES,),
    rules=(),
)
STOPPING: Final = Reason(
    "stopping",
    "it is stopping",
    set_by=(Event.STOPPING,),
    cleared_by=(),
    rules=(Rule(_REFUSE, (Request.FORWARDED,), (StoreKind.RAFT,)), _NOT_READY),
)
BUSY_SCRIPT: Final = Reason(
    "busy script",
    "{} has exceeded busy-reply-threshold, and blocks all stores on this node",
    set_by=(Event.SCRIPT_OVERDUE,),
    cleared_by=(Event.SCRIPT_ENDED,),
    rules=(_NOT_READY,),
)
SICK_DISK: Final = Reason(
    "sick disk",
    "{}",
    set_by=(Event.DISK_FAILED,),
    cleared_by=(Event.ALL_DISKS_FAILED, Event.DISKS_WORK),
    rules=(Rule(_REFUSE, (Request.FORWARDED,), (StoreKind.RAFT,)), _NOT_READY),
)
LAST_SICK_DISK: Final = Reason(
    "only sick disks",
    "{}; it stays ready, because no other node has working disks",
    set_by=(Event.ALL_DISKS_FAILED,),
    cleared_by=(Event.DISK_FAILED, Event.DISKS_WORK),
    rules=(),
)
LOG_BLOCKED: Final = Reason(
    "log blocked",
    "raft stores, failovers and other changes of the cluster wait for the disk of node {}",
    set_by=(Event.LOG_BLOCKED,),
    cleared_by=(Event.LOG_WRITABLE,),
    rules=(Rule(_REFUSE, _WRITES, (StoreKind.RAFT,)),),
)
CUT_OFF: Final = Reason(
    "cut off",
    _MINORITY_TEXT,
    set_by=(Event.CUT_OFF,),
    cleared_by=(Event.RECONNECTED,),
    rules=(Rule(_REFUSE, _COMMANDS, _RING), *_MINORITY_RULES),
)
NO_MAJORITY: Final = Reason(
    "no majority",
    _MINORITY_TEXT,
    set_by=(Event.CONFIRMATION_FAILED,),
    cleared_by=(Event.VIEW_CONFIRMED,),
    rules=_MINORITY_RULES,
)
NO_LEADER: Final = Reason(
    "no leader",
    "it knows no leader",
    set_by=(Event.LEADER_LOST,),
    cleared_by=(Event.LEADER_FOUND,),
    rules=(),
)
ELECTION_OVERDUE: Final = Reason(
    "election overdue",
    "it has had no leader for more than {} s",
    set_by=(Event.ELECTION_OVERDUE,),
    cleared_by=(Event.LEADER_FOUND,),
    rules=(Rule(_REFUSE, (Request.PROBE,), (StoreKind.RAFT,)),),
)
VIEW_UNCONFIRMED: Final = Reason(
    "view unconfirmed",
    "it is checking whether other nodes have taken over its slots",
    set_by=(Event.STALLED, Event.VIEW_DOUBTED, Event.MAJORITY_LATE),
    cleared_by=(Event.VIEW_CONFIRMED, Event.CONFIRMATION_FAILED),
    rules=(_RING_HELD,),
)
REJOINING: Final = Reason(
    "rejoining",
    "it has stalled, and does not know yet whether it is still a member in good standing",
    set_by=(Event.STALLED,),
    cleared_by=(Event.REJOINED, Event.CONFIRMATION_FAILED),
    rules=(Rule(_HOLD, (Request.CONFIRMATION,), (*_RING, StoreKind.NONE)), _NOT_READY),
)

REASONS: Final = (
    FORKED,
    OLD_DATA,
    DUPLICATE,
    DUPLICATE_MEMBER,
    CLOCK_SKEW,
    STOPPING,
    BUSY_SCRIPT,
    SICK_DISK,
    LAST_SICK_DISK,
    LOG_BLOCKED,
    CUT_OFF,
    NO_MAJORITY,
    NO_LEADER,
    ELECTION_OVERDUE,
    VIEW_UNCONFIRMED,
    REJOINING,
)
"""A refusal precedes a hold. Of several reasons with the same verdict, the first one here is reported."""
