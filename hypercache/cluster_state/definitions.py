"""Cluster state transitions that create, change and drop stores."""

import re
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.cluster_state.commands import Code
from hypercache.cluster_state.effects import Effect, refused
from hypercache.cluster_state.metadata import without_entries
from hypercache.cluster_state.sharding import is_numbered, is_ring_level, with_new_store
from hypercache.cluster_state.state import Level, StoreDefinition, StoreLimits, StoreSharding
from hypercache.limits import (
    STORE_NAME_MAX_BYTES,
    STORE_REPLICAS_MAX_COUNT,
    STORES_MAX_COUNT,
)
from hypercache.releases import COMMITS_LEVEL, describe_level

if TYPE_CHECKING:
    from hypercache.cluster_state.commands import AcceptLoss, CreateStore, DropStore, MapDatabase, SetLevel, SetStoreLimits
    from hypercache.cluster_state.state import ControlState

# A name begins with a letter, because SELECT treats a number as an index.
_NAME: Final = re.compile(rf"[A-Za-z][A-Za-z0-9_.:-]{{0,{STORE_NAME_MAX_BYTES - 1}}}")
_RESERVED: Final = re.compile(r"default|db[0-9]+")
_POLICY: Final = re.compile(r"[a-z][a-z0-9-]{0,31}")
_RESOLVER: Final = re.compile(r"[A-Za-z][A-Za-z0-9_.:-]{0,63}")
_NUMBER_END: Final = 1 << 63
_LEVELS: Final = {str(level): level for level in Level}
_LEVEL_ERROR: Final = f"a store's level is one of {', '.join(_LEVELS)}"


def create_store(state: ControlState, command: CreateStore, index: int) -> Effect:
    """Define a store."""
    error = _store_error(command)
    if error is not None:
        return refused(state, *error)
    if command.name in state.stores:
        return refused(state, Code.EXISTS, f"store '{command.name}' exists already")
    if len(state.stores) >= STORES_MAX_COUNT:
        return refused(state, Code.FULL, f"the limit of {STORES_MAX_COUNT} stores is reached")
    store = StoreDefinition(
        command.name,
        state.default_level if command.has_default_level else _LEVELS[command.level],
        command.replicas,
        command.maxmemory,
        command.eviction,
        command.ttl_ms,
        index,
        resolver=command.resolver,
    )
    if is_ring_level(state, store.level) and (command.sharding or command.eager_sharding):
        sharding = StoreSharding(store.name, command.sharding, eager=command.eager_sharding)
        state = msgspec.structs.replace(state, sharding={**state.sharding, store.name: sharding})
    return Effect(with_new_store(_with_store(state, store).state, store.name))


def set_level(state: ControlState, command: SetLevel) -> Effect:
    """Change the level of a named or numbered store."""
    name, level = command.name, _LEVELS.get(command.level)
    if state.feature_level < COMMITS_LEVEL:
        return refused(state, Code.UNSUPPORTED, f"a change of LEVEL requires {describe_level(COMMITS_LEVEL)}")
    if name not in state.stores and not is_numbered(name):
        return _unknown(state, name)
    if level is None:
        return refused(state, Code.INVALID, _LEVEL_ERROR)
    if level is state.level_of(name):
        return Effect(state)
    if Level.RAFT in (level, state.level_of(name)):
        return refused(state, Code.UNSUPPORTED, "LEVEL cannot change to or from raft; create another store, and copy the keys")
    return Effect(with_level(state, name, level))


def with_level(state: ControlState, name: str, level: Level) -> ControlState:
    """Return the state in which a named or numbered store has the level ``async`` or ``quorum``."""
    if name in state.stores:
        return _with_store(state, msgspec.structs.replace(state.stores[name], level=level)).state
    databases = set(state.async_databases) - {name}
    if level is Level.ASYNC:
        databases.add(name)
    return msgspec.structs.replace(state, async_databases=tuple(sorted(databases)))


def set_limits(state: ControlState, command: SetStoreLimits) -> Effect:
    """Change the limits of a named or numbered store."""
    name, known = command.name, state.stores.get(command.name)
    if known is None and not is_numbered(name):
        return _unknown(state, name)
    changes = {field: value for field, value in msgspec.structs.asdict(command).items() if value is not None}
    limits = msgspec.structs.replace(state.limits_of(name), **changes)
    error = _limits_error(limits)
    if error is not None:
        return refused(state, *error)
    if known is None:
        return Effect(msgspec.structs.replace(state, database_limits={**state.database_limits, name: limits}))
    return _with_store(state, msgspec.structs.replace(known, **changes))


def drop_store(state: ControlState, command: DropStore) -> Effect:
    """Delete a store's definition and its plug-in metadata."""
    if _RESERVED.fullmatch(command.name):
        return refused(state, Code.RESERVED, f"store '{command.name}' is built in")
    if command.name not in state.stores:
        return _unknown(state, command.name)
    stores = {name: store for name, store in state.stores.items() if name != command.name}
    sharding = {name: each for name, each in state.sharding.items() if name != command.name}
    state = without_entries(state, (command.name,), flushed=False)
    return Effect(msgspec.structs.replace(state, stores=stores, sharding=sharding))


def map_database(state: ControlState, command: MapDatabase) -> Effect:
    """Map a database number to a store, or remove its mapping. A mapping outlives its store, so that no client falls back."""
    databases = {number: name for number, name in state.databases.items() if number != command.number}
    if not command.name:
        if command.number not in state.databases:
            return refused(state, Code.UNKNOWN, f"database {command.number} is not mapped by HYPERCACHE.STORE MAP")
    elif command.name not in state.stores or _RESERVED.fullmatch(command.name):
        return refused(state, Code.UNKNOWN, f"no such named store: {command.name[:STORE_NAME_MAX_BYTES]!r}")
    elif len(databases) >= STORES_MAX_COUNT:
        return refused(state, Code.FULL, f"at most {STORES_MAX_COUNT} databases can be mapped")
    else:
        databases[command.number] = command.name
    return Effect(msgspec.structs.replace(state, databases=databases))


def refuse_accept_loss(state: ControlState, command: AcceptLoss) -> Effect:
    """Refuse the command for a store without a reported loss."""
    if command.name not in state.stores and not is_numbered(command.name):
        return _unknown(state, command.name)
    return refused(state, Code.INVALID, f"store '{command.name}' has no reported loss to accept")


def _unknown(state: ControlState, name: str) -> Effect:
    return refused(state, Code.UNKNOWN, f"no such store: {name[:STORE_NAME_MAX_BYTES]!r}")


def _with_store(state: ControlState, store: StoreDefinition) -> Effect:
    return Effect(msgspec.structs.replace(state, stores={**state.stores, store.name: store}))


def is_store_name(name: str) -> bool:
    """Return True if a store can have this name."""
    return _NAME.fullmatch(name) is not None


def is_resolver_name(name: str) -> bool:
    """Return True if a conflict resolver may have this name, which appears in the log and in commands."""
    return _RESOLVER.fullmatch(name) is not None


def _store_error(command: CreateStore) -> tuple[Code, str] | None:
    """Validate a definition in isolation; return the error code and text, or None."""
    if not _NAME.fullmatch(command.name):
        return Code.INVALID, (
            f"a store's name has 1 to {STORE_NAME_MAX_BYTES} characters: a letter, then letters, digits, and any of _ . : -"
        )
    if _RESERVED.fullmatch(command.name):
        return Code.RESERVED, f"the name '{command.name}' belongs to a built-in store"
    if command.level not in _LEVELS:
        return Code.INVALID, _LEVEL_ERROR
    if error := _limits_error(StoreLimits(command.name, command.maxmemory, command.eviction, command.ttl_ms)):
        return error
    if not 0 <= command.replicas <= STORE_REPLICAS_MAX_COUNT:
        return Code.INVALID, f"a store has at most {STORE_REPLICAS_MAX_COUNT} replicas"
    if command.level == Level.RAFT and command.replicas:
        return Code.INVALID, "a store of level raft is replicated to every member of the Raft group; omit REPLICAS"
    if command.resolver and not is_resolver_name(command.resolver):
        return Code.INVALID, "invalid conflict resolver name"
    if command.resolver and command.level == Level.RAFT:
        return Code.UNSUPPORTED, "a store of level raft has no concurrent writes; omit CONFLICT"
    return None


def _limits_error(limits: StoreLimits) -> tuple[Code, str] | None:
    if not _POLICY.fullmatch(limits.eviction) and (limits.eviction or not is_numbered(limits.name)):
        return Code.INVALID, "invalid eviction policy name"
    if not (0 <= limits.maxmemory < _NUMBER_END and 0 <= limits.ttl_ms < _NUMBER_END):
        return Code.INVALID, "a number of bytes or milliseconds is out of range"
    return None
