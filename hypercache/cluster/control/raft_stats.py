"""Raft status and metrics of this node, for `hypercache status` and the metrics endpoint."""

from typing import TYPE_CHECKING, Final

from hypercache.cluster_state.report import GroupStatus

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from hypercache.cluster.control.reconciler import Reconciler
    from hypercache.cluster_state.state import ControlState
    from hypercache.raft_driver.driver import Consensus

_METRICS: Final = (
    "term",
    "leads",
    "leader",
    "committed",
    "applied",
    "proposals",
    "log_bytes",
    "leaderships",
    "writes",
    "disk_full",
)


def group_status(
    node_id: int,
    name: str,
    state: ControlState,
    consensus: Consensus | None,
    reconciler: Reconciler | None,
    slots: Mapping[int, int],
    unreachable: Collection[int],
) -> GroupStatus:
    """Return a node's current Raft status."""
    if consensus is None or reconciler is None:
        return GroupStatus(node_id, name)
    raft = consensus.raft
    configuration = raft.configuration
    return GroupStatus(
        node_id=node_id,
        name=name,
        role=raft.state.value,
        leader=raft.leader,
        term=raft.term,
        commit=raft.commit,
        applied=consensus.applying.applied,
        voters=configuration.voters,
        outgoing=configuration.outgoing,
        learners=configuration.learners,
        match={node: progress.match for node, progress in raft.progress.items()},
        suspects=reconciler.suspicions(),
        phi={node: reconciler.phi(node) for node in state.members if node != node_id},
        disk_full=consensus.disk_full,
        progress=reconciler.plans.progress(),
        slots=slots,
        unreachable=unreachable,
    )


def raft_metrics(consensus: Consensus | None) -> dict[str, int]:
    """Return a node's Raft metrics; all zero if it is in no Raft group."""
    if consensus is None:
        return dict.fromkeys(_METRICS, 0)
    raft, log = consensus.raft, consensus.raft.log
    values = (
        raft.term,
        int(consensus.leads),
        raft.leader,
        raft.commit,
        consensus.applying.applied,
        consensus.proposals,
        log.bytes_between(log.first_index - 1, log.last_index),
        consensus.leaderships,
        consensus.writes,
        int(consensus.disk_full),
    )
    return dict(zip(_METRICS, values, strict=True))
