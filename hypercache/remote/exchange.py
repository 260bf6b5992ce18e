"""The periodic exchange between the leaders of a pair: roles and epochs, addresses, progress and definitions.

The higher epoch wins. A source that meets one was replaced by force. A standby that meets a standby with a higher epoch was
promoted as planned, and has missed the reply.
"""

from contextlib import closing, suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
import xxhash
from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from hypercache.cluster_state.commands import CopyFromRemote
from hypercache.cluster_state.remotes import (
    as_source,
    as_standby,
    copy_definitions,
    definitions_of,
    hold_reason,
    losses_of,
    uncopied_stores,
)
from hypercache.cluster_state.state import Role
from hypercache.errors import RemoteError
from hypercache.remote import _limits
from hypercache.remote.connection import within
from hypercache.remote.local_cluster import require_pair
from hypercache.remote.messages import Exchange, Exchanged, Poll, Standing, Summary
from hypercache.remote.reports import join_reports
from hypercache.resp.remotes import HELD
from hypercache.token_bucket import TokenBucket

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.python.failure import Failure

    from hypercache.cluster_state.state import ControlState, Definitions, Remote
    from hypercache.remote.connection import Connection
    from hypercache.remote.local_cluster import LocalCluster
    from hypercache.remote.member import RemoteMember
    from hypercache.remote.messages import NodeReport

_log = Logger()

_UNSYNCED_MS: Final = int(_limits.REMOTE_UNSYNCED_SECONDS * 1000)
_RESTORED: Final = (
    "the source was restored from an older copy of its files; "
    "to keep the standby's data, run PROMOTE with FORCE there; to replace it, run RESUME"
)


def standing_of(remote: Remote) -> Standing:
    """Return what the other side must know of a record."""
    return Standing(remote.name, remote.pair_id, remote.role, remote.epoch, remote.losses, remote.peer_losses, remote.checkpoint)


def addresses_in(reports: Mapping[int, NodeReport | None]) -> tuple[str, ...]:
    """Return the addresses of some of a cluster's nodes; none unless all have reported."""
    addresses = {each.address for each in reports.values() if each is not None} - {""} if None not in reports.values() else ()
    return tuple(sorted(addresses))[: _limits.REMOTE_ADDRESSES_MAX_COUNT]


def with_standing(state: ControlState, remote: Remote, peer: Standing) -> Remote:
    """Return a record after it has met that of the other side."""
    if peer.epoch <= remote.epoch:
        return remote
    if remote.role is Role.SOURCE:
        complete_ms = max(0, remote.complete_ms - _UNSYNCED_MS)
        return replace(as_standby(state, remote, peer.epoch), is_diverged=True, complete_ms=complete_ms)
    if peer.role is Role.STANDBY and peer.peer_losses is not None:
        return as_source(remote, peer.epoch, peer.peer_losses, peer.losses)
    return replace(remote, epoch=peer.epoch, complete_ms=0, peer_losses=None, checkpoint=0)


class Exchanger:
    """Sends `Exchange` while this node ``leads``, and answers it at any time."""

    def __init__(
        self, cluster: LocalCluster, member: RemoteMember, connect: Callable[[], Connection], leads: Callable[[], bool]
    ) -> None:
        self._cluster = cluster
        self._member = member
        self._connect = connect
        self._leads = leads
        self._tasks: dict[tuple[str, int], list[Deferred[None]]] = {}
        self._failed: set[tuple[str, int]] = set()
        self._spread: dict[int, str] = {}  # by pair: the last `Poll.blocked` of this leadership
        self._announced: dict[str, tuple[int, int]] = {}  # by remote: the pair and the epoch of `announce_first_copy`
        self._addresses: tuple[str, ...] = ()  # of this cluster
        self._offered: dict[str, tuple[ControlState, Definitions, int]] = {}  # by remote: a state, its definitions and their digest
        self._received: tuple[int, Definitions] | None = None  # the source's, with their digest
        self._checked: tuple[int, ControlState] | None = None  # a digest, and a state that has those definitions

    def tick(self) -> None:
        """Start or end the tasks of a leader."""
        remotes = self._cluster.state().remotes
        self._run_for({(name, each.pair_id) for name, each in remotes.items()} if remotes and self._leads() else set())

    def stop(self) -> None:
        """End the tasks."""
        self._run_for(set())

    def _run_for(self, pairs: set[tuple[str, int]]) -> None:
        # A task that has logged a bug starts again.
        for pair in sorted(each for each in self._tasks if each not in pairs or each in self._failed):
            self._failed.discard(pair)
            self._spread.pop(pair[1], None)
            self._member.refusals.pop(pair[1], None)
            for task in self._tasks.pop(pair):
                task.cancel()
        for pair in sorted(pairs - self._tasks.keys()):
            self._tasks[pair] = [ensureDeferred(each(*pair)) for each in (self._keep_polling, self._keep_exchanging)]
            for task in self._tasks[pair]:
                task.addErrback(self._on_failure, pair)

    def _on_failure(self, failure: Failure, pair: tuple[str, int]) -> None:
        if not failure.check(CancelledError):
            _log.failure("the exchange with remote {name} has failed", failure, name=pair[0])
            self._failed.add(pair)

    # The leader

    async def gather(self, remote: Remote) -> tuple[Summary, dict[int, NodeReport | None]]:
        """Ask this source's nodes for their progress, and give them the previous summary."""
        cluster = self._cluster
        reports = await cluster.poll(Poll(remote.name, self._member.latest(remote)))
        summary = join_reports(cluster.state(), remote, cluster.keyspace.databases, reports)
        self._member.keep_summary(remote, summary)
        return summary, reports

    async def announce_first_copy(self, remote: Remote) -> None:
        """Tell the standby that it has a complete copy, before an operator learns that and relies on it."""
        if self._announced.get(remote.name) != (remote.pair_id, remote.epoch):
            self._announced[remote.name] = remote.pair_id, remote.epoch
            with suppress(RemoteError), closing(self._connect()) as connection:
                exchanged = ensureDeferred(self.exchange(remote, connection))
                await within(_limits.REMOTE_EXCHANGE_SECONDS * 2, self._cluster.clock, exchanged, "timed out")

    async def _keep_polling(self, name: str, pair_id: int) -> None:
        """Gather the progress and the addresses, and end a planned promotion whose node has gone. That needs no other cluster."""
        cluster, token, stopped_at, version = self._cluster, 0, 0.0, 0
        while (remote := cluster.state().remotes.get(name)) is not None and remote.pair_id == pair_id:
            if remote.role is Role.SOURCE:
                summary, reports = await self.gather(remote)
                self._addresses = addresses_in(reports)
                with suppress(RemoteError):
                    # While the replication has stopped, the exact time is recorded.
                    await self._record(remote, self._member.complete_ms(remote), is_final=bool(summary.state))
            elif not self._addresses or version != cluster.state().version:
                version = cluster.state().version
                self._addresses = addresses_in(await cluster.poll(Poll(name)))
            if remote.stop_token != token:
                token, stopped_at = remote.stop_token, cluster.clock.seconds()
            elif token and cluster.clock.seconds() > stopped_at + _limits.REMOTE_PROMOTE_SECONDS:
                with suppress(RemoteError):
                    await cluster.update(name, partial(without_stop, token))
            await deferLater(cluster.clock, _limits.REMOTE_EXCHANGE_SECONDS)

    async def _keep_exchanging(self, name: str, pair_id: int) -> None:
        cluster, connection, checkpoint_at = self._cluster, self._connect(), 0.0
        answered_at = cluster.clock.seconds() + _limits.REMOTE_OFFLINE_SECONDS
        budget = TokenBucket(_limits.REMOTE_CHECKPOINTS_PER_SECOND, _limits.REMOTE_CHECKPOINT_BURST_COUNT, cluster.clock.seconds())
        checkpoint_bytes = 0
        try:
            if cluster.remote(name).role is Role.STANDBY:
                # ADD records the pair at the source last.
                await deferLater(cluster.clock, _limits.REMOTE_OFFLINE_SECONDS)
            while (remote := cluster.state().remotes.get(name)) is not None and remote.pair_id == pair_id:
                try:
                    is_accepted = await self.exchange(remote, connection) is not None
                    self._member.refusals.pop(pair_id, None)
                    answered_at = cluster.clock.seconds()
                    sent_bytes = self._sent_bytes(remote)
                    budget.refill(answered_at)
                    if is_accepted and (answered_at >= checkpoint_at or (sent_bytes != checkpoint_bytes and budget.take(1))):
                        await cluster.update(name, partial(_with_checkpoint, remote, remote.checkpoint + 1))
                        checkpoint_at, checkpoint_bytes = cluster.clock.seconds() + _limits.REMOTE_RECORD_SECONDS, sent_bytes
                except RemoteError as error:
                    is_lasting = error.state != HELD and cluster.clock.seconds() > answered_at + _limits.REMOTE_OFFLINE_SECONDS
                    if remote.role is Role.STANDBY and is_lasting:
                        self._spread_blocked(remote, str(error))
                    await self._note_failure(remote, error, connection)
                await deferLater(cluster.clock, _limits.REMOTE_EXCHANGE_SECONDS)
        finally:
            connection.close()

    def _sent_bytes(self, remote: Remote) -> int:
        summary = self._member.latest(remote)
        return 0 if summary is None else sum(each.sent_bytes for each in summary.stores.values())

    def _spread_blocked(self, remote: Remote, reason: str) -> None:
        """Tell all members why the standby cannot reach the source, or, once, that it can."""
        if reason or self._spread.get(remote.pair_id) != "":
            self._spread[remote.pair_id] = reason
            self._cluster.spread(Poll(remote.name, blocked=reason))

    async def _note_failure(self, remote: Remote, error: RemoteError, connection: Connection) -> None:
        self._member.refusals.pop(remote.pair_id, None)
        if error.state != HELD:
            # The senders report that. Another node of that cluster may have a leader.
            connection.close()
        elif remote.role is Role.SOURCE:
            self._member.refusals[remote.pair_id] = str(error)
        else:
            await self._cluster.poll(Poll(remote.name, Summary(remote.epoch, HELD, str(error))))

    async def exchange(self, remote: Remote, connection: Connection) -> Definitions | None:
        """Run one exchange. Return the definitions that the standby has now, if this is its source. Raises RemoteError."""
        remote = replace(remote, checkpoint=self._cluster.remote(remote.name).checkpoint)
        uncopied = uncopied_stores(self._cluster.state(), remote) if self._cluster.is_current else None
        request, definitions = Exchange(standing_of(remote), self._addresses, uncopied=uncopied), None
        if remote.role is Role.SOURCE:
            member = self._member
            request = replace(request, summary=member.latest(remote), primaries=member.primaries(), logins=member.logins())
            if self._cluster.is_current and not hold_reason(self._cluster.state(), remote):
                definitions, digest = self._definitions(remote)
                request = replace(request, digest=digest)
        reply: Exchanged = await connection.ask(remote, request, _limits.REMOTE_DIAL_SECONDS)
        if reply.lacks_definitions:
            reply = await connection.ask(remote, replace(request, definitions=definitions), _limits.REMOTE_SILENCE_SECONDS)
        self._spread_blocked(remote, reply.blocked)
        await self.meet(reply.standing)
        if (reply.standing.role, reply.standing.epoch) == (remote.role, remote.epoch):
            advice = "run PROMOTE with FORCE at one" if remote.role is Role.STANDBY else "remove the remote"
            raise RemoteError(f"both clusters are the {remote.role}, as after one was restored from a copy; {advice}", HELD)
        if (reply.standing.role, reply.standing.epoch) != (Role.STANDBY, remote.epoch):
            return None
        if reply.standing.checkpoint > remote.checkpoint:
            # This node may only lag behind its log.
            await self._cluster.read()
            if reply.standing.checkpoint > self._cluster.remote(remote.name).checkpoint:
                raise RemoteError(_RESTORED, HELD)
            return None
        return definitions

    def _definitions(self, remote: Remote) -> tuple[Definitions, int]:
        state, known = self._cluster.state(), self._offered.get(remote.name)
        if known is None or known[0] is not state:
            definitions = definitions_of(state, remote, self._cluster.keyspace.databases)
            digest = xxhash.xxh64_intdigest(msgspec.msgpack.encode(definitions)) or 1
            known = self._offered[remote.name] = state, definitions, digest
        return known[1:]

    # Both sides

    async def meet(self, peer: Standing) -> None:
        """Adopt the other side's epoch if that is higher. Raises RemoteError."""
        cluster = self._cluster
        await cluster.update(peer.name, lambda remote: with_standing(cluster.state(), require_pair(remote, peer.pair_id), peer))

    async def answer(self, request: Exchange) -> Exchanged:
        """Handle the other leader's request. Raises RemoteError."""
        cluster, peer = self._cluster, request.standing
        await cluster.require_pair(peer)
        await self.meet(peer)
        remote = cluster.remote_of(peer)
        if request.asks_inventory:
            return Exchanged(standing_of(remote), inventory=await self._member.inventory(remote))
        is_from_source = (remote.role, peer.role, remote.epoch) == (Role.STANDBY, Role.SOURCE, peer.epoch)
        if is_from_source:
            cluster.spread(Poll(remote.name, primaries=request.primaries, logins=request.logins))
        is_restored = is_from_source and peer.checkpoint < remote.checkpoint
        if not is_restored:
            await cluster.update(peer.name, partial(self._with_facts, request))
        if is_restored or (is_from_source and remote.is_diverged):
            if request.summary is not None and request.summary.state == HELD:
                cluster.spread(Poll(remote.name, Summary(remote.epoch, HELD, request.summary.reason)))
            return Exchanged(standing_of(remote))
        if not is_from_source:
            return Exchanged(standing_of(remote))
        await cluster.update(peer.name, partial(_with_checkpoint, remote, peer.checkpoint))
        if request.definitions is not None:
            self._received = request.digest, request.definitions
        if request.digest and (self._received is None or self._received[0] != request.digest):
            return Exchanged(standing_of(remote), lacks_definitions=True)
        if request.digest and self._received is not None:
            await self._copy(remote, *self._received)
        if request.summary is not None and request.summary.epoch == remote.epoch:
            self._member.keep_summary(remote, request.summary)
            # A node that hangs must not delay the source.
            cluster.spread(Poll(remote.name, request.summary))
            if request.summary.standby_losses == (losses := losses_of(cluster.state(), remote)) and request.summary.complete_ms:
                await self._record(remote, request.summary.complete_ms - _UNSYNCED_MS, losses)
        return Exchanged(standing_of(remote), blocked=self._member.blocked(remote))

    def _with_facts(self, request: Exchange, remote: Remote | None) -> Remote:
        """Return a record with what the other side says of itself."""
        remote = require_pair(remote, request.standing.pair_id)
        if request.uncopied is not None:
            remote = replace(remote, peer_uncopied=request.uncopied)
        return replace(remote, advertised=request.addresses or remote.advertised)

    async def _copy(self, remote: Remote, digest: int, definitions: Definitions) -> None:
        state = self._cluster.state()
        command = CopyFromRemote(remote.name, remote.epoch, definitions, copies_limits=True)
        if self._checked is not None and self._checked[0] == digest and self._checked[1] is state:
            return
        effect = copy_definitions(state, command, 0)
        refusal = effect.text if effect.state is state else (await self._cluster.propose(command)).text
        if refusal:
            self._cluster.spread(Poll(remote.name, Summary(remote.epoch, HELD, refusal)))
            raise RemoteError(refusal, HELD)
        self._checked = (digest, state) if effect.state is state else None

    async def _record(self, remote: Remote, complete_ms: int, losses: int | None = None, *, is_final: bool = False) -> None:
        """Keep `Remote.complete_ms` in the cluster state, for a restart while the other cluster is out of reach."""

        def recorded(current: Remote | None) -> Remote | None:
            if current is None or current.term != remote.term:
                return current
            is_due = complete_ms > current.complete_ms + (0 if is_final else _limits.REMOTE_RECORD_SECONDS * 1000)
            has_stepped_back = 0 < complete_ms < current.complete_ms - _UNSYNCED_MS
            if not (is_due or has_stepped_back):
                return current
            return replace(current, complete_ms=complete_ms, losses=current.losses if losses is None else losses)

        await self._cluster.update(remote.name, recorded)


def _with_checkpoint(known: Remote, checkpoint: int, remote: Remote | None) -> Remote | None:
    if remote is None or remote.term != known.term:
        return remote
    return replace(remote, checkpoint=max(checkpoint, remote.checkpoint))


def without_stop(token: int, remote: Remote | None) -> Remote | None:
    """Return a source's record after a planned promotion was given up."""
    return replace(remote, stop_token=0) if remote is not None and remote.stop_token == token else remote
