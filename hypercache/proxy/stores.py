"""Store and member commands on a proxy. Lists come from its copy of the cluster state; changes are forwarded."""

from functools import cached_property
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.cluster.clients.member_commands import member_facts
from hypercache.cluster_state.sharding import sharding_of
from hypercache.raft_stores.named_stores import await_switch, database_limits, follow_levels, request_of, sharding_facts
from hypercache.raft_stores.state_waiters import StateWaiters
from hypercache.raft_stores.stores import dropped_log
from hypercache.resp.definitions import LimitsRequest, MemberFacts, ShardingFacts, StoreFacts, StoreRequest
from hypercache.resp.replies import OK, error
from hypercache.resp.session import Session
from hypercache.store import DEFAULT_STORE
from hypercache.store.eviction import NO_EVICTION

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.control.observer import ClusterObserver
    from hypercache.cluster_state.state import ControlState, StoreDefinition
    from hypercache.proxy.any_node import AnyNode
    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import Barrier
    from hypercache.resp.table import Command
    from hypercache.store import Keyspace

    Done = Callable[[bytes], None]

_UNKNOWN_STORE: Final = b"-ERR no such store"


class ClusterClient:
    """Sends cluster-wide commands to cache nodes. Waits up to ``timeout`` seconds for a change to reach the proxy."""

    def __init__(
        self,
        any_node: AnyNode,
        server: Callable[[], ServerContext],
        observer: ClusterObserver,
        *,
        clock: IReactorTime,
        timeout: float,
    ) -> None:
        self._any_node = any_node
        self._server = server
        self._observer = observer
        self._clock = clock
        self._timeout = timeout
        self.waiters = StateWaiters(lambda: self.state, clock)

    @property
    def state(self) -> ControlState:
        """The proxy's copy of the cluster state."""
        return self._observer.state

    @cached_property
    def _session(self) -> Session:
        server = self._server()
        session = Session(0, server.keyspace, server, server.keyspace.now_ms)
        session.trust()
        session.store = server.keyspace.by_name(DEFAULT_STORE) or session.store
        return session

    def request(self, request: list[bytes], done: Done) -> None:
        """Forward a command to a cache node, and call ``done`` asynchronously with the reply."""
        entry = self._server().table.resolve(request)
        assert entry is not None, f"{request[0]!r} is a command of every node"
        self._clock.callLater(0, self._request, entry, request, done)

    def _request(self, entry: Command, request: list[bytes], done: Done) -> None:
        self._any_node.request(self._session, entry, request, done)

    def when(self, predicate: Callable[[ControlState], bool], then: Callable[[], None]) -> None:
        """Call ``then`` once the cluster state satisfies a predicate, or after the timeout."""
        self.waiters.when(predicate, then, self._timeout)

    def applied(self, state: ControlState) -> None:
        """Wake the waiters that a new cluster state satisfies."""
        self.waiters.applied(state)

    def stop(self) -> None:
        """Wake all waiters."""
        self.waiters.stop()


class ProxyStores:
    """Named stores on a proxy (`hypercache.resp.contracts.NamedStores`). The local stores hold no data."""

    def __init__(self, client: ClusterClient, keyspace: Keyspace, barrier: Barrier | None = None) -> None:
        self._client = client
        self._barrier = barrier
        self._keyspace = keyspace

    def create(self, request: StoreRequest, done: Done) -> None:
        """Create a store, and call ``done`` with the reply once this proxy knows the store."""
        values = msgspec.structs.asdict(request)
        command = [b"hypercache.store", b"create", values.pop("name").encode()]
        for option, name in (
            (b"LEVEL", "level"),
            (b"REPLICAS", "replicas"),
            (b"MAXMEMORY", "maxmemory"),
            (b"EVICTION", "eviction"),
            (b"TTL", "ttl_ms"),
            (b"CONFLICT", "conflict"),
            (b"RESOLVER", "resolver"),
            (b"SHARDING", "sharding"),
        ):
            value = str(values.pop(name)).encode()
            command += [option, value] if value else []
        assert not values, "a definition says no more than CREATE can"
        self._change(command, lambda state: request.name in state.stores, done)

    def drop(self, name: str, done: Done) -> None:
        """Drop a store, and call ``done`` with the reply once this proxy has seen the change."""
        self._change([b"hypercache.store", b"drop", name.encode()], lambda state: name not in state.stores, done)

    def set_level(self, name: str, level: str, done: Done) -> None:
        """Change a store's level, and call ``done`` with the reply. The node sends it once this proxy has seen the change."""
        self._client.request([b"hypercache.store", b"set", name.encode(), b"LEVEL", level.encode()], done)

    def set_limits(self, request: LimitsRequest, done: Done) -> None:
        """Change a store's limits, and call ``done`` with the reply. The node sends it once this proxy has seen the change."""
        command = [b"hypercache.store", b"set", request.name.encode()]
        for option, value in ((b"MAXMEMORY", request.maxmemory), (b"EVICTION", request.eviction), (b"TTL", request.ttl_ms)):
            if value is not None:
                command += [option, str(value).encode()]
        self._client.request(command, done)

    def database_limits(self, name: str) -> StoreRequest | None:
        """Return the limits of a numbered store; None if it was never given any."""
        return database_limits(self._client.state, name)

    def set_sharding(self, name: str, mode: str, done: Done) -> None:
        """Choose whether a store is sharded, and call ``done`` with the reply once this proxy has seen the choice."""
        command = [b"hypercache.store", b"set", name.encode(), b"SHARDING", mode.encode()]
        self._change(command, lambda state: sharding_of(state, name).mode == mode, done)

    def sharding_of(self, name: str) -> ShardingFacts | None:
        """Return how a store is sharded; None if it does not exist or has level ``raft``."""
        return sharding_facts(self._client.state, name)

    def await_switch(self, name: str, done: Done) -> None:
        """Call ``done`` with the reply once no switch of a store is due."""
        await_switch(self._client.waiters, name, done, self._barrier)

    def map(self, number: int, name: str, done: Done) -> None:
        """Map a database number to a store, or remove its mapping, and call ``done`` once this proxy has seen the change."""
        arguments = [b"map", b"%d" % number, name.encode()] if name else [b"unmap", b"%d" % number]
        self._change([b"hypercache.store", *arguments], lambda state: state.databases.get(number, "") == name, done)

    def recover(self, name: str, done: Done) -> None:
        """End a store's wait for its holders, or the report of its loss, and call ``done`` with the reply."""
        self._client.request([b"hypercache.store", b"recover", name.encode(), b"ACCEPT-LOSS"], done)

    def _change(self, command: list[bytes], predicate: Callable[[ControlState], bool], done: Done) -> None:
        def on_reply(reply: bytes) -> None:
            if reply == OK:
                self._client.when(predicate, lambda: done(reply))
            else:
                done(reply)

        self._client.request(command, on_reply)

    def find(self, name: str, done: Callable[[bytes | None], None]) -> None:
        """Look up a store on a cache node and wait for it to be known here. ``done`` gets None or an error reply."""

        def on_reply(reply: bytes) -> None:
            if not reply.startswith(b"-"):
                self._client.when(lambda state: name in state.stores, lambda: done(None))
            else:
                done(None if reply.startswith(_UNKNOWN_STORE) else reply)

        self._client.request([b"hypercache.store", b"info", name.encode()], on_reply)

    def all(self) -> list[StoreFacts]:
        """Return the store definitions sorted by name, with zero usage."""
        stores = self._client.state.stores
        return [StoreFacts(request_of(each), 0, 0, 0) for _, each in sorted(stores.items())]

    def changed(self, before: ControlState, after: ControlState) -> list[str]:
        """Apply changed store definitions to the keyspace. Return the names of the dropped or redefined stores."""
        changed = [name for name, store in before.stores.items() if not _is_same(store, after.stores.get(name))]
        for name in changed:
            self._keyspace.drop(name, dropped_log(name))
        for name, each in after.stores.items():
            if not _is_same(each, before.stores.get(name)):
                self._keyspace.define(
                    name, maxmemory=0, policy=NO_EVICTION, ttl_ms=0, level=str(each.level), replicas=each.replicas
                )
        follow_levels(self._keyspace, before, after)
        return changed


def _is_same(one: StoreDefinition, other: StoreDefinition | None) -> bool:
    """Return whether two definitions describe the same store. Its level and limits may have changed."""
    return other is not None and one.created_index == other.created_index


class ProxyMembers:
    """Cluster members on a proxy (`hypercache.resp.contracts.ClusterMembers`)."""

    def __init__(self, client: ClusterClient, own_id: int, slot_counts: Callable[[], Mapping[int, int]]) -> None:
        self._client = client
        self._own_id = own_id
        self.proxy_id = own_id  # the member that stands for this proxy; in a worker, its supervisor
        self._slot_counts = slot_counts

    def all(self) -> list[MemberFacts]:
        """Return the members, sorted by id."""
        state, slots = self._client.state, self._slot_counts()
        return [
            member_facts(state, member, slots.get(node_id, 0), own_id=self._own_id)
            for node_id, member in sorted(state.members.items())
        ]

    def remove(self, node_id: int, done: Done) -> None:
        """Remove a member permanently (0 for this proxy), and call ``done`` with the reply."""
        self._request("remove", node_id or self.proxy_id, done=done)

    def transfer(self, node_id: int, done: Done) -> None:
        """Reply with an error: only the leader can transfer leadership, and a proxy does not know the leader."""
        self._client.when(
            lambda _: True, lambda: done(error("ERR send this command to the leader; hypercache status shows which node that is"))
        )

    def weigh(self, node_id: int, vnodes: int, done: Done) -> None:
        """Set a member's weight (0 drains it), and call ``done`` with the reply."""
        self._request("weight", node_id, vnodes, done=done)

    def raise_feature_level(self, done: Done) -> None:
        """Raise the cluster's feature level, and call ``done`` with the reply."""
        self._request("raise-feature-level", done=done)

    def recover(self, done: Done, *, is_dry_run: bool) -> None:
        """Reply with an error: the operator must choose the survivor."""
        self._client.when(lambda _: True, lambda: done(error("ERR this is a proxy; send this command to the surviving cache node")))

    def _request(self, subcommand: str, *arguments: int, done: Done) -> None:
        self._client.request([b"hypercache.node", subcommand.encode(), *(b"%d" % number for number in arguments)], done)
