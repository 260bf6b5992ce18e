"""The cluster as one Redis server: its databases, its functions and its identity."""

from typing import TYPE_CHECKING, NamedTuple

import msgspec
from msgspec.structs import replace

from hypercache.cluster_state._imports import import_of, lacked_data
from hypercache.cluster_state.losses import are_losses_counted, lineage_of
from hypercache.cluster_state.remotes import missing_holder
from hypercache.external_replicas.outbound.messages import Subscription
from hypercache.external_replicas.outbound.subscriber import Subscriber
from hypercache.limits import STORES_MAX_COUNT
from hypercache.store import store_name

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.cluster_state._imports import Applicant
    from hypercache.cluster_state.state import ControlState, PluginMetadata
    from hypercache.external_replicas.outbound.feeds import OutboundFeeds
    from hypercache.external_replicas.outbound.subscriber import Consumer
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.ring_view import RingView
    from hypercache.scripting.libraries import Library
    from hypercache.store import Keyspace


class Databases(NamedTuple):
    """Which stores a replica gets. A change needs a full copy."""

    names: tuple[str, ...]  # the store of each database number
    logged: tuple[tuple[str, int], ...]  # the `raft` stores among them, each with the index of the entry that created it


class ClusterSource:
    """What the gateway reads from its node."""

    def __init__(
        self,
        keyspace: Keyspace,
        ring: RingView,
        feeds: OutboundFeeds,
        *,
        state: Callable[[], ControlState],
        link_to: Callable[[int], PeerLink | None],
        record_import: Callable[[bytes, Callable[[bytes], None]], None] | None = None,
    ) -> None:
        self._record_import = record_import or (lambda data, done: None)
        self.feeds = feeds
        self._keyspace = keyspace
        self._ring = ring
        self._state = state
        self._link_to = link_to
        self._numbered = tuple(map(store_name, range(min(keyspace.databases, STORES_MAX_COUNT))))

    @property
    def lineage(self) -> bytes:
        """Differs between clusters, and changes when one may have lost all copies of a slot of a database."""
        return lineage_of(self._state())

    @property
    def is_current(self) -> bool:
        """Whether the cluster state knows this boot of the node, and that no database is served from an outdated copy."""
        view, state, (names, logged) = self._ring.view, self._state(), self.databases()
        if view.own_id not in view.live | view.syncing or self._ring.is_provisional:
            return False
        stores = set(names).difference(name for name, _ in logged)
        return are_losses_counted(state, view, stores) and not missing_holder(state, stores.__contains__)

    @property
    def is_importing(self) -> bool:
        """Whether import mode is on."""
        return any(store.importing for store in self._keyspace.stores.values())

    @property
    def libraries(self) -> Mapping[str, Library]:
        """The function libraries by name. It is replaced when they change."""
        return self._state().libraries

    @property
    def metadata(self) -> Iterable[PluginMetadata]:
        """The metadata of all plug-ins and stores, which includes the index definitions."""
        return self._state().metadata.values()

    def databases(self) -> Databases:
        """Return the stores that database numbers select."""
        mapped, logged, definitions = self._keyspace.mapped, self._keyspace.logged, self._state().stores
        names = tuple(mapped.get(number, name) for number, name in enumerate(self._numbered)) if mapped else self._numbered
        whole = sorted(logged.keys() & definitions.keys() & set(mapped.values())) if mapped else ()
        return Databases(names, tuple((name, definitions[name].created_index) for name in whole))

    def lacked_data(self, server: Applicant) -> str:
        """Return why a server may have data that the cluster lacks; empty if nothing says so."""
        stores = (store for name in self.databases().names if (store := self._keyspace.named(name)) is not None)
        flushed_ms = max((each.flushed_ms for each in stores), default=0)
        return lacked_data(self._state(), server, flushed_ms=flushed_ms, now_ms=self._keyspace.now_ms)

    def import_index(self, address: tuple[str, int], replication_id: str) -> int:
        """Return `Import.index` of a server's complete import; 0 if it has none."""
        known = import_of(self._state(), address, replication_id)
        return 0 if known is None or known.shortfall else known.index

    def note_follower(self, import_index: int, address: tuple[str, int], followed_until: int) -> None:
        """Record `Import.followed_until`, unless the server has been imported again since it began to follow."""
        known = next((each for each in self._state().imports if each.index == import_index), None)
        if known is not None and known.followed_until != followed_until:
            if not known.port:
                # A file has no address, and the server loses its id by following.
                known = replace(known, host=address[0], port=address[1])
            self._record_import(msgspec.json.encode(replace(known, followed_until=followed_until)), lambda _: None)

    def subscribe(
        self,
        token: bytes,
        consumer: Consumer,
        options: frozenset[str],
        now: Callable[[], float],
        *,
        has_snapshots: bool,
        has_changes: bool,
    ) -> Subscriber:
        """Open the feeds of the current `databases`. Each snapshot's index is its database number."""
        names, logged = self.databases()
        whole, view = tuple(name for name, _ in logged), self._ring.view
        sharded = tuple(name for name in dict.fromkeys(names) if name not in whole)
        snapshots = names if has_snapshots else ()
        subscription = Subscription(sharded, whole, snapshots, view.version, self.lineage, options, has_changes)
        own_id = self._ring.own_id
        subscriber = Subscriber(token, subscription, consumer, own_id=own_id, members=self._members, ask=self.feeds.ask, now=now)
        subscriber.start(view.live & self._members())
        return subscriber

    def _members(self) -> set[int]:
        members = self._state().members.values()
        return {each.node_id for each in members if each.may_vote and (each.is_alive or self._link_to(each.node_id) is not None)}
