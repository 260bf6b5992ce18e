"""Names the work that the event loop is doing, by the modules on its stack. The names are the events of LATENCY."""

import sys
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Collection
    from types import FrameType

UNNAMED: Final = "event-loop"
"""The name if no module on the stack has one, as when the compiled core serves many clients and links."""

SUSPENDED: Final = "suspended"
"""The name if the process did not run between two cycles, although it had work."""

WORK: Final = {
    "command": "resp.commands resp.execution resp.stats resp.pubsub resp.acl routing proxy",
    "script": "resp.lua scripting",
    "client-io": "net.resp_server",
    "expire-cycle": "store.maintenance store.field_expiry raft_stores.maintenance",
    "eviction-cycle": "store.eviction raft_stores.evictions replication.remote_eviction",
    "active-defrag-cycle": "store.defragmenter",
    "lazy-free": "values.lazy_free roles.process.memory_reclaimer",
    "garbage-collection": "net.reactor._gc_marker roles.process._gc_pacer",
    "snapshot": "persistence.stores.saver persistence.stores.snapshot",
    "log-write": "persistence roles.wiring.persistence",
    "backup": "resp.snapshots store.rdb_snapshot",
    "replication": "replication values._decoded_ahead",
    "repair": "replication.sync",
    "handover": "replication.takeover",
    "slot-table": "ring replication.ring_view",
    "raft": "raft raft_driver raft_stores persistence.raft",
    "cluster-state": "cluster cluster_state",
    "cluster-links": "net.peers net.streams net.layers net.auth cluster.links",
    "authentication": "access",
    "tls": "net.tls",
    "standby": "remote",
    "external-replica": "external_replicas",
    "storage-tier": "storage_tier",
    "monitoring": "admin roles.wiring.stats roles.wiring.admin",
    "tracing": "net.tracing",
    "logging": "roles.process.log_output",
    "plugin-index": "store_plugins",
    "plugin-search": "search",
    "plugin-json": "json_documents",
    "plugin-filters": "filters",
}
"""The modules and packages of `hypercache` that do each kind of work. Those that all kinds use, such as `slots`, have no name."""

_BY_MODULE: Final = {f"hypercache.{module}": name for name, modules in WORK.items() for module in modules.split()}
_PLUGINS: Final = "hypercache.plugins."


def work_of_thread(thread_id: int, plugin_packages: Collection[str]) -> str:
    """Return the `work_name` of another thread's stack."""
    return work_name(sys._current_frames().get(thread_id), plugin_packages)


def work_name(frame: FrameType | None, plugin_packages: Collection[str]) -> str:
    """Return the name of the innermost module that has one. The code that an installed plug-in calls counts as that plug-in."""
    name = ""
    while frame is not None:
        # The other thread may have run meanwhile, and cleared the frame.
        module = str((frame.f_globals or {}).get("__name__"))
        package = module.removeprefix(_PLUGINS).partition(".")[0]
        if package in plugin_packages:
            return f"plugin-{package}"
        while module and not name:
            name, module = _BY_MODULE.get(module, ""), module.rpartition(".")[0]
        frame = frame.f_back
    return name or UNNAMED
