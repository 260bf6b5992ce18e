"""Proposes the reconciler's commands, and logs their outcomes."""

from typing import TYPE_CHECKING

from twisted.logger import Logger

from hypercache.cluster_state.commands import (
    AddMember,
    BeginPlan,
    Code,
    Command,
    EndPlan,
    FoundCluster,
    MemberLevel,
    RaiseFeatureLevel,
    RemoveMember,
    ReportCopies,
    ReportDatabases,
    ReportKeys,
    ReportPlugins,
    ReportStored,
    ReportTimeouts,
    SetDefaultSharding,
    SetMemberState,
    SetWeight,
    UpdateMember,
    decode_outcome,
    proposal,
)
from hypercache.cluster_state.state import format_node
from hypercache.errors import HyperCacheError

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.python.failure import Failure

    from hypercache.cluster.control.data_plane import DataPlane
    from hypercache.cluster.control.reconciler import Group
    from hypercache.cluster_state.commands import Outcome
    from hypercache.cluster_state.state import ControlState

_log = Logger()


class Proposer:
    """Runs one proposal at a time.

    Args:
        on_end: called when a proposal has ended, also if it has failed.
        on_outcome: called next with the command and its outcome, if the command was committed.

    Attributes:
        pending: the command that is in progress. No other one may be proposed meanwhile.
        has_proposed_sync: whether this process has proposed a command that marks it as in sync.
    """

    def __init__(
        self,
        group: Group,
        state: Callable[[], ControlState],
        data: DataPlane,
        *,
        on_end: Callable[[], None],
        on_outcome: Callable[[Command, Outcome], None],
    ) -> None:
        self.pending: Command | None = None
        self.has_proposed_sync = False
        self._group = group
        self._state = state
        self._data = data
        self._on_end = on_end
        self._on_outcome = on_outcome
        self._last_warning = ""

    def propose(self, command: Command) -> None:
        """Propose a command, unless the log is blocked."""
        if self._data.is_log_blocked():
            # It could not be committed now, and would be outdated by the time the disks work again.
            return
        self.pending = command
        self.has_proposed_sync |= isinstance(command, FoundCluster) or (isinstance(command, MemberLevel) and command.level)
        result = self._group.propose(proposal(command))
        result.addBoth(self._end)
        result.addCallback(self._on_result, command)
        result.addErrback(self._failed, command)

    def warn_once(self, warning: str) -> None:
        """Log a warning unless it repeats the previous one."""
        if warning != self._last_warning:
            self._last_warning = warning
            _log.warn("{warning}", warning=warning)

    def _end(self, result: bytes | Failure) -> bytes | Failure:
        self.pending = None
        self._on_end()
        return result

    def _on_result(self, result: bytes, command: Command) -> None:
        outcome = decode_outcome(result)
        if outcome.ok:
            self._last_warning = ""
            log = _log.debug if _is_routine(command) else _log.info
            log("cluster change: {what}", what=_describe(command, self._state()))
        elif not was_overtaken(command, outcome):
            self.warn_once(f"cluster change failed ({_describe(command, self._state())}): {outcome.text}")
        self._on_outcome(command, outcome)

    def _failed(self, failure: Failure, command: Command) -> None:
        """Log a failed proposal. The next check sees whether it was committed."""
        failure.trap(HyperCacheError)
        self.warn_once(f"cluster change failed ({_describe(command, self._state())}): {failure.getErrorMessage()}")


def was_overtaken(command: Command, outcome: Outcome) -> bool:
    """Return True if a node's report for one ring version has failed because another member was faster."""
    return isinstance(command, MemberLevel | ReportCopies | ReportStored) and bool(command.version) and outcome.code is Code.STALE


def _is_routine(command: Command) -> bool:
    return isinstance(command, ReportPlugins | ReportKeys | ReportStored | ReportTimeouts)


def _describe(command: Command, state: ControlState) -> str:
    """Describe a command's effect for the log."""
    if isinstance(command, FoundCluster):
        return f"node {format_node(command.founder.node_id, command.founder.name)} founded cluster {command.cluster_id}"
    if isinstance(command, AddMember):
        node = format_node(command.node_id, command.name)
        return f"node {node} is at {command.address or 'no address'}, boot {command.boot}"
    if isinstance(command, SetMemberState):
        return f"node {state.format_nodes(command.node_id)} is {command.state} ({command.reason})"
    if isinstance(command, ReportTimeouts):
        return f"node {state.format_nodes(command.node_id)} has reported its timeouts"
    if isinstance(command, RemoveMember):
        return f"node {state.format_nodes(command.node_id)} was removed"
    if isinstance(command, MemberLevel):
        return f"node {state.format_nodes(command.node_id)} {'is in sync' if command.level else 'steps down'} (boot {command.boot})"
    if isinstance(command, ReportPlugins):
        return f"the store plug-ins of node {state.format_nodes(command.node_id)} are: {', '.join(command.plugins) or 'none'}"
    if isinstance(command, UpdateMember):
        where = command.cluster_client_address or "its plain client port"
        zone = f"; its zone is {command.zone}" if command.zone else ""
        return f"Redis Cluster clients reach node {state.format_nodes(command.node_id)} at {where}{zone}"
    if isinstance(command, SetWeight):
        return f"node {state.format_nodes(command.node_id)} has {command.vnodes} virtual nodes"
    if isinstance(command, SetDefaultSharding):
        return f"the default sharding of stores is {command.mode}, as node {state.format_nodes(command.node_id)} is configured"
    if isinstance(command, ReportDatabases):
        return f"the cluster has {command.count} databases"
    if isinstance(command, RaiseFeatureLevel):
        return f"the feature level is {command.level}"
    if isinstance(command, BeginPlan):
        return f"rebalancing started: {command.reason}"
    if isinstance(command, EndPlan):
        return f"rebalancing {'finished' if command.done else 'abandoned'} (plan {command.index})"
    if isinstance(command, ReportKeys):
        return f"these stores have keys: {', '.join(command.stores)}"
    if isinstance(command, ReportStored):
        return f"the storage tier has the slots of node {state.format_nodes(command.node_id)}"
    if isinstance(command, ReportCopies):
        stores = ", ".join(sorted({name for each in command.copies for name in each.stores}))
        if command.is_emptied:
            return f"slots of {stores} start empty, because any key may be evicted and their holders are down"
        return f"node {state.format_nodes(command.node_id)} has reported its copies of {stores}"
    return str(command)
