"""Builds the parts that manage the memory of a node's process."""

from functools import partial
from typing import TYPE_CHECKING, cast

from hypercache.roles._memory import consumers
from hypercache.roles._memory.loading import LoadLimiter
from hypercache.roles._memory.service import MemoryService
from hypercache.roles.process._gc_pacer import GcPacer
from hypercache.roles.process.memory_reclaimer import MemoryReclaimer

if TYPE_CHECKING:
    from hypercache.roles.assembly import NodeParts
    from hypercache.roles.node_context import NodeContext
    from hypercache.roles.wiring.persistence import LocalPersistence


class NodeMemory:
    """The two services, which the node starts before its stores."""

    def __init__(self, context: NodeContext, parts: NodeParts) -> None:
        keyspace, clients, tick = parts.data.keyspace, parts.server.clients, parts.maintenance.tick
        persistence, snapshots = cast("LocalPersistence", parts.data.persistence), clients.server.local.snapshots
        assert snapshots is not None
        self._control = parts.cluster.consensus.control
        self.reclaimer = MemoryReclaimer(
            keyspace,
            context.reactor,
            timer=context.timer,
            excess_bytes=parts.server.process.excess_bytes,
            is_suspended=lambda: bool(clients.server.scheduler.suspended),
            clients_count=lambda: len(clients),
        )
        sources = (
            partial(consumers.of_outboxes, parts.data.sharding.replication.replicator),
            partial(consumers.of_held_messages, clients.server.channels.held),
            partial(consumers.of_backups, snapshots),
            partial(consumers.of_feeds, parts.feeds),
            partial(consumers.of_remote_port, parts.remote_port),
            consumers.RunningScript(clients.server),
            partial(consumers.of_save, persistence),
            partial(consumers.of_raft_log, self._control, self._raft_log_max_bytes),
        )

        def reserved_bytes() -> int:
            return 0 if persistence.saver is None else persistence.saver.lacked_bytes

        parts.cluster.consensus.gateway.memory = clients.server.admission.memory
        self.service = MemoryService(context, keyspace, parts.cluster.port.peers, clients, sources, self.reclaimer, reserved_bytes)
        clients.server.channels.held.memory = self.service.budget
        if parts.remote_port is not None:
            parts.remote_port.peers.memory = self.service.budget
        self.service.budget.checked_near.subscribe(self._shrink_raft_log)
        tick.subscribe(self.reclaimer.tick, self.service.poll)
        if getattr(context.reactor, "alone", False):
            # The garbage collector of an embedding program is its own.
            pacer = GcPacer(timer=context.timer, used_bytes=keyspace.used_bytes, excess_bytes=parts.server.process.excess_bytes)
            tick.subscribe(pacer.tick)
        persistence.limit_loading(LoadLimiter(keyspace, parts.cluster.consensus.limits.recovered_policy, self.service).make_room)

    def _raft_log_max_bytes(self) -> int:
        return self.service.budget.levels.margin // 2

    def _shrink_raft_log(self) -> None:
        if (consensus := self._control.consensus) is not None:
            consensus.shrink_log(self._raft_log_max_bytes())
