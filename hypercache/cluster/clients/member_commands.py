"""Client commands that manage the members and their feature level (`hypercache.resp.contracts.ClusterMembers`)."""

from typing import TYPE_CHECKING

import msgspec
from twisted.internet.defer import ensureDeferred
from twisted.logger import Logger

from hypercache.cluster_state.commands import Command, RecordImport, SetWeight, decode_outcome, proposal
from hypercache.cluster_state.feature_level import next_raise, obstacles
from hypercache.cluster_state.state import ControlState, Import, Member, NodeKind
from hypercache.errors import HyperCacheError
from hypercache.raft_stores.gateway import NO_LEADER, UNKNOWN, Log, refusal_line
from hypercache.resp.definitions import MemberFacts
from hypercache.resp.replies import OK, bulk, error, integer
from hypercache.wire import Status

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.cluster.control.control_plane import ControlPlane
    from hypercache.wire.messages import NodeLeaveResponse

_log = Logger()


class MemberCommands:
    """Runs the membership commands of clients against the control plane."""

    def __init__(self, plane: ControlPlane, clock: IReactorTime, log: Log | None = None) -> None:
        self._plane = plane
        self._log = log or plane
        self._clock = clock

    def all(self) -> list[MemberFacts]:
        """Return the members, sorted by id."""
        plane = self._plane
        own_id, slots = plane.identity.node_id, plane.data.slot_counts()
        return [
            member_facts(plane.state, member, slots.get(node_id, 0), own_id=own_id, leader=plane.leader)
            for node_id, member in sorted(plane.state.members.items())
        ]

    def remove(self, node_id: int, done: Callable[[bytes], None]) -> None:
        """Remove a member permanently (0 for this node). ``done`` is called later with the reply."""
        leaving = node_id or self._plane.identity.node_id
        self._clock.callLater(0, self._remove, leaving, done)

    def _remove(self, node_id: int, done: Callable[[bytes], None]) -> None:
        def on_response(response: NodeLeaveResponse) -> None:
            if response.status == Status.SUCCESS:
                done(OK)
            elif response.status == Status.RETRY_LATER:
                done(error(NO_LEADER))
            else:
                done(error(f"ERR node {node_id} is not a member, or is the last voter; see the node's log"))

        self._warn_of_fewer_replicas(node_id)
        self._plane.admission.leave(node_id).addCallback(on_response)

    def transfer(self, node_id: int, done: Callable[[bytes], None]) -> None:
        """Transfer leadership to another voter. ``done`` is called later with the reply."""
        self._clock.callLater(0, self._transfer, node_id, done)

    def _transfer(self, node_id: int, done: Callable[[bytes], None]) -> None:
        try:
            self._plane.transfer(node_id)
        except HyperCacheError as exc:
            done(error(f"ERR {exc}"))
        else:
            done(OK)

    def weigh(self, node_id: int, vnodes: int, done: Callable[[bytes], None]) -> None:
        """Set a member's weight in virtual nodes; 0 drains it. ``done`` is called later with the reply."""
        self._clock.callLater(0, self._weigh, SetWeight(node_id, vnodes), done)

    def _weigh(self, command: SetWeight, done: Callable[[bytes], None]) -> None:
        if not command.vnodes:
            self._warn_of_fewer_replicas(command.node_id)
        self._propose(command, OK, done)

    def raise_feature_level(self, done: Callable[[bytes], None]) -> None:
        """Raise the feature level to the lowest that a member supports, despite holds. ``done`` is called later with the reply."""
        self._clock.callLater(0, self._raise_feature_level, done)

    def _raise_feature_level(self, done: Callable[[bytes], None]) -> None:
        state, announced = self._plane.state, self._plane.announcements()
        if command := next_raise(state, announced, forced=True):
            self._propose(command, integer(command.level), done)
        elif reasons := obstacles(state, announced, forced=True):
            listed = "; ".join(f"member {state.format_nodes(node_id)} {reason}" for node_id, reason in reasons.items())
            done(error(f"ERR the feature level cannot be raised: {listed}"))
        else:
            done(integer(state.feature_level) if state.feature_level else error(NO_LEADER))

    def recover(self, done: Callable[[bytes], None], *, is_dry_run: bool) -> None:
        """Make this node the start of a new majority. ``done`` is called later with the reply: the report, as JSON."""

        async def run() -> None:
            try:
                reply = bulk(msgspec.json.encode(await self._plane.recover(is_dry_run=is_dry_run)))
            except HyperCacheError as exc:
                reply = error(f"ERR {exc}")
            done(reply)

        self._clock.callLater(0, lambda: ensureDeferred(run()))

    def record_import(self, data: bytes | None, done: Callable[[bytes], None]) -> None:
        """Commit the record of an import, given as JSON; None forgets all. ``done`` is called later with the reply."""
        try:
            record = None if data is None else msgspec.json.decode(data, type=Import)
        except msgspec.MsgspecError, UnicodeDecodeError:
            self._clock.callLater(0, done, error("ERR this is not the record of an import"))
        else:
            self._clock.callLater(0, self._propose, RecordImport(record), OK, done)

    def _propose(self, command: Command, success: bytes, done: Callable[[bytes], None]) -> None:
        def on_response(response: bytes) -> None:
            outcome = decode_outcome(response)
            done(success if outcome.ok else error(f"ERR {outcome.text}"))

        def failed(failure: Failure) -> None:
            done(error(refusal_line(failure, UNKNOWN)))

        self._log.propose(proposal(command)).addCallbacks(on_response, failed)

    def _warn_of_fewer_replicas(self, node_id: int) -> None:
        state = self._plane.state
        remaining = len(state.ring) - 1
        if state.in_ring(node_id) and 0 < remaining < state.longest_list():
            _log.warn(
                "without node {node}, the number of copies of each key falls to {count}",
                node=state.format_nodes(node_id),
                count=remaining,
            )


def member_facts(state: ControlState, member: Member, slots: int, *, own_id: int, leader: int = 0) -> MemberFacts:
    """Describe a member for clients. ``leader`` is the leader known to ``own_id``, or 0 for none."""
    if not member.extended:
        role = "base peer"
    elif member.node_type != NodeKind.CACHE:
        role = "follower"
    elif member.node_id == leader:
        role = "leader"
    else:
        role = "voter" if member.node_id in state.voters else "learner"
    return MemberFacts(
        member.node_id,
        member.name,
        member.state,
        role,
        member.address,
        member.client_address,
        is_self=member.node_id == own_id,
        vnodes=member.vnodes if member.may_vote else 0,
        slots=slots,
        is_in_sync=member.is_in_sync and member.is_alive,
    )
