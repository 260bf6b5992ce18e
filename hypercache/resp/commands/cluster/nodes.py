"""HYPERCACHE.NODE: list, weight and remove cluster members, raise their feature level, and recover a survivor."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.limits import VNODES_MAX_COUNT
from hypercache.resp.arguments import parse_int
from hypercache.resp.commands.cluster.continuity import continuity
from hypercache.resp.replies import array, described
from hypercache.resp.table import command, container

if TYPE_CHECKING:
    from hypercache.resp.contracts import ClusterMembers
    from hypercache.resp.session import Session

_GROUP: Final = "server"
_ADMIN: Final = "admin noscript loading stale"
_ID_END: Final = 1 << 64


def _members(session: Session) -> ClusterMembers:
    members = session.server.cluster.members
    if members is None:
        raise CommandError("ERR this node is not in the Raft group, which manages the members")
    return members


def _node_id(argument: bytes) -> int:
    if not (argument.isdigit() and len(argument) <= len(str(_ID_END)) and 0 < int(argument) < _ID_END):
        raise CommandError("ERR a node's id is a number; HYPERCACHE.NODE LIST shows them")
    return int(argument)


_command = partial(command, group=_GROUP, since="7.0.0")


@_command("hypercache.node|list", 2, "loading stale", "Lists the members.", complexity="O(N) for N members")
def list_(session: Session, args: list[bytes]) -> bytes:
    """List the members known to this node."""
    return array(
        [
            described(
                session.resp,
                {
                    "id": str(facts.node_id),
                    "name": facts.name,
                    "state": facts.state,
                    "role": facts.role,
                    "address": facts.address,
                    "client-address": facts.client_address,
                    "self": facts.is_self,
                    "vnodes": facts.vnodes,
                    "slots": facts.slots,
                    "level": facts.is_in_sync,
                },
            )
            for facts in _members(session).all()
        ]
    )


@_command(
    "hypercache.node|remove", 3, _ADMIN, "Permanently removes a member.", complexity="One Raft commit; data moves in the background"
)
def remove(session: Session, args: list[bytes]) -> None:
    """Permanently remove a member, dead or alive. Replies once it is removed."""
    session.later = partial(_members(session).remove, _node_id(args[2]))


@_command(
    "hypercache.node|leave",
    2,
    _ADMIN,
    "Permanently removes this node from the cluster.",
    complexity="One Raft commit; data moves in the background",
)
def leave(session: Session, args: list[bytes]) -> None:
    """Permanently remove this node from the cluster, then stop it."""
    session.later = partial(_members(session).remove, 0)


@_command("hypercache.node|transfer", 3, _ADMIN, "Transfers the Raft leadership.", complexity="One Raft election")
def transfer(session: Session, args: list[bytes]) -> None:
    """Transfer leadership to another voter. Only the leader accepts this."""
    session.later = partial(_members(session).transfer, _node_id(args[2]))


@_command(
    "hypercache.node|weight",
    4,
    _ADMIN,
    "Sets a member's weight in the ring.",
    complexity="One Raft commit; data moves in the background",
)
def weight(session: Session, args: list[bytes]) -> None:
    """Set a member's number of virtual nodes. Replies once the change is committed, before the data has moved."""
    vnodes = parse_int(args[3])
    if not 0 <= vnodes <= VNODES_MAX_COUNT:
        raise CommandError(f"ERR a weight is a number of virtual nodes from 0 to {VNODES_MAX_COUNT}")
    session.later = partial(_members(session).weigh, _node_id(args[2]), vnodes)


@_command(
    "hypercache.node|drain", 3, _ADMIN, "Moves a member's data away.", complexity="One Raft commit; data moves in the background"
)
def drain(session: Session, args: list[bytes]) -> None:
    """Set a member's weight to 0. Replies once the change is committed, before the data has moved."""
    session.later = partial(_members(session).weigh, _node_id(args[2]), 0)


@_command("hypercache.node|raise-feature-level", 2, _ADMIN, "Raises the cluster's feature level.", complexity="One Raft commit")
def raise_feature_level(session: Session, args: list[bytes]) -> None:
    """Raise the feature level to the lowest that a member supports, despite `cluster.max_feature_level`. Replies with the level."""
    session.later = _members(session).raise_feature_level


@_command(
    "hypercache.node|recover",
    3,
    _ADMIN,
    "Makes this node the start of a new majority.",
    complexity="O(N) for N keys in raft stores",
)
def recover(session: Session, args: list[bytes]) -> None:
    """Remove all other cache nodes without a majority: ``RECOVER DRY-RUN|ACCEPT-LOSS``. Replies with a report as JSON."""
    mode = args[2].upper()
    if mode not in (b"DRY-RUN", b"ACCEPT-LOSS"):
        raise CommandError("ERR acknowledged writes may be lost; check with DRY-RUN, and confirm with ACCEPT-LOSS")
    session.later = partial(_members(session).recover, is_dry_run=mode == b"DRY-RUN")


node = container(
    "hypercache.node",
    "A container for commands about the members.",
    (list_, remove, leave, transfer, weight, drain, raise_feature_level, recover, continuity),
    flags=_ADMIN,
    group=_GROUP,
    since="7.0.0",
    cluster_wide=True,
    usage=(
        "LIST",
        "    Return the members: id, name, state, role, addresses, weight, slots, and whether they are in sync.",
        "CONTINUITY",
        "    Return each node's restarts, failovers, flushes and evictions, as JSON.",
        "REMOVE <id>",
        "    Permanently remove a member, dead or alive.",
        "LEAVE",
        "    Permanently remove this node from the cluster, and stop it.",
        "TRANSFER <id>",
        "    Transfer the leadership to another voter. Send this to the leader.",
        "WEIGHT <id> <vnodes>",
        "    Set the weight that determines a member's share of the data.",
        "DRAIN <id>",
        "    Move a member's data to others; it stays a member. WEIGHT gives it data again.",
        "RAISE-FEATURE-LEVEL",
        "    Finish an upgrade that cluster.max_feature_level holds back. Older releases cannot be used afterwards.",
        "RECOVER DRY-RUN|ACCEPT-LOSS",
        "    Make this node the start of a new majority, after most voters are lost for good. Return what may be lost, as JSON.",
    ),
)
