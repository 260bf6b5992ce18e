"""The stores that the cluster has defined: made and dropped by entries, kept by this node's keyspace and by the log."""

from __future__ import annotations

import random
from functools import cache
from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.internet.task import deferLater
from twisted.logger import Logger

from hypercache.changes.version_vectors import LaterStamp
from hypercache.cluster_state.commands import AcceptLoss, Command, CreateStore, DropStore, EmptyStore, decode_outcome, proposal
from hypercache.cluster_state.state import ControlState, Level, StoreDefinition
from hypercache.errors import ConfigurationError, MalformedMessageError
from hypercache.raft_stores.gateway import NO_LEADER, Log, refusal_line
from hypercache.raft_stores.stores import dropped_log
from hypercache.replication.resolvers import ConflictResolvers
from hypercache.resp.definitions import LATER_STAMP, VERSION_VECTOR, StoreFacts, StoreRequest
from hypercache.resp.replies import OK, error
from hypercache.store import EvictionPolicy, Keyspace, Store, policy_named

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure

    from hypercache.raft_stores.machine import ClusterMachine

_log = Logger()
_UNKNOWN: Final = "UNKNOWN the change found no majority in time; it may or may not have happened"
_STAMP_OF_MS_BITS: Final = 80
"""From milliseconds to a stamp (`hypercache.store.replica`)."""


class ClusterStores:
    """Named stores (`hypercache.resp.contracts.NamedStores`)."""

    def __init__(
        self,
        log: Log,
        machine: ClusterMachine,
        keyspace: Keyspace,
        policies: Mapping[str, EvictionPolicy],
        clock: Any,
        resolver_registry: ConflictResolvers | None = None,
    ) -> None:
        self._resolvers = ConflictResolvers({}, clock) if resolver_registry is None else resolver_registry
        self._log = log
        self._clock = clock
        self._machine = machine
        self._keyspace = keyspace
        self._policies = policies
        # Fires when a store of level quorum may be made: the log knows of the nodes that have just started.
        self.starts_known: Callable[[], Deferred[None]] = lambda: deferLater(clock, 0)
        keyspace.logged = machine.stores.stores

    # What clients ask

    def create(self, request: StoreRequest, done: Callable[[bytes], None]) -> None:
        """Have a store made; ``done`` is called later, with the reply."""
        try:
            eviction = policy_named(request.eviction, self._policies).name
        except ConfigurationError as fault:
            known = str(fault).partition("; ")[2]
            self._clock.callLater(0, done, error(f"ERR unknown eviction policy {request.eviction!r}; {known}"))
            return
        if 0 < request.maxmemory < (least := _least_bytes()):
            refusal = f"MAXMEMORY is {request.maxmemory} bytes, and a store with a single key takes {least}; it may be written 64mb"
            self._clock.callLater(0, done, error(f"ERR {refusal}"))
            return
        resolver = ""
        if request.conflict == VERSION_VECTOR:
            resolver = request.resolver or LaterStamp.name
            refusal = self._resolvers.refusal(resolver)
            if refusal:
                self._clock.callLater(0, done, error(f"ERR {refusal}"))
                return
        command = CreateStore(request.name, request.level, request.replicas, request.maxmemory, eviction, request.ttl_ms, resolver)
        if request.level == Level.QUORUM:
            self._propose_for_quorum(command, done)
        else:
            self._clock.callLater(0, self._propose, command, done)

    def drop(self, name: str, done: Callable[[bytes], None]) -> None:
        """Have a store dropped; ``done`` is called later, with the reply."""
        self._clock.callLater(0, self._propose, DropStore(name), done)

    def find(self, name: str, done: Callable[[bytes | None], None]) -> None:
        """Bring this node in sync with the cluster; ``done`` is called later, with None, or an error reply where that failed."""
        self._clock.callLater(0, self._read, done)

    def _read(self, done: Callable[[bytes | None], None]) -> None:
        self._log.read().addCallbacks(done, lambda failure: done(error(refusal_line(failure, NO_LEADER))))

    def all(self) -> list[StoreFacts]:
        """Return what is defined, by name."""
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

        self._log.propose(proposal(command)).addCallbacks(lambda answer: done(_reply(answer)), refused)

    def _propose_for_quorum(self, command: Command, done: Callable[[bytes], None]) -> None:
        self.starts_known().addCallbacks(lambda _: self._propose(command, done), lambda _: done(error(NO_LEADER)))

    def recover(self, name: str, done: Callable[[bytes], None]) -> None:
        """Have what is left of a store taken for all of it; ``done`` is called later, with the reply."""
        self._propose_for_quorum(AcceptLoss(name), done)

    def empty(self, name: str, done: Callable[[bytes], None]) -> None:
        """Have a store of level quorum begin anew; ``done`` is called later, with the reply."""
        self._propose_for_quorum(EmptyStore(name), done)

    # What the log says

    def changed(self, before: ControlState, behind: ControlState) -> None:
        """Have the stores that are not kept in the log as they are defined (`ClusterMachine.on_control`)."""
        if before.stores is behind.stores:
            return
        for name, definition in before.stores.items():
            if definition.level != Level.RAFT and not _is_same(behind.stores.get(name), definition):
                self._keyspace.drop(name, dropped_log(name), created=definition.created_index)
        for name, definition in behind.stores.items():
            if definition.level != Level.RAFT and not _is_same(before.stores.get(name), definition):
                self._define(definition)

    def _define(self, definition: StoreDefinition) -> None:
        try:
            policy = policy_named(definition.eviction, self._policies)
        except ConfigurationError:
            policy = self._keyspace.policy
        # Every member applies the entry at the same time, and so has the same floor; a snapshot does not tell it.
        made_now = definition.created_index == self._machine.applying_index
        floor = self._machine.stores.now_ms << _STAMP_OF_MS_BITS if made_now else 0
        name = definition.name
        kept = self._keyspace.define(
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
        if not kept:
            _log.error("there are too many stores for {name}; a restart frees those that were dropped", name=name)


def request_of(definition: StoreDefinition) -> StoreRequest:
    """Return what CREATE was asked for."""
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


@cache
def _least_bytes() -> int:
    """Return what the shortest record takes here, with its store."""
    store = Store("", origin=0, rng=random.Random(0))
    store.put(b"k", b"")
    return store.used_bytes()


def _is_same(one: StoreDefinition | None, other: StoreDefinition) -> bool:
    """Say whether two definitions are of one store; a loss that was accepted makes no other one."""
    return one is not None and one.created_index == other.created_index


def _reply(answer: bytes) -> bytes:
    try:
        outcome = decode_outcome(answer)
    except MalformedMessageError as fault:
        return error(f"ERR {fault}")
    return OK if outcome.ok else error(f"ERR {outcome.text}")
