"""What the parts of a node's stores of level `quorum` need of the node."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.replication.quorum.model.views import SlotViews
    from hypercache.store.store import Replay
    from hypercache.wire import Message


class QuorumPersistence(Protocol):
    """What a node keeps of its stores over a restart; `hypercache.persistence.stores.synced_epochs.StoreLevels` is the one.

    Attributes:
        waits: whether all that was acknowledged must be found by the next start: nothing is acknowledged before the disk has it.
    """

    waits: bool

    def wait(self, done: Callable[[bool], None]) -> bool:
        """Have ``done`` called once, later, when all that has changed by now is durable; with False where the disk is full.

        Returns:
            False where nobody waits for the disk; then ``done`` is not called.
        """
        ...

    def levels_of(self, store: str, created: int) -> Mapping[int, int]:
        """Return the synced epochs of a store by slot when this node stopped; nothing where not all is there that it acknowledged.

        ``created`` is the entry that made the store.
        """
        ...

    def keep(self, store: str, levels: SlotViews) -> None:
        """Keep the synced epochs of a store from now on."""
        ...


class NoPersistence:
    """Keeps nothing."""

    waits = False

    def wait(self, done: Callable[[bool], None]) -> bool:
        """Wait for nothing (`QuorumPersistence`)."""
        return False

    def levels_of(self, store: str, created: int) -> Mapping[int, int]:
        """Know of nothing (`QuorumPersistence`)."""
        return {}

    def keep(self, store: str, levels: SlotViews) -> None:
        """Keep nothing (`QuorumPersistence`)."""


class QuorumNode(Protocol):
    """The node; `hypercache.replication.quorum.manager.QuorumStores` is the one.

    Attributes:
        own_id: its id.
        version: the ring version that it goes by.
        keeping: what it keeps over a restart.
        replay: runs commands on a copy of a value (`hypercache.raft_stores.command_replay.Replayer.replay`); None where it cannot.
    """

    own_id: int
    version: int
    keeping: QuorumPersistence
    replay: Replay | None

    def seconds(self) -> float:
        """Return the time; it goes on while the machine sleeps."""
        ...

    def holds_lease(self) -> bool:
        """Say whether this node may answer reads at this moment."""
        ...

    def is_linked(self, node_id: int) -> bool:
        """Say whether another node can be reached, in its latest start that is known."""
        ...

    def ask(self, node_id: int, message: Message, sink: Callable[[Any], None]) -> bool:
        """Ask another node something; False where it is away.

        The sink takes the answer, None where none is to be had, later and once.
        """
        ...

    def tell(self, node_id: int, message: Message) -> None:
        """Send another node something, or lose it."""
        ...

    def schedule_send(self) -> None:
        """Have what was gathered sent at the end of this turn of the reactor."""
        ...

    def drain(self) -> None:
        """Have it told now what has changed in the stores."""
        ...

    def call_later(self, function: Callable[..., None], *arguments: Any) -> None:
        """Call something behind what runs now."""
        ...
