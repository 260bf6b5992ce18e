"""PROMOTE. The source's log decides a planned promotion: it either records that the source is the standby now, or that it goes on.

So the clusters are never both writable. If the standby misses the reply, it learns the result from the next `Exchange`.
"""

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace
from twisted.internet.defer import ensureDeferred
from twisted.internet.task import deferLater

from hypercache.cluster_state.remotes import (
    LACKING,
    as_source,
    as_standby,
    covered_stores,
    definitions_of,
    hold_reason,
    losses_of,
    standby_of,
)
from hypercache.cluster_state.state import MemberState, Role
from hypercache.errors import RemoteError
from hypercache.limits import FEED_INTERVAL_SECONDS
from hypercache.remote._limits import REMOTE_DIAL_SECONDS, REMOTE_PROMOTE_SECONDS
from hypercache.remote.connection import within
from hypercache.remote.exchange import standing_of, without_stop
from hypercache.remote.local_cluster import require_pair
from hypercache.remote.messages import Exchanged, Poll, StepDown
from hypercache.resp.remotes import HELD
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from hypercache.cluster_state.state import ControlState, Definitions, Remote
    from hypercache.remote.connection import Connection
    from hypercache.remote.exchange import Exchanger
    from hypercache.remote.local_cluster import LocalCluster

_UNCHANGED: Final = "nothing has changed"


class _AbortedError(RemoteError):
    """The source has not proposed to step down."""


class Promotions:
    """Both sides of a promotion. The methods raise RemoteError."""

    def __init__(self, cluster: LocalCluster, exchanger: Exchanger, connect: Callable[[], Connection], rng: random.Random) -> None:
        self._cluster = cluster
        self._exchanger = exchanger
        self._connect = connect
        self._rng = rng

    # At the standby

    async def _standby(self, name: str) -> Remote:
        await self._cluster.read()
        remote = self._cluster.remote(name)
        if remote.role is not Role.STANDBY:
            raise RemoteError(f"this cluster is the source of remote '{name}' already; run PROMOTE at the standby")
        if (other := standby_of(self._cluster.state(), besides=name)) is not None:
            raise RemoteError(f"this cluster is also the standby of remote '{other.name}', and would stay read-only; REMOVE one")
        return remote

    async def promote(self, name: str) -> None:
        """Ask the source to step down, and take its place."""
        cluster, remote = self._cluster, await self._standby(name)
        if reason := hold_reason(cluster.state(), remote):
            raise RemoteError(f"remote '{name}' is held: {reason}")
        connection, deadline = self._connect(), cluster.clock.seconds() + REMOTE_PROMOTE_SECONDS
        try:
            try:
                opening = ensureDeferred(connection.open(remote))
                await within(REMOTE_PROMOTE_SECONDS, cluster.clock, opening, "timed out")
            except RemoteError as error:
                raise RemoteError(f"the source is out of reach ({error}); {_UNCHANGED}. If it is lost, use FORCE") from None
            seconds = deadline - cluster.clock.seconds()
            request = StepDown(standing_of(remote), losses_of(cluster.state(), remote), seconds, cluster.now_ms())
            try:
                reply: Exchanged = await connection.ask(remote, request, seconds + REMOTE_DIAL_SECONDS)
            except RemoteError as error:
                unknown = f"the source has not confirmed the promotion ({error}); HYPERCACHE.REMOTE STATUS shows the result"
                raise RemoteError(unknown) from None
        finally:
            connection.close()
        if reply.aborted:
            raise RemoteError(f"{reply.aborted}; {_UNCHANGED}")
        await self._exchanger.meet(reply.standing)
        if cluster.remote(name).role is not Role.SOURCE:
            raise RemoteError("the roles have changed meanwhile; try again")

    async def force(self, name: str) -> tuple[int, int]:
        """Become the source. Return up to when this cluster has all writes, and how many slots were syncing."""
        cluster, remote = self._cluster, await self._standby(name)
        stores = tuple(covered_stores(cluster.state(), remote, cluster.keyspace.databases))
        reports = [each for each in (await cluster.poll(Poll(name, counted=stores))).values() if each is not None]
        flushed_ms = max((each.flushed_ms for each in reports), default=0)
        summaries = [each.summary for each in reports if each.summary is not None and each.summary.epoch == remote.epoch]
        complete_ms = max((each.complete_ms for each in summaries), default=0)
        syncing = max((progress.syncing_slots for each in summaries for progress in each.stores.values()), default=0)

        def promoted(current: Remote | None) -> Remote:
            current = require_pair(current, remote.pair_id)
            if (current.role, current.epoch) != (remote.role, remote.epoch):
                raise RemoteError("the roles have changed meanwhile; HYPERCACHE.REMOTE STATUS shows them")
            losses = losses_of(cluster.state(), current)
            is_whole = complete_ms or (current.is_diverged and current.losses == losses)
            return replace(as_source(current, current.epoch + 1, losses if is_whole else LACKING), flushed_ms=flushed_ms)

        await cluster.update(name, promoted)
        # A copy may have begun after the last summary. No further unit is applied now.
        reports += [each for each in (await cluster.poll(Poll(name))).values() if each is not None]
        is_partial = any(each.partial_ms > complete_ms + 1 for each in reports)
        return complete_ms, syncing or (SLOTS if is_partial or not complete_ms else 0)

    # At the source

    async def step_down(self, request: StepDown) -> Exchanged:
        """Stop the writes, wait until the standby has them all, and become its standby."""
        cluster, peer, token = self._cluster, request.standing, self._rng.getrandbits(63) + 1
        await cluster.read()
        remote = cluster.remote_of(peer)
        if remote.epoch > peer.epoch:
            return Exchanged(standing_of(remote))
        connection = self._connect()
        try:
            draining = ensureDeferred(self._drain(remote, request, token, connection))
            definitions = await within(request.seconds, cluster.clock, draining, "the standby has not caught up in time")
        except RemoteError as error:
            # The leader does the same if this fails.
            with suppress(RemoteError):
                await cluster.update(peer.name, partial(without_stop, token))
            return Exchanged(standing_of(remote), aborted=str(error))
        finally:
            connection.close()
        try:
            await cluster.update(peer.name, partial(self._stepped_down, token, request, definitions))
        except _AbortedError as error:
            return Exchanged(standing_of(remote), aborted=str(error))
        finally:
            await cluster.update(peer.name, partial(without_stop, token))
        return Exchanged(standing_of(cluster.remote_of(peer)))

    async def _drain(self, remote: Remote, request: StepDown, token: int, connection: Connection) -> Definitions | None:
        """Return, with the definitions that the standby has, once it has all writes and there can be no more."""
        cluster, exchanger = self._cluster, self._exchanger
        if (remote.role, remote.epoch) != (Role.SOURCE, request.standing.epoch):
            raise RemoteError("the other cluster is not the source of this one")
        # Writes stop only if the rest is likely to be quick.
        definitions = await exchanger.exchange(remote, connection)
        await self._await_writes(remote, request.losses, token=0)

        def stopped(current: Remote | None) -> Remote:
            current = require_pair(current, remote.pair_id)
            if current.stop_token or current.epoch != remote.epoch:
                raise RemoteError("another promotion is running")
            return replace(current, stop_token=token)

        await cluster.update(remote.name, stopped)
        await self._await_writes(remote, request.losses, token=token)
        if definitions != definitions_of(cluster.state(), remote, cluster.keyspace.databases):
            definitions = await exchanger.exchange(remote, connection)
        return definitions

    async def _await_writes(self, remote: Remote, losses: int, *, token: int) -> None:
        """Wait until all nodes have seen a token, and then until the standby has their writes so far."""
        await self._await_standby(remote, losses, token=token, after={})
        # A flush reaches a primary from another node. So the times must be later than the stop of all nodes.
        times = await self._await_standby(remote, losses, token=token, after={})
        await self._await_standby(remote, losses, token=token, after=times)

    async def _await_standby(self, remote: Remote, losses: int, *, token: int, after: dict[int, int]) -> dict[int, int]:
        """Wait until all nodes have seen a token, and the standby has their writes up to their times. Return their times now."""
        while True:
            are_in_sync = _are_all_in_sync(self._cluster.state())
            summary, reports = await self._exchanger.gather(remote)
            if summary.state:
                advice = "" if summary.state != HELD else ". To promote without the source's writes, use FORCE"
                raise RemoteError(f"remote '{remote.name}' is {summary.state}: {summary.reason}{advice}")
            is_streaming = summary.standby_losses == losses and not any(each.syncing_slots for each in summary.stores.values())
            times = {
                node_id: each.now_ms
                for node_id, each in reports.items()
                if each is not None and each.summary is not None and each.stop_token == token
                if not after or each.summary.complete_ms >= after.get(node_id, max(after.values()))
            }
            if are_in_sync and is_streaming and times.keys() == reports.keys():
                return times
            await deferLater(self._cluster.clock, FEED_INTERVAL_SECONDS)

    def _stepped_down(self, token: int, request: StepDown, definitions: Definitions | None, remote: Remote | None) -> Remote:
        cluster, state = self._cluster, self._cluster.state()
        if remote is None or remote.stop_token != token or hold_reason(state, remote):
            raise _AbortedError("the source has given the promotion up")
        if definitions != definitions_of(state, remote, cluster.keyspace.databases):
            raise _AbortedError("the definitions of the source are changing")
        standby = as_standby(state, remote, remote.epoch + 1)
        return replace(standby, peer_losses=request.losses, complete_ms=request.now_ms)


def _are_all_in_sync(state: ControlState) -> bool:
    """Return whether all nodes of a source are in sync. Raises RemoteError if one is down: it may only be cut off, and serving."""
    nodes = [each for _, each in sorted(state.members.items()) if each.may_vote and not each.gone]
    if down := [each.node_id for each in nodes if each.state is MemberState.DOWN]:
        advice = "start it, or give them up with HYPERCACHE.NODE REMOVE"
        raise RemoteError(f"{state.name_of(down[0])} of the source is down, and may have writes that the others lack; {advice}")
    return all(each.is_alive and each.is_in_sync for each in nodes)
