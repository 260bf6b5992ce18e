"""The node as a Redis Sentinel: master names, events, and the role that a client is shown.

Every node accepts writes, so ROLE and INFO normally say ``master``. But a client that asks a Sentinel for replicas (Predis always
does; ioredis, redis-rb and rueidis for replica reads) drops a connection unless it says ``slave``. SENTINEL REPLICAS therefore
records a *referral* on all nodes: for a few seconds, new connections from that client's host are shown the node's actual role.

A standby names the primary of its source as the master, and its own nodes as replicas. So writers find the source, whichever
cluster they ask. A client that could not use the source is taken for a reader, and gets the standby's own primary.
"""

import re
from functools import partial
from operator import is_
from typing import TYPE_CHECKING, Final, Protocol

import msgspec

from hypercache.limits import STORE_NAME_MAX_BYTES
from hypercache.listeners import Listeners
from hypercache.resp._limits import (
    SENTINEL_ALIASES_MAX_COUNT,
    SENTINEL_FOLLOWER_SECONDS,
    SENTINEL_REFERRAL_SECONDS,
    SENTINEL_REFERRALS_MAX_COUNT,
    SENTINEL_SHARE_SECONDS,
    SENTINEL_WRITER_SECONDS,
)
from hypercache.resp.metadata.traits import DISCOVERY
from hypercache.resp.pubsub.channels import CHANNEL
from hypercache.resp.sentinel_events import EVENT_CHANNELS, MasterState, events
from hypercache.resp.topology import ALL_INTERFACES, reached_host

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from hypercache.resp.acl.rules import User
    from hypercache.resp.contracts import KeyspaceLike
    from hypercache.resp.pubsub.channels import Channels
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

DEFAULT: Final = "default"
"""The name of the default store."""

MASTER_NAME: Final = re.compile(rf"[!-~]{{1,{STORE_NAME_MAX_BYTES}}}")
"""The names that fit into an event, whose fields are separated by spaces."""

_EVENT_PATTERNS: Final = EVENT_CHANNELS | {b"[-+]sdown", b"[-+]odown", b"switch-master"}
"""The patterns that node-redis subscribes to. The last one lacks its sign there."""


class Instance(msgspec.Struct, frozen=True):
    """A node as Sentinel clients see it."""

    node_id: int
    host: str  # of its client port; empty if unknown
    port: int  # 0 if it has none
    is_up: bool = True

    def seen_by(self, session: Session) -> Instance:
        """Return the node with the host at which a client reaches it."""
        return Instance(self.node_id, reached_host(session, self.host), self.port, self.is_up)


UNKNOWN_MASTER: Final = Instance(0, "?", 0, is_up=False)
"""Stands for a primary that this node cannot name."""


class Quorum(msgspec.Struct, frozen=True):
    """The voters of the cluster."""

    voters: int
    reachable: int  # including this node, if it votes

    @property
    def majority(self) -> int:
        """The number of voters that a failover requires."""
        return self.voters // 2 + 1


class Monitored(Protocol):
    """The cluster that a Sentinel reports on. Implemented by `hypercache.cluster.clients.monitored.MonitoredCluster`."""

    @property
    def own_id(self) -> int:
        """This node's ID."""

    @property
    def epoch(self) -> int:
        """A number that increases whenever a primary changes."""

    def stores(self) -> Collection[str]:
        """Return the names of the named stores."""

    def primary(self, store: str) -> Instance | None:
        """Return the node that a store's clients should connect to, or None if this node cannot know."""

    def holders(self, store: str) -> Sequence[Instance]:
        """Return the nodes that hold a store, including its primary."""

    def nodes(self) -> Sequence[Instance]:
        """Return the cache nodes, including this one."""

    def quorum(self) -> Quorum:
        """Return the state of the voters."""

    def refer(self, session: Session, host: str, store: str, done: Callable[[], None]) -> None:
        """Record a referral on the other nodes. ``done`` is called within a short time, even if a node does not respond."""

    def fail_over(self, store: str, done: Callable[[bytes], None]) -> None:
        """Make another node a store's primary. ``done`` is called later with the reply."""


class Source(Protocol):
    """The client port of a standby's source."""

    @property
    def is_reachable(self) -> bool | None:
        """Whether this node can connect to it; None if that is not known yet."""

    def accepts(self, name: str, user: User) -> bool:
        """Return whether a user of this cluster can log in there."""


class Sentinel:
    """The state behind the SENTINEL commands."""

    def __init__(
        self,
        channels: Channels,
        keyspace: KeyspaceLike,
        advertised: Callable[[], tuple[str, int] | None] | None = None,
        no_quorum_reason: Callable[[], str] = str,
    ) -> None:
        self.cluster: Monitored | None = None  # None on a proxy, which is its own master
        self.names: Sequence[str] = ()  # the default store's other names in SENTINEL MASTERS
        self.requires_auth = True  # whether clients must authenticate to find the primary
        self.shows_actual_role = False  # whether all clients are shown the actual role, with or without a referral
        self._writers: dict[str, int] = {}  # by host: when a write was last refused, in Unix milliseconds
        self.writer_found: Listeners[[str]] = Listeners()  # notified of such a host, which the other nodes may not know
        self.names_source = True  # whether a standby names the primary of its source
        # Returns the primary of a store at the source, or `UNKNOWN_MASTER`; None if this cluster names its own.
        self.source_primary: Callable[[str], Instance | None] = lambda _: None
        # Returns what decides which clients are sent to a store's source; None if all are.
        self.source_access: Callable[[str], Source | None] = lambda _: None
        # Returns the host and port that a proxy advertises; None to use those that the client connected to.
        self.advertised = advertised or (lambda: None)
        self.no_quorum_reason = no_quorum_reason  # returns why CKQUORUM fails even with a majority; empty if it does not
        self._channels = channels
        self._keyspace = keyspace
        # The names that clients have used on any node, oldest first, each with when it was shared, in Unix milliseconds.
        self._aliases: dict[str, int] = {}
        self.name_used: Listeners[[str]] = Listeners()  # notified of a name that the other nodes may not know
        self._announced: dict[tuple[str, bool], MasterState] = {}  # by store, and `_follows_source`
        # By client host and store: when the current series of referrals began and when it expires, in Unix milliseconds.
        self._referrals: dict[tuple[str, str], tuple[int, int]] = {}

    # Names

    def stores(self) -> list[str]:
        """Return the stores that have their own primary, the default store first."""
        return list(dict.fromkeys((DEFAULT, *sorted(() if self.cluster is None else self.cluster.stores()))))

    def store_of(self, name: str) -> str:
        """Return the store that a master name selects. Any name but a store's means that of database 0."""
        named = () if self.cluster is None else self.cluster.stores()
        return next((each for each in (name, self._keyspace.mapped.get(0, "")) if each in named), DEFAULT)

    @property
    def used_names(self) -> list[str]:
        """The names that clients have used, oldest first. It is empty only if no client has asked for a master."""
        return list(self._aliases) or [DEFAULT] * self._channels.has_sentinel_clients

    def remember(self, name: str) -> None:
        """Include a name that a client has used in the events of all nodes, because clients ignore events for other names."""
        is_first, shared_ms = not self._channels.has_sentinel_clients, self._aliases.get(name)
        # Sharing it again keeps a name that is in use from being dropped on the other nodes.
        is_due = shared_ms is None or not 0 <= self._keyspace.now_ms - shared_ms < SENTINEL_SHARE_SECONDS * 1000
        if self.learn(name, None if is_due else shared_ms) and is_due:
            self.name_used(name)
        elif is_first:
            self.name_used(DEFAULT)

    def learn(self, name: str, shared_ms: int | None = None) -> bool:
        """Include a name in this node's events. Return False if it is a store's, which they have anyway, or does not fit."""
        self._channels.has_sentinel_clients = True
        if self.store_of(name) == name or not MASTER_NAME.fullmatch(name):
            return False
        self._aliases.pop(name, None)
        self._aliases[name] = self._keyspace.now_ms if shared_ms is None else shared_ms
        if len(self._aliases) > SENTINEL_ALIASES_MAX_COUNT:
            del self._aliases[next(iter(self._aliases))]
        return True

    # Standbys

    def source_of(self, store: str) -> Instance | None:
        """Return the master of a store if that is in another cluster, otherwise None."""
        return self.source_primary(store) if self.names_source else None

    def source_for(self, session: Session, store: str) -> Instance | None:
        """Like `source_of`, but None for a client that stays with this cluster."""
        return self.source_of(store) if self._follows_source(session, store) else None

    def _follows_source(self, session: Session, store: str) -> bool:
        if self.cluster is None:
            # A proxy cannot name the source. It names no master instead, which only a writer can use.
            return self._has_written(host_of(session), SENTINEL_WRITER_SECONDS)
        source = self.source_access(store)
        if source is None:
            return True
        account = session.account
        if session.authenticated and not source.accepts(account.name, account.user):
            return False
        if self._has_written(host_of(session), SENTINEL_FOLLOWER_SECONDS):
            return True
        if session.authenticated and not account.user.nopass:
            return source.is_reachable is not False
        # The client's other connections may log in as any user.
        return _serves_all_users(source, session)

    def _has_written(self, host: str, seconds: float) -> bool:
        return host in self._writers and self._keyspace.now_ms - self._writers[host] <= seconds * 1000

    def may_be_misdirected(self, session: Session) -> bool:
        """Return whether a writer may have been taken for a reader, although it can log in at the source."""
        source = self.source_access(self.store_of(session.store.name))
        if source is None or not source.accepts(session.account.name, session.account.user):
            return False
        return not _serves_all_users(source, session)

    def note_writer(self, session: Session) -> None:
        """Record that a standby has refused a client's write."""
        host = host_of(session)
        if self.cluster is None:
            self.learn_writer(host)
        elif not self._has_written(host, SENTINEL_SHARE_SECONDS) and self.may_be_misdirected(session):
            self.learn_writer(host)
            self.writer_found(host)

    def learn_writer(self, host: str) -> None:
        """Send the clients of a host to the source, also those that only listen to events."""
        self._writers.pop(host, None)
        self._writers[host] = self._keyspace.now_ms
        if len(self._writers) > SENTINEL_REFERRALS_MAX_COUNT:
            del self._writers[next(iter(self._writers))]
        for (store, follows), state in self._announced.items():
            if follows:
                self._publish(store, self._announced.get((store, False)), state, follows=True, host=host)

    # Events

    def announce(self) -> None:
        """Publish the events since the last call to local subscribers."""
        cluster = self.cluster
        assert cluster is not None
        before, self._announced = self._announced, {}
        nodes = {each.node_id: each for each in cluster.nodes()}
        for store in self.stores():
            holders = {each.node_id: each for each in cluster.holders(store)}
            for follows in (True, False):
                old = before.get((store, follows))
                primary = self._primary_to_announce(cluster, store, old) if follows else cluster.primary(store)
                if primary is None and old is not None:
                    primary = old.primary
                if primary is not None:
                    new = self._announced[store, follows] = MasterState(primary, holders, nodes)
                    self._publish(store, old, new, follows=follows)

    def _publish(self, store: str, old: MasterState | None, new: MasterState, *, follows: bool, host: str | None = None) -> None:
        """Publish a change to the subscribers that follow the source, or to the others; with ``host``, only to that host's."""
        if self.cluster is None or old is None or old == new:
            return

        def is_recipient(session: Session) -> bool:
            return host in (None, host_of(session)) and self._follows_source(session, store) == follows

        def publish(is_addressee: Callable[[Session], bool], before: MasterState, after: MasterState) -> None:
            for name in dict.fromkeys((store, DEFAULT, *self.names, *self._aliases)):
                if self.store_of(name) == store:
                    for channel, message in events(name, before, after, own_id, quorum):
                        self._channels.publish_to(is_addressee, CHANNEL, channel, message.encode())

        own_id, quorum = self.cluster.own_id, self.cluster.quorum()
        if not any(each.host in ALL_INTERFACES for each in (*old.nodes.values(), *new.nodes.values())):
            publish(is_recipient, old, new)
            return
        # The hosts depend on the subscriber.
        subscriptions = (each for channel in EVENT_CHANNELS for each in self._channels.subscribers_of(CHANNEL, channel))
        for session in filter(is_recipient, {session for _, sessions, _ in subscriptions for session in sessions}):
            publish(partial(is_, session), old.seen_by(session), new.seen_by(session))

    def _primary_to_announce(self, cluster: Monitored, store: str, old: MasterState | None) -> Instance | None:
        if (source := self.source_of(store)) is not None:
            return source if source.is_up else None
        was_elsewhere = old is not None and old.primary.node_id not in old.nodes
        # A standby that has lost touch with its source must not draw the source's clients to itself.
        is_read_only = (local := self._keyspace.named(store)) is not None and bool(local.write_refusal)
        return None if was_elsewhere and is_read_only else cluster.primary(store)

    # Roles

    def refer(self, host: str, store: str, now_ms: int) -> None:
        """Record that a client on a host was given a store's replicas."""
        since_ms, until_ms = self._referrals.pop((host, store), (now_ms, now_ms))
        self._referrals[host, store] = since_ms if now_ms <= until_ms else now_ms, now_ms + int(SENTINEL_REFERRAL_SECONDS * 1000)
        if len(self._referrals) > SENTINEL_REFERRALS_MAX_COUNT:
            del self._referrals[next(iter(self._referrals))]

    def master_of(self, session: Session) -> Instance | None:
        """Return the primary of the selected store if this node is to show itself as its replica, otherwise None."""
        if session.clustered or not (self.shows_actual_role or self._referrals):
            return None
        store = self.store_of(session.store.name)
        if not (self.shows_actual_role or self._is_referred(session, store)):
            return None
        if (source := self.source_for(session, store)) is not None or self.cluster is None:
            return source
        primary = self.cluster.primary(store)
        if primary is None:
            return UNKNOWN_MASTER
        return None if primary.node_id == self.cluster.own_id else primary.seen_by(session)

    def replicas_of(self, session: Session) -> list[Instance]:
        """Return the replicas that this node lists when it shows itself as the master.

        Redisson makes WAIT confirm each lock on that many replicas. So a node that does not hold the store omits the primary.
        """
        if self.cluster is None or session.keyspace.alone:
            return []
        holders = [each for each in self.cluster.holders(self.store_of(session.store.name)) if each.is_up]
        others = [each.seen_by(session) for each in holders if each.node_id != self.cluster.own_id]
        return others if len(others) < len(holders) else others[1:]

    def _is_referred(self, session: Session, store: str) -> bool:
        since_ms, until_ms = self._referrals.get((host_of(session), store), (0, 0))
        return since_ms <= session.connected_ms and session.keyspace.now_ms < until_ms

    # Authentication

    def is_public(self, entry: Command, request: Sequence[bytes]) -> bool:
        """Return True if a request may run without authentication, because Sentinel clients send it."""
        if self.requires_auth or not entry.built_in or DISCOVERY not in entry.traits:
            return False
        if entry.channels in ("subscribe", "patterns"):
            return (EVENT_CHANNELS if entry.channels == "subscribe" else _EVENT_PATTERNS).issuperset(request[1:])
        return True


def _serves_all_users(source: Source, session: Session) -> bool:
    users = session.server.users.all()
    return source.is_reachable is not False and all(source.accepts(name, user) for name, user in users if user.enabled)


def host_of(session: Session) -> str:
    """Return the host that a client connects from."""
    return session.address.rpartition(":")[0]
