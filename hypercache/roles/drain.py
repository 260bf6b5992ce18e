"""The first phase of a node's shutdown, while it still has its links and files."""

from typing import TYPE_CHECKING

from twisted.application.service import Service
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import deferLater

from hypercache.limits import DRAIN_POLL_SECONDS, DRAIN_SECONDS
from hypercache.listeners import Listeners
from hypercache.roles._limits import SCRIPT_STOP_SECONDS
from hypercache.roles.process.last_copy import LastCopy
from hypercache.roles.process.script_stop import finish_script
from hypercache.roles.process.step_down import deliver_bulk, hand_over
from hypercache.roles.process.tuning import log_shutdown_timeout
from hypercache.roles.wiring.client_port import close_clients_gracefully
from hypercache.roles.wiring.ports import CLUSTER_CLIENTS
from hypercache.serving import Event

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster.control.control_plane import ControlPlane
    from hypercache.external_replicas.outbound.feeds import OutboundFeeds
    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.roles.environment import Environment, StorePersistence
    from hypercache.roles.wiring.sharding import ShardingWiring
    from hypercache.roles.wiring.storage_tier import StorageTier


class Drain(Service):
    """Passes a node's work to the other nodes. It is the last service to start, so it is the first to stop."""

    name = "drain"

    def __init__(
        self,
        env: Environment,
        sharding: ShardingWiring,
        control: ControlPlane,
        clients: ClientFactory,
        persistence: StorePersistence,
        has_log_requests: Callable[[], bool] = bool,  # whether commands on raft stores are in progress
        feeds: OutboundFeeds | None = None,
        tier: StorageTier | None = None,
    ) -> None:
        self._tier = tier
        self._feeds = feeds
        self._has_log_requests = has_log_requests
        self.closing: Listeners[[]] = Listeners()  # notified before the client ports close
        self._env = env
        self._clock = env.reactor
        self._sharding = sharding
        self._replication = sharding.replication
        self._control = control
        self._clients = clients
        self._persistence = persistence

    def stopService(self) -> Deferred[None]:
        """Finish the running script, hand over the slots, close the clients, and give up the Raft roles that others need."""
        super().stopService()
        return ensureDeferred(self._drain())

    async def _drain(self) -> None:
        sharding = self._sharding
        last_copy = LastCopy(
            self._env.settings, self._control, sharding.ring, sharding.keyspace, link_to=sharding.links.link_to, clock=self._clock
        )
        await self._finish_script()
        if self._clients.server.scheduler.abandoned:
            # A handover would give the script's writes to other nodes.
            self._replication.catch_up.stop()
        else:
            await deliver_bulk(self._replication.replicator, last_copy.deadline, self._clock)
            await last_copy.around(self._step_down)
            # This node's own replicas are clients.
            await self._deliver_feeds()
        await self.close_clients(last_copy.deadline)
        await self._control.give_up_vote()
        await self._control.resign()

    async def _step_down(self) -> None:
        self._replication.catch_up.stop()
        await hand_over(self._clients.server, self._control, self._sharding.ring, self._clock)

    async def close_clients(self, deadline: float | None = None) -> None:
        """Stop accepting clients, close each one after its last reply, and flush pending changes to the replicas.

        Large changes have until ``deadline`` in reactor time, by default for ``replication.last_copy_wait``.
        """
        scheduler, replicator = self._clients.server.scheduler, self._replication.replicator
        self.closing()
        self._sharding.serving.record(Event.STOPPING, self._clock.seconds())
        await self._env.ports.close("resp", CLUSTER_CLIENTS)
        await close_clients_gracefully(self._clients, self._clock)
        await self._finish_log_requests()
        # Another node, or a client that has gone, may have started a script.
        scheduler.close()
        await self._finish_script()
        if deadline is None:
            deadline = self._clock.seconds() + self._env.settings.replication.last_copy_wait
        if not scheduler.abandoned:
            await deliver_bulk(replicator, deadline, self._clock)
        await replicator.flush().addTimeout(DRAIN_SECONDS, self._clock).addErrback(log_shutdown_timeout)
        await self._deliver_feeds()
        if self._tier is not None and not scheduler.abandoned:
            await self._tier.deliver()

    async def _deliver_feeds(self) -> None:
        if self._feeds is not None:
            await self._feeds.deliver()

    async def _finish_log_requests(self) -> None:
        """Wait for the commands on raft stores that proxies have sent before this node began to refuse them."""
        deadline = self._clock.seconds() + DRAIN_SECONDS
        while self._has_log_requests() and self._clock.seconds() < deadline:
            await deferLater(self._clock, DRAIN_POLL_SECONDS)

    async def _finish_script(self) -> None:
        timeout = 0.0 if self._persistence.discards_at_stop else SCRIPT_STOP_SECONDS
        await finish_script(self._clients.server, self._replication.changes, self._clock, timeout)
