"""Declarations of all metrics in `/metrics`: name, type, key in `/stats` and help text.

The tables in docs/reference/metrics.md are generated from them by tools/marked_tables.py.
"""

from enum import Enum
from typing import Final

import msgspec

from hypercache.net.metrics import LINK_COUNTERS


class Kind(Enum):
    """A Prometheus metric type."""

    COUNTER = "counter"
    GAUGE = "gauge"
    HISTOGRAM = "histogram"


class MetricSpec(msgspec.Struct, frozen=True):
    """A metric."""

    key: str  # its key in its section of `/stats`
    name: str  # the Prometheus name, without ``_total``
    kind: Kind
    help: str

    @property
    def exposed_name(self) -> str:
        """The name as it appears in `/metrics`."""
        return f"{self.name}_total" if self.kind is Kind.COUNTER else self.name


class Section(msgspec.Struct, frozen=True):
    """The metrics of a section of `/stats`."""

    metrics: tuple[MetricSpec, ...]
    label: str = ""  # the label that distinguishes instances, such as ``store``; empty if there is only one
    name_label: str = ""  # a second label, with the value that each instance has under this key
    label_key: str = ""  # the key under which each instance has the value of `label`; if empty, that is the instance's name

    @property
    def labels(self) -> tuple[str, ...]:
        """The names of its labels."""
        return tuple(label for label in (self.label, self.name_label) if label)


_COUNTER: Final = Kind.COUNTER
_GAUGE: Final = Kind.GAUGE
_HISTOGRAM: Final = Kind.HISTOGRAM

INFO: Final = MetricSpec("", "hypercache_node", _GAUGE, "Always 1. The labels name, id and version identify the node.")
BOOT: Final = MetricSpec("boot", "hypercache_node_boot", _GAUGE, "Number of starts with this data directory.")
RESTING: Final = MetricSpec("resting", "hypercache_node_resting", _GAUGE, "1 while the node is idle.")
COMPILED: Final = MetricSpec(
    "compiled", "hypercache_path_compiled", _GAUGE, "1 if a data path runs in the compiled core. If not, the label reason says why."
)
STATES: Final = MetricSpec("states", "hypercache_links", _GAUGE, "Links to peers, by state.")
UNFINISHED: Final = MetricSpec(
    "unfinished_bytes",
    "hypercache_links_unfinished_bytes",
    _GAUGE,
    "Memory used by partially received frames on all links; limited by cluster.receive_budget.",
)
LINKS: Final = Section(tuple(MetricSpec(name, f"hypercache_{name}", _COUNTER, what) for name, what in LINK_COUNTERS.items()))

SENT: Final = MetricSpec("sent", "hypercache_messages_sent", _COUNTER, "Messages sent to peers.")
RECEIVED: Final = MetricSpec("received", "hypercache_messages_received", _COUNTER, "Messages received, including rejected ones.")
ERRORS: Final = MetricSpec(
    "errors",
    "hypercache_message_errors",
    _COUNTER,
    "Received messages that were unknown, malformed or rejected, or whose handler failed. For GenericError, all received.",
)
ROUND_TRIPS: Final = MetricSpec(
    "latency_ms",
    "hypercache_request_round_trip_seconds",
    _HISTOGRAM,
    "Time from sending a request to reading its response.",
)
HANDLING: Final = MetricSpec(
    "handling_ms",
    "hypercache_message_handling_seconds",
    _HISTOGRAM,
    "Time from the start of a message's handler until its response is ready.",
)
MESSAGES: Final = Section((SENT, RECEIVED, ERRORS, ROUND_TRIPS, HANDLING), "type")

COMMANDS: Final = Section(
    (
        MetricSpec("calls", "hypercache_commands", _COUNTER, "Client commands; client|list is a subcommand."),
        MetricSpec("failures", "hypercache_command_failures", _COUNTER, "Commands answered with an error."),
        MetricSpec(
            "rejections",
            "hypercache_command_rejections",
            _COUNTER,
            "Commands rejected before execution: wrong arguments, not authenticated, or out of memory.",
        ),
        MetricSpec(
            "seconds",
            "hypercache_command_seconds",
            _HISTOGRAM,
            "Time from a command's arrival until its reply is ready, including forwarding and excluding blocking. "
            "Pipelined commands are each recorded with their average.",
        ),
    ),
    "command",
)
CLIENTS: Final = Section(
    (
        MetricSpec("connected", "hypercache_clients", _GAUGE, "Connected clients."),
        MetricSpec("reserved", "hypercache_clients_reserved", _GAUGE, "Those of them that use a connection for administrators."),
        MetricSpec("max_clients", "hypercache_clients_max", _GAUGE, "resp.max_clients, which applies to each worker of a proxy."),
        MetricSpec("used_ratio", "hypercache_clients_used_ratio", _GAUGE, "The used share of that limit, in the fullest worker."),
        MetricSpec("accepted", "hypercache_clients_accepted", _COUNTER, "Client connections accepted."),
        MetricSpec(
            "rejected",
            "hypercache_clients_rejected",
            _COUNTER,
            "Clients rejected because of resp.max_clients or the open file limit.",
        ),
        MetricSpec("evicted", "hypercache_clients_evicted", _COUNTER, "Clients closed for maxmemory-clients or memory.limit."),
        MetricSpec("cut", "hypercache_clients_cut", _COUNTER, "Clients disconnected because they did not read their replies."),
        MetricSpec("throttled", "hypercache_clients_throttled", _GAUGE, "Clients and forwarded batches that wait for an index."),
        MetricSpec("throttled_writes", "hypercache_throttled_writes", _COUNTER, "Waits of writes for an index that lags."),
        MetricSpec("received_bytes", "hypercache_clients_received_bytes", _COUNTER, "Bytes received from clients."),
        MetricSpec("sent_bytes", "hypercache_clients_sent_bytes", _COUNTER, "Bytes of replies to clients."),
        MetricSpec("audit_dropped", "hypercache_audit_dropped_events", _COUNTER, "Events that were not written to audit.file."),
    )
)
SCRIPTS: Final = Section(
    (
        MetricSpec(
            "busy_seconds",
            "hypercache_script_busy_seconds",
            _GAUGE,
            "Run time of the script or function that has exceeded busy-reply-threshold; 0 if there is none.",
        ),
    )
)
STORES: Final = Section(
    (
        MetricSpec("keys", "hypercache_store_keys", _GAUGE, "Keys in the store."),
        MetricSpec(
            "primary_keys",
            "hypercache_store_primary_keys",
            _GAUGE,
            "Keys whose primary this node is. The sum over all nodes counts each key once.",
        ),
        MetricSpec("bytes", "hypercache_store_memory_bytes", _GAUGE, "Approximate memory used by the store."),
        MetricSpec("hits", "hypercache_store_hits", _COUNTER, "Look-ups that found their key."),
        MetricSpec("misses", "hypercache_store_misses", _COUNTER, "Look-ups that did not find their key."),
        MetricSpec(
            "expired",
            "hypercache_store_expired_keys",
            _COUNTER,
            "Keys that expired while this node was their primary. Every node counts those of a raft store.",
        ),
        MetricSpec("evicted", "hypercache_store_evicted_keys", _COUNTER, "Keys evicted to free memory."),
        MetricSpec("conflicts", "hypercache_store_conflicts", _COUNTER, "Concurrent writes to one key that this node detected."),
        MetricSpec(
            "resolver_failures",
            "hypercache_store_resolver_failures",
            _COUNTER,
            "Conflicts that the store's resolver did not decide.",
        ),
        MetricSpec(
            "tombstones",
            "hypercache_store_tombstones",
            _GAUGE,
            "Tombstones: records of deleted keys, kept for a minute, or while the storage tier or a resolver needs them.",
        ),
        MetricSpec(
            "tombstones_lost",
            "hypercache_store_tombstones_lost",
            _COUNTER,
            "Tombstones dropped early, at replication.tombstones_max or for lack of memory. "
            "A versioned write may bring such a key back.",
        ),
    ),
    "store",
)
FILL_LEASES: Final = Section(
    tuple(
        MetricSpec(f"fill_leases_{name}", f"hypercache_fill_leases_{name}", kind, description)
        for name, kind, description in (
            ("active", _GAUGE, "Fill leases that clients hold on this node."),
            ("granted", _COUNTER, "Tokens that HYPERCACHE.FETCH has returned."),
            ("filled", _COUNTER, "Values stored by SET with IFLEASE."),
            ("rejected", _COUNTER, "Values not stored, because their lease had ended or was older than a tag invalidation."),
            ("released", _COUNTER, "Fill leases ended by HYPERCACHE.RELEASE."),
            ("timed_out", _COUNTER, "Fill leases whose holder neither stored a value nor released them in time."),
            ("refused", _COUNTER, "Fill leases not granted because the node was at its limit."),
            ("stale_hits", _COUNTER, "Stale values that HYPERCACHE.FETCH has returned."),
        )
    )
)
PLUGINS: Final = Section(
    (
        MetricSpec(
            "slow_calls", "hypercache_plugin_slow_calls", _COUNTER, "Plug-in calls that blocked the node for 50 ms or more."
        ),
        MetricSpec("slowest_seconds", "hypercache_plugin_slowest_seconds", _GAUGE, "Duration of the slowest plug-in call."),
    ),
    "plugin",
)
LOOP: Final = Section(
    (
        MetricSpec(
            "seconds", "hypercache_loop_cycle_seconds", Kind.HISTOGRAM, "Duration of the work between two polls of the sockets."
        ),
    )
)
TASKS: Final = Section(
    (
        MetricSpec("slices", "hypercache_task_slices", _COUNTER, "Time slices of background work and of incremental commands."),
        MetricSpec("seconds", "hypercache_task_seconds", _COUNTER, "Duration of those slices."),
    ),
    "task",
)
PAUSES: Final = Section(
    (
        MetricSpec("count", "hypercache_pauses", _COUNTER, "Cycles of the event loop of 10 ms or more, by their LATENCY event."),
        MetricSpec("seconds", "hypercache_pause_seconds", _COUNTER, "Duration of those pauses."),
        MetricSpec(
            "cpu_seconds", "hypercache_pause_cpu_seconds", _COUNTER, "Their CPU time. It is lower if the machine is starved."
        ),
        MetricSpec("slowest_seconds", "hypercache_pause_slowest_seconds", _GAUGE, "Duration of the longest pause."),
    ),
    "event",
)
REPLICATION: Final = Section(
    (
        MetricSpec("hypercache_members", "hypercache_members", _GAUGE, "Members of the cluster, this node included."),
        MetricSpec("hypercache_linked_members", "hypercache_members_linked", _GAUGE, "Other members with a link."),
        MetricSpec(
            "hypercache_level_members",
            "hypercache_members_level",
            _GAUGE,
            "Other members that have acknowledged all changes of this node. It varies under writes.",
        ),
        MetricSpec("hypercache_outbox_keys", "hypercache_replication_outbox_keys", _GAUGE, "Changed keys that are not sent yet."),
        MetricSpec(
            "hypercache_hint_keys",
            "hypercache_replication_hint_keys",
            _GAUGE,
            "Hinted handoff: changed keys that offline members receive when they return.",
        ),
        MetricSpec(
            "hypercache_levelling_members",
            "hypercache_replication_levelling_members",
            _GAUGE,
            "Members with which this node compares its copies to catch up.",
        ),
        MetricSpec(
            "hypercache_levelled_records",
            "hypercache_replication_levelled_records",
            _COUNTER,
            "Records that anti-entropy sent and received.",
        ),
        MetricSpec(
            "hypercache_levelled_bytes",
            "hypercache_replication_levelled_bytes",
            _COUNTER,
            "Bytes that anti-entropy sent and received.",
        ),
        MetricSpec(
            "hypercache_slots_behind",
            "hypercache_replication_slots_behind",
            _GAUGE,
            "Slots of this node that are not up to date yet.",
        ),
        MetricSpec(
            "hypercache_slots_mended",
            "hypercache_replication_slots_mended",
            _COUNTER,
            "Slots that the background comparison found to differ and repaired.",
        ),
        MetricSpec(
            "hypercache_failover_keys",
            "hypercache_replication_failover_keys",
            _COUNTER,
            "Keys that this node overwrote on replicas when it took over from a failed primary.",
        ),
        MetricSpec("hypercache_slots_dropped", "hypercache_replication_slots_dropped", _COUNTER, "Slots released to other nodes."),
        MetricSpec(
            "hypercache_slots_taken_over",
            "hypercache_replication_slots_taken_over",
            _COUNTER,
            "Slots taken over from other primaries.",
        ),
        MetricSpec(
            "hypercache_slots_taken_unheard",
            "hypercache_replication_slots_taken_unheard",
            _COUNTER,
            "Slots served although their live previous primary did not confirm the handover in time.",
        ),
        MetricSpec(
            "hypercache_relief_evictions",
            "hypercache_replication_relief_evictions",
            _COUNTER,
            "Keys evicted because another member had no memory for replicas.",
        ),
        # These gauges are sums over the current feeds, so they decrease when a feed ends.
        MetricSpec(
            "hypercache_full_copies",
            "hypercache_replication_full_copies",
            _GAUGE,
            "Full copies started to base peers, on the current links.",
        ),
        MetricSpec(
            "hypercache_oversized_records",
            "hypercache_replication_oversized_records",
            _GAUGE,
            "Records too large for the peer, on the current links.",
        ),
        MetricSpec(
            "hypercache_refused_messages",
            "hypercache_replication_refused_messages",
            _GAUGE,
            "Messages that the peer answered with an error, on the current links.",
        ),
    )
)
RAFT: Final = Section(
    (
        MetricSpec("term", "hypercache_raft_term", _GAUGE, "The current term; 0 if the node is not in a Raft group."),
        MetricSpec("leads", "hypercache_raft_leads", _GAUGE, "1 while this node is the leader."),
        MetricSpec("has_leader", "hypercache_raft_has_leader", _GAUGE, "1 while this node knows a leader."),
        MetricSpec("committed", "hypercache_raft_committed_index", _GAUGE, "The last entry known to be committed."),
        MetricSpec("applied", "hypercache_raft_applied_index", _GAUGE, "The last entry applied here."),
        MetricSpec("proposals", "hypercache_raft_proposals", _GAUGE, "Pending proposals of this node."),
        MetricSpec("log_bytes", "hypercache_raft_log_bytes", _GAUGE, "Bytes of entries held in memory."),
        MetricSpec("leaderships", "hypercache_raft_leaderships", _COUNTER, "Number of times this node became leader."),
        MetricSpec("writes", "hypercache_raft_log_writes", _COUNTER, "Batches written to the log and made durable."),
        MetricSpec("disk_full", "hypercache_raft_disk_full", _GAUGE, "1 while the log cannot be written because the disk is full."),
    )
)
STORAGE: Final = Section(
    (
        MetricSpec("written", "hypercache_storage_records_written", _COUNTER, "Records written to the backend."),
        MetricSpec(
            "put_off", "hypercache_storage_records_put_off", _COUNTER, "Records deferred because the backend could not write them."
        ),
        MetricSpec(
            "refused", "hypercache_storage_records_refused", _COUNTER, "Records that the backend rejected while it accepted others."
        ),
        MetricSpec("fetched", "hypercache_storage_keys_fetched", _COUNTER, "Keys that nodes requested."),
        MetricSpec("found", "hypercache_storage_keys_found", _COUNTER, "Requested keys that were found."),
    )
)
CLUSTER: Final = Section(
    (
        MetricSpec("ready", "hypercache_ready", _GAUGE, "1 while /health/ready returns 200."),
        MetricSpec("has_majority", "hypercache_has_majority", _GAUGE, "1 while this member reaches a majority of the voters."),
        MetricSpec("members_down", "hypercache_members_down", _GAUGE, "Members that are down, or unreachable from this one."),
        MetricSpec("rebalancing", "hypercache_rebalancing", _GAUGE, "1 while a rebalancing plan is in progress."),
        MetricSpec("import_mode", "hypercache_import_mode", _GAUGE, "1 while import mode is on, and expired keys are not removed."),
    )
)
SLOTS: Final = Section(
    (
        MetricSpec(
            "primary", "hypercache_slots_primary", _GAUGE, "Slots whose primary this node is, in some store that is in use."
        ),
        MetricSpec(
            "unserved",
            "hypercache_slots_unserved",
            _GAUGE,
            "Slots without a primary in some store that is in use, as this node sees it.",
        ),
    )
)
LOSSES: Final = Section(
    tuple(
        MetricSpec(key, f"hypercache_store_{name}", _GAUGE, description)
        for key, name, description in (
            ("lost_slots", "lost_slots", "Slots that have lost all their copies in the last 24 hours."),
            ("outdated_slots", "outdated_slots", "Other slots that were served from an empty or older copy in that time."),
            (
                "lost_at",
                "last_loss_timestamp_seconds",
                "Unix time of the latest of those events, except ordinary restarts; 0 for none.",
            ),
            ("awaiting_slots", "awaiting_slots", "Slots that may lack writes which only a node that is down has."),
        )
    ),
    "store",
)
LAG: Final = Section(
    (
        MetricSpec(
            "seconds",
            "hypercache_replication_lag_seconds",
            _GAUGE,
            "How long a replica has lacked changes that this node made as a primary, sampled every 100 ms.",
        ),
    ),
    "member_id",
    "member",
)
MEMORY: Final = Section(
    (
        MetricSpec("used", "hypercache_memory_used_bytes", _GAUGE, "Memory of all stores, which maxmemory limits."),
        MetricSpec("key_limit", "hypercache_memory_max_bytes", _GAUGE, "maxmemory, or what memory.limit leaves; 0 for no limit."),
        MetricSpec("limit", "hypercache_memory_limit_bytes", _GAUGE, "The budget of the process, memory.limit; 0 for none."),
        MetricSpec("clients", "hypercache_memory_clients_bytes", _GAUGE, "Buffers, transactions and subscriptions of clients."),
        MetricSpec("snapshots", "hypercache_memory_snapshots_bytes", _GAUGE, "Old versions of keys that backups and saves need."),
        MetricSpec("replication", "hypercache_memory_replication_bytes", _GAUGE, "Queues for members and external replicas."),
        MetricSpec("cgroup_limit", "hypercache_memory_cgroup_limit_bytes", _GAUGE, "The memory limit of the cgroup; 0 for none."),
    )
)
PERSISTENCE: Final = Section(
    (
        MetricSpec("ok", "hypercache_persistence_ok", _GAUGE, "0 while the log cannot be written, or if the last snapshot failed."),
        MetricSpec("loading", "hypercache_persistence_loading", _GAUGE, "1 while the stores are read from disk."),
        MetricSpec("last_save_at", "hypercache_persistence_last_save_timestamp_seconds", _GAUGE, "Unix time of the last snapshot."),
        MetricSpec("changes_since_save", "hypercache_persistence_changes_since_save", _GAUGE, "Changes since the last snapshot."),
        MetricSpec("disk_bytes", "hypercache_persistence_disk_bytes", _GAUGE, "Size of the log and its snapshot; 0 without a log."),
    )
)
EXPIRY: Final = Section(
    (
        MetricSpec(
            "expires_at",
            "hypercache_credential_expiry_timestamp_seconds",
            _GAUGE,
            "Unix time at which a certificate, the last authority or the last usable HMAC key expires. The label is the setting.",
        ),
    ),
    "credential",
)
TOKEN_ISSUERS: Final = Section(
    (
        MetricSpec("keys", "hypercache_token_keys", _GAUGE, "Keys that verify an issuer's tokens. The label is its section."),
        MetricSpec(
            "age_seconds",
            "hypercache_token_keys_age_seconds",
            _GAUGE,
            "Time since those keys were last read from their source, or since the first attempt if they never were.",
        ),
    ),
    "issuer",
)
WORKERS: Final = Section(
    (
        MetricSpec("ready", "hypercache_worker_ready", _GAUGE, "1 while a worker of the proxy responds and can serve clients."),
        MetricSpec("restarts", "hypercache_worker_restarts", _COUNTER, "Restarts of the worker after it exited or hung."),
        MetricSpec("clients", "hypercache_worker_clients", _GAUGE, "Clients that are connected to the worker."),
        MetricSpec("cpu_seconds", "hypercache_worker_cpu_seconds", _COUNTER, "CPU time of the worker's current process."),
        MetricSpec("rss", "hypercache_worker_resident_memory_bytes", _GAUGE, "Resident memory of the worker."),
    ),
    "worker",
)
EXTERNAL_REPLICAS: Final = Section(
    tuple(
        MetricSpec(key, f"hypercache_external_replica_{name}", _GAUGE, description)
        for key, name, description in (
            (
                "online",
                "online",
                "1 while the replica follows the changes; 0 during a full copy, and if it is disconnected or refused.",
            ),
            ("lag_seconds", "lag_seconds", "Age of the oldest change that it has not acknowledged."),
            ("lag_bytes", "lag_bytes", "Size of the changes at this node that it has not acknowledged."),
            ("pending_keys", "pending_keys", "Changed keys in the whole cluster that it has not acknowledged."),
            (
                "left_out",
                "left_out_keys",
                "About how many keys and libraries resp.replica_exclude keeps from it.",
            ),
            ("full_copies", "recent_full_copies", "Full copies that this node has begun for its address in the last hour."),
        )
    ),
    "replica",
)
REMOTES: Final = Section(
    tuple(
        MetricSpec(key, f"hypercache_remote_{name}", _GAUGE, description)
        for key, name, description in (
            ("is_source", "is_source", "1 if this cluster is the source, 0 if it is the standby."),
            ("epoch", "epoch", "Increases with each promotion."),
            ("copied", "copied", "0 for a store that cannot be copied to a standby."),
            ("in_sync", "in_sync", "1 while the standby follows the changes in all slots."),
            ("syncing", "syncing", "1 during the first copy, and during a comparison after a failure."),
            ("offline", "offline", "1 while the other cluster is unreachable."),
            ("full", "full", "1 while the standby is out of memory."),
            ("held", "held", "1 while the replication is stopped to protect the data of one cluster."),
            ("lag_seconds", "lag_seconds", "Age of the oldest change that the standby has not acknowledged."),
            ("lag_keys", "lag_keys", "The keys of those changes, and of the slots that are syncing."),
            ("syncing_slots", "syncing_slots", "Slots that are still to be copied or compared."),
            ("sent_bytes", "sent_bytes", "Bytes that the source's nodes have sent, before compression. Falls if one restarts."),
            ("complete_at", "complete_timestamp_seconds", "Unix time up to which the standby has all writes; 0 if there is none."),
        )
    ),
    "remote",
    "store",
    label_key="name",
)
SECTIONS: Final = {
    "cluster": CLUSTER,
    "slots": SLOTS,
    "losses": LOSSES,
    "lag": LAG,
    "memory": MEMORY,
    "persistence": PERSISTENCE,
    "expiry": EXPIRY,
    "token_issuers": TOKEN_ISSUERS,
    "clients": CLIENTS,
    "scripts": SCRIPTS,
    "stores": STORES,
    "fill_leases": FILL_LEASES,
    "plugins": PLUGINS,
    "loop": LOOP,
    "pauses": PAUSES,
    "tasks": TASKS,
    "replication": REPLICATION,
    "raft": RAFT,
    "storage": STORAGE,
    "workers": WORKERS,
    "external_replicas": EXTERNAL_REPLICAS,
    "remotes": REMOTES,
}
"""The sections that are exported unchanged from `/stats`, if the role has them."""
