"""Creates and drops named stores (separate keyspaces) through the Raft log.

A store's data is in this node's keyspace or, at consistency level `raft`, in the Raft state machine.
"""

import random
from functools import cache
from typing import TYPE_CHECKING, Final

import msgspec
from twisted.logger import Logger

from hypercache.changes.version_vectors import LaterStamp
from hypercache.cluster_state.commands import (
    AcceptLoss,
    Command,
    CreateStore,
    DropStore,
    MapDatabase,
    SetLevel,
    SetSharding,
    SetStoreLimits,
    decode_outcome,
    proposal,
)
from hypercache.cluster_state.sharding import is_numbered, is_ring_store, is_switched, mode_of
from hypercache.cluster_state.state import ControlState, Level, Sharding, StoreDefinition
from hypercache.errors import CommandError, ConfigurationError, MalformedMessageError, NotLeaderError
from hypercache.limits import JOIN_TIMEOUT_SECONDS, READY_POLL_SECONDS, SHARDING_SWITCH_SECONDS
from hypercache.raft_stores.gateway import NO_LEADER, Log, refusal_line
from hypercache.raft_stores.state_waiters import StateWaiters
from hypercache.raft_stores.stores import dropped_log
from hypercache.replication.resolvers import ConflictResolvers
from hypercache.resp.definitions import (
    DEFAULT_EVICTION,
    LATER_STAMP,
    VERSION_VECTOR,
    LimitsRequest,
    ShardingFacts,
    StoreFacts,
    StoreRequest,
)
from hypercache.resp.replies import OK, error
from hypercache.store import EvictionPolicy, Keyspace, Store, policy_named

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.raft_stores.machine import ClusterMachine
    from hypercache.resp.contracts import Barrier

_log = Logger()
_UNKNOWN: Final = "UNKNOWN the change found no majority in time; it may or may not have happened"
_SWITCH_PENDING: Final = "TRYAGAIN store '{name}' is still being switched; hypercache status shows the progress"
_STAMP_OF_MS_BITS: Final = 80
"""The left shift that turns milliseconds into a stamp (`hypercache.store.replica`)."""


class ClusterStores:
    """Named stores (`hypercache.resp.contracts.NamedStores`)."""

    def __init__(
        self,
        log: Log,
        machine: ClusterMachine,
        keyspace: Keyspace,
        policies: Mapping[str, EvictionPolicy],
        clock: IReactorTime,
        resolver_registry: ConflictResolvers | None = None,
        *,
        barrier: Barrier | None = None,
    ) -> None:
        self._barrier = barrier
        self._resolvers = ConflictResolvers({}, clock) if resolver_registry is None else resolver_registry
        self._log = log
        self._clock = clock
        self._machine = machine
        self._keyspace = keyspace
        self._policies = policies
        self.waiters = StateWaiters(lambda: machine.control.state, clock)
        keyspace.logged = machine.stores.stores

    # Client commands

    def create(self, request: StoreRequest, done: Callable[[bytes], None]) -> None:
        """Create a store. ``done`` is called later with the reply."""
        try:
            eviction = self._policy_name(request.eviction)
            _check_maxmemory(request.maxmemory)
        except CommandError as refused:
            self._clock.callLater(0, done, error(refused.line))
            return
        resolver = ""
        if request.conflict == VERSION_VECTOR:
            resolver = request.resolver or LaterStamp.name
            refusal = self._resolvers.refusal(resolver)
            if refusal:
                self._clock.callLater(0, done, error(f"ERR {refusal}"))
                return
        # Below feature level 8, an entry with the level `quorum` would create a store that this release cannot serve.
        has_default_level = request.level in ("", Level.QUORUM)
        command = CreateStore(
            request.name,
            Level.ASYNC if has_default_level else request.level,
            request.replicas,
            request.maxmemory,
            eviction,
            request.ttl_ms,
            resolver,
            Sharding(request.sharding) if request.sharding else None,
            has_default_level=has_default_level,
        )
        self._clock.callLater(0, self._propose, command, done)

    def set_level(self, name: str, level: str, done: Callable[[bytes], None]) -> None:
        """Change a store's level. ``done`` is called later with the reply."""
        self._clock.callLater(0, self._propose, SetLevel(name, level), done)

    def set_limits(self, request: LimitsRequest, done: Callable[[bytes], None]) -> None:
        """Change a store's limits. ``done`` is called later with the reply."""
        eviction = request.eviction
        try:
            if eviction == DEFAULT_EVICTION and is_numbered(request.name):
                eviction = ""
            elif eviction is not None:
                eviction = self._policy_name(eviction)
            _check_maxmemory(request.maxmemory or 0)
        except CommandError as refused:
            self._clock.callLater(0, done, error(refused.line))
            return
        self._clock.callLater(0, self._propose, SetStoreLimits(request.name, request.maxmemory, eviction, request.ttl_ms), done)

    def _policy_name(self, name: str) -> str:
        try:
            return policy_named(name, self._policies).name
        except ConfigurationError as exc:
            raise CommandError(f"ERR unknown eviction policy {name!r}; {str(exc).partition('; ')[2]}") from None

    def database_limits(self, name: str) -> StoreRequest | None:
        """Return the limits of a numbered store; None if it was never given any."""
        return database_limits(self._machine.control.state, name)

    def drop(self, name: str, done: Callable[[bytes], None]) -> None:
        """Drop a store. ``done`` is called later with the reply."""
        self._clock.callLater(0, self._propose, DropStore(name), done)

    def set_sharding(self, name: str, mode: str, done: Callable[[bytes], None]) -> None:
        """Choose whether a store is sharded. ``done`` is called later with the reply."""
        self._clock.callLater(0, self._propose, SetSharding(name, Sharding(mode)), done)

    def sharding_of(self, name: str) -> ShardingFacts | None:
        """Return how a store is sharded; None if it does not exist or has level ``raft``."""
        return sharding_facts(self._machine.control.state, name)

    def await_switch(self, name: str, done: Callable[[bytes], None]) -> None:
        """Call ``done`` with the reply once no switch of a store is due."""
        await_switch(self.waiters, name, done, self._barrier)

    def map(self, number: int, name: str, done: Callable[[bytes], None]) -> None:
        """Map a database number to a store, or remove its mapping if ``name`` is empty. ``done`` is called later with the reply."""
        self._clock.callLater(0, self._propose, MapDatabase(number, name), done)

    def find(self, name: str, done: Callable[[bytes | None], None]) -> None:
        """Catch up with the log. ``done`` is called later with None, or with an error reply on failure."""
        self._clock.callLater(0, self._read, done, self._clock.seconds() + JOIN_TIMEOUT_SECONDS)

    def _read(self, done: Callable[[bytes | None], None], deadline: float) -> None:
        def failed(failure: Failure) -> None:
            # The client port opens before the node has joined, and until then a read fails at once.
            if isinstance(failure.value, NotLeaderError) and self._clock.seconds() + READY_POLL_SECONDS < deadline:
                self._clock.callLater(READY_POLL_SECONDS, self._read, done, deadline)
            else:
                done(error(refusal_line(failure, NO_LEADER)))

        self._log.read().addCallbacks(done, failed)

    def all(self) -> list[StoreFacts]:
        """Return the defined stores, sorted by name."""
        definitions = self._machine.control.state.stores
        return [self._facts(definitions[name]) for name in sorted(definitions)]

    def _facts(self, definition: StoreDefinition) -> StoreFacts:
        request = request_of(definition)
        store = self._keyspace.named(definition.name)
        if store is None:
            return StoreFacts(request, 0, 0, 0)
        facts = StoreFacts(request, len(store), store.volatile, store.used_bytes())
        resolver = store.conflict_resolver
        if resolver is None:
            return facts
        return msgspec.structs.replace(
            facts, conflicts=resolver.conflicts, resolver_failures=resolver.failures, lacks_resolver=resolver.lacks_resolver
        )

    def _propose(self, command: Command, done: Callable[[bytes], None]) -> None:
        def refused(failure: Failure) -> None:
            done(error(refusal_line(failure, _UNKNOWN)))

        self._log.propose(proposal(command)).addCallbacks(lambda result: done(_reply(result)), refused)

    def recover(self, name: str, done: Callable[[bytes], None]) -> None:
        """End a store's wait for its holders, or the report of its loss. ``done`` is called later with the reply."""
        self._clock.callLater(0, self._propose, AcceptLoss(name), done)

    # Applying the log

    def changed(self, before: ControlState, after: ControlState) -> None:
        """Make the stores other than raft stores match their definitions and levels (`ClusterMachine.on_control`)."""
        if before.stores is not after.stores:
            self._create_and_drop(before, after)
        follow_levels(self._keyspace, before, after)

    def _create_and_drop(self, before: ControlState, after: ControlState) -> None:
        for name, definition in before.stores.items():
            if definition.level != Level.RAFT and not _is_same(after.stores.get(name), definition):
                self._keyspace.drop(name, dropped_log(name), created=definition.created_index)
        for name, definition in after.stores.items():
            if definition.level != Level.RAFT and not _is_same(before.stores.get(name), definition):
                self._define(definition)

    def _define(self, definition: StoreDefinition) -> None:
        try:
            policy = policy_named(definition.eviction, self._policies)
        except ConfigurationError:
            policy = self._keyspace.policy
        # Every member applies the entry at the same log time, and so gets the same floor. Snapshots do not record it.
        # The records of a copy are older than its definition, and it gets the floor of the original.
        created_now = definition.created_index == self._machine.applying_index and not definition.copy_of
        floor = self._machine.stores.now_ms << _STAMP_OF_MS_BITS if created_now else 0
        name = definition.name
        defined = self._keyspace.define(
            name,
            maxmemory=definition.maxmemory,
            policy=policy,
            ttl_ms=definition.ttl_ms,
            floor=floor,
            level=str(definition.level),
            replicas=definition.replicas,
            conflict_resolver=self._resolvers.of(name, definition.resolver) if definition.resolver else None,
            created=definition.created_index,
        )
        if not defined:
            _log.error("there are too many stores for {name}; a restart frees those that were dropped", name=name)


def follow_levels(keyspace: Keyspace, before: ControlState, after: ControlState) -> None:
    """Give the stores of a node or a proxy the levels of a new cluster state."""
    inputs = [(each.cluster_id, each.feature_level, each.async_databases) for each in (before, after)]
    if inputs[0] != inputs[1] or before.stores is not after.stores:
        keyspace.set_levels(lambda name: str(after.level_of(name)))


def await_switch(waiters: StateWaiters, name: str, done: Callable[[bytes], None], barrier: Barrier | None = None) -> None:
    """Call ``done`` with OK once no switch of a store's sharding is due on any live member, or with an error after a timeout."""

    def reply() -> None:
        state = waiters.state()
        if not is_switched(state, name):
            done(error(_SWITCH_PENDING.format(name=name)))
        elif barrier is not None and barrier.has_peers:
            barrier.wait(lambda: done(OK), version=state.version)
        else:
            done(OK)

    waiters.when(lambda state: is_switched(state, name), reply, SHARDING_SWITCH_SECONDS)


def sharding_facts(state: ControlState, name: str) -> ShardingFacts | None:
    """Return how a store is sharded; None if it does not exist or has level ``raft``."""
    if not is_ring_store(state, name):
        return None
    return ShardingFacts(mode_of(state, name), name in state.layout.unsharded)


def request_of(definition: StoreDefinition) -> StoreRequest:
    """Return the CREATE request that corresponds to a definition."""
    return StoreRequest(
        definition.name,
        definition.level,
        definition.replicas,
        definition.maxmemory,
        definition.eviction,
        definition.ttl_ms,
        VERSION_VECTOR if definition.resolver else LATER_STAMP,
        definition.resolver,
    )


def database_limits(state: ControlState, name: str) -> StoreRequest | None:
    """Return the limits of a numbered store; None if it was never given any."""
    limits = state.database_limits.get(name)
    if limits is None:
        return None
    return StoreRequest(name, maxmemory=limits.maxmemory, eviction=limits.eviction or DEFAULT_EVICTION, ttl_ms=limits.ttl_ms)


def _check_maxmemory(size: int) -> None:
    if 0 < size < (minimum := _min_maxmemory()):
        raise CommandError(f"ERR MAXMEMORY is {size} bytes, and a store with a single key takes {minimum}; it may be written 64mb")


@cache
def _min_maxmemory() -> int:
    """Return the memory use of a store with one minimal record."""
    store = Store("", origin=0, rng=random.Random(0))
    store.put(b"k", b"")
    return store.used_bytes()


def _is_same(one: StoreDefinition | None, other: StoreDefinition) -> bool:
    """Return True if two definitions describe the same store. Its level and limits may have changed."""
    return one is not None and one.created_index == other.created_index


def _reply(result: bytes) -> bytes:
    try:
        outcome = decode_outcome(result)
    except MalformedMessageError as exc:
        return error(f"ERR {exc}")
    return OK if outcome.ok else error(f"ERR {outcome.text}")
