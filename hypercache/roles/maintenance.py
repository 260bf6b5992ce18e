"""A node's periodic work: monitors, expiry, eviction and idle detection."""

from typing import TYPE_CHECKING

from twisted.application.service import Service

from hypercache._tasks import Task, scheduler_of
from hypercache.limits import EXPIRY_TICK_SECONDS, FAILOVER_AFTER_SECONDS, REST_TICK_SECONDS
from hypercache.listeners import Listeners
from hypercache.net.reactor.idle import idle_detector_of
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.roles._limits import MAINTENANCE_PAUSE_SECONDS, MAINTENANCE_STEP_SECONDS

if TYPE_CHECKING:
    from hypercache.cluster.control.control_plane import ControlPlane
    from hypercache.net.peers.factory import PeerFactory
    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.roles.environment import Environment
    from hypercache.roles.wiring.sharding import ShardingWiring


class Maintenance(Service):
    """Runs every `EXPIRY_TICK_SECONDS`. Work on the stores is incremental, so that clients are served between steps."""

    name = "maintenance"

    def __init__(
        self, env: Environment, sharding: ShardingWiring, control: ControlPlane, clients: ClientFactory, peers: PeerFactory
    ) -> None:
        self.tick: Listeners[[]] = Listeners()  # notified at each run, before the work on the stores
        self._env = env
        self._keyspace = sharding.keyspace
        self._changes = sharding.replication.changes
        self._control = control
        self._clients = clients
        self._peers = peers
        self._task = PeriodicTask(self._maintain, env.reactor, rests=True)
        self._idle_detector = idle_detector_of(env.reactor)
        self._slices = Task(scheduler_of(env.reactor, env.timer), "expire-cycle", self._maintain_some)

    def startService(self) -> None:
        """Start the periodic task."""
        super().startService()
        may_rest = self._env.settings.cluster.failover_after >= FAILOVER_AFTER_SECONDS  # otherwise a rest would be a stall
        if may_rest and getattr(self._env.reactor, "alone", False):
            # Only if the node has the process to itself: an embedding program sends commands without a socket.
            self._idle_detector.activity = self._activity
        self._task.start(EXPIRY_TICK_SECONDS, now=False)

    def stopService(self) -> None:
        """Stop the periodic task and its remaining steps."""
        super().stopService()
        self._task.stop()
        self._slices.cancel()

    def _maintain(self) -> None:
        self.tick()
        if not self._slices.is_scheduled:
            self._slices.run_now()
        self._idle_detector.poll()

    def _activity(self) -> object:
        """Return a value that changes with every request and every key, link or log change; None if work is due soon."""
        consensus, server = self._control.consensus, self._clients.server
        if consensus is None or not consensus.raft.leader:
            return None
        if server.admission.pause_until_ms or server.scheduler.suspended or self._slices.is_scheduled:
            return None
        due_ms = (self._env.wall() + 2 * REST_TICK_SECONDS) * 1000
        changes = 0
        for store in self._keyspace.all_stores():
            if store.soonest <= due_ms:
                return None
            changes += store.table.changes
        raft = consensus.raft
        requests = self._clients.bytes_in, server.stats.commands_processed
        return requests, changes, raft.term, raft.log.last_index, raft.commit, *self._peers.links

    def _maintain_some(self) -> None:
        if self._clients.server.scheduler.suspended:
            # A suspended script is using the stores.
            return
        begin = self._env.timer()
        end = begin + min(self._env.settings.memory.expiry_budget, MAINTENANCE_STEP_SECONDS)
        self._keyspace.advance(int(self._env.wall() * 1000))
        self._keyspace.maintain(lambda: self._env.timer() > end)
        server = self._clients.server
        if server.admission.pause_until_ms and self._keyspace.now_ms >= server.admission.pause_until_ms:
            # No command has arrived to clear the expired pause.
            server.admission.pause_until_ms = 0
        # A single large value can exceed the step's time budget.
        server.monitor.latencies.sample("expire-cycle", self._keyspace.now_ms, self._env.timer() - begin)
        # Replicate expirations and evictions incrementally too.
        self._changes.dispatch_if_changed()
        if self._env.timer() > end and self.running:
            # The budget ran out before the work was finished.
            self._slices.schedule(MAINTENANCE_PAUSE_SECONDS)
