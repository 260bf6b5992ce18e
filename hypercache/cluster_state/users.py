"""State transitions for ACL users. Their rules are opaque here."""

from typing import TYPE_CHECKING

import msgspec

from hypercache.cluster_state._limits import USER_NAME_MAX_BYTES, USER_RULES_MAX_BYTES, USERS_MAX_COUNT
from hypercache.cluster_state.commands import Code
from hypercache.cluster_state.effects import Effect, refused

if TYPE_CHECKING:
    from hypercache.cluster_state.commands import ChangeUsers, DropUser, SetUser
    from hypercache.cluster_state.state import ControlState


def set_user(state: ControlState, command: SetUser) -> Effect:
    """Set a user's rules."""
    return _put(state, {command.name: command.rules})


def drop_user(state: ControlState, command: DropUser) -> Effect:
    """Delete a user."""
    if command.name not in state.users:
        return refused(state, Code.UNKNOWN, f"no such user: {command.name[:USER_NAME_MAX_BYTES]!r}")
    return _with(state, {name: rules for name, rules in state.users.items() if name != command.name})


def change_users(state: ControlState, command: ChangeUsers) -> Effect:
    """Create, change and delete users, if the changed users still have the rules that the proposer saw."""
    expected, sources = command.sources or (state.user_sources, state.user_sources)
    if expected != state.user_sources or any(state.users.get(each.name) != each.was for each in command.put):
        return refused(state, Code.STALE, "that user was changed concurrently; try again")
    kept = {name: rules for name, rules in state.users.items() if name not in command.drop}
    effect = _put(state, {each.name: each.rules for each in command.put}, kept)
    if effect.code is not Code.OK or sources == expected:
        return effect
    return Effect(msgspec.structs.replace(effect.state, user_sources=sources))


def _put(state: ControlState, users: dict[str, bytes], kept: dict[str, bytes] | None = None) -> Effect:
    """Add or replace ``users`` on top of ``kept``, which defaults to the current users."""
    for name, rules in users.items():
        if not 0 < len(name.encode()) <= USER_NAME_MAX_BYTES or len(rules) > USER_RULES_MAX_BYTES:
            return refused(
                state, Code.INVALID, f"a user's name has 1 to {USER_NAME_MAX_BYTES} bytes, its rules at most {USER_RULES_MAX_BYTES}"
            )
    merged = {**(state.users if kept is None else kept), **users}
    if len(merged) > max(USERS_MAX_COUNT, len(state.users)):
        return refused(state, Code.FULL, f"the limit of {USERS_MAX_COUNT} users is reached")
    return _with(state, merged)


def _with(state: ControlState, users: dict[str, bytes]) -> Effect:
    return Effect(state if users == state.users else msgspec.structs.replace(state, users=users))
