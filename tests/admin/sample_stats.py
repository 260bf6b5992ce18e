"""Sample node statistics."""

from typing import Any

from hypercache.admin.remotes import remote_stats
from hypercache.resp.remotes import RemoteReport

SAMPLE_STATS: dict[str, Any] = {
    "node": {"name": 'a "quoted" node', "id": (1 << 64) - 1, "boot": 7, "version": "1.2.3"},
    "clients": {
        "connected": 1,
        "reserved": 0,
        "max_clients": 10,
        "used_ratio": 0.1,
        "accepted": 2,
        "rejected": 3,
        "cut": 4,
        "evicted": 625,
        "audit_dropped": 3,
        "throttled": 7,
        "throttled_writes": 8,
        "received_bytes": 5,
        "sent_bytes": 6,
    },
    "scripts": {"busy_seconds": 0.0},
    "commands": {
        "get": {"calls": 90, "failures": 1, "rejections": 2, "seconds": 0.5, "within": {"1.02e-06": 60, "4.1e-06": 89, "+Inf": 90}},
        "client|list": {
            "calls": 1,
            "failures": 0,
            "rejections": 0,
            "seconds": 2.0,
            "within": {"1.02e-06": 0, "+Inf": 1},
        },
    },
    "stores": {
        "default": {
            "keys": 11,
            "primary_keys": 4,
            "bytes": 12,
            "hits": 13,
            "misses": 14,
            "expired": 15,
            "evicted": 16,
            "conflicts": 17,
            "resolver_failures": 18,
            "tombstones": 19,
            "tombstones_lost": 20,
        },
        "sessions": {
            "keys": 21,
            "primary_keys": 7,
            "bytes": 22,
            "hits": 23,
            "misses": 24,
            "expired": 25,
            "evicted": 26,
            "conflicts": 27,
            "resolver_failures": 28,
            "tombstones": 29,
            "tombstones_lost": 30,
        },
    },
    "plugins": {"greeter": {"slow_calls": 81, "slowest_seconds": 0.25}},
    "loop": {"seconds": 2.5, "within": {"0.00105": 700, "+Inf": 702}},
    "tasks": {"snapshot": {"slices": 300, "seconds": 0.375}},
    "pauses": {"snapshot": {"count": 2, "seconds": 0.75, "cpu_seconds": 0.375, "slowest_seconds": 0.625}},
    "replication": {
        "hypercache_members": 31,
        "hypercache_linked_members": 32,
        "hypercache_level_members": 33,
        "hypercache_outbox_keys": 34,
        "hypercache_full_copies": 35,
        "hypercache_oversized_records": 36,
        "hypercache_refused_messages": 37,
        "hypercache_hint_keys": 61,
        "hypercache_levelling_members": 62,
        "hypercache_levelled_records": 63,
        "hypercache_levelled_bytes": 64,
        "hypercache_slots_behind": 65,
        "hypercache_slots_mended": 66,
        "hypercache_failover_keys": 662,
        "hypercache_slots_dropped": 67,
        "hypercache_slots_taken_over": 68,
        "hypercache_slots_taken_unheard": 69,
        "hypercache_relief_evictions": 70,
    },
    "raft": {
        "term": 51,
        "leads": 1,
        "has_leader": 1,
        "leader": 52,
        "committed": 53,
        "applied": 54,
        "proposals": 55,
        "log_bytes": 56,
        "leaderships": 57,
        "writes": 58,
        "disk_full": 0,
    },
    "fill_leases": {
        f"fill_leases_{name}": number
        for number, name in enumerate(
            ("active", "granted", "filled", "rejected", "released", "timed_out", "refused", "stale_hits"), 901
        )
    },
    "cluster": {"ready": 1, "has_majority": 1, "members_down": 0, "rebalancing": 0, "import_mode": 0},
    "slots": {"primary": 5461, "unserved": 0},
    "losses": {"default": {"lost_slots": 611, "outdated_slots": 612, "lost_at": 613, "awaiting_slots": 614}},
    "lag": {"7": {"member": "seven", "seconds": 1.5}},
    "memory": {"used": 91, "key_limit": 92, "cgroup_limit": 93, "limit": 621, "clients": 622, "snapshots": 623, "replication": 624},
    "persistence": {"ok": 1, "loading": 0, "last_save_at": 94, "changes_since_save": 95, "disk_bytes": 96},
    "token_issuers": {"jwt.staff": {"keys": 2, "age_seconds": 41}},
    "expiry": {"security.key_file": {"expires_at": 97}},
    "workers": {"1": {"pid": 70, "ready": 1, "restarts": 2, "clients": 3, "cpu_seconds": 4.5, "rss": 6}},
    "external_replicas": {
        "10.0.0.5:6379": {"online": 1, "lag_seconds": 0.2, "lag_bytes": 3, "pending_keys": 5, "left_out": 6, "full_copies": 7}
    },
    "remotes": remote_stats([RemoteReport("dr", "default", "source", "in-sync")]),
    "storage": {"written": 81, "put_off": 82, "refused": 83, "fetched": 84, "found": 85},
    "links": {"states": {"connected": 41, "closing": 42}, "unfinished_bytes": 43},
}
