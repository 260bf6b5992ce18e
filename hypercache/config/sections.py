"""The sections and settings there are, with their defaults: frozen structs."""

from __future__ import annotations

from functools import cache
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, get_type_hints

import msgspec

from hypercache import limits

if TYPE_CHECKING:
    from collections.abc import Mapping


class _Section(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    pass


class NodeSettings(_Section, frozen=True):
    """``[node]``."""

    name: str = ""
    id: int = 0
    data_dir: str = "./hypercache-data"
    advertise: str = ""


class RespSettings(_Section, frozen=True):
    """``[resp]``: the door for Redis clients."""

    listen: str = "6379"
    advertise: str = ""
    password: str = ""
    password_file: str = ""
    certificate_user: str = "none"
    users_file: str = ""
    debug_command: str = "no"
    databases: int = limits.DATABASES_COUNT
    stores: tuple[str, ...] = ()
    max_clients: int = limits.CLIENTS_MAX_COUNT
    idle_timeout: float = 0.0
    value_max: int = limits.VALUE_MAX_BYTES
    query_buffer: int = limits.QUERY_BUFFER_MAX_BYTES
    output_pause: int = limits.OUTPUT_BUFFER_PAUSE_BYTES
    output_max: int = limits.OUTPUT_BUFFER_MAX_BYTES
    output_stall: float = limits.OUTPUT_STALL_SECONDS
    tcp_keepalive: int = limits.TCP_KEEPALIVE_SECONDS


class RespClusterSettings(_Section, frozen=True):
    """``[resp_cluster]``: the door for clients of Redis Cluster; what bounds and secures the other one holds here, too."""

    listen: str = ""
    advertise: str = ""


class ClusterSettings(_Section, frozen=True):
    """``[cluster]``: the port for other nodes."""

    listen: str = "7379"
    join: tuple[str, ...] = ()
    id: int = 0
    heartbeat: float = limits.HEARTBEAT_INTERVAL_SECONDS
    silence: float = limits.LINK_SILENCE_SECONDS
    connect_timeout: float = limits.CONNECT_TIMEOUT_SECONDS
    hello_timeout: float = limits.HELLO_TIMEOUT_SECONDS
    auth_timeout: float = limits.AUTH_TIMEOUT_SECONDS
    idle_timeout: float = limits.LINK_IDLE_SECONDS
    request_timeout: float = limits.REQUEST_TIMEOUT_SECONDS
    request_attempts: int = limits.REQUEST_ATTEMPTS_COUNT
    handshakes_max: int = limits.HANDSHAKES_MAX_COUNT
    reconnect_first: float = limits.RECONNECT_FIRST_SECONDS
    reconnect_max: float = limits.RECONNECT_MAX_SECONDS
    max_nodes: int = limits.MAX_NODES_COUNT
    max_frame: int = limits.MAX_FRAME_BYTES
    receive_budget: int = limits.RECEIVE_BUDGET_BYTES
    frame_timeout: float = limits.FRAME_TIMEOUT_SECONDS
    resync_bytes_max: int = limits.RESYNC_MAX_BYTES
    errors_max: int = limits.ERRORS_MAX_COUNT
    batch_frames: int = limits.BATCH_MAX_COUNT
    batch_bytes: int = limits.BATCH_MAX_BYTES
    batch_delay: float = 0.0
    streams_max: int = limits.STREAMS_MAX_COUNT
    vnodes: int = limits.VNODES_COUNT
    routing: str = "forward"
    on_partition: str = "serve"
    relay: bool = True
    forward_timeout: float = limits.FORWARD_TIMEOUT_SECONDS


class AdminSettings(_Section, frozen=True):
    """``[admin]``: the HTTP port for operators."""

    listen: str = "8379"


class MemorySettings(_Section, frozen=True):
    """``[memory]``."""

    maxmemory: int = 0
    policy: str = "none"
    samples: int = limits.EVICTION_SAMPLES_COUNT
    expiry_budget: float = limits.EXPIRY_TICK_BUDGET_SECONDS


class ReplicationSettings(_Section, frozen=True):
    """``[replication]``."""

    replicas: int = limits.REPLICAS_COUNT
    repair_interval: float = limits.REPAIR_INTERVAL_SECONDS
    rebalance_rate: int = limits.REBALANCE_BYTES_PER_SECOND
    lease: float = limits.LEASE_SECONDS
    window: int = limits.REPLICATION_WINDOW_COUNT
    window_bytes: int = limits.REPLICATION_WINDOW_BYTES
    outbox: int = limits.REPLICATION_OUTBOX_MAX_COUNT
    tombstones_max: int = limits.TOMBSTONES_MAX_COUNT
    tombstone_ttl: float = limits.TOMBSTONE_TTL_SECONDS
    clock_skew_max: float = limits.CLOCK_SKEW_MAX_SECONDS


class PersistenceSettings(_Section, frozen=True):
    """``[persistence]``: how a node keeps its own stores over a restart."""

    mode: str = "none"
    fsync: str = "everysec"
    snapshot_after: tuple[str, ...] = limits.PERSIST_SNAPSHOTS
    rewrite_after: int = limits.PERSIST_REWRITE_BYTES
    rewrite_growth: int = limits.PERSIST_REWRITE_PERCENT
    segment: int = limits.PERSIST_SEGMENT_BYTES


class StorageSettings(_Section, frozen=True):
    """``[storage]``: the tier behind the nodes; what a storage node keeps in, and how nodes write to it."""

    backend: str = "lmdb"
    url: str = ""
    url_file: str = ""
    path: str = ""
    batch: int = limits.STORAGE_BATCH_COUNT
    flush_interval: float = limits.STORAGE_FLUSH_SECONDS
    queue: int = limits.STORAGE_QUEUE_MAX_COUNT
    timeout: float = limits.STORAGE_TIMEOUT_SECONDS


class LoadingSettings(_Section, frozen=True):
    """``[loading]``: where keys come from that are read and are not there; off where no loader is named."""

    loader: str = ""
    stores: tuple[str, ...] = ("default",)
    ttl: float = limits.LOADING_TTL_SECONDS
    negative_ttl: float = limits.LOADING_NEGATIVE_TTL_SECONDS
    stale: float = 0.0
    beta: float = 1.0
    timeout: float = limits.LOADING_TIMEOUT_SECONDS
    concurrency: int = limits.LOADING_CONCURRENCY_COUNT


class ProxySettings(_Section, frozen=True):
    """``[proxy]``: how a proxy reads, what it keeps near, and when it leaves a node alone."""

    coalesce: bool = True
    near_cache: int = 0
    near_cache_max_age: float = limits.NEAR_MAX_AGE_SECONDS
    near_cache_stores: tuple[str, ...] = ()
    read_from: str = "primary"
    read_from_stores: tuple[str, ...] = ()
    hedge_percentile: float = 0.0
    filters: bool = False
    breaker_failures: int = limits.BREAKER_FAILURES_COUNT
    breaker_backoff: float = limits.BREAKER_BACKOFF_SECONDS
    breaker_backoff_max: float = limits.BREAKER_BACKOFF_MAX_SECONDS


class RaftSettings(_Section, frozen=True):
    """``[raft]``: the log that all members share."""

    heartbeat: float = limits.RAFT_HEARTBEAT_SECONDS
    election: float = limits.RAFT_ELECTION_SECONDS
    lease: bool = False
    segment: int = limits.RAFT_SEGMENT_BYTES
    snapshot_after: int = limits.RAFT_SNAPSHOT_AFTER_BYTES
    keep: int = limits.RAFT_KEEP_ENTRIES_COUNT
    voters: int = limits.RAFT_VOTERS_MAX_COUNT
    out_after: float = limits.RAFT_OUT_AFTER_SECONDS


class SecuritySettings(_Section, frozen=True):
    """``[security]``."""

    insecure: bool = False
    auth: str = "none"
    key_file: str = ""
    signing: bool = True
    signature: str = "aes-gmac"
    clock_skew: float = limits.CREDENTIAL_SKEW_SECONDS
    failure_delay: float = limits.AUTH_FAILURE_DELAY_SECONDS


class TLSSettings(_Section, frozen=True):
    """``[cluster_tls]``, ``[resp_tls]``, ``[admin_tls]``: the certificates of one port; TLS is on where there is a certificate."""

    certificate: str = ""
    key: str = ""
    ca: str = ""
    clients: str = "none"
    minimum: str = "1.2"


class CompressionSettings(_Section, frozen=True):
    """``[compression]``: of frames between nodes."""

    codec: str = "off"
    threshold: int = limits.COMPRESSION_THRESHOLD_BYTES
    ratio_max: int = limits.COMPRESSION_RATIO_MAX


class RateSettings(_Section, frozen=True):
    """``[rate]``: the token bucket of each link; off where ``per_second`` is 0."""

    per_second: float = 0.0
    burst: int = limits.RATE_BURST_COUNT
    policy: str = "pause"
    costs: tuple[str, ...] = ()


class TracingSettings(_Section, frozen=True):
    """``[tracing]``."""

    sample: float = 0.0
    export: str = "off"
    endpoint: str = ""


class PluginSettings(_Section, frozen=True):
    """``[plugins]``."""

    strict: bool = False
    disabled: tuple[str, ...] = ()


class Settings(_Section, frozen=True):
    """All settings of a node."""

    node: NodeSettings = NodeSettings()
    resp: RespSettings = RespSettings()
    resp_cluster: RespClusterSettings = RespClusterSettings()
    cluster: ClusterSettings = ClusterSettings()
    admin: AdminSettings = AdminSettings()
    memory: MemorySettings = MemorySettings()
    replication: ReplicationSettings = ReplicationSettings()
    persistence: PersistenceSettings = PersistenceSettings()
    storage: StorageSettings = StorageSettings()
    loading: LoadingSettings = LoadingSettings()
    proxy: ProxySettings = ProxySettings()
    raft: RaftSettings = RaftSettings()
    security: SecuritySettings = SecuritySettings()
    cluster_tls: TLSSettings = TLSSettings(clients="require")
    resp_tls: TLSSettings = TLSSettings()
    admin_tls: TLSSettings = TLSSettings()
    compression: CompressionSettings = CompressionSettings()
    rate: RateSettings = RateSettings()
    tracing: TracingSettings = TracingSettings()
    plugins: PluginSettings = PluginSettings()


@cache
def setting_names() -> Mapping[str, Any]:
    """Return every ``section.key`` and its type."""
    return MappingProxyType(
        {f"{section}.{key}": kind for section, cls in get_type_hints(Settings).items() for key, kind in get_type_hints(cls).items()}
    )
