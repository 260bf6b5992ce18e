# Alerting rules for Prometheus. They assume a scrape job named "hypercache" with the admin port of every member.
groups:
  - name: hypercache
    rules:
      - alert: HyperCacheUnreachable
        expr: up{job="hypercache"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          description: "Check that the process runs and that its admin port is reachable."
      - alert: HyperCacheNoMajority
        expr: hypercache_has_majority == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a majority of the voters"
          description: "Start the missing nodes, or restore the network between them."
      - alert: HyperCacheNoLeader
        expr: hypercache_raft_has_leader == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader"
          description: "Check the network between the voters, and their logs."
      - alert: HyperCacheSlotsUnserved
        expr: hypercache_slots_unserved > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} slots have no primary"
          description: "Start the nodes that are down."
      - alert: HyperCacheSlotsWaiting
        expr: max by (job, store) (hypercache_store_awaiting_slots) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} slots of store {{ $labels.store }} wait for a node that may have acknowledged writes"
          description: "Run hypercache doctor to find the node, and start it. To give its writes up, run HYPERCACHE.STORE RECOVER {{ $labels.store }} ACCEPT-LOSS."
      - alert: HyperCacheScriptBusy
        expr: hypercache_script_busy_seconds > 15
        labels: {severity: critical}
        annotations:
          summary: "A script has blocked {{ $labels.instance }} for {{ $value | humanizeDuration }}"
          description: "Run SCRIPT KILL or FUNCTION KILL. If it has written, run HYPERCACHE.SCRIPT ABORT."
      - alert: HyperCacheDataLost
        expr: time() - max by (job, store) (hypercache_store_last_loss_timestamp_seconds) < 3600
        labels: {severity: critical}
        annotations:
          summary: "Slots of store {{ $labels.store }} have lost all their copies, or the latest one"
          description: "Run hypercache doctor for the number of slots. Restore a backup, promote a standby or load the keys again."
      - alert: HyperCacheMemberDown
        expr: max by (job) (hypercache_members_down) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Members that are down: {{ $value }}"
          description: "Run hypercache status. Start them, or remove them with hypercache node remove."
      - alert: HyperCacheNotReady
        expr: hypercache_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: "The body of /health/ready gives the reason."
      - alert: HyperCacheFrequentElections
        expr: max by (job) (changes(hypercache_raft_term[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "The leader changes often"
          description: "Look for CPU limits, swapping, slow disks and slow commands."
      - alert: HyperCacheReplicationLag
        expr: hypercache_replication_lag_seconds > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} lags {{ $value | humanizeDuration }} behind {{ $labels.instance }}"
          description: "Check its load and its network. In an async store, a failover now would lose these writes."
      - alert: HyperCacheMemoryFull
        expr: hypercache_memory_used_bytes / (hypercache_memory_max_bytes > 0) > 0.95 unless on (instance) rate(hypercache_store_evicted_keys_total[10m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is at maxmemory and evicts nothing"
          description: "Raise memory.maxmemory or set memory.policy. Writes fail at the limit."
      - alert: HyperCacheNearCgroupLimit
        expr: process_resident_memory_bytes / (hypercache_memory_cgroup_limit_bytes > 0) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is close to the memory limit of its cgroup"
          description: "It evicts keys or closes clients to stay below. See INFO memory; lower memory.maxmemory or raise the limit."
      - alert: HyperCachePersistenceFailing
        expr: hypercache_persistence_ok == 0 or hypercache_raft_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write to its disk"
          description: "Free or add space in node.data_dir."
      - alert: HyperCacheClientsNearLimit
        expr: hypercache_clients_used_ratio >= 0.9
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of resp.max_clients"
          description: "Run hypercache doctor for the hosts that hold the connections."
      - alert: HyperCacheClientsRejected
        expr: rate(hypercache_clients_rejected_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects clients"
          description: "Raise resp.max_clients and the limit on open files."
      - alert: HyperCacheCredentialExpiring
        expr: hypercache_credential_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.credential }} of {{ $labels.instance }} expires within 14 days"
          description: "Renew it, or connections will be refused."
      - alert: HyperCacheImportModeOn
        expr: hypercache_import_mode == 1
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not removed expired keys for 6 hours, because import mode is on"
          description: "If the import has ended, run CONFIG SET import-mode no."
      - alert: HyperCacheExternalReplicaOffline
        expr: max by (job, replica) (max_over_time(hypercache_external_replica_online[1h])) == 1 unless on (job, replica) hypercache_external_replica_online == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The external replica {{ $labels.replica }} no longer follows the cluster"
          description: "See its log, unless you have detached it. The alert ends an hour after it was last online."
      - alert: HyperCacheExternalReplicaLag
        expr: hypercache_external_replica_lag_seconds > 5 and hypercache_external_replica_online == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The external replica {{ $labels.replica }} lags {{ $value | humanizeDuration }} behind the cluster"
          description: "Check its load and its network. Switching clients to it now would lose these writes."
      - alert: HyperCacheExternalReplicaFullCopies
        expr: hypercache_external_replica_recent_full_copies >= 3
        labels: {severity: warning}
        annotations:
          summary: "The external replica {{ $labels.replica }} has needed {{ $value }} full copies in the last hour"
          description: "The log of {{ $labels.instance }} has the reasons. resp.replica_buffer or resp.replica_backlog may be too small."
      # Every cache node of both clusters reports the figures of the whole replication.
      - alert: HyperCacheStandbyOffline
        expr: max by (job, remote) (hypercache_remote_offline) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The clusters of remote {{ $labels.remote }} cannot reach each other"
          description: "Check both clusters and the network. If the source is lost, run hypercache remote promote {{ $labels.remote }} --force at the standby."
      - alert: HyperCacheStandbyFull
        expr: max by (job, remote) (hypercache_remote_full) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The standby of remote {{ $labels.remote }} is out of memory"
          description: "At the standby, add nodes or run CONFIG SET maxmemory with a higher limit."
      - alert: HyperCacheStandbyHeld
        expr: max by (job, remote) (hypercache_remote_held) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The replication of remote {{ $labels.remote }} is held to protect the data of one cluster"
          description: "Run hypercache remote status {{ $labels.remote }} for the cause and the choices."
      - alert: HyperCacheStandbyLag
        expr: max by (job, remote) (hypercache_remote_lag_seconds and hypercache_remote_in_sync == 1) > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The standby of remote {{ $labels.remote }} lags {{ $value | humanizeDuration }} behind its source"
          description: "Check the bandwidth, remote.rate and the load of the standby. A forced promotion would now lose these writes."
      - alert: HyperCacheStandbySyncing
        expr: max by (job, remote) (hypercache_remote_syncing) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The standby of remote {{ $labels.remote }} has been syncing for an hour"
          description: "If hypercache_remote_syncing_slots does not fall, check the bandwidth and remote.rate."
