"""ADD, RESUME and REMOVE, each at the cluster that gets the command and at the other one.

A forced promotion without a complete copy counts as a loss.
"""

import re
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace
from twisted.internet.defer import ensureDeferred

from hypercache.cluster_state.commands import CopyFromRemote
from hypercache.cluster_state.remotes import (
    KEEP_OR_DELETE,
    NO_CHAINS,
    copy_definitions,
    covered_stores,
    definitions_of,
    losses_of,
    obstacle,
    standby_of,
)
from hypercache.cluster_state.sharding import is_numbered
from hypercache.cluster_state.state import Remote, Role
from hypercache.errors import ConfigurationError, RemoteError
from hypercache.limits import REMOTES_MAX_COUNT
from hypercache.net.addresses import format_address, parse_address
from hypercache.remote._limits import (
    REMOTE_ADDRESSES_MAX_COUNT,
    REMOTE_DIAL_SECONDS,
    REMOTE_SILENCE_SECONDS,
)
from hypercache.remote.connection import within
from hypercache.remote.exchange import addresses_in, standing_of
from hypercache.remote.local_cluster import require_pair
from hypercache.remote.messages import Done, Enlist, Exchange, Poll, Remove, Resume

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable, Sequence

    from hypercache.remote.connection import Connection
    from hypercache.remote.local_cluster import LocalCluster
    from hypercache.remote.messages import Exchanged, Inventory, NodeReport, Standing

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")
_UNCERTAIN: Final = "a node of the source is starting or does not respond"


class Pairing:
    """The methods raise RemoteError. ``has_tier`` says whether this cluster has a storage tier."""

    def __init__(self, cluster: LocalCluster, connect: Callable[[], Connection], rng: random.Random, *, has_tier: bool) -> None:
        self._cluster = cluster
        self._connect = connect
        self._rng = rng
        self._has_tier = has_tier

    # ADD

    async def add(self, name: str, addresses: Sequence[str], stores: Sequence[str]) -> None:
        """Make another cluster a standby, or change the addresses of a remote."""
        cluster, selected = self._cluster, tuple(sorted(set(stores)))
        remote = Remote(name, self._rng.getrandbits(63) + 1, Role.SOURCE, _checked_addresses(addresses), selected)
        if not _NAME.fullmatch(name):
            raise RemoteError("a remote's name has 1 to 64 characters: letters, digits, and any of _ . -")
        await cluster.read()
        if name in cluster.state().remotes:
            await self._readdress(remote)
            return
        self._check_source(remote)
        own_addresses = addresses_in(await self._reports(Poll(name), "the source"))
        state, databases = cluster.state(), cluster.keyspace.databases
        definitions = definitions_of(state, remote, databases)
        request = Enlist(standing_of(remote), selected, definitions, own_addresses, tuple(sorted(state.members)), databases)
        await self._ask(remote, request, REMOTE_SILENCE_SECONDS)
        await cluster.update(name, partial(_added, replace(remote, losses=losses_of(state, remote))))

    async def _readdress(self, wanted: Remote) -> None:
        known = self._cluster.remote(wanted.name)
        if wanted.stores and wanted.stores != known.stores:
            raise RemoteError(f"remote '{known.name}' exists with other stores; only its addresses can be changed")
        changed: dict[str, tuple[str, ...]] = {"addresses": wanted.addresses, "advertised": ()}
        await self._ask(replace(known, **changed), Exchange(standing_of(known)), REMOTE_DIAL_SECONDS)
        await self._cluster.update(known.name, lambda each: replace(require_pair(each, known.pair_id), **changed))

    def _check_source(self, remote: Remote) -> None:
        state = self._cluster.state()
        self._check_tier("the source")
        if (other := standby_of(state)) is not None:
            raise RemoteError(f"this cluster is the standby of remote '{other.name}'; {NO_CHAINS}")
        if len(state.remotes) >= REMOTES_MAX_COUNT:
            raise RemoteError(f"a cluster has at most {REMOTES_MAX_COUNT} remotes")
        for name in remote.stores:
            if name not in state.stores and not is_numbered(name):
                raise RemoteError(f"no such store: {name!r}")
            if name in state.stores and (reason := obstacle(state, state.stores[name])):
                raise RemoteError(reason)

    def _check_tier(self, side: str) -> None:
        if self._has_tier:
            raise RemoteError(f'{side} has a storage tier (persistence.mode = "storage"), which a standby cannot copy')

    async def enlist(self, request: Enlist) -> Done:
        """Become a standby. Its stores are checked again once they are read-only, so that no write is lost."""
        cluster, peer = self._cluster, request.standing
        await cluster.read()
        named = tuple(each.name for each in request.definitions.stores)
        remote = Remote(peer.name, peer.pair_id, Role.STANDBY, (), request.stores, request.addresses)
        state, previous = cluster.state(), cluster.state().remotes.get(peer.name)
        self._check_standby(request, previous)
        stores = covered_stores(state, remote, request.databases) + list(named)
        advice = ", which would be deleted; a standby must be empty, so check that ADD runs at the cluster that has the data"
        if previous is not None:
            # An earlier ADD has failed halfway, or the source has removed this remote or has been replaced.
            remote = replace(
                remote,
                copied_stores=previous.copied_stores,
                copied_libraries=previous.copied_libraries,
                copied_databases=previous.copied_databases,
            )
            stores += covered_stores(state, previous, request.databases)
            advice = f", which still has an earlier remote '{peer.name}'; REMOVE that there first"
        await self._require_empty(peer.name, stores, advice)
        copy = CopyFromRemote(peer.name, remote.epoch, request.definitions)
        if refusal := copy_definitions(replace(state, remotes={peer.name: remote}), copy, 0).text:
            raise RemoteError(refusal)
        await cluster.update(peer.name, lambda each: remote if each == previous else _added(remote, each))
        try:
            await self._require_empty(peer.name, stores, advice)
            await cluster.commit(copy)
        except RemoteError:
            await cluster.update(peer.name, partial(_removed, peer.pair_id))
            raise
        return Done()

    def _check_standby(self, request: Enlist, previous: Remote | None) -> None:
        state, databases = self._cluster.state(), self._cluster.keyspace.databases
        if shared := sorted(state.members.keys() & set(request.node_ids)):
            advice = "check the address, or create the standby again with other values of node.id"
            raise RemoteError(f"both clusters have a node with the id {shared[0]}; {advice}")
        self._check_tier("the standby")
        if databases != request.databases:
            raise RemoteError(
                f"resp.databases is {request.databases} at the source and {databases} at the standby; they must be equal"
            )
        for other in state.remotes.values():
            if other is not previous or other.role is Role.SOURCE:
                raise RemoteError(f"the other cluster has a remote '{other.name}' already; {NO_CHAINS}")

    async def _require_empty(self, name: str, stores: list[str], advice: str) -> None:
        reports = await self._reports(Poll(name, counted=tuple(stores)), "the standby")
        if nonempty := sorted({store for each in reports.values() if each is not None for store in each.nonempty}):
            raise RemoteError(f"store '{nonempty[0]}' has keys at the standby{advice}")

    async def _reports(self, poll: Poll, side: str) -> dict[int, NodeReport | None]:
        """Return the reports of all nodes, which must all have a remote port."""
        reports = await self._cluster.poll(poll)
        for node_id, each in reports.items():
            node = f"{self._cluster.state().name_of(node_id)} of {side}"
            if each is None:
                raise RemoteError(f"{node} does not respond; try again")
            if not each.address:
                raise RemoteError(f"{node} has no remote port; set remote.listen on all nodes of both clusters")
        return reports

    # RESUME and REMOVE

    async def inventories(self, name: str, own: Callable[[Remote], Awaitable[Inventory]]) -> dict[Role, Inventory]:
        """Return what each side has. ``own`` counts this one."""
        await self._cluster.read()
        remote = self._cluster.remote(name)
        reply: Exchanged = await self._ask(remote, Exchange(standing_of(remote), asks_inventory=True), REMOTE_SILENCE_SECONDS)
        return {each.role: each for each in (reply.inventory, await own(remote)) if each is not None}

    async def resume(self, name: str) -> None:
        """Resume at both sides, after `require_complete_source` or with FORCE. The other one may be the one that is held."""
        await self._cluster.read()
        remote = self._cluster.remote(name)
        await self._ask(remote, Resume(standing_of(remote), is_checked=True), REMOTE_SILENCE_SECONDS)
        await self._cluster.update(name, partial(self._resumed, standing_of(remote)))

    async def resume_for(self, request: Resume) -> Done:
        """Resume because the other side does."""
        await self._cluster.require_pair(request.standing)
        await self._cluster.update(request.standing.name, partial(self._resumed, request.standing))
        return Done()

    def _resumed(self, expected: Standing, remote: Remote | None) -> Remote:
        remote, state = require_pair(remote, expected.pair_id), self._cluster.state()
        if remote.epoch != expected.epoch:
            raise RemoteError("the roles have just changed; check HYPERCACHE.REMOTE STATUS, and try again")
        if (other := standby_of(state, besides=remote.name)) is not None:
            raise RemoteError(f"one cluster is also the standby of remote '{other.name}'; {NO_CHAINS}")
        if remote.role is Role.SOURCE:
            return replace(remote, losses=losses_of(state, remote), expired_ms=0, resumes=remote.resumes + 1)
        # The time of a former source was that of its own writes.
        complete_ms = 0 if remote.is_diverged else remote.complete_ms
        return replace(remote, is_diverged=False, checkpoint=0, resumes=remote.resumes + 1, complete_ms=complete_ms)

    async def remove(self, name: str) -> None:
        """Remove a remote here, and there if it can be reached. Otherwise it is held there."""
        cluster = self._cluster
        await cluster.read()
        remote = cluster.remote(name)
        await cluster.update(name, partial(_removed, remote.pair_id))
        with suppress(RemoteError):
            asking = ensureDeferred(self._ask(remote, Remove(standing_of(remote)), REMOTE_DIAL_SECONDS))
            await within(REMOTE_DIAL_SECONDS, cluster.clock, asking, "timed out")

    async def remove_for(self, request: Remove) -> Done:
        """Remove a remote because the other side has."""
        peer = request.standing
        await self._cluster.read()
        await self._cluster.update(peer.name, partial(_removed, peer.pair_id))
        return Done()

    async def _ask(self, remote: Remote, request: object, seconds: float) -> Any:
        connection = self._connect()
        try:
            return await connection.ask(remote, request, seconds)
        finally:
            connection.close()


def require_complete_source(sides: dict[Role, Inventory]) -> None:
    """Raise RemoteError if RESUME may erase a former source in favor of a cluster that lacks its data.

    The hold of any other standby has named the source's loss, and RESUME as the command that accepts it.
    """
    source, standby = sides.get(Role.SOURCE), sides.get(Role.STANDBY)
    is_safe = standby is not None and (not standby.hold_reason or (standby.is_certain and not standby.keys))
    if not is_safe and (cause := _doubt(source)):
        ours, theirs = (f"{each.keys:,}" if each and each.is_certain else "an unknown number of" for each in (standby, source))
        retry = "try again when that node is ready or marked down; " if cause == _UNCERTAIN else ""
        raise RemoteError(
            f"{cause}, so the standby may have the only copy: it has {ours} keys, and the source {theirs} keys; "
            f"nothing has changed; {retry}{KEEP_OR_DELETE} with FORCE"
        )


def _doubt(source: Inventory | None) -> str:
    """Return why a source may lack data that it once had; empty if nothing says so."""
    if source is None:
        return "neither cluster is the source"
    if source.hold_reason:
        return source.hold_reason.partition(";")[0]
    if not source.is_certain:
        return _UNCERTAIN
    return "the source is empty" if not source.keys else "the source was flushed" if source.was_flushed else ""


def _checked_addresses(addresses: Sequence[str]) -> tuple[str, ...]:
    if not 0 < len(addresses) <= REMOTE_ADDRESSES_MAX_COUNT:
        raise RemoteError(f"a remote has 1 to {REMOTE_ADDRESSES_MAX_COUNT} addresses")
    try:
        return tuple(dict.fromkeys(format_address(*parse_address(each)) for each in addresses))
    except ConfigurationError as error:
        raise RemoteError(str(error)) from None


def _added(remote: Remote, current: Remote | None) -> Remote:
    if current is not None:
        raise RemoteError(f"remote '{remote.name}' has been added meanwhile")
    return remote


def _removed(pair_id: int, current: Remote | None) -> Remote | None:
    return None if current is not None and current.pair_id == pair_id else current
