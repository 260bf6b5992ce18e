"""State machine of a link (diagram in docs/internals/links.md).

Each link has one machine. The link feeds events to it and is notified of each new state.

`close`, `fail` and `lose` are allowed in every state, and do nothing if there is no transition. Any other input without one is a
caller's bug, and raises `NoTransition`.

CONNECTING ends after ``cluster.connect_timeout``, HANDSHAKING after ``cluster.hello_timeout``, and AUTHENTICATING after
``cluster.auth_timeout``. CONNECTED ends after a silence of ``cluster.silence`` for members and ``cluster.idle_timeout`` for
others, or when the credentials expire. CLOSING and ERROR end after 5 s. A stall of this node does not end the first three.
"""

from collections.abc import Callable
from enum import IntEnum
from typing import Final, Protocol

from automat import TypeMachineBuilder


class LinkState(IntEnum):
    """Link states. The numbers are visible externally and must not change."""

    DISCONNECTED = 0
    CONNECTING = 1
    HANDSHAKING = 2
    AUTHENTICATING = 3
    CONNECTED = 4
    CLOSING = 5
    ERROR = 6


class LifeCycle(Protocol):
    """The inputs of the state machine."""

    def dial(self) -> None:
        """This side starts to connect."""

    def open(self) -> None:
        """An outgoing or incoming connection is established."""

    def challenge(self) -> None:
        """Hello and HelloReply have been exchanged, and proofs are required."""

    def trust(self) -> None:
        """The peer is authenticated, or is accepted as a base peer."""

    def close(self) -> None:
        """Either side starts a graceful shutdown."""

    def fail(self) -> None:
        """The link has an unrecoverable error."""

    def lose(self) -> None:
        """The connection was lost or could not be established."""


class StateObserver(Protocol):
    """Observer of a link's state changes."""

    def entered(self, state: LinkState) -> None:
        """Handle a new state.

        Inputs that this method triggers are processed only after it returns.
        """
        ...


_D, _C, _H, _A, _O, _L, _E = LinkState

TRANSITIONS: Final[dict[LinkState, dict[str, LinkState]]] = {
    _D: {"dial": _C, "open": _H, "close": _D, "fail": _D, "lose": _D},
    _C: {"open": _H, "close": _D, "fail": _E, "lose": _D},
    _H: {"challenge": _A, "trust": _O, "close": _L, "fail": _E, "lose": _D},
    _A: {"trust": _O, "close": _L, "fail": _E, "lose": _D},
    _O: {"close": _L, "fail": _E, "lose": _D},
    _L: {"close": _L, "fail": _E, "lose": _D},
    _E: {"close": _E, "fail": _E, "lose": _D},
}
"""The next state for each state and input.

A link can be closed in any state, and closing it again has no effect. The observer is notified of state changes only. An unlisted
input raises `automat.NoTransition` and is always a local bug, whatever the peer sent.
"""


class _Core:
    """The machine's Automat core object, which holds the observer callback."""

    __slots__ = ("entered",)

    def __init__(self, entered: Callable[[LinkState], None]) -> None:
        self.entered = entered


def _build() -> Callable[[_Core], LifeCycle]:
    builder = TypeMachineBuilder(LifeCycle, _Core)
    # The first state declared is the initial state.
    states = {state: builder.state(state.name) for state in LinkState}
    for state, inputs in TRANSITIONS.items():
        for name, target in inputs.items():
            declared = states[state].upon(getattr(LifeCycle, name))
            if target is state:
                declared.loop().returns(None)
            else:
                declared.to(states[target])(_entering(target))
    return builder.build()


def _entering(state: LinkState) -> Callable[[LifeCycle, _Core], None]:
    def enter(machine: LifeCycle, core: _Core) -> None:
        core.entered(state)

    return enter


_machine: Final = _build()


def life_cycle(link: StateObserver) -> LifeCycle:
    """Create the state machine of a link, in state DISCONNECTED."""
    return _machine(_Core(link.entered))


def document() -> str:
    """Return the machine as a Mermaid state diagram."""
    lines = ["stateDiagram-v2", "    [*] --> DISCONNECTED"]
    for state, inputs in TRANSITIONS.items():
        lines += [f"    {state.name} --> {target.name}: {name}" for name, target in inputs.items() if target is not state]
    return "\n".join(lines)
