"""All settings, by section. Each field declares its type, rules and default."""

from functools import cache
from types import MappingProxyType
from typing import TYPE_CHECKING, Annotated, Any, Final, get_type_hints

import msgspec

from hypercache import limits
from hypercache.config import _limits, data_kinds
from hypercache.config.bounds import Spec
from hypercache.masking import MASK, masked_repr, masked_value
from hypercache.releases import FEATURE_LEVEL_MAX

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

_INT_MAX: Final = (1 << 31) - 1
WITH_SUBSECTIONS: Final = ("plugins", "jwt")
"""These sections have the values of ``[section.NAME]`` in their field ``sections``."""


class _Section(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A group of settings. Its `repr` hides the secret ones."""

    def __repr__(self) -> str:
        return masked_repr(self, _secret_keys(type(self)))


def _secret_keys(section: type) -> frozenset[str]:
    hints = get_type_hints(section, include_extras=True)
    return frozenset(key for key, hint in hints.items() if getattr(hint, "__metadata__", (Spec(),))[0].secret)


class NodeSettings(_Section, frozen=True):
    """``[node]``."""

    name: Annotated[str, Spec(advertised=True)] = ""
    id: Annotated[int, Spec(max=(1 << 64) - 1)] = 0
    data_dir: Annotated[str, Spec(path=True)] = "./hypercache-data"
    advertise: Annotated[str, Spec(advertised=True)] = ""
    zone: Annotated[str, Spec(advertised=True)] = ""
    replace_former_self: bool = False


class RespSettings(_Section, frozen=True):
    """``[resp]``: the client port."""

    listen: str = "6379"
    advertise: Annotated[str, Spec(advertised=True)] = ""
    password: Annotated[str, Spec(secret=True)] = ""
    password_file: Annotated[str, Spec(path=True)] = ""
    certificate_user: Annotated[str, Spec(choices=("none", "common-name", "alternative-name"))] = "none"
    users_file: Annotated[str, Spec(path=True)] = ""
    debug_command: Annotated[str, Spec(choices=("no", "local", "yes"))] = "no"
    databases: Annotated[int, Spec(min=1)] = limits.DATABASES_COUNT
    stores: tuple[str, ...] = ()
    max_clients: Annotated[int, Spec(min=1)] = limits.CLIENTS_MAX_COUNT
    idle_timeout: Annotated[float, Spec(unit="seconds")] = 0.0
    value_max: Annotated[int, Spec(unit="bytes", min=1024)] = limits.VALUE_MAX_BYTES
    query_buffer: Annotated[int, Spec(unit="bytes", min=1024)] = limits.QUERY_BUFFER_MAX_BYTES
    output_pause: Annotated[int, Spec(unit="bytes", min=1024)] = limits.OUTPUT_BUFFER_PAUSE_BYTES
    output_max: Annotated[int, Spec(unit="bytes", min=1024)] = limits.OUTPUT_BUFFER_MAX_BYTES
    output_stall: Annotated[float, Spec(unit="seconds", min=0.1)] = limits.OUTPUT_STALL_SECONDS
    tcp_keepalive: Annotated[int, Spec(max=(1 << 31) - 1)] = limits.TCP_KEEPALIVE_SECONDS
    notify_keyspace_events: str = ""
    busy_reply_threshold: Annotated[float, Spec(unit="seconds", max=_INT_MAX // 1000)] = limits.BUSY_SECONDS
    acl_pubsub_default: Annotated[str, Spec(choices=("resetchannels", "allchannels"))] = "resetchannels"
    role: Annotated[str, Spec(choices=("auto", "actual"))] = "auto"
    sentinel_names: tuple[str, ...] = ("mymaster",)
    sentinel_auth: bool = True
    replica_backlog: Annotated[int, Spec(unit="bytes", min=1024)] = _limits.REPLICA_BACKLOG_BYTES
    replica_buffer: Annotated[int, Spec(unit="bytes", min=1024)] = _limits.REPLICA_BUFFER_BYTES
    replica_supports: Annotated[tuple[str, ...], Spec(choices=data_kinds.PORTABLE_KINDS)] = ()
    replica_exclude: Annotated[tuple[str, ...], Spec(choices=data_kinds.KINDS)] = ()
    sentinel_master: Annotated[str, Spec(choices=("auto", "source", "local"))] = "auto"
    authenticators: tuple[str, ...] = ()
    second_password: Annotated[str, Spec(secret=True)] = ""
    second_password_file: Annotated[str, Spec(path=True)] = ""
    client_scope: Annotated[str, Spec(choices=("node", "cluster"))] = "cluster"


class RespClusterSettings(_Section, frozen=True):
    """``[resp_cluster]``: the port for Redis Cluster clients. The limits and security settings of ``[resp]`` apply to it too."""

    listen: str = ""
    advertise: Annotated[str, Spec(advertised=True)] = ""


class ClusterSettings(_Section, frozen=True):
    """``[cluster]``: the port for other nodes."""

    listen: str = "7379"
    join: tuple[str, ...] = ()
    bootstrap_expect: int = 0
    id: Annotated[int, Spec(max=(1 << 64) - 1)] = 0
    heartbeat: Annotated[float, Spec(unit="seconds", min=0.01)] = limits.HEARTBEAT_INTERVAL_SECONDS
    silence: Annotated[float, Spec(unit="seconds", min=0.1)] = limits.LINK_SILENCE_SECONDS
    connect_timeout: Annotated[float, Spec(unit="seconds", min=0.1)] = limits.CONNECT_TIMEOUT_SECONDS
    hello_timeout: Annotated[float, Spec(unit="seconds", min=0.1)] = limits.HELLO_TIMEOUT_SECONDS
    auth_timeout: Annotated[float, Spec(unit="seconds", min=0.1)] = limits.AUTH_TIMEOUT_SECONDS
    idle_timeout: Annotated[float, Spec(unit="seconds", min=1)] = limits.LINK_IDLE_SECONDS
    request_timeout: Annotated[float, Spec(unit="seconds", min=0.1)] = limits.REQUEST_TIMEOUT_SECONDS
    request_attempts: Annotated[int, Spec(min=1)] = limits.REQUEST_ATTEMPTS_COUNT
    handshakes_max: Annotated[int, Spec(min=1)] = limits.HANDSHAKES_MAX_COUNT
    reconnect_first: Annotated[float, Spec(unit="seconds", min=0.01)] = limits.RECONNECT_FIRST_SECONDS
    reconnect_max: Annotated[float, Spec(unit="seconds", min=0.01)] = limits.RECONNECT_MAX_SECONDS
    max_nodes: Annotated[int, Spec(min=1)] = limits.MAX_NODES_COUNT
    # Hello carries it in 32 bits.
    max_frame: Annotated[int, Spec(unit="bytes", min=1024, max=(1 << 32) - 1)] = limits.MAX_FRAME_BYTES
    receive_budget: Annotated[int, Spec(unit="bytes", min=1024)] = limits.RECEIVE_BUDGET_BYTES
    frame_timeout: Annotated[float, Spec(unit="seconds", min=0.1)] = limits.FRAME_TIMEOUT_SECONDS
    resync_bytes_max: Annotated[int, Spec(unit="bytes")] = limits.RESYNC_MAX_BYTES
    errors_max: int = limits.ERRORS_MAX_COUNT
    batch_frames: Annotated[int, Spec(min=1)] = limits.BATCH_MAX_COUNT
    batch_bytes: Annotated[int, Spec(unit="bytes", min=1)] = limits.BATCH_MAX_BYTES
    batch_delay: Annotated[float, Spec(unit="seconds")] = 0.0
    streams_max: Annotated[int, Spec(min=1)] = limits.STREAMS_MAX_COUNT
    vnodes: Annotated[int, Spec(min=1, max=limits.VNODES_MAX_COUNT)] = limits.VNODES_COUNT
    sharding: Annotated[str, Spec(choices=("on", "off"))] = "off"
    relay: bool = True
    forward_timeout: Annotated[float, Spec(unit="seconds", min=0.1)] = limits.FORWARD_TIMEOUT_SECONDS
    max_feature_level: Annotated[int, Spec(max=FEATURE_LEVEL_MAX)] = 0
    busy_timeout: Annotated[float, Spec(unit="seconds", max=3600)] = _limits.BUSY_TIMEOUT_SECONDS
    failover_after: Annotated[float, Spec(unit="seconds", min=0.5)] = limits.FAILOVER_AFTER_SECONDS

    @property
    def failover_seconds(self) -> float:
        """`failover_after`, raised if the section was built directly with a slower heartbeat than that allows."""
        ratio = limits.FAILOVER_AFTER_SECONDS / limits.HEARTBEAT_INTERVAL_SECONDS
        return max(self.failover_after, round(ratio * self.heartbeat, 2))

    # The next two have upper limits, because members that do not know `failover_after` replace this node after 2 s.

    @property
    def suspicion_seconds(self) -> float:
        """The silence after which this node must assume that it is about to be replaced. The margin allows for clock drift."""
        return min(self.heartbeat + limits.SUSPICION_PAUSE_SECONDS, 0.9 * self.failover_seconds)

    @property
    def stall_seconds(self) -> float:
        """The pause after which this node may have been replaced. Its last traffic precedes the pause by up to one heartbeat."""
        return min(limits.STALL_SECONDS, self.failover_seconds - self.heartbeat)

    @property
    def busy_seconds(self) -> float:
        """The interval at which this node reports that it is busy."""
        return min(limits.BUSY_INTERVAL_SECONDS, self.failover_after / 4.8)


class AdminSettings(_Section, frozen=True):
    """``[admin]``: the HTTP admin port."""

    listen: str = "8379"
    hosts: tuple[str, ...] = ()


class MemorySettings(_Section, frozen=True):
    """``[memory]``."""

    maxmemory: Annotated[int, Spec(unit="bytes")] = 0
    policy: str = "none"
    samples: Annotated[int, Spec(min=1, max=(1 << 31) - 1)] = limits.EVICTION_SAMPLES_COUNT
    expiry_budget: Annotated[float, Spec(unit="seconds", min=0.0001)] = _limits.EXPIRY_TICK_BUDGET_SECONDS
    limit: Annotated[int, Spec(unit="bytes", min=-1)] = -1
    maxmemory_clients: str = "0"


class EncodingSettings(_Section, frozen=True):
    """``[encoding]``: the limits of Redis' compact encodings (`hypercache.values.encoding_limits.Packing`)."""

    hash_max_listpack_entries: Annotated[int, Spec(max=_INT_MAX)] = 128
    hash_max_listpack_value: Annotated[int, Spec(unit="bytes", max=_INT_MAX)] = 64
    zset_max_listpack_entries: Annotated[int, Spec(max=_INT_MAX)] = 128
    zset_max_listpack_value: Annotated[int, Spec(unit="bytes", max=_INT_MAX)] = 64
    set_max_intset_entries: Annotated[int, Spec(max=_INT_MAX)] = 512
    set_max_listpack_entries: Annotated[int, Spec(max=_INT_MAX)] = 128
    set_max_listpack_value: Annotated[int, Spec(unit="bytes", max=_INT_MAX)] = 64
    list_max_listpack_size: Annotated[int, Spec(min=-5, max=_INT_MAX)] = -2
    stream_node_max_entries: Annotated[int, Spec(max=_INT_MAX)] = 100
    stream_node_max_bytes: Annotated[int, Spec(unit="bytes", max=_INT_MAX)] = 4096
    hll_sparse_max_bytes: Annotated[int, Spec(unit="bytes", max=_INT_MAX)] = 3000


class ReplicationSettings(_Section, frozen=True):
    """``[replication]``."""

    replicas: Annotated[int, Spec(min=1, max=limits.STORE_REPLICAS_MAX_COUNT)] = limits.REPLICAS_COUNT
    repair_interval: Annotated[float, Spec(unit="seconds", min=0.1)] = _limits.REPAIR_INTERVAL_SECONDS
    rebalance_rate: Annotated[int, Spec(unit="bytes")] = _limits.REBALANCE_BYTES_PER_SECOND
    lease: Annotated[float, Spec(unit="seconds", min=0.1)] = _limits.DEFAULT_LEASE_SECONDS
    window: Annotated[int, Spec(min=1)] = limits.REPLICATION_WINDOW_COUNT
    window_bytes: Annotated[int, Spec(unit="bytes", min=1024)] = limits.REPLICATION_WINDOW_BYTES
    outbox: Annotated[int, Spec(min=1)] = limits.REPLICATION_OUTBOX_MAX_COUNT
    tombstones_max: int = limits.TOMBSTONES_MAX_COUNT
    tombstone_ttl: Annotated[float, Spec(unit="seconds")] = limits.TOMBSTONE_TTL_SECONDS
    clock_skew_max: Annotated[float, Spec(unit="seconds", min=0.001)] = limits.CLOCK_SKEW_MAX_SECONDS
    last_copy_wait: Annotated[float, Spec(unit="seconds")] = _limits.LAST_COPY_WAIT_SECONDS


class PersistenceSettings(_Section, frozen=True):
    """``[persistence]``: the node's own log and snapshots."""

    mode: Annotated[str, Spec(choices=("none", "snapshot", "log", "storage"))] = "log"
    fsync: Annotated[str, Spec(choices=("always", "everysec", "no"))] = "everysec"
    snapshot_after: tuple[str, ...] = _limits.PERSIST_SNAPSHOTS
    rewrite_after: Annotated[int, Spec(unit="bytes")] = _limits.PERSIST_REWRITE_BYTES
    rewrite_growth: int = _limits.PERSIST_REWRITE_PERCENT
    segment: Annotated[int, Spec(unit="bytes", min=4096)] = _limits.PERSIST_SEGMENT_BYTES


class StorageSettings(_Section, frozen=True):
    """``[storage]``: the backend of a storage node, and write-behind on cache nodes."""

    backend: str = "lmdb"
    url: Annotated[str, Spec(secret=True)] = ""
    url_file: Annotated[str, Spec(path=True)] = ""
    path: Annotated[str, Spec(path=True)] = ""
    batch: Annotated[int, Spec(min=1)] = _limits.STORAGE_BATCH_COUNT
    flush_interval: Annotated[float, Spec(unit="seconds")] = _limits.STORAGE_FLUSH_SECONDS
    queue: Annotated[int, Spec(min=1)] = _limits.STORAGE_QUEUE_MAX_COUNT
    timeout: Annotated[float, Spec(unit="seconds", min=0.1)] = _limits.STORAGE_TIMEOUT_SECONDS


class LoadingSettings(_Section, frozen=True):
    """``[loading]``: read-through for missing keys; off if no loader is named."""

    loader: str = ""
    stores: tuple[str, ...] = ("default",)
    ttl: Annotated[float, Spec(unit="seconds")] = _limits.LOADING_TTL_SECONDS
    negative_ttl: Annotated[float, Spec(unit="seconds")] = _limits.LOADING_NEGATIVE_TTL_SECONDS
    stale: Annotated[float, Spec(unit="seconds")] = 0.0
    beta: float = 1.0
    timeout: Annotated[float, Spec(unit="seconds", min=0.01)] = _limits.LOADING_TIMEOUT_SECONDS
    concurrency: Annotated[int, Spec(min=1)] = _limits.LOADING_CONCURRENCY_COUNT


class ProxySettings(_Section, frozen=True):
    """``[proxy]``: read routing, the near cache, circuit breakers and workers."""

    near_cache: Annotated[int, Spec(unit="bytes")] = 0
    near_cache_max_age: Annotated[float, Spec(unit="seconds", min=0.001)] = _limits.NEAR_MAX_AGE_SECONDS
    near_cache_stores: tuple[str, ...] = ()
    read_from: Annotated[str, Spec(choices=("primary", "replica", "nearest"))] = "primary"
    read_from_stores: tuple[str, ...] = ()
    hedge_percentile: Annotated[float, Spec(max=99.9)] = 0.0
    filters: bool = False
    breaker_failures: int = limits.BREAKER_FAILURES_COUNT
    breaker_backoff: Annotated[float, Spec(unit="seconds", min=0.01)] = limits.BREAKER_BACKOFF_SECONDS
    breaker_backoff_max: Annotated[float, Spec(unit="seconds", min=0.01)] = limits.BREAKER_BACKOFF_MAX_SECONDS
    workers: Annotated[int, Spec(max=limits.WORKERS_MAX_COUNT)] = 0


class RaftSettings(_Section, frozen=True):
    """``[raft]``: the log that all members share."""

    heartbeat: Annotated[float, Spec(unit="seconds", min=0.01)] = _limits.RAFT_HEARTBEAT_SECONDS
    election: Annotated[float, Spec(unit="seconds", min=0.05)] = _limits.RAFT_ELECTION_SECONDS
    lease: bool = False
    segment: Annotated[int, Spec(unit="bytes", min=4096)] = limits.RAFT_SEGMENT_BYTES
    snapshot_after: Annotated[int, Spec(unit="bytes", min=4096)] = _limits.RAFT_SNAPSHOT_AFTER_BYTES
    keep: int = _limits.RAFT_KEEP_ENTRIES_COUNT
    voters: Annotated[int, Spec(min=1, max=limits.RAFT_VOTERS_MAX_COUNT)] = limits.RAFT_VOTERS_MAX_COUNT
    out_after: Annotated[float, Spec(unit="seconds")] = limits.RAFT_OUT_AFTER_SECONDS


class SecuritySettings(_Section, frozen=True):
    """``[security]``."""

    insecure: bool = False
    auth: str = "none"
    key_file: Annotated[str, Spec(path=True)] = ""
    signing: bool = True
    signature: Annotated[str, Spec(choices=("aes-gmac", "hmac-sha256"))] = "aes-gmac"
    clock_skew: Annotated[float, Spec(unit="seconds")] = _limits.CREDENTIAL_SKEW_SECONDS
    failure_delay: Annotated[float, Spec(unit="seconds")] = limits.AUTH_FAILURE_DELAY_SECONDS
    programs: tuple[str, ...] = ()


class TLSSettings(_Section, frozen=True):
    """``[cluster_tls]``, ``[resp_tls]``, ``[admin_tls]``, ``[remote_tls]``: TLS for one port; on if a certificate is set."""

    certificate: Annotated[str, Spec(path=True)] = ""
    key: Annotated[str, Spec(path=True)] = ""
    ca: Annotated[str, Spec(path=True)] = ""
    clients: Annotated[str, Spec(choices=("none", "optional", "require"))] = "none"
    minimum: Annotated[str, Spec(choices=("1.2", "1.3"))] = "1.2"


class CompressionSettings(_Section, frozen=True):
    """``[compression]``: of frames between nodes."""

    codec: Annotated[str, Spec(choices=("off", "zstd", "lz4"))] = "off"
    threshold: Annotated[int, Spec(unit="bytes")] = limits.COMPRESSION_THRESHOLD_BYTES
    ratio_max: Annotated[int, Spec(min=2)] = limits.COMPRESSION_RATIO_MAX


class RateSettings(_Section, frozen=True):
    """``[rate]``: the token bucket of each link; off if ``per_second`` is 0."""

    per_second: float = 0.0
    burst: Annotated[int, Spec(min=1)] = limits.RATE_BURST_COUNT
    policy: Annotated[str, Spec(choices=("pause", "reject"))] = "pause"
    costs: tuple[str, ...] = ()


class TracingSettings(_Section, frozen=True):
    """``[tracing]``."""

    sample: Annotated[float, Spec(max=1)] = 0.0
    export: Annotated[str, Spec(choices=("off", "otlp", "console"))] = "off"
    endpoint: str = ""


class LogSettings(_Section, frozen=True):
    """``[log]``."""

    level: Annotated[str, Spec(choices=("debug", "info", "warning", "error"))] = "info"
    format: Annotated[str, Spec(choices=("text", "json"))] = "text"
    frames: tuple[str, ...] = ()


class PluginSettings(_Section, frozen=True):
    """``[plugins]``, and the sections ``[plugins.NAME]`` (`hypercache.config._plugin_sections`)."""

    strict: bool = True
    disabled: tuple[str, ...] = ()
    # The unparsed values of those sections, by ``NAME.key``. The name from an environment variable has no dot.
    sections: Annotated[tuple[tuple[str, Any], ...], Spec(secret=True)] = ()


class JSONSettings(_Section, frozen=True):
    """``[json]``: the bundled plug-in for JSON documents."""

    document_max: Annotated[int, Spec(unit="bytes", min=1024)] = _limits.JSON_DOCUMENT_MAX_BYTES


class RemoteSettings(_Section, frozen=True):
    """``[remote]``: the port for a source or standby cluster."""

    listen: str = "off"
    advertise: Annotated[str, Spec(advertised=True)] = ""
    key_file: Annotated[str, Spec(path=True)] = ""
    rate: Annotated[int, Spec(unit="bytes")] = 0
    site: int = 0


class JWTSettings(_Section, frozen=True):
    """``[jwt]``: the bundled authenticator for tokens, and the sections ``[jwt.NAME]`` (`hypercache.config._issuers`)."""

    keys: str = ""
    issuer: str = ""
    audience: tuple[str, ...] = ()
    user_claim: str = "sub"
    users: tuple[str, ...] = ()
    keys_ca: Annotated[str, Spec(path=True)] = ""
    keys_token_file: Annotated[str, Spec(path=True)] = ""
    # The parsed values of those sections, by ``NAME.key``.
    sections: tuple[tuple[str, Any], ...] = ()


class AuditSettings(_Section, frozen=True):
    """``[audit]``: the log of logins, denials and administrative commands."""

    file: Annotated[str, Spec(path=True)] = ""
    max_size: Annotated[int, Spec(unit="bytes")] = _limits.AUDIT_FILE_MAX_BYTES


class Settings(_Section, frozen=True):
    """All settings of a node.

    Attributes:
        node: the section ``[node]``, with the node's name and data directory.
        cluster: the section ``[cluster]``, for the links to other nodes.
        security: the section ``[security]``.
        storage: the section ``[storage]``, for the storage tier.
        loading: the section ``[loading]``, for loaders.
        resp: the section ``[resp]``, for the client port.
        json: the section ``[json]``, for JSON documents.
    """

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
    encoding: EncodingSettings = EncodingSettings()
    log: LogSettings = LogSettings()
    json: JSONSettings = JSONSettings()
    remote: RemoteSettings = RemoteSettings()
    remote_tls: TLSSettings = TLSSettings(clients="require")
    jwt: JWTSettings = JWTSettings()
    audit: AuditSettings = AuditSettings()


@cache
def setting_names() -> Mapping[str, Any]:
    """Return every ``section.key`` and its type."""
    return MappingProxyType({name: hint.__origin__ if hasattr(hint, "__metadata__") else hint for name, hint in _hints()})


@cache
def setting_specs() -> Mapping[str, Spec]:
    """Return every ``section.key`` and its rules."""
    return MappingProxyType({name: getattr(hint, "__metadata__", (Spec(),))[0] for name, hint in _hints()})


def _hints() -> Iterator[tuple[str, Any]]:
    for section, cls in get_type_hints(Settings).items():
        for key, hint in get_type_hints(cls, include_extras=True).items():
            if key != "sections":
                yield f"{section}.{key}", hint


def secret_names() -> list[str]:
    """Return the settings whose values are never shown."""
    return [name for name, spec in setting_specs().items() if spec.secret]


def masked_settings(settings: Settings) -> Settings:
    """Return the settings for display, with their secrets masked."""
    sections = msgspec.structs.asdict(settings)
    for name, section in sections.items():
        values, secrets = msgspec.structs.asdict(section), _secret_keys(type(section))
        sections[name] = type(section)(**{key: masked_value(value, is_secret=key in secrets) for key, value in values.items()})
    sections["plugins"] = msgspec.structs.replace(
        sections["plugins"], sections=tuple((name, MASK) for name, _ in settings.plugins.sections)
    )
    return Settings(**sections)
