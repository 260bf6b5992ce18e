"""The remotes of a cluster: which stores each covers, and the definitions that a standby copies (docs/internals/standby.md)."""

from typing import TYPE_CHECKING, Final

import msgspec
import xxhash
from msgspec.structs import replace

from hypercache.cluster_state import elections
from hypercache.cluster_state.commands import (
    ChangeLibraries,
    ChangeMetadata,
    Code,
    CreateStore,
    DropStore,
    MapDatabase,
    SetLevel,
    SetSharding,
    SetStoreLimits,
)
from hypercache.cluster_state.definitions import is_store_name, with_level
from hypercache.cluster_state.effects import Effect, refused
from hypercache.cluster_state.sharding import is_numbered, is_ring_level, mode_of, numbered_stores, sharding_of
from hypercache.cluster_state.state import Definitions, Level, LossKind, Role, Sharding, StoreSharding, Use
from hypercache.limits import REMOTES_MAX_COUNT, STORES_MAX_COUNT
from hypercache.releases import COMMITS_LEVEL, EXPLICIT_SHARDING_LEVEL
from hypercache.scripting.libraries import duplicate_function

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Mapping

    from hypercache.cluster_state.commands import ChangeRemote, Command, CopyFromRemote
    from hypercache.cluster_state.state import ControlState, Remote, StoreDefinition

NO_CHAINS: Final = "a standby has one source, and no standby of its own"
KEEP_OR_DELETE: Final = (
    "to keep the standby's copies, run PROMOTE with FORCE there, and back up the other cluster; to delete them, run RESUME"
)
LACKING: Final = -1
"""The `Remote.losses` of a source that was promoted without a complete copy. No count is equal to it, so the source is held."""


# Queries


def obstacle(state: ControlState, store: StoreDefinition) -> str:
    """Return why a store cannot be copied to a standby; empty if it can."""
    if not is_ring_level(state, store.level):
        return f"store '{store.name}' has the level {store.level}, which a standby cannot copy"
    return f"store '{store.name}' keeps version vectors, which a standby cannot" if store.resolver else ""


def covers(state: ControlState, remote: Remote, name: str) -> bool:
    """Return True if a store belongs to a pair."""
    if remote.stores and name not in remote.stores:
        return False
    if is_numbered(name):
        return True
    if remote.role is Role.STANDBY:
        return name in remote.copied_stores
    return name in state.stores and not obstacle(state, state.stores[name])


def covered_stores(state: ControlState, remote: Remote, databases: int) -> list[str]:
    """Return the stores of a pair. ``databases`` is the number of numbered stores."""
    numbered = (f"db{index}" for index in range(1, min(databases, STORES_MAX_COUNT)))
    return [name for name in ("default", *numbered, *sorted(state.stores)) if covers(state, remote, name)]


def uncopied_stores(state: ControlState, remote: Remote) -> tuple[tuple[str, str], ...]:
    """Return this cluster's stores that the other one lacks, each with the reason. Unused numbered stores do not count."""
    found = []
    for name in sorted({*state.stores, *state.used_stores}):
        if not covers(state, remote, name):
            reason = (
                name in state.stores and obstacle(state, state.stores[name])
            ) or f"store '{name}' is not among the remote's stores"
            numbers = ", ".join(str(number) for number, store in sorted(state.databases.items()) if store == name)
            found.append((name, f"{reason} (it is database {numbers})" if numbers else reason))
    return tuple(found)


def store_identity(state: ControlState, name: str) -> int:
    """Return a number that is equal for a named store and its copies, and differs for a later one of that name; otherwise 0."""
    store = state.stores.get(name)
    if store is None:
        return 0
    return store.copy_of or xxhash.xxh64_intdigest(msgspec.msgpack.encode((state.lineage_id, store.created_index))) or 1


def needs_one_primary(state: ControlState, name: str) -> bool:
    """Return True if a store's transactions may span slots."""
    mode = mode_of(state, name)
    return mode is Sharding.OFF or (mode is Sharding.AUTO and sharding_of(state, name).use is Use.CROSS_SLOT)


def standby_of(state: ControlState, besides: str = "") -> Remote | None:
    """Return a remote of which this cluster is the standby. Forced promotions of several standbys leave more than one."""
    return next((each for name, each in sorted(state.remotes.items()) if each.role is Role.STANDBY and name != besides), None)


def standby_for(state: ControlState, store: str) -> Remote | None:
    """Return the remote from which this cluster copies a store."""
    return next((each for each in _read_only_remotes(state) if each.role is Role.STANDBY and covers(state, each, store)), None)


def is_demoted(before: ControlState, after: ControlState) -> bool:
    """Return True if a source has stopped its writes for a promotion, or has become the standby."""
    pairs = ((before.remotes.get(each.name), each) for each in _read_only_remotes(after))
    return any(old and old.role is Role.SOURCE and (old.role, old.stop_token) != (new.role, new.stop_token) for old, new in pairs)


def losses_of(state: ControlState, remote: Remote) -> int:
    """Return a count that increases when a store of a pair may have lost all copies of a slot."""
    return state.data_losses - state.unrelated_losses.get(remote.name, 0)


def fewest_copies(state: ControlState, remote: Remote) -> int:
    """Return the lowest number of nodes that hold a slot of a store of a pair."""
    return min(len(state.ring), state.replicas, *(state.replicas_of(name) for name in state.stores if covers(state, remote, name)))


def missing_holder(state: ControlState, is_copied: Callable[[str], bool]) -> int:
    """Return a member that is down, and may have later writes to some stores than the cluster serves; 0 if there is none."""
    awaited = [each.holder for each in state.awaited_copies if each.kind is LossKind.BEHIND and any(map(is_copied, each.stores))]
    awaited += [holder for name, holders in elections.awaited(state).items() if is_copied(name) for holder in holders]
    return next((node_id for node_id in awaited if node_id not in state.members or not state.members[node_id].is_alive), 0)


def hold_reason(state: ControlState, remote: Remote) -> str:
    """Return why no changes may be copied until an operator acts; empty if they may."""
    if remote.is_diverged:
        return "the former source was replaced by force, and may have unsent writes; back it up, and run RESUME to discard them"
    if remote.role is Role.STANDBY:
        return ""
    if (other := standby_of(state)) is not None:
        return f"the source is now the standby of remote '{other.name}'; promote the source back, or remove this remote"
    if remote.losses == LACKING:
        return f"the source was promoted without a complete copy; {KEEP_OR_DELETE}"
    if remote.losses != losses_of(state, remote):
        return f"the source may have lost all copies of some keys; {KEEP_OR_DELETE}"
    if node_id := missing_holder(state, lambda name: covers(state, remote, name)):
        advice = "start it; or, to keep the standby's copies, run PROMOTE with FORCE there"
        return f"{state.name_of(node_id)} is down, and may have the only current copy of some keys at the source; {advice}"
    return ""


def write_refusals(state: ControlState) -> Callable[[str], str] | None:
    """Return a function from a store's name to the error for its writes, or to an empty string. None if all are writable."""
    refusing = _read_only_remotes(state)

    def refusal_of(store: str) -> str:
        for each in refusing:
            if covers(state, each, store):
                return f"READONLY {_read_only_cause(each)}; write to the other cluster"
        return ""

    return refusal_of if refusing else None


def _read_only_remotes(state: ControlState) -> list[Remote]:
    return [each for _, each in sorted(state.remotes.items()) if each.role is Role.STANDBY or each.stop_token]


def _read_only_cause(remote: Remote) -> str:
    role = "the standby of" if remote.role is Role.STANDBY else "handing its writes over to"
    return f"this cluster is {role} remote '{remote.name}'"


def definitions_of(state: ControlState, remote: Remote, databases: int) -> Definitions:
    """Return what a source's standby must copy."""
    names = covered_stores(state, remote, databases)
    named = [name for name in names if name in state.stores]
    return Definitions(
        tuple(
            replace(state.stores[name], level=Level.ASYNC, created_index=0, copy_of=store_identity(state, name)) for name in named
        ),
        tuple(StoreSharding(name, mode_of(state, name), sharding_of(state, name).use) for name in names),
        _mappings_of(state, remote),
        tuple(library for _, library in sorted(state.libraries.items())),
        tuple(each for _, each in sorted(state.metadata.items()) if each.store in names),
        tuple(state.database_limits[name] for name in names if name in state.database_limits),
        tuple(name for name in names if state.level_of(name) is not state.default_level),
    )


def _mappings_of(state: ControlState, remote: Remote) -> tuple[tuple[int, str], ...]:
    """Return a source's mappings to the stores of a pair. They outlive their stores at the standby too."""
    names = {name for name in state.databases.values() if covers(state, remote, name) or _is_dropped(state, remote, name)}
    return tuple(sorted((number, name) for number, name in state.databases.items() if name in names))


def _is_dropped(state: ControlState, remote: Remote, name: str) -> bool:
    """Return True if a name has no store, but a store of that name could belong to a pair."""
    return name not in state.stores and (not remote.stores or name in remote.stores)


def as_standby(state: ControlState, remote: Remote, epoch: int) -> Remote:
    """Return the record of a source that becomes the standby."""
    stores = tuple(name for name in sorted(state.stores) if covers(state, remote, name))
    return replace(
        remote,
        role=Role.STANDBY,
        epoch=epoch,
        checkpoint=0,
        flushed_ms=None,
        expired_ms=0,
        stop_token=0,
        peer_losses=None,
        copied_stores=stores,
        copied_libraries=tuple(sorted(state.libraries)),
        copied_databases=tuple(number for number, _ in _mappings_of(state, remote)),
    )


def as_source(remote: Remote, epoch: int, losses: int, peer_losses: int | None = None) -> Remote:
    """Return the record of a standby that becomes the source."""
    return replace(
        remote,
        role=Role.SOURCE,
        epoch=epoch,
        losses=losses,
        peer_losses=peer_losses,
        is_diverged=False,
        complete_ms=0,
        copied_stores=(),
        copied_libraries=(),
        copied_databases=(),
    )


# State transitions


def change(state: ControlState, command: ChangeRemote) -> Effect:
    """Add, change or remove a remote if its record is the expected one."""
    if state.remotes.get(command.name) != command.expected:
        return refused(state, Code.STALE, f"remote '{command.name}' has changed meanwhile")
    remotes = {name: each for name, each in state.remotes.items() if name != command.name}
    if command.remote is not None:
        if len(remotes) >= REMOTES_MAX_COUNT:
            return refused(state, Code.FULL, f"a cluster has at most {REMOTES_MAX_COUNT} remotes")
        if reason := _conflict(command.expected, command.remote, remotes):
            return refused(state, Code.INVALID, reason)
        remotes[command.name] = command.remote
    unrelated = {name: count for name, count in state.unrelated_losses.items() if name in remotes}
    return Effect(replace(state, remotes=remotes, unrelated_losses=unrelated))


def _conflict(old: Remote | None, new: Remote, others: dict[str, Remote]) -> str:
    """Return why another remote forbids a change. Commands for different remotes can run at the same time."""
    is_added = old is None or old.pair_id != new.pair_id
    is_stopping = old is not None and new.stop_token not in (0, old.stop_token)
    for name, other in sorted(others.items()):
        if is_added and Role.STANDBY in (new.role, other.role):
            return f"remote '{name}' has been added meanwhile; {NO_CHAINS}"
        if is_stopping and (other.stop_token or other.role is Role.STANDBY):
            return f"the source is promoting remote '{name}'"
    return ""


def copy_definitions(state: ControlState, command: CopyFromRemote, index: int) -> Effect:
    """Replace what a standby has copied so far. Its own stores, mappings and libraries stay."""
    remote = state.remotes.get(command.name)
    if remote is None or remote.role is not Role.STANDBY or remote.epoch != command.epoch or remote.is_diverged:
        return refused(state, Code.STALE, f"remote '{command.name}' has changed meanwhile")
    own_mappings = {number: name for number, name in state.databases.items() if number not in remote.copied_databases}
    wanted = _without_own_mappings(command.definitions, own_mappings)
    mappings = dict(wanted.databases)
    copied = replace(
        remote,
        copied_databases=tuple(mappings),
        copied_stores=tuple(each.name for each in wanted.stores),
        copied_libraries=tuple(each.name for each in wanted.libraries),
    )
    if (foreign := _foreign_store(state, copied, wanted, remote.copied_stores)) is not None:
        return refused(state, Code.INVALID, f"store {foreign!r} does not belong to remote '{remote.name}'")
    stores = {name: each for name, each in state.stores.items() if name not in remote.copied_stores}
    for each in wanted.stores:
        if each.name in stores:
            return refused(state, Code.EXISTS, f"the standby has a store '{each.name}' of its own; drop it in one cluster")
        is_known = store_identity(state, each.name) == each.copy_of
        stores[each.name] = state.stores[each.name] if is_known else replace(each, created_index=index)
    if len(stores) > STORES_MAX_COUNT:
        return refused(state, Code.FULL, f"the standby would have more than {STORES_MAX_COUNT} stores")
    libraries = {name: each for name, each in state.libraries.items() if name not in remote.copied_libraries}
    for library in wanted.libraries:
        if libraries.setdefault(library.name, library) != library:
            return refused(state, Code.EXISTS, f"the standby has another function library '{library.name}'; delete it there")
    if duplicate := duplicate_function(libraries.values()):
        return refused(state, Code.EXISTS, f"the standby has a function {duplicate} of its own; delete it there")
    if taken := sorted(number for number, name in mappings.items() if own_mappings.get(number, name) != name):
        return refused(state, Code.EXISTS, f"the standby maps database {taken[0]} to another store; unmap it in one cluster")
    after = replace(
        state,
        stores=stores,
        libraries=libraries,
        remotes={**state.remotes, remote.name: copied},
        sharding=_copied_sharding(state, wanted, stores.keys()),
        databases=own_mappings | mappings,
        metadata={key: each for key, each in state.metadata.items() if not covers(state, remote, each.store)}
        | {(each.store, each.plugin): each for each in wanted.metadata},
    )
    if command.copies_limits:
        after = _with_copied_limits(after, copied, wanted)
    if state.feature_level >= COMMITS_LEVEL:
        after = _with_copied_levels(after, copied, wanted)
    return Effect(state if after == state else after)


def _with_copied_levels(state: ControlState, remote: Remote, wanted: Definitions) -> ControlState:
    """Give the stores of a pair the levels that they have at the source, or will have after its raise to feature level 8."""
    for name in (*numbered_stores(STORES_MAX_COUNT), *remote.copied_stores):
        level = Level.ASYNC if name in wanted.async_stores else Level.QUORUM
        if level is not state.level_of(name) and covers(state, remote, name):
            state = with_level(state, name, level)
    return state


def _with_copied_limits(state: ControlState, remote: Remote, wanted: Definitions) -> ControlState:
    """Give the stores of a pair the limits that they have at the source."""
    stores = dict(state.stores)
    for each in wanted.stores:
        stores[each.name] = replace(stores[each.name], maxmemory=each.maxmemory, eviction=each.eviction, ttl_ms=each.ttl_ms)
    own = {name: each for name, each in state.database_limits.items() if not covers(state, remote, name)}
    copied = {each.name: each for each in wanted.database_limits if is_numbered(each.name) and covers(state, remote, each.name)}
    return replace(state, stores=stores, database_limits=own | copied)


def _without_own_mappings(wanted: Definitions, own: Mapping[int, str]) -> Definitions:
    """Drop the mappings that the standby has too, and whose store the source has since dropped. They name the standby's store."""
    names = {each.name for each in wanted.stores}
    return replace(
        wanted, databases=tuple((number, name) for number, name in wanted.databases if name in names or own.get(number) != name)
    )


def _foreign_store(state: ControlState, remote: Remote, wanted: Definitions, earlier: Container[str]) -> str | None:
    """Return a store that a source's definitions must not concern. ``remote`` lists their stores, and ``earlier`` the last ones."""
    for each in wanted.stores:
        if obstacle(state, each) or not each.copy_of or is_numbered(each.name) or not is_store_name(each.name):
            return each.name
    names = [*remote.copied_stores, *(each.name for each in wanted.sharding), *(each.store for each in wanted.metadata)]
    names += [name for _, name in wanted.databases if name not in earlier and not _is_dropped(state, remote, name)]
    return next((name for name in names if not covers(state, remote, name)), None)


def _copied_sharding(state: ControlState, wanted: Definitions, stores: Container[str]) -> dict[str, StoreSharding]:
    """Give each store the source's mode and, below feature level 8, at least its use."""
    sharding = {name: each for name, each in state.sharding.items() if name in stores or is_numbered(name)}
    for each in wanted.sharding:
        own = sharding_of(state, each.name)
        if state.feature_level >= EXPLICIT_SHARDING_LEVEL:
            mode = each.mode
            if mode is Sharding.AUTO:
                # The source runs 0.7.0.
                mode = Sharding.OFF if each.use is Use.CROSS_SLOT else mode_of(state, each.name)
            if mode is not mode_of(state, each.name):
                sharding[each.name] = replace(own, mode=mode)
            continue
        use = Use.NONE if each.mode is Sharding.ON else max(own.use, each.use)
        if (mode_of(state, each.name), own.use) != (each.mode, use):
            sharding[each.name] = replace(own, mode=each.mode, use=use, eager=True)
    return sharding


def standby_refusal(state: ControlState, command: Command) -> Effect | None:
    """Refuse a command that would change a source's definitions at its standby, or during a promotion; None for any other."""
    for remote in _read_only_remotes(state):
        if subject := _copied_subject(state, remote, command):
            return refused(state, Code.UNSUPPORTED, f"{_read_only_cause(remote)}, which covers {subject}; change it at the source")
    return None


def _copied_subject(state: ControlState, remote: Remote, command: Command) -> str:
    """Describe what a command changes, if that belongs to a pair."""
    names: list[str] = []
    if isinstance(command, ChangeLibraries):
        copied = remote.copied_libraries if remote.role is Role.STANDBY else state.libraries
        added = [each.name for each in command.add]
        # A standby of some stores may need functions for its others.
        may_add = remote.role is Role.STANDBY and remote.stores
        names = [name for name in copied if command.clear or name in (*command.drop, *added)] + ([] if may_add else added)
        return f"function library '{names[0]}'" if names else ""
    if isinstance(command, CreateStore) and command.name not in state.stores and is_store_name(command.name):
        can_be_copied = is_ring_level(state, command.level) and not command.resolver
        is_covered = command.name in remote.stores if remote.stores else can_be_copied
        return f"store '{command.name}'" if is_covered else ""
    if isinstance(command, DropStore | SetLevel | SetSharding | SetStoreLimits):
        names = [command.name]
    elif isinstance(command, MapDatabase) and command.number in remote.copied_databases:
        return f"database {command.number}"
    elif isinstance(command, MapDatabase):
        names = [command.name, state.databases.get(command.number, "")]
    elif isinstance(command, ChangeMetadata):
        names = [command.store]
    return next((f"store '{name}'" for name in names if covers(state, remote, name)), "")
