"""A node's remotes as one service: it runs the operator's commands, and passes the requests of both ports to their handlers."""

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import CancelledError, Deferred, ensureDeferred
from twisted.internet.task import deferLater

from hypercache.cluster_state.remotes import standby_of
from hypercache.cluster_state.state import Role
from hypercache.errors import CommandError, RemoteError
from hypercache.remote._limits import REMOTE_REQUEST_MAX_BYTES, REMOTE_VALUE_MAX_BYTES
from hypercache.remote.exchange import Exchanger
from hypercache.remote.messages import Enlist, Exchange, Resume, StepDown, Unit
from hypercache.remote.pairing import Pairing, require_complete_source
from hypercache.remote.promotion import Promotions
from hypercache.remote.standby.gateway import Gateway

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Coroutine, Sequence

    from twisted.python.failure import Failure

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.remote.connection import Connection
    from hypercache.remote.local_cluster import LocalCluster
    from hypercache.remote.member import RemoteMember
    from hypercache.remote.messages import ExternalRequest, Summary
    from hypercache.resp.remotes import RemoteReport


class RemoteService:
    """Implements `hypercache.resp.remotes.Remotes`. ``connect`` returns a new connection to another cluster."""

    def __init__(
        self,
        cluster: LocalCluster,
        member: RemoteMember,
        *,
        connect: Callable[[], Connection],
        leads: Callable[[], bool],
        rng: random.Random,
        has_tier: bool,
    ) -> None:
        self._cluster = cluster
        self._member = member
        self._gateway = Gateway(cluster)
        self._exchanger = Exchanger(cluster, member, connect, leads)
        self._pairing = Pairing(cluster, connect, rng, has_tier=has_tier)
        self._promotions = Promotions(cluster, self._exchanger, connect, rng)
        self._tasks: dict[Deferred[Any], None] = {}

    def maintain(self) -> None:
        """Do the periodic work."""
        self._exchanger.tick()
        self._member.maintain()

    def stop(self) -> None:
        """End all work."""
        self._member.stop()
        self._exchanger.stop()
        for task in list(self._tasks):
            task.cancel()

    def serve(self, link: PeerLink, request: ExternalRequest) -> Any:
        """Handle a request of another cluster (`hypercache.remote.channel.Responder`)."""
        if isinstance(request, Unit):
            return self._gateway.receive(link, request)
        if isinstance(request, Exchange):
            return self._run(self._exchanger.answer(request))
        if isinstance(request, StepDown):
            return self._run(self._promotions.step_down(request))
        if isinstance(request, Enlist):
            return self._run(self._pairing.enlist(request))
        if isinstance(request, Resume):
            return self._run(self._pairing.resume_for(request))
        return self._run(self._pairing.remove_for(request))

    def request_limit(self) -> int:
        """Return the size of the largest request that another cluster may send now."""
        if standby_of(self._cluster.state()) is None:
            return REMOTE_REQUEST_MAX_BYTES
        return REMOTE_REQUEST_MAX_BYTES + min(self._cluster.keyspace.maxmemory or REMOTE_VALUE_MAX_BYTES, REMOTE_VALUE_MAX_BYTES)

    # Commands

    def reports(self) -> list[RemoteReport]:
        """Describe the remotes as of about a second ago."""
        return self._member.reports()

    def status(self) -> Deferred[list[RemoteReport]]:
        """Like `reports`, but a source asks its nodes now."""
        return self._command(self._status())

    async def _status(self) -> list[RemoteReport]:
        # The latest summary may come from a concurrent poll, which has missed a write before this command.
        gathered: dict[tuple[int, int], Summary] = {}
        for remote in list(self._cluster.state().remotes.values()):
            if remote.role is Role.SOURCE:
                summary, _ = await self._exchanger.gather(remote)
                gathered[remote.pair_id, remote.epoch] = summary
                if summary.complete_ms and not summary.state:
                    await self._exchanger.announce_first_copy(remote)
        return self._member.reports(gathered)

    def add(self, name: str, addresses: Sequence[str], stores: Sequence[str]) -> Deferred[None]:
        """Make another cluster a standby, or change a remote's addresses."""
        return self._command(self._pairing.add(name, addresses, stores))

    def promote(self, name: str) -> Deferred[None]:
        """Swap the roles without a loss."""
        return self._command(self._promotions.promote(name))

    def force(self, name: str) -> Deferred[tuple[int, int]]:
        """Become the source at once."""
        return self._command(self._promotions.force(name))

    def resume(self, name: str, *, is_forced: bool = False) -> Deferred[None]:
        """Let a held remote continue."""
        return self._command(self._resume(name, is_forced=is_forced))

    async def _resume(self, name: str, *, is_forced: bool) -> None:
        if not is_forced:
            require_complete_source(await self._pairing.inventories(name, self._member.inventory))
        await self._pairing.resume(name)

    def key_counts(self, name: str) -> Deferred[dict[str, int]]:
        """Count the keys of both sides."""
        sides = self._command(self._pairing.inventories(name, self._member.inventory))
        return sides.addCallback(lambda found: {str(role): each.keys for role, each in sorted(found.items())})

    def remove(self, name: str) -> Deferred[None]:
        """End the replication."""
        return self._command(self._pairing.remove(name))

    def _command(self, work: Coroutine[Deferred[Any], Any, Any]) -> Deferred[Any]:
        async def after_the_command() -> Any:
            try:
                await deferLater(self._cluster.clock, 0)
                return await work
            finally:
                work.close()

        return self._run(after_the_command()).addErrback(_as_command_error)

    def _run(self, work: Coroutine[Deferred[Any], Any, Any]) -> Deferred[Any]:
        task = ensureDeferred(work)
        self._tasks[task] = None

        def ended(result: object) -> object:
            del self._tasks[task]
            return result

        return task.addBoth(ended)


def _as_command_error(failure: Failure) -> None:
    failure.trap(RemoteError, CancelledError)
    raise CommandError(f"ERR {failure.value}" if failure.check(RemoteError) else "ERR this node is stopping")
