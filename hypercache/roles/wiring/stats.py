"""A node's statistics: INFO sections, /stats and /metrics."""

import os
import platform
import resource
import sys
import time
from itertools import chain
from typing import TYPE_CHECKING, Any

import msgspec

from hypercache._tasks import scheduler_of
from hypercache.admin.external_replicas import external_replica_stats
from hypercache.admin.remotes import remote_stats
from hypercache.admin.traffic import Traffic
from hypercache.cluster.control.raft_stats import raft_metrics
from hypercache.limits import EXPIRY_TICK_SECONDS
from hypercache.net.metrics import links_by_state
from hypercache.net.reactor._loop_monitor import loop_monitor_of
from hypercache.net.reactor.idle import idle_detector_of
from hypercache.replication.lag import LagMonitor
from hypercache.resp.commands.server.info import human
from hypercache.resp.stats.histogram import Durations
from hypercache.ring import NO_NODE
from hypercache.roles.process.resources import resident_bytes, system_memory
from hypercache.version import __version__

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.control.control_plane import ControlPlane
    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.persistence.identity import Identity
    from hypercache.replication.ring_view import RingView
    from hypercache.replication.service import Replication
    from hypercache.resp import ServerContext
    from hypercache.roles.environment import Environment
    from hypercache.roles.wiring.cluster_port import ClusterPort
    from hypercache.store import Keyspace, Store


class NodeStats:
    """The statistics of one node."""

    def __init__(
        self,
        context: Environment,
        keyspace: Keyspace,
        clients: ClientFactory,
        replication: Replication,
        ring: RingView,
        cluster_port: ClusterPort,
        control: ControlPlane,
        *,
        persistence: Callable[[], Mapping[str, Any]],  # returns the persistence section of INFO
        sections: Mapping[str, Callable[[], Mapping[str, Any]]],  # further sections of /stats
    ) -> None:
        self._name = context.name
        self._identity = context.identity
        self._keyspace = keyspace
        self._clients = clients
        self._replication = replication
        self._ring = ring
        self._cluster_port = cluster_port
        self._control = control
        self.lag = LagMonitor(replication.replicator.peers, clients.clock.seconds)
        self._persistence = persistence
        self._sections = sections

    def replication(self) -> Mapping[str, str | int | float]:
        """Return the replication section of INFO."""
        return {**membership_info(self._identity, self._cluster_port), **self._replication.stats()}

    def raft(self) -> Mapping[str, str | int | float]:
        """Return the raft section of INFO."""
        stats = {f"raft_{name}": value for name, value in raft_metrics(self._control.consensus).items()}
        return stats | {"raft_log_fault": self._control.log_error}

    def all(self) -> dict[str, Any]:
        """Return all statistics except those per message type."""
        view, issuer = self._ring.view, self._clients.server.local.fill_leases
        gateway, remotes = self._clients.server.cluster.external_replicas, self._clients.server.cluster.remotes
        return {
            "node": {**identity_stats(self._name, self._identity), "resting": int(idle_detector_of(self._clients.clock).is_on)},
            "clients": client_stats(self._clients),
            "commands": command_stats(self._clients.server),
            "scripts": script_stats(self._clients.server),
            "stores": {
                store.name: {
                    "keys": len(store),
                    "primary_keys": self._primary_keys(store),
                    "unsharded": int(view.of(store.name).unsharded),
                    "bytes": store.used_bytes(),
                    "hits": store.hits,
                    "misses": store.misses,
                    "expired": store.expired - store.expired_copies,
                    "evicted": store.evicted,
                    "conflicts": store.conflict_resolver.conflicts if store.conflict_resolver is not None else 0,
                    "resolver_failures": store.conflict_resolver.failures if store.conflict_resolver is not None else 0,
                    "tombstones": store.tombstones,
                    "tombstones_lost": store.tombstones_lost,
                }
                for store in self._keyspace.all_stores()
            },
            "fill_leases": {} if issuer is None else issuer.stats(),
            "replication": dict(self.replication()),
            "lag": {
                str(node_id): {"member": self._control.state.name_of(node_id), "seconds": round(seconds, 3)}
                for node_id, seconds in self.lag.lags().items()
            },
            "external_replicas": external_replica_stats(() if gateway is None else gateway.reports()),
            "remotes": remote_stats(() if remotes is None else remotes.reports()),
            "slots": self._slots(),
            "persistence": persistence_stats(self._persistence()),
            "raft": raft_metrics(self._control.consensus) | {"has_leader": int(bool(self._control.leader))},
            **{name: dict(section()) for name, section in self._sections.items()},
            "links": peer_link_stats(self._cluster_port),
        }

    def _slots(self) -> dict[str, int]:
        """Return the slots section of /stats. A slot counts once, however many stores it concerns."""
        ring, state = self._ring, self._control.state
        return {"primary": ring.served_by(ring.own_id, state).bit_count(), "unserved": ring.served_by(NO_NODE, state).bit_count()}

    def _primary_keys(self, store: Store) -> int:
        """Return the keys that this node is the primary of. The leader counts those of Raft stores."""
        if store.log is not None:
            return len(store) if self._control.leads else 0
        return len(store) if store.owned is None or not len(store) else store.count_among(store.owned)


def persistence_stats(info: Mapping[str, Any]) -> dict[str, Any]:
    """Return the persistence section of /stats, given that of INFO."""
    error = info.get("hypercache_log_fault") or ("the last snapshot failed" if info.get("rdb_last_bgsave_status") == "err" else "")
    return {
        "mode": info["hypercache_persistence_mode"],
        "error": error,
        "ok": int(not error),
        "loading": info["loading"],
        "last_save_at": info.get("rdb_last_save_time", 0),
        "changes_since_save": info.get("rdb_changes_since_last_save", 0),
        "disk_bytes": info.get("aof_current_size", 0),
    }


def traffic_counters(server: ServerContext) -> Traffic:
    """Return the counters of the traffic history. A forwarded command counts only at the member that received it."""
    server.stats.settle()
    entries = server.table.called()
    keyspace: Any = server.keyspace
    stores = keyspace.all_stores()
    # Python runs forwarded commands with a table of their own, but the compiled core counts them in this one.
    for_peers = Durations().counts if server.core is None else server.core.peer_durations()
    durations = tuple(sum(entry.durations.counts[bucket] for entry in entries) - count for bucket, count in enumerate(for_peers))
    hits, misses = sum(store.hits for store in stores), sum(store.misses for store in stores)
    requests = sum(entry.calls for entry in entries) - sum(for_peers)
    router: Any = server.router
    return Traffic(requests, hits, misses, durations, server.stats.error_replies, 0 if router is None else router.forwarding.sent)


def loop_stats(clock: IReactorTime) -> dict[str, Any]:
    """Return the sections of /stats about a reactor's event loop."""
    if (loop := loop_monitor_of(clock)) is None:
        return {}
    cycles = loop.durations()
    return {
        "loop": {"seconds": cycles.total_ns / 1e9, "within": cycles.within()},
        "pauses": loop.pause_stats(),
        "tasks": msgspec.to_builtins(scheduler_of(clock).totals),
    }


def longest_pause(clock: object) -> dict[str, Any] | None:
    """Return the longest recent pause of a reactor's event loop, for a member's report."""
    if (loop := loop_monitor_of(clock)) is None or (pause := loop.longest_pause()) is None:
        return None
    return {
        "event": pause.name,
        "ms": round(pause.seconds * 1000),
        "cpu_ms": round(pause.cpu_seconds * 1000),
        "age_seconds": int(time.monotonic() - pause.ended_at),
    }


def identity_stats(name: str, identity: Identity) -> Mapping[str, Any]:
    """Return the name, id, boot count and version of a process."""
    return {"name": name, "id": identity.node_id, "boot": identity.boot, "version": __version__}


def client_stats(clients: ClientFactory) -> Mapping[str, int | float]:
    """Return the statistics of the client port."""
    return {
        "connected": len(clients),
        "reserved": len(clients.reserve),
        "max_clients": clients.limits.max_clients,
        "used_ratio": clients.reserve.ordinary_count / max(1, clients.limits.max_clients),
        "accepted": clients.accepted,
        "rejected": clients.rejected,
        "cut": clients.cut,
        "evicted": clients.evicted,
        "throttled": clients.server.admission.throttled_count,
        "throttled_writes": clients.server.stats.throttled_writes,
        "received_bytes": clients.bytes_in,
        "sent_bytes": clients.bytes_out,
        "audit_dropped": clients.server.users.audit.dropped,
    }


def script_stats(server: ServerContext) -> Mapping[str, float]:
    """Return the statistics of scripts."""
    run = server.scripting.overdue
    return {"busy_seconds": 0.0 if run is None else round(server.scripting.seconds() - run.since, 3)}


def command_stats(server: ServerContext) -> Mapping[str, Mapping[str, Any]]:
    """Return call counts and durations per command. ``within`` is a histogram with bucket limits in seconds."""
    server.stats.settle()
    return {
        entry.name: {
            "calls": entry.calls,
            "failures": entry.failures,
            "rejections": entry.rejections,
            "seconds": entry.durations.total_ns / 1e9,
            "within": entry.durations.within(),
        }
        for entry in server.table.called()
    }


def peer_link_stats(cluster_port: ClusterPort) -> Mapping[str, Any]:
    """Return the statistics of the links to other nodes."""
    peers = cluster_port.peers
    return {"states": links_by_state(peers.links), "unfinished_bytes": peers.budget.held, **cluster_port.metrics.link_stats()}


def membership_info(identity: Identity, cluster_port: ClusterPort) -> Mapping[str, str | int | float]:
    """Return the membership fields of INFO's replication section."""
    members = cluster_port.membership.members if cluster_port.membership is not None else []
    return {
        "role": "master",
        "connected_slaves": 0,
        "master_failover_state": "no-failover",
        "master_replid": f"{identity.cluster_id:040x}",
        "master_replid2": "0" * 40,
        # Replication is per key, so there is no stream offset.
        "master_repl_offset": 0,
        "second_repl_offset": -1,
        "repl_backlog_active": 0,
        "hypercache_node_id": identity.node_id,
        "hypercache_cluster_id": identity.cluster_id,
        "hypercache_members": len(members) + 1,
        "hypercache_replaced": int(bool(identity.duplicate)),
        "hypercache_linked_members": sum(member.link is not None for member in members),
    }


def client_info(clients: ClientFactory) -> Mapping[str, str | int | float]:
    """Return the buffer, pub/sub and WATCH fields of INFO's clients section."""
    buffers = set(clients.buffers())
    sessions = [session for client in clients.clients.values() if (session := client.session).channels or session.watched]
    return {
        "client_recent_max_input_buffer": max((read for read, _ in buffers), default=0),
        "client_recent_max_output_buffer": max((waiting for _, waiting in buffers), default=0),
        "pubsub_clients": sum(bool(session.channels) for session in sessions),
        "watching_clients": sum(bool(session.watched) for session in sessions),
        "total_watched_keys": sum(len(session.watched) for session in sessions),
    }


class ProcessStats:
    """The process and memory fields of INFO."""

    def __init__(self, keyspace: Keyspace, clients: ClientFactory) -> None:
        self._keyspace = keyspace
        self._clients = clients
        self._startup = 0

    def begin(self) -> None:
        """Record the current memory use, excluding data, as the start-up baseline."""
        self._startup = max(0, resident_bytes() - self._keyspace.used_bytes())

    def excess_bytes(self) -> int:
        """Return the resident memory beyond the start-up baseline and the data."""
        return resident_bytes() - self._startup - self._keyspace.used_bytes()

    def server(self) -> Mapping[str, str | int | float]:
        """Return the process fields of INFO's server section."""
        system = platform.uname()
        return {
            "os": f"{system.system} {system.release} {system.machine}",
            "arch_bits": 64 if sys.maxsize >> 32 else 32,
            "process_id": os.getpid(),
            "hz": round(1 / EXPIRY_TICK_SECONDS),
            "configured_hz": round(1 / EXPIRY_TICK_SECONDS),
            "executable": sys.executable,
        }

    def memory(self) -> Mapping[str, str | int | float]:
        """Return the process fields of INFO's memory section. The fragmentation ratio is RSS / (baseline + data)."""
        stats: dict[str, str | int | float] = {
            "total_system_memory": system_memory(),
            "mem_clients_normal": sum(chain.from_iterable(self._clients.buffers())),
        }
        resident = resident_bytes()
        if resident:
            needed = self._startup + self._keyspace.used_bytes()
            stats |= {
                "used_memory_rss": resident,
                "used_memory_rss_human": human(resident),
                "used_memory_startup": self._startup,
                "mem_fragmentation_ratio": f"{resident / max(1, needed):.2f}",
                "mem_fragmentation_bytes": resident - needed,
            }
        return stats


def cpu_info() -> Mapping[str, str | int | float]:
    """Return the cpu section of INFO."""
    own = resource.getrusage(resource.RUSAGE_SELF)
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    main = resource.getrusage(resource.RUSAGE_THREAD)
    return {
        "used_cpu_sys": f"{own.ru_stime:.6f}",
        "used_cpu_user": f"{own.ru_utime:.6f}",
        "used_cpu_sys_children": f"{children.ru_stime:.6f}",
        "used_cpu_user_children": f"{children.ru_utime:.6f}",
        "used_cpu_sys_main_thread": f"{main.ru_stime:.6f}",
        "used_cpu_user_main_thread": f"{main.ru_utime:.6f}",
    }
