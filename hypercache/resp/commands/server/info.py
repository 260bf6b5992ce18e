"""INFO sections and formatting."""

from itertools import compress
from typing import TYPE_CHECKING, Final

from hypercache.resp.acl import permissions
from hypercache.resp.commands.server.replication import remote_fields, replica_fields
from hypercache.resp.commands.server.role import role_fields
from hypercache.resp.execution.import_source import importer_count
from hypercache.resp.pubsub.channels import CHANNEL, PATTERN, SHARD
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.resp.context import ServerContext
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

_EVERYTHING: Final = frozenset(("all", "everything"))
_NOT_BY_DEFAULT: Final = frozenset(("commandstats", "latencystats", "hotkeys"))
_UNITS: Final = ((1 << 30, "G"), (1 << 20, "M"), (1 << 10, "K"))


def human(size: int) -> str:
    """Format a size as Redis does: ``1.50M``."""
    for unit, letter in _UNITS:
        if size >= unit:
            return f"{size / unit:.2f}{letter}"
    return f"{size}B"


def _setting(server: ServerContext, name: str) -> str:
    parameter = server.config.parameters.all().get(name)
    return "" if parameter is None else parameter.read()


def _server(server: ServerContext) -> Mapping[str, str | int | float]:
    uptime = max(0, server.keyspace.now_ms - server.process.started_ms) // 1000
    return {
        "redis_version": server.redis_version,
        "redis_git_sha1": "00000000",
        "redis_git_dirty": 0,
        "hypercache_version": server.process.version,
        "hypercache_core": "compiled",
        "redis_mode": "standalone",
        "run_id": server.process.run_id,
        "tcp_port": next((port for name in ("port", "tls-port") if (port := _setting(server, name)) not in ("", "0")), 0),
        "server_time_usec": server.keyspace.now_ms * 1000,
        "uptime_in_seconds": uptime,
        "uptime_in_days": uptime // 86400,
        "io_threads_active": 0,
    }


def _clients(server: ServerContext) -> Mapping[str, str | int | float]:
    paused_ms = max(0, server.admission.pause_until_ms - server.keyspace.now_ms)
    return {
        "connected_clients": len(server.clients),
        "maxclients": _setting(server, "maxclients"),
        "blocked_clients": server.clients.paused + (0 if server.waiting is None else server.waiting.blocked),
        "clients_in_timeout_table": 0 if server.waiting is None else server.waiting.timed,
        "throttled_clients": server.admission.throttled_count,
        "tracking_clients": len(server.trackers),
        "total_blocking_keys": 0 if server.waiting is None else server.waiting.key_counts[0],
        "total_blocking_keys_on_nokey": 0 if server.waiting is None else server.waiting.key_counts[1],
        "paused_reason": "client_pause" if paused_ms else "none",
        "paused_actions": ("write" if server.admission.pause_writes_only else "all") if paused_ms else "none",
        "paused_timeout_milliseconds": paused_ms,
        "import_mode": int(server.keyspace.importing),
        "import_source_clients": importer_count(server),
    }


def _memory(server: ServerContext) -> Mapping[str, str | int | float]:
    used = server.keyspace.used_bytes()
    peak = server.keyspace.peak_bytes
    limit = server.keyspace.configured_maxmemory
    libraries = [] if server.cluster.libraries is None else server.cluster.libraries.all().values()
    scripts_bytes, functions_bytes = server.scripting.scripts.used_bytes, server.scripting.functions.used_bytes
    tags = [store.tag_stats() for store in server.keyspace.all_stores()]
    return {
        "used_memory": used,
        "used_memory_human": human(used),
        "used_memory_peak": peak,
        "used_memory_peak_human": human(peak),
        "used_memory_peak_perc": f"{100 * used / max(1, peak):.2f}%",
        "used_memory_dataset": used,
        "used_memory_lua": scripts_bytes,
        "used_memory_lua_human": human(scripts_bytes),
        "used_memory_vm_eval": scripts_bytes,
        "used_memory_vm_functions": functions_bytes,
        "used_memory_vm_total": scripts_bytes + functions_bytes,
        "number_of_cached_scripts": len(server.scripting.scripts),
        "number_of_functions": sum(len(library.functions) for library in libraries),
        "number_of_libraries": len(libraries),
        "number_of_tags": sum(count for count, _, _ in tags),
        "number_of_tag_entries": sum(entries for _, entries, _ in tags),
        "used_memory_tags": sum(size for _, _, size in tags),
        "used_memory_plugins": sum(store.plugin_bytes() for store in server.keyspace.all_stores()),
        "maxmemory": limit,
        "maxmemory_human": human(limit),
        "maxmemory_policy": _setting(server, "maxmemory-policy"),
        "mem_not_counted_for_evict": server.keyspace.operation_log_bytes(),
        **server.keyspace.defragmenter.memory_fields(),
        # Flushed data that is not yet freed. Checking for it frees a small part.
        "lazyfree_pending_objects": sum(store.release_one() for store in server.keyspace.all_stores()),
    }


_DENIED: Final = {
    "auth": permissions.AUTH,
    "cmd": permissions.COMMAND,
    "key": permissions.KEY,
    "channel": permissions.CHANNEL,
    "db": permissions.DATABASE,
}


def _stats(server: ServerContext) -> Mapping[str, str | int | float]:
    stores = list(server.keyspace.all_stores())
    clients, channels, rates = server.clients, server.channels, server.stats.rates
    plugins = server.local.store_plugins
    return {
        "total_connections_received": clients.accepted,
        "total_commands_processed": server.stats.commands_processed,
        "instantaneous_ops_per_sec": round(rates.of("commands")),
        "total_net_input_bytes": clients.bytes_in,
        "total_net_output_bytes": clients.bytes_out,
        "instantaneous_input_kbps": f"{rates.of('input') / 1024:.2f}",
        "instantaneous_output_kbps": f"{rates.of('output') / 1024:.2f}",
        "rejected_connections": clients.rejected,
        "client_output_buffer_limit_disconnections": clients.cut,
        "expired_subkeys": sum(store.expired_fields for store in stores),
        "expired_keys": sum(store.expired for store in stores),
        "evicted_keys": sum(store.evicted for store in stores),
        "evicted_clients": clients.evicted,
        "evicted_scripts": server.scripting.scripts.evicted,
        "keyspace_hits": sum(store.hits for store in stores),
        "keyspace_misses": sum(store.misses for store in stores),
        "pubsub_channels": channels.count_of(CHANNEL),
        "pubsub_patterns": channels.count_of(PATTERN),
        "pubsubshard_channels": channels.count_of(SHARD),
        # Snapshots are written without forking.
        "latest_fork_usec": 0,
        "total_forks": 0,
        **server.keyspace.defragmenter.stats_fields(),
        "migrate_cached_sockets": 0 if server.local.targets is None else len(server.local.targets),
        **server.trackers.stats(),
        **({} if server.local.fill_leases is None else server.local.fill_leases.stats()),
        "total_error_replies": server.stats.error_replies,
        **{f"acl_access_denied_{short}": server.users.denials.counts[reason] for short, reason in _DENIED.items()},
        **_event_loop(server),
        "protocol_errors": server.stats.protocol_errors,
        "total_throttled_writes": server.stats.throttled_writes,
        "plugin_backlog_seconds": f"{0 if plugins is None else plugins.backlog_seconds():.3f}",
    }


def _event_loop(server: ServerContext) -> Mapping[str, int]:
    """Return the fields of Valkey about the event loop. Durations are in microseconds."""
    (cycles, total_ns), rates = server.stats.cycles(), server.stats.loop_rates
    return {
        "eventloop_cycles": cycles,
        "eventloop_duration_sum": total_ns // 1000,
        "eventloop_duration_cmd_sum": sum(entry.durations.total_ns for entry in server.table.called()) // 1000,
        "instantaneous_eventloop_cycles_per_sec": round(rates.of("cycles")),
        "instantaneous_eventloop_duration_usec": round(rates.of("cycle_ns") / (rates.of("cycles") or 1) / 1000),
    }


def _modules(server: ServerContext) -> Mapping[str, str | int | float]:
    """Each module has a line with the same field name, so the values contain the following lines."""
    modules = server.config.modules.items()
    lines = [f"name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]" for name, version in modules]
    return {"module": "\r\nmodule:".join(lines)} if lines else {}


def _commandstats(server: ServerContext) -> Mapping[str, str | int | float]:
    server.stats.settle()
    return {f"cmdstat_{entry.name}": _command_stats(entry) for entry in server.table.called()}


def _command_stats(entry: Command) -> str:
    total_us = entry.durations.total_ns / 1000
    timing = f"usec={total_us:.0f},usec_per_call={total_us / max(1, entry.calls):.2f}"
    return f"calls={entry.calls},{timing},rejected_calls={entry.rejections},failed_calls={entry.failures}"


def _errorstats(server: ServerContext) -> Mapping[str, str | int | float]:
    return {f"errorstat_{kind}": f"count={count}" for kind, count in sorted(server.stats.errors.items())}


def _latencystats(server: ServerContext) -> Mapping[str, str | int | float]:
    if not server.monitor.reports_latencies:
        return {}
    server.stats.settle()
    called = [(entry.name, entry.durations) for entry in server.table.called() if any(entry.durations.counts)]
    return {
        f"latency_percentiles_usec_{name}": ",".join(
            [f"p{each:.10g}={durations.percentile(each / 100):.3f}" for each in server.monitor.percentiles]
        )
        for name, durations in called
    }


def _hot_keys(server: ServerContext) -> Mapping[str, str | int | float]:
    tracker = server.monitor.hot_keys
    return {} if tracker is None else {"hotkeys-tracking-active": int(tracker.poll())}


def _keyspace(session: Session) -> Mapping[str, str | int | float]:
    """Return this node's key counts. Cluster clients sum over all nodes, so they see only the primary slots."""
    fields = {}
    keyspace, router = session.keyspace, session.server.router
    for store in keyspace.all_stores():
        keys, expires = len(store), store.volatile
        owned = router.owned(store) if keys and router is not None and session.clustered and store.log is None else None
        if owned is not None:
            keys = store.count_among(owned)
            expires = expires and sum(map(store.volatile_in_slot, compress(range(SLOTS), owned)))
        if keys:
            index = keyspace.index_of(store)
            counts = f"keys={keys},expires={expires},avg_ttl={store.average_ttl_ms()}"
            if index >= 0:
                fields[f"db{index}"] = counts
            # A named store that a number is mapped to is listed under both.
            if index < 0 or index in keyspace.mapped:
                fields[f"store_{store.name}"] = counts
    return fields


_SECTIONS: Final[Mapping[str, Callable[[ServerContext], Mapping[str, str | int | float]]]] = {
    "server": _server,
    "clients": _clients,
    "memory": _memory,
    "persistence": lambda _: {},
    "stats": _stats,
    "replication": lambda _: {},
    "cpu": lambda _: {},
    "modules": _modules,
    "commandstats": _commandstats,
    "errorstats": _errorstats,
    "latencystats": _latencystats,
    "hotkeys": _hot_keys,
}
"""In Redis' order. The node's wiring adds fields and sections (`ServerStats.sections`)."""


def _section(session: Session, name: str) -> Mapping[str, str | int | float]:
    """Return a section as a client sees it, including the fields that other components add."""
    if name == "keyspace":
        return _keyspace(session)
    if name == "cluster":
        return {"cluster_enabled": int(session.clustered)}
    own, others = _SECTIONS.get(name), session.server.stats.sections.get(name)
    fields = {**({} if own is None else own(session.server)), **({} if others is None else others())}
    if name == "server" and session.clustered:
        fields["redis_mode"] = "cluster"
    elif name == "replication":
        fields |= role_fields(session) | replica_fields(session) | remote_fields(session)
    return fields


def info_text(session: Session, wanted: set[str]) -> str:
    """Return INFO's text. ``wanted`` has lower-case section names, or ``default``, ``all`` or ``everything`` as in Redis."""
    everything = bool(wanted & _EVERYTHING)
    by_default = "default" in wanted
    parts = []
    # The cluster and the keyspace are last, as in Redis.
    for name in {**_SECTIONS, **session.server.stats.sections, "cluster": None, "keyspace": None}:
        if everything or name in wanted or (by_default and name not in _NOT_BY_DEFAULT):
            fields = "".join([f"{field}:{value}\r\n" for field, value in _section(session, name).items()])
            parts.append(f"# {'CPU' if name == 'cpu' else name.capitalize()}\r\n{fields}")
    return "\r\n".join(parts)
