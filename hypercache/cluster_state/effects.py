"""Return type of the cluster state transitions: the new state and the command's result."""

import msgspec

from hypercache.cluster_state.commands import Code
from hypercache.cluster_state.state import ControlState


class Effect(msgspec.Struct, frozen=True):
    """The new state and the result of a command."""

    state: ControlState  # the same object if nothing changed
    code: Code = Code.OK
    text: str = ""  # the reason for a refusal
    forget: tuple[int, ...] = ()  # clients whose cached results must be dropped (`hypercache.raft.sessions.Sessions.forget`)


def refused(state: ControlState, code: Code, text: str) -> Effect:
    """Return a refusal, which changes nothing."""
    return Effect(state, code, text)
