"""Table of renamed methods and attributes."""

from typing import Final

ATTRIBUTES: Final = {
    "admin.http": {"AdminResource": {"hindrance": "not_ready_reason"}},
    "admin.metrics": {"MetricSpec": {"shown": "exposed_name"}, "Section": {"figures": "metrics"}},
    "changes.acked_stamps": {"AcknowledgedStamps": {"held": "stamps", "is_mended": "was_resent", "told": "record_sent"}},
    "changes.apply": {"Applier": {"open_run": "open_batch"}},
    "changes.dispatcher": {
        "Changes": {
            "halfway": "script_suspended",
            "is_left_to": "is_sole_reader",
            "look": "dispatch_if_changed",
            "look_at_logged": "check_logged",
            "poke": "schedule_dispatch",
            "told_by": "invalidated_by",
        },
        "Sink": {"lapsed": "invalidated", "minds": "wants_changes", "turned": "on_iteration_end"},
    },
    "changes.message_builder": {"EncodedRequest": {"is_long": "is_large", "is_whole": "is_full_value"}},
    "changes.outbox": {"Outbox": {"forget_store": "forget", "is_crowded": "is_backlogged", "pop_run": "pop_batch"}},
    "changes.traced_keys": {"TracedKeys": {"held": "traces", "take": "pop_all"}},
    "client.cluster": {"Cluster": {"door": "default_link", "doors": "candidates", "is_divided": "is_sharded"}},
    "client.command_info": {
        "CommandInfo": {"is_plain": "is_simple", "may_repeat": "is_retryable", "seconds_of": "blocking_seconds"},
        "CommandTable": {"by_spelling": "by_name", "learn": "load"},
    },
    "client.connection": {
        "IgnoredRequest": {"lose": "on_connection_lost", "refuse": "on_error_reply"},
        "Request": {"born": "created_tick", "lose": "on_connection_lost", "refuse": "on_error_reply"},
    },
    "client.dispatcher": {
        "Dispatcher": {"follow": "handle_redirect", "hold": "retry_later", "release": "dispatch_queued", "rules": "command_table"},
        "RoutedRequest": {
            "go": "send_on",
            "lose": "on_connection_lost",
            "may_repeat": "is_retryable",
            "refusal": "last_error",
            "refuse": "on_error_reply",
        },
    },
    "client.link": {
        "Link": {"fault": "last_error", "rests": "is_backing_off", "want": "ensure_connected", "was_made": "has_connected"}
    },
    "client.near_cache": {"NearCache": {"forget": "invalidate", "hear": "on_push"}},
    "client.pool": {"ConnectionPool": {"give_back": "release", "in_time": "with_timeout"}},
    "client.transactions": {
        "TransactionRequest": {"faults": "errors", "go": "send_on", "may_repeat": "is_retryable", "refuse": "on_error_reply"}
    },
    "cluster.nodes.admission": {"Admission": {"accounts": "describe_members"}},
    "cluster.control.control_plane": {
        "ControlPlane": {
            "agreed": "state_changed",
            "last_users": "last_state",
            "log_fault": "log_error",
            "starts": "boot_barrier",
            "vouches": "is_marked_in_sync",
        }
    },
    "cluster.links.dialer": {"Reconnector": {"spoke_hello": "sent_hello"}},
    "cluster.nodes.failure_detector": {"FailureDetector": {"forgive": "discount_stall", "heard": "record_arrival"}},
    "cluster.nodes.membership": {"Membership": {"agreed": "state_changed", "agreement": "authority"}},
    "cluster.control.observer": {"ClusterObserver": {"told": "receive_state"}},
    "cluster.control.plan_reports": {"PlanReports": {"figures": "stats", "take": "record"}},
    "cluster.control.reconciler": {
        "Reconciler": {"doubts": "suspicions", "is_level": "is_in_sync", "poke": "schedule_check", "speak": "propose_own_update"}
    },
    "cluster.control.state_push": {"StatePusher": {"greet": "link_up"}},
    "cluster.clients.topology": {"ClusterTopology": {"shown": "reply_cache"}},
    "cluster.clients.tracking": {"RemoteTracking": {"heard": "on_tracked_keys", "take": "on_invalidate"}},
    "cluster_state.leader_actions": {"GroupView": {"heard": "reachable"}, "Policy": {"level_entries": "max_lag_entries"}},
    "cluster_state.ring_actions": {"RingView": {"away_seconds": "down_seconds", "heard": "reachable"}},
    "cluster_state.state": {
        "ControlState": {"shown": "format_nodes"},
        "Member": {"is_level": "is_in_sync", "level_boot": "synced_boot", "lives": "is_alive", "said_vnodes": "configured_vnodes"},
    },
    "net.layers.costs": {"CostTable": {"base_stranger": "base_non_member", "stranger": "non_member"}},
    "net.layers.pipeline": {"LayerPipeline": {"is_there": "has_layers"}},
    "net.peers.dispatcher": {"Dispatcher": {"answering": "responder", "out_of_layers": "dispatch_frames"}},
    "net.peers.factory": {"PeerFactory": {"before_answers": "before_responses", "last_answer": "last_response"}},
    "net.peers.fast_path": {"FastPath": {"answering": "responder", "hears": "is_receiving", "line": "conn"}},
    "net.peers.handshake": {"Negotiation": {"said": "own_greeting"}},
    "net.peers.pending_requests": {"PendingRequests": {"answer_in_order": "deliver_in_order"}},
    "net.peers.protocol": {
        "PeerLink": {
            "answers_pending": "responses_pending",
            "arrivals": "reassembler",
            "deafen": "stop_reading",
            "farewell": "shutdown",
            "last_heard": "last_received",
            "meant": "expected_peer",
            "part": "close_after_pending",
            "put_off_deadline": "extend_deadline",
            "said": "own_greeting",
            "steer_reading": "update_reading",
        }
    },
    "net.peers.protocol_errors": {"FrameError": {"takes_turn": "in_order"}},
    "net.peers.sender": {"SendingLink": {"line": "conn"}},
    "net.peers.shutdown": {"GracefulShutdown": {"heard": "on_goodbye"}},
    "net.peers.write_queue": {"WriteQueue": {"crowded": "is_backlogged", "put_made": "put_encoded", "stir": "schedule_flush"}},
    "net.reactor.epoll": {"EpollReactor": {"door": "event_loop"}},
    "net.reactor.file_watch": {"FileWatch": {"look": "poll"}},
    "net.reactor.idle": {"IdleDetector": {"look": "poll"}},
    "net.resp_server.output_buffer": {"OutputBuffer": {"crowded": "is_backlogged"}},
    "net.resp_server.protocol": {"ClientFactory": {"answered_bytes": "python_sent_bytes", "fed_bytes": "python_received_bytes"}},
    "net.streams.multiplexer": {"Streams": {"was_reset": "reset_received"}},
    "net.streams.stream": {"Stream": {"steer_producer": "update_producer", "tell_end": "notify_end"}},
    "persistence.identity": {
        "Identity": {"give_way": "yield_to_duplicate", "note_members": "record_clustered", "rival": "duplicate"}
    },
    "persistence.raft.records": {"BadRecord": {"sound": "checksum_ok"}},
    "persistence.raft.snapshot_writer": {"FrameIndex": {"place": "locate"}, "SnapshotWriter": {"places": "frame_index"}},
    "persistence.raft.snapshots": {"Snapshots": {"name_newest": "record_newest"}},
    "persistence.stores.log": {"StoreLog": {"turn_over": "rotate", "turned": "on_iteration_end"}},
    "persistence.stores.records": {"Batch": {"amend": "add_delta", "put_copied": "put_frozen", "put_held": "put_changed"}},
    "persistence.stores.recovery": {"StoreRecovery": {"homeless": "dropped", "put_right": "repair"}},
    "persistence.stores.synced_epochs": {"SyncedEpochs": {"levels_of": "epochs_of"}},
    "plugin_loader.stopwatch": {"Stopwatch": {"figures": "stats"}},
    "proxy.any_node": {"AnyNode": {"ask": "request"}},
    "proxy.batches": {"GetBatch": {"answered": "deliver", "pieces": "tasks"}, "ProxyBatch": {"answered": "deliver"}},
    "proxy.circuit_breaker": {"CircuitBreakers": {"figures": "stats", "troubles": "failing_nodes"}},
    "proxy.filtering.filtering": {"Filtering": {"figures": "stats"}},
    "proxy.filtering.push": {"FilterPusher": {"poke": "schedule_push", "take": "on_update"}},
    "proxy.filtering.view": {"FilterView": {"figures": "stats", "take": "on_update"}},
    "proxy.forwarding": {
        "ProxyForwarding": {
            "send_parcel": "send_forwarded_batch",
            "take": "handle_response",
            "troubles": "failing_nodes",
            "way_to": "usable_link",
        }
    },
    "proxy.near_cache.cache": {"NearCache": {"figures": "stats", "take": "on_invalidate"}},
    "proxy.near_cache.entries": {"NearEntries": {"lose": "drop_source"}},
    "proxy.near_cache.invalidator": {
        "Invalidator": {
            "figures": "stats",
            "lapsed": "invalidated",
            "run_untold": "run_without_invalidation",
            "turned": "on_iteration_end",
        }
    },
    "proxy.reads": {
        "InFlightRead": {"asked": "sent_at", "copies": "replicas"},
        "ProxyReads": {
            "copy_reads": "replica_reads",
            "figures": "stats",
            "landed": "on_reply",
            "means": "options",
            "tried_again": "mark_retried",
        },
        "ReadOptions": {"are_plain": "is_forward_only", "speeds": "latencies"},
    },
    "proxy.recent_keys": {"RecentKeys": {"may_have": "may_contain"}},
    "proxy.replica_choice": {"ReadPolicies": {"reads_copies": "reads_replicas"}},
    "proxy.router": {
        "ProxyRouter": {
            "ask_any": "run_on_any",
            "decisive": "ownership_inputs",
            "figures": "stats",
            "passes_on": "fast_path_primaries",
            "post": "forward_queue",
        }
    },
    "proxy.stores": {"ClusterClient": {"ask": "request"}},
    "raft.core": {"Raft": {"hears_leader": "has_live_leader", "tell_commits": "send_commits"}},
    "raft.reads": {"ReadQueue": {"take_early": "pop_early"}},
    "raft.replication": {"Replication": {"tell_commits": "send_commits"}},
    "raft_driver.driver": {"Consensus": {"stir": "schedule_turn", "tell_commits": "send_commits"}, "Disk": {"SOUND": "HEALTHY"}},
    "raft_stores.maintenance": {"RaftMaintenance": {"look": "poll"}},
    "replication.clock_skew": {"ClockSkewMonitor": {"heard": "on_peer_clock"}},
    "replication.quorum.contracts": {"NoPersistence": {"levels_of": "epochs_of"}},
    "replication.quorum.epochs": {"Epochs": {"sorted_still": "group_current"}},
    "replication.quorum.feed": {"SentChange": {"tenure": "epoch"}},
    "replication.quorum.lease_service": {"LeaseRenewer": {"look": "renew_if_due"}},
    "replication.quorum.manager": {
        "QuorumStores": {
            "ask": "request",
            "figures": "stats",
            "is_level": "is_in_sync",
            "keeping": "persistence",
            "minds": "wants_changes",
            "reaches_enough": "can_reach_majority",
            "stir": "schedule_send",
            "take": "handle",
            "tell": "notify",
            "turned": "on_iteration_end",
            "wants_lease": "renew_lease",
        }
    },
    "replication.quorum.model.pending_writes": {"SlotQuorum": {"level": "in_sync"}},
    "replication.quorum.model.takeover": {
        "Epoch": {"answered": "on_probe_response", "heard": "record_synced_epoch", "life": "token", "taken": "pulled"},
        "Phase": {"TAKING": "PULLING"},
        "Pull": {"level": "synced_epoch", "whole": "overwrite"},
    },
    "replication.quorum.model.views": {"Acting": {"tenure": "epoch"}, "SlotViews": {"level": "epoch_of"}},
    "replication.quorum.primary": {
        "QuorumPrimary": {
            "ask": "request",
            "comparing": "comparer",
            "give_up": "step_down",
            "go_on": "continue_epoch",
            "heard": "deliver",
            "held_later": "on_later_stamp",
            "in_step": "epoch_groups",
            "levelling": "syncing",
            "met": "on_reconnect",
            "stir": "schedule_send",
            "taking": "puller",
            "tenures": "epochs",
            "told": "current_record",
        }
    },
    "replication.quorum.replica_sync": {"ReplicaSyncer": {"answer": "serve_pull", "levelled": "synced"}},
    "replication.quorum.store": {
        "QuorumStore": {"become": "adopt_ring", "figures": "stats", "levels": "synced", "new_here": "mark_created"}
    },
    "replication.ring_view": {"RingView": {"slots_held": "slot_counts"}},
    "replication.service": {"Replication": {"figures": "stats", "leveller": "anti_entropy"}},
    "replication.stream.backfill": {"Backfill": {"answered": "on_response", "give_up": "abort"}},
    "replication.stream.feed": {
        "Feed": {
            "answered": "on_response",
            "can_tell_beside": "can_send_background",
            "can_tell_changes": "can_send_changes",
            "full": "recipient.on_full",
            "has_beside": "has_background",
            "has_untold": "has_unsent",
            "hurry": "retry_now",
            "is_level": "is_in_sync",
            "is_resyncing": "recipient.is_resyncing",
            "left_behind": "incomplete_flushes",
            "next_beside": "next_background",
            "owe": "add_backfill",
            "setbacks": "failures",
            "tell_floors": "send_floors",
        },
    },
    "replication.stream.handler": {"ReplicateHandler": {"store_of_stranger": "store_of_non_member"}},
    "replication.stream.peer_feed": {"PeerFeed": {"answered": "on_response"}},
    "replication.stream.replicator": {
        "RingReplicator": {
            "is_crowded": "is_backlogged",
            "meeting": "on_sync_needed",
            "owe": "add_backfill",
            "parting": "on_link_lost",
            "relief": "remote_eviction",
            "relieve": "evict_for",
            "relieve_of": "evict_for_keys",
            "tell_floors": "send_floors",
            "turned": "on_iteration_end",
        }
    },
    "replication.stream.request_writer": {"Sent": {"owed": "backfill", "run": "batch"}},
    "replication.sync.anti_entropy": {
        "AntiEntropy": {
            "answer_digests": "compare_digests",
            "answer_joint": "compare_joint_digest",
            "answer_pull": "serve_pull",
            "is_levelling": "is_syncing",
            "level": "sync",
            "mend": "repair_slots",
        }
    },
    "replication.sync.catch_up": {"CatchUp": {"level_with": "slots_synced_with", "on_level": "on_in_sync"}},
    "replication.sync.handover_source": {"HandoverSource": {"answer": "respond"}},
    "replication.sync.job": {"SyncJob": {"give_up": "abort"}},
    "replication.sync.pulls": {"Pulls": {"under_way": "in_flight"}},
    "replication.sync.repair": {"Repair": {"heard_until": "deletions_seen_until", "mended": "repaired"}},
    "replication.tracking": {"TrackingSink": {"lapsed": "invalidated", "turned": "on_iteration_end"}},
    "resp.acl.account": {"Account": {"rights": "permissions"}},
    "resp.acl.catalogue": {"Catalogue": {"fault_of": "rule_error"}},
    "resp.acl.log": {"DenialLog": {"shown": "format"}},
    "resp.acl.permissions": {
        "Denial": {"line_in_script": "script_error", "line_in_transaction": "transaction_error"},
        "Permissions": {"hears": "may_subscribe"},
    },
    "resp.acl.rules": {
        "Selector": {
            "shown": "format",
            "shown_channels": "format_channels",
            "shown_commands": "format_commands",
            "shown_keys": "format_keys",
        },
        "User": {"shown": "format"},
    },
    "resp.acl.users": {"Users": {"guest": "remote_account", "introduce": "login_by_certificate", "keeper": "committer"}},
    "resp.commands.streams.entries": {"Trim": {"lowest": "min_id", "most": "max_length"}},
    "resp.commands.types.geohash": {"Cell": {"beside": "neighbor"}},
    "resp.context": {"ServerContext": {"aside": "scheduler", "observed": "monitor"}},
    "resp.definitions": {"MemberFacts": {"is_level": "is_in_sync"}},
    "resp.execution.blocking": {
        "BlockedClient": {"otherwise": "timeout_reply"},
        "WaitQueues": {"look_at": "recheck"},
        "Waiter": {"places": "store_keys"},
    },
    "resp.execution.engine": {"Engine": {"in_pieces": "returns_chunks"}},
    "resp.execution.long_running": {"ScriptScheduler": {"away": "suspended", "is_within": "in_greenlet", "look": "maybe_yield"}},
    "resp.execution.remote_blocking": {"RemoteSubscriptions": {"ask": "subscribe"}},
    "resp.lua.cache": {"Script": {"world": "runtime"}, "ScriptCache": {"may_be_elsewhere": "should_fetch"}},
    "resp.lua.runner": {
        "ScriptRun": {"fault": "abort_error"},
        "Scripting": {"busy_line": "busy_error", "runs_all": "allows_noscript", "turns": "key_locks"},
    },
    "resp.parser": {"RequestParser": {"fault": "error"}},
    "resp.pubsub.channels": {
        "Channels": {
            "counts_elsewhere": "remote_count",
            "heard_by": "_subscribers_of",
            "is_heard_elsewhere": "has_remote_subscribers",
            "names_elsewhere": "remote_names",
            "tell_here": "publish_local",
            "tell_node": "notify_node",
        }
    },
    "resp.pubsub.tracking": {
        "Trackers": {"figures": "stats", "tell": "deliver", "tell_soon": "schedule_delivery"},
        "Tracking": {"whole": "flush_all"},
    },
    "resp.session": {"Session": {"asked": "current_request", "asker": "origin_link", "only_listens": "in_subscriber_mode"}},
    "resp.stats.slowlog_monitor": {"CommandMonitor": {"sees_all": "observes_all", "tells_latencies": "reports_latencies"}},
    "resp.table": {"Command": {"takes_time": "may_be_slow"}, "CommandTable": {"told": "reply_cache"}},
    "resp.topology": {"StandaloneTopology": {"shown": "reply_cache"}},
    "ring.table": {"SlotTable": {"places": "list_index"}},
    "ring.view": {
        "View": {"alike": "common_targets", "comes_to_own": "slots_to_own", "everyone": "other_nodes", "held_by": "slots_of"}
    },
    "roles.base": {"RoleContext": {"peering": "cluster_port"}},
    "roles.node": {
        "NodeService": {
            "agreement": "parts.cluster.consensus",
            "consensus": "parts.cluster.consensus",
            "door": "client_factory",
            "figures": "parts.server.stats",
            "keyspace": "parts.data.keyspace",
            "loading": "parts.server.loading",
            "peering": "cluster_port",
            "persistence": "parts.data.persistence",
            "process": "parts.server.process",
            "replication": "parts.data.sharding.replication",
            "replicator": "parts.data.sharding.replication.replicator",
            "routing": "parts.cluster.routing",
            "sharding": "parts.data.sharding",
            "sharing": "parts.data.sharding",
            "stats": "parts.server.stats",
            "tier": "parts.server.tier",
        }
    },
    "roles.process.systemd": {"ServiceManager": {"tell": "notify"}},
    "roles.proxy": {
        "ProxyService": {"door": "client_factory", "follower": "observer", "peering": "cluster_port", "proxying": "data_path"}
    },
    "roles.role": {"Role": {"door": "client_factory", "let_go": "on_removed", "peering": "cluster_port"}},
    "roles.storage": {
        "StorageService": {"following": "observer", "intake": "writes", "peering": "cluster_port", "serving": "reads"}
    },
    "roles.wiring.cluster_port": {"ClusterPort": {"handle_with": "add_handler"}},
    "roles.wiring.persistence": {"LocalPersistence": {"figures": "stats"}},
    "roles.wiring.ports": {"Ports": {"told_to_clients": "advertised_addresses"}},
    "roles.wiring.proxy": {"ProxyWiring": {"figures": "stats", "hindrance": "not_ready_reason"}},
    "roles.wiring.sharding": {
        "ShardingWiring": {
            "back": "attach_tier",
            "clocks": "clock_skew",
            "hindrance": "not_ready_reason",
            "is_level": "is_in_sync",
            "plan_figures": "plan_stats",
            "slots_held": "slot_counts",
        }
    },
    "roles.wiring.storage_tier": {"StorageTier": {"figures": "stats", "filling": "backfill", "reading": "read_through"}},
    "routing.bundles": {"Bundles": {"post": "queue", "take_failure": "handle_failure", "take_left": "handle_remaining"}},
    "routing.command_handler": {
        "CommandHandler": {
            "desk_for": "runner_for",
            "done_with": "release_runner",
            "open_desk": "create_runner_state",
            "room": "reply_budget",
        }
    },
    "routing.forwarded_batches": {"ForwardedBatch": {"answered": "deliver", "pieces": "tasks", "places": "indexes"}},
    "routing.forwarding": {
        "CommandTask": {"answer": "reply", "answer_by": "reply_merged", "place": "index"},
        "Forwarding": {
            "keeps": "retains_values",
            "send_parcel": "send_forwarded_batch",
            "take": "handle_response",
            "troubles": "failing_nodes",
            "way_to": "usable_link",
        },
    },
    "routing.router": {
        "Router": {
            "ask_any": "run_on_any",
            "ask_others": "run_on_others",
            "decisive": "ownership_inputs",
            "division": "assignment_fingerprint",
            "everywhere": "scatter_gather",
            "passes_on": "fast_path_primaries",
            "passes_on_guarded": "guarded_fast_path_primaries",
            "post": "forward_queue",
            "see_ring": "on_ring_changed",
        }
    },
    "routing.scatter_gather": {"ScatterGather": {"ask_others": "run_on_others"}},
    "scripting.runtime": {"Runtime": {"stage": "core_runtime"}},
    "storage_tier.client": {"StorageClient": {"tell_filled": "mark_filled"}},
    "storage_tier.loading.read_through": {"OriginSource": {"figures": "stats"}},
    "storage_tier.read_through": {"ReadThrough": {"is_whole": "is_complete"}},
    "storage_tier.server.writes": {"WriteHandler": {"poke": "schedule_flush"}},
    "storage_tier.write_behind.back_pressure": {"BackPressure": {"is_held_up": "is_waiting_for_tier"}},
    "storage_tier.write_behind.backfill": {
        "Backfill": {
            "is_complete": "progress.is_complete",
            "is_settled": "progress.is_settled",
            "is_whole": "progress.is_complete",
            "tend": "maintain",
        }
    },
    "storage_tier.write_behind.blocked_writes": {"BlockedWrites": {"look": "poll"}},
    "storage_tier.write_behind.deltas": {
        "LargeValues": {
            "lags": "send_soon",
            "put_off": "postpone",
            "taken": "acknowledged",
            "told": "change_for",
            "whole": "full_change",
        }
    },
    "storage_tier.write_behind.queue": {"Kind": {"STEPS": "DELTA", "WHOLE": "FULL"}},
    "storage_tier.write_behind.queue_index": {"QueueIndex": {"found": "register", "restored": "restore", "taken": "acknowledged"}},
    "storage_tier.write_behind.service": {
        "WriteBehind": {
            "aside": "rejected",
            "brought": "when_delivered",
            "couriers": "senders",
            "hurry": "flush_large_values",
            "knows_better": "has_newer",
            "turned": "on_iteration_end",
        }
    },
    "store.keyspace": {
        "Keyspace": {
            "aside": "undefined",
            "begin_filling": "begin_loading",
            "empty_aside": "flush_undefined",
            "end_filling": "end_loading",
            "expires_unasked": "expires_actively",
            "guard_again": "refresh_guards",
            "has_much_room": "fits_without_eviction",
            "has_room_for_copy": "evict_for_replica",
            "tend": "maintain",
        }
    },
    "store.store": {
        "Store": {
            "amendments": "operation_log",
            "arbiter": "conflict_resolver",
            "judge": "update_fast_path",
            "lapsed": "invalidated",
        }
    },
    "store.table": {"Table": {"lapsed": "invalidated", "place_of": "address_of", "turn_back": "rewind_clock"}},
    "store.tombstones": {"Tombstones": {"slot_level": "slot_in_sync"}},
    "testing.cluster.clients": {"ClusterLoad": {"look": "read_all"}},
    "testing.cluster.disk": {"StoreImage": {"buried": "tombstones"}},
    "testing.cluster.host": {
        "Host": {"hand": "call_soon", "lives": "starts"},
        "MemoryIdentity": {"give_way": "yield_to_duplicate", "note_members": "record_clustered", "rival": "duplicate"},
    },
    "testing.cluster.keys": {"WrittenKey": {"wrong": "violation"}},
    "testing.cluster.node": {"SimulatedNode": {"peering": "cluster_port", "sharing": "sharding"}},
    "testing.cluster.observed_data": {"ObservedData": {"held_at": "version_at", "look": "observe", "owed": "expected_versions"}},
    "testing.cluster.raft_log": {
        "GroupMember": {"take": "apply", "tell_commits": "send_commits"},
        "SimulatedLog": {"rise": "leave_group", "seats": "members", "sit": "join_group"},
    },
    "testing.cluster.scenarios": {"ClusterScenario": {"judged": "checks_reads", "sure": "must_succeed"}},
    "testing.cluster.wires": {"ConnectionEnd": {"found_way": "retransmit"}, "Wires": {"mend": "heal_pairs"}},
    "testing.cluster.world": {"World": {"let_go": "shut_down_removed"}},
    "testing.sim.partitions": {"Partitions": {"mend": "heal_pairs"}},
    "values.expiring_hashes": {"ExpiringHash": {"amend": "put_keeping_ttl"}},
    "values.hashes": {"Hash": {"amend": "put_keeping_ttl"}},
    "values.lists": {"List": {"put_beside": "insert_next_to"}},
    "values.sets": {"Set": {"says_its_encoding": "has_canonical_encoding"}},
    "wire.decoder": {"Decoder": {"has_faults": "has_errors", "take_back": "take_buffered"}},
    "wire.seals": {"Unsealer": {"fault": "error"}},
}
"""By current module and class: each former name, and its current one."""
