"""What the settings may be: their units, bounds and choices, and which of them are paths or secrets."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hypercache import limits

if TYPE_CHECKING:
    from collections.abc import Mapping

_TLS: Final = ("cluster_tls", "resp_tls", "admin_tls")

SIZES: Final = frozenset(
    (
        "resp.value_max",
        "resp.query_buffer",
        "resp.output_pause",
        "resp.output_max",
        "cluster.max_frame",
        "cluster.receive_budget",
        "cluster.resync_bytes_max",
        "cluster.batch_bytes",
        "compression.threshold",
        "memory.maxmemory",
        "replication.window_bytes",
        "replication.rebalance_rate",
        "persistence.rewrite_after",
        "persistence.segment",
        "proxy.near_cache",
        "raft.segment",
        "raft.snapshot_after",
    )
)
"""Settings that are bytes, and may be written ``64mb``."""

LOWEST: Final[Mapping[str, float]] = {
    "resp.databases": 1,
    "resp.max_clients": 1,
    "resp.value_max": 1024,
    "resp.query_buffer": 1024,
    "resp.output_pause": 1024,
    "resp.output_max": 1024,
    "resp.output_stall": 0.1,
    "cluster.heartbeat": 0.01,
    "cluster.silence": 0.1,
    "cluster.connect_timeout": 0.1,
    "cluster.hello_timeout": 0.1,
    "cluster.auth_timeout": 0.1,
    "cluster.idle_timeout": 1,
    "cluster.request_timeout": 0.1,
    "cluster.request_attempts": 1,
    "cluster.handshakes_max": 1,
    "cluster.batch_frames": 1,
    "cluster.batch_bytes": 1,
    "cluster.streams_max": 1,
    "cluster.reconnect_first": 0.01,
    "cluster.reconnect_max": 0.01,
    "cluster.max_nodes": 1,
    "cluster.max_frame": 1024,
    "cluster.receive_budget": 1024,
    "cluster.frame_timeout": 0.1,
    "memory.samples": 1,
    "memory.expiry_budget": 0.0001,
    "cluster.vnodes": 1,
    "cluster.forward_timeout": 0.1,
    "replication.replicas": 1,
    "replication.repair_interval": 0.1,
    "replication.lease": 0.1,
    "replication.window": 1,
    "replication.window_bytes": 1024,
    "replication.outbox": 1,
    "replication.clock_skew_max": 0.001,
    "persistence.segment": 4096,
    "storage.batch": 1,
    "storage.queue": 1,
    "storage.timeout": 0.1,
    "loading.timeout": 0.01,
    "loading.concurrency": 1,
    "proxy.near_cache_max_age": 0.001,
    "proxy.breaker_backoff": 0.01,
    "proxy.breaker_backoff_max": 0.01,
    "raft.heartbeat": 0.01,
    "raft.election": 0.05,
    "raft.segment": 4096,
    "raft.snapshot_after": 4096,
    "raft.voters": 1,
    "compression.ratio_max": 2,
    "rate.burst": 1,
}
"""Numbers that must be at least this; all others at least 0."""

HIGHEST: Final[Mapping[str, float]] = {
    "raft.voters": limits.RAFT_VOTERS_MAX_COUNT,
    "replication.replicas": limits.STORE_REPLICAS_MAX_COUNT,
    "cluster.vnodes": limits.VNODES_MAX_COUNT,
    "cluster.id": (1 << 64) - 1,
    # What Hello can say.
    "cluster.max_frame": (1 << 32) - 1,
    "memory.samples": (1 << 31) - 1,
    "resp.tcp_keepalive": (1 << 31) - 1,
    "node.id": (1 << 64) - 1,
    "proxy.hedge_percentile": 99.9,
    "tracing.sample": 1,
}
"""Numbers that must be at most this; for all others there are `HIGHEST_WHOLE` and `LONGEST_SECONDS`."""

HIGHEST_WHOLE: Final = (1 << 63) - 1
LONGEST_SECONDS: Final = 1e11
"""Three thousand years: with it, a time is still one that stamps can hold."""

CHOICES: Final[Mapping[str, tuple[str, ...]]] = {
    **{f"{section}.clients": ("none", "optional", "require") for section in _TLS},
    **{f"{section}.minimum": ("1.2", "1.3") for section in _TLS},
    "resp.debug_command": ("no", "local", "yes"),
    "resp.certificate_user": ("none", "common-name", "alternative-name"),
    "cluster.routing": ("forward", "redirect"),
    "cluster.on_partition": ("serve", "refuse"),
    "proxy.read_from": ("primary", "replica", "nearest"),
    "persistence.mode": ("none", "snapshot", "log", "storage"),
    "persistence.fsync": ("always", "everysec", "no"),
    "security.signature": ("aes-gmac", "hmac-sha256"),
    "compression.codec": ("off", "zstd", "lz4"),
    "rate.policy": ("pause", "reject"),
    "tracing.export": ("off", "otlp", "console"),
}
"""Texts of which there are only these."""

SHARES: Final = frozenset(("rate.per_second", "tracing.sample", "loading.beta", "proxy.hedge_percentile"))
"""Numbers with a point that are no seconds; all others are, and may be written ``500ms``, ``30s``, ``5m``, ``2h``, ``1d``."""

SECRETS: Final = ("resp.password", "storage.url")
"""Settings that no message shows; each may stand in a file of its own, which the setting with ``_file`` behind its name gives."""

PATHS: Final = frozenset(
    (
        "node.data_dir",
        "resp.users_file",
        "storage.path",
        "security.key_file",
        *(f"{section}.{file}" for section in _TLS for file in ("certificate", "key", "ca")),
        *(f"{secret}_file" for secret in SECRETS),
    )
)
"""Settings that are paths: ``~`` is the home directory."""

TOLD: Final = frozenset(("node.name", "node.advertise", "resp.advertise", "resp_cluster.advertise"))
"""Texts that travel in Hello, whose bytes are bounded there."""
