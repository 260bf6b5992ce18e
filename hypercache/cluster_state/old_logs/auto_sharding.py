"""The sharding mode ``auto`` of feature levels below 8, in which a client's command could unshard a store.

Only members of 0.7.0 and earlier propose the mode and `RecordUse`. The raise to level 8 gives each such store another mode.
"""

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from hypercache.cluster_state.commands import Code, CreateStore, RecordUse, SetDefaultSharding, SetSharding
from hypercache.cluster_state.effects import Effect, refused
from hypercache.cluster_state.sharding import (
    is_held_by_all,
    is_numbered,
    is_ring_store,
    is_supported,
    mode_of,
    numbered_stores,
    sharding_of,
    store_refusal,
    with_sharding,
)
from hypercache.cluster_state.state import Sharding, StoreSharding, Use
from hypercache.limits import STORES_MAX_COUNT
from hypercache.releases import EXPLICIT_SHARDING_LEVEL

if TYPE_CHECKING:
    from hypercache.cluster_state.commands import Command
    from hypercache.cluster_state.state import ControlState

_RESTORED_USE_LEVEL: Final = 4


def refusal(state: ControlState, command: Command) -> Effect | None:
    """Refuse a command of the mode ``auto`` that is committed after the raise; None for any other."""
    if state.feature_level < EXPLICIT_SHARDING_LEVEL:
        return None
    match command:
        case (
            RecordUse()
            | SetSharding(mode=Sharding.AUTO)
            | SetDefaultSharding(mode=Sharding.AUTO)
            | CreateStore(sharding=Sharding.AUTO)
        ):
            return refused(state, Code.UNSUPPORTED, "SHARDING is on or off")
    return None


def record_use(state: ControlState, command: RecordUse) -> Effect:
    """Record that a store in mode ``auto`` runs scripts or accesses several slots atomically."""
    name = command.name
    if (unknown := store_refusal(state, name)) is not None:
        return unknown
    known = sharding_of(state, name)
    if known.use >= command.use:
        return Effect(state)
    # A restore recorded the use in mode `off`, so that the store stayed unsharded when it returned to `auto`.
    is_restored = mode_of(state, name) is Sharding.OFF and state.feature_level >= _RESTORED_USE_LEVEL
    moves_no_data = name in state.layout.unsharded or is_held_by_all(state, name, state.ring)
    if not (is_restored or (mode_of(state, name) is Sharding.AUTO and is_supported(state) and moves_no_data)):
        return refused(state, Code.UNSUPPORTED, f"store '{name}' cannot be unsharded automatically")
    return with_sharding(state, replace(known, use=command.use))


def end(state: ControlState) -> ControlState:
    """Return the state without the mode ``auto``. Its stores become ``off``, unless that would move keys."""
    default = Sharding.OFF if state.default_sharding is Sharding.AUTO else state.default_sharding
    sharding = {}
    for name in sorted({*state.sharding, *state.stores, *numbered_stores(STORES_MAX_COUNT)}):
        known = sharding_of(state, name)
        mode = known.mode
        if is_ring_store(state, name) and mode_of(state, name) is Sharding.AUTO:
            chosen = Sharding.ON if _stays_sharded(state, name) else Sharding.OFF
            # An unsharded store gets a mode of its own, so that a later change of the default does not shard it.
            mode = chosen if chosen is not default or name in state.layout.unsharded else None
        if mode is not None or known.anchor is not None:
            sharding[name] = StoreSharding(name, mode, anchor=known.anchor)
    return replace(state, sharding=sharding, default_sharding=default, eager_sharding=False)


def _stays_sharded(state: ControlState, name: str) -> bool:
    if name in state.layout.unsharded or is_held_by_all(state, name, state.ring):
        return False
    if sharding_of(state, name).use is Use.CROSS_SLOT:
        # Its switch is due.
        return False
    # Data from below level 6 can reach level 8 before any node has reported its keys. Then any database may have some.
    return not is_numbered(name) or name in state.used_stores or not state.used_stores
