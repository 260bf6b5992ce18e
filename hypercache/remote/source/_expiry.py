"""Finds out whether keys of a source have expired early, because its clock was ahead."""

from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace
from twisted.internet.defer import ensureDeferred

from hypercache.cluster_state.remotes import KEEP_OR_DELETE, covers
from hypercache.cluster_state.state import Role
from hypercache.errors import RemoteError
from hypercache.remote._limits import REMOTE_RECORD_SECONDS
from hypercache.remote.connection import ignore

if TYPE_CHECKING:
    from hypercache.cluster_state.state import Remote
    from hypercache.remote.local_cluster import LocalCluster

_EXPIRED_EARLY: Final = f"the source's clock was ahead, so keys have expired early there; {KEEP_OR_DELETE}"


class _Expired(msgspec.Struct):
    """The count and the time of this node's expirations in the stores of a pair."""

    count: int = 0  # keys and hash fields
    latest_ms: int = 0  # the highest time at which the count has risen
    term: tuple[int, int, int] = (0, 0, 0)  # the `Remote.term` of `latest_ms`
    is_recording: bool = False


class ExpiryTimes:
    """Keeps the highest time at which a source has expired a key. The cluster state has it to within a minute."""

    def __init__(self, cluster: LocalCluster, skew_max_seconds: float) -> None:
        self._cluster = cluster
        self._skew_max_ms = skew_max_seconds * 1000
        self._by_pair: dict[int, _Expired] = {}

    def sample(self) -> None:
        """Note what has expired since the last call. Call it several times per second."""
        cluster, state = self._cluster, self._cluster.state()
        sources = [each for each in state.remotes.values() if each.role is Role.SOURCE]
        self._by_pair = {each.pair_id: self._by_pair.get(each.pair_id) or _Expired() for each in sources}
        for remote in sources:
            own, stores = self._by_pair[remote.pair_id], cluster.keyspace.stores.values()
            count = sum(each.expired + each.expired_fields for each in stores if covers(state, remote, each.name))
            if own.term != remote.term:
                own.term, own.latest_ms = remote.term, 0
            # CONFIG RESETSTAT lowers the count.
            if count not in (0, own.count):
                own.latest_ms = max(own.latest_ms, cluster.now_ms())
            own.count = count
            is_due = own.latest_ms > remote.expired_ms + REMOTE_RECORD_SECONDS * 1000
            if is_due and not own.is_recording:
                own.is_recording = True
                ensureDeferred(self._record(remote, own)).addErrback(ignore, RemoteError)

    def hold_reason(self, remote: Remote) -> str:
        """Return why the source must not make the standby equal to it yet; empty if it may."""
        own = self._by_pair.get(remote.pair_id)
        latest_ms = max(remote.expired_ms, own.latest_ms if own is not None and own.term == remote.term else 0)
        return _EXPIRED_EARLY if latest_ms > self._cluster.now_ms() + self._skew_max_ms else ""

    async def _record(self, remote: Remote, own: _Expired) -> None:
        try:
            await self._cluster.update(remote.name, partial(_with_time, remote, own.latest_ms))
        finally:
            own.is_recording = False


def _with_time(known: Remote, expired_ms: int, remote: Remote | None) -> Remote | None:
    if remote is None or remote.term != known.term:
        return remote
    return replace(remote, expired_ms=expired_ms) if expired_ms > remote.expired_ms + REMOTE_RECORD_SECONDS * 1000 else remote
