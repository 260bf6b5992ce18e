"""A primary replicates what it has merged from another copy as its own changes.

The other copy must keep its history until all replicas in sync have those writes. Otherwise a failover could close an epoch without
them, and replace the only copy that has them.
"""

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, maybeDeferred

from hypercache.replication._limits import HANDOVER_MAX_SECONDS
from hypercache.replication._replica_acks import ReplicaAcks

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.store import Store


class Relay:
    """Replicates merged writes, and delays the requests of the members that they came from."""

    def __init__(self, anti_entropy: AntiEntropy, clock: IReactorTime) -> None:
        self._anti_entropy = anti_entropy
        self._replicator = anti_entropy.replicator
        self._clock = clock
        self._admitted: list[tuple[Store, Mapping[bytes, int]]] = []  # the versions that are about to be applied
        self._unconfirmed: dict[int, object] = {}  # by member, an object that is replaced with each merge from it

    def add(self, node_id: int, store: Store, versions: Mapping[bytes, int]) -> None:
        """Replicate those of a member's versions that the caller goes on to apply."""
        if versions:
            if not self._admitted:
                self._clock.callLater(0, self._journal)
            self._admitted.append((store, versions))
            self._unconfirmed[node_id] = object()

    def after_relay(self, node_id: int, respond: Callable[[], Any], refusal: Any) -> Any:
        """Return the result of ``respond`` once the replicas in sync have all that was merged from a member, or ``refusal``."""
        merge = self._unconfirmed.get(node_id)
        if merge is None:
            return respond()
        replicator, response = self._replicator, Deferred[Any]()
        if replicator.changes.script_suspended():
            return refusal
        self._journal()
        for member in sorted(replicator.peers.keys() - {node_id}):
            self._anti_entropy.resync_if_lacking(member)
        acks = ReplicaAcks(self._anti_entropy)

        def is_confirmed() -> bool:
            return not acks.missing() - {node_id}

        def on_end() -> None:
            if not is_confirmed():
                response.callback(refusal)
                return
            if self._unconfirmed.get(node_id) is merge:
                del self._unconfirmed[node_id]
            maybeDeferred(respond).chainDeferred(response)

        replicator.progress.wait(is_confirmed, on_end, HANDOVER_MAX_SECONDS)
        return response

    def _journal(self) -> None:
        admitted, self._admitted = self._admitted, []
        for store, versions in admitted:
            applied = (key for key, stamp in versions.items() if stamp in (store.table.stamp_of(key), store.tombstone(key)))
            if store.dirty is not None:
                store.dirty.update(dict.fromkeys(applied, 0))
        if admitted:
            self._replicator.poke()
