"""The control plane's state machine."""

from msgspec.structs import replace

from hypercache.cluster_state.apply import apply_configuration, apply_encoded
from hypercache.cluster_state.commands import encode_outcome
from hypercache.cluster_state.metadata import without_entries
from hypercache.cluster_state.state import ControlState, decode_state, encode_state
from hypercache.listeners import Listeners


class ControlMachine:
    """Holds the cluster state, which only log entries and snapshots change."""

    __slots__ = ("_forgotten", "changed", "state")

    def __init__(self, state: ControlState | None = None) -> None:
        self.state = state or ControlState()
        # Called with the old and the new state after each change.
        self.changed: Listeners[[ControlState, ControlState]] = Listeners()
        self._forgotten: list[int] = []

    def apply(self, index: int, when_ms: int, command: bytes) -> bytes:
        """Apply an entry's payload (`hypercache.cluster_state.entries`), proposed at ``when_ms``. Returns the encoded result."""
        applied = apply_encoded(self.state, command, index, when_ms)
        self._forgotten.extend(applied.forget)
        self._become(applied.state)
        return encode_outcome(applied.outcome)

    def membership_changed(self, voters: tuple[int, ...], learners: tuple[int, ...]) -> None:
        """Record a committed, non-joint Raft configuration."""
        self._become(apply_configuration(self.state, voters, learners))

    def store_flushed(self, name: str) -> None:
        """Delete the plug-in metadata of a raft store that the entry being applied has flushed."""
        state = without_entries(self.state, (name,), flushed=True)
        if state is not self.state:
            self._become(replace(state, version=state.version + 1))

    def knows(self, client_id: int) -> bool:
        """Return True if a node's proposals are applied: it is a member, or there are no members yet."""
        members = self.state.members
        return client_id in members or not members

    def take_forgotten(self) -> tuple[int, ...]:
        """Return and clear the list of clients whose cached results must be dropped after the last applied entry."""
        forgotten = tuple(self._forgotten)
        self._forgotten.clear()
        return forgotten

    def freeze(self) -> bytes:
        """Serialize the state for a snapshot."""
        return encode_state(self.state)

    def adopt(self, state: ControlState) -> None:
        """Replace the state with one from a snapshot (`hypercache.cluster_state.state.decode_state`)."""
        self._forgotten.clear()
        self._become(state)

    @staticmethod
    def load(data: bytes) -> ControlState:
        """Decode a snapshot's state for `adopt`. Raises MalformedMessageError if it is corrupt."""
        return decode_state(data)

    def _become(self, state: ControlState) -> None:
        before, self.state = self.state, state
        if state is not before:
            self.changed(before, state)
