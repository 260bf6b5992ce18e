"""What a command does to the control plane."""

from __future__ import annotations

import msgspec

from hypercache.cluster_state.commands import Code
from hypercache.cluster_state.state import ControlState


class Effect(msgspec.Struct, frozen=True):
    """What came of a command."""

    state: ControlState  # the state behind it; the same one where nothing changed
    code: Code = Code.OK
    text: str = ""  # why it was refused
    forget: tuple[int, ...] = ()  # the clients whose answers are forgotten (`hypercache.raft.sessions.Sessions.forget`)


def refused(state: ControlState, code: Code, text: str) -> Effect:
    """Return a refusal, which changes nothing."""
    return Effect(state, code, text)
