"""Describes the steady state of a primary to the compiled core, which then serves the store (docs/internals/quorum.md).

Python takes over before any epoch, link or ring change. It also handles streams, large values, scripts, transactions, commands
with several keys, a lagging replica and ``fsync = "always"``.
"""

from functools import cache
from typing import TYPE_CHECKING

from hypercache.core import _compiled

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.core._compiled import PeerConnection, QuorumSender, ReplicaSet
    from hypercache.replication.quorum.model.takeover import Epoch
    from hypercache.replication.quorum.primary import QuorumPrimary


def replica_sets(primary: QuorumPrimary, connection_to: Callable[[int], PeerConnection | None]) -> dict[Epoch, ReplicaSet]:
    """Return the replicas of each epoch that is served, has no planned replicas, and whose replicas are connected and in sync.

    Epochs with the same replicas share one set, and sets share the sender to a node.
    """

    @cache
    def sender_to(node_id: int) -> QuorumSender | None:
        conn = connection_to(node_id)
        return None if conn is None else _compiled.QuorumSender(primary.feed_to(node_id), conn)

    @cache
    def set_of(nodes: frozenset[int]) -> ReplicaSet | None:
        others = [sender for node_id in sorted(nodes - {primary.own_id}) if (sender := sender_to(node_id)) is not None]
        return _compiled.ReplicaSet(others, len(nodes) // 2) if 0 < len(others) == len(nodes) - 1 else None

    found = {}
    for epoch, _ in primary.epoch_groups.items():  # noqa: PERF102 - not a dict
        quorum, nodes = epoch.quorum, frozenset(epoch.quorum.active)
        is_steady = epoch.serves and not (epoch.acting.planned or quorum.planned) and nodes <= quorum.in_sync
        if is_steady and (replicas := set_of(nodes)) is not None:
            found[epoch] = replicas
    return found
