"""Table of callback attributes that have become subscriptions."""

from typing import Final

CALLBACKS: Final[dict[str, dict[str, list[str]]]] = {
    "client.connection": {"Connection": ["on_push", "lost"]},
    "cluster.clients.barrier": {"ClusterBarrier": ["before_round"]},
    "cluster.control.features": {"FeatureGate": ["changed"]},
    "cluster.control.observer": {"ClusterObserver": ["applied"]},
    "cluster.nodes.membership": {"Membership": ["adopted", "found_member", "greeted"]},
    "cluster_state.machine": {"ControlMachine": ["changed"]},
    "net.reactor.epoll": {"EpollReactor": ["on_failure"]},
    "proxy.filtering.filters": {"Filters": ["on_change"]},
    "raft_driver.driver": {"Consensus": ["changed"]},
    "raft_stores.machine": {"ClusterMachine": ["on_control"]},
    "raft_stores.stores": {"RaftStores": ["batch_applied"]},
    "replication.full_mesh": {"FullMesh": ["changed"]},
    "replication.quorum.manager": {"QuorumStores": ["renew_lease", "opened"]},
    "replication.ring_view": {"RingView": ["changed", "committed_changed"]},
    "replication.stream.replicator": {"RingReplicator": ["met", "on_sync_needed", "on_link_lost"]},
    "replication.sync.catch_up": {"CatchUp": ["on_in_sync", "on_complete"]},
    "replication.sync.failover": {"Failover": ["on_behind"]},
    "replication.sync.groups": {"StoreRing": ["changed"], "SyncGroups": ["changed", "caught_up"]},
    "replication.sync.handover": {"Handover": ["changed"]},
    "resp.execution.long_running": {"ScriptScheduler": ["on_idle"]},
    "resp.lua.runner": {"Scripting": ["on_loaded"]},
    "resp.pubsub.channels": {"Channels": ["key_ready"]},
    "resp.pubsub.tracking": {"Trackers": ["watchers"]},
    "roles.role": {"Role": ["on_failure", "on_removed"]},
    "testing.cluster.raft_log": {"GroupMember": ["changed"]},
}
"""By current module and class: the `hypercache.listeners.Listeners` to which programs assign a function or a list of functions."""
