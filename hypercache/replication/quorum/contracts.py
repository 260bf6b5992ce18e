"""Interfaces between the quorum store components and their node."""

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.replication.quorum.model.views import SlotViews
    from hypercache.store._frozen_record import FrozenRecord
    from hypercache.store.replica import Replay
    from hypercache.wire import Message


class QuorumPersistence(Protocol):
    """Persistence of quorum stores across restarts; see `hypercache.persistence.stores.synced_epochs`."""

    @property
    def waits(self) -> bool:
        """Whether acknowledged writes must survive a restart. Nothing is then acknowledged before it is on disk."""
        ...

    def wait(self, done: Callable[[bool], None]) -> bool:
        """Call ``done`` once, asynchronously, when all changes so far are durable. Its argument is False if the disk is full.

        Returns:
            False if this node does not wait for the disk. ``done`` is then never called.
        """
        ...

    def epochs_of(self, store: str, created: int) -> Mapping[int, int]:
        """Return a store's synced epochs by slot as of the last shutdown; empty if acknowledged writes may be missing.

        ``created`` is the index of the entry that created the store.
        """
        ...

    def keep(self, store: str, synced: SlotViews) -> None:
        """Start persisting the synced epochs of a store."""
        ...


class NoPersistence:
    """`QuorumPersistence` for a node that persists nothing."""

    waits = False

    def wait(self, done: Callable[[bool], None]) -> bool:
        """Return False: there is no disk to wait for."""
        return False

    def epochs_of(self, store: str, created: int) -> Mapping[int, int]:
        """Return no epochs."""
        return {}

    def keep(self, store: str, synced: SlotViews) -> None:
        """Do nothing."""


class QuorumNode(Protocol):
    """The local node, as implemented by `hypercache.replication.quorum.manager.QuorumStores`.

    Attributes:
        own_id: the node's id.
        version: the ring version that it has applied.
        persistence: its persistence.
        replay: runs a delta on a value (`hypercache.raft_stores.command_replay.Replayer.replay`); None if unsupported.
    """

    own_id: int
    version: int
    persistence: QuorumPersistence
    replay: Replay | None

    def seconds(self) -> float:
        """Return the time on a clock that keeps running while the machine is suspended."""
        ...

    def longest_lease(self) -> float:
        """Return the longest lease that any node may hold, in seconds."""
        ...

    def holds_lease(self) -> bool:
        """Return True if this node may serve reads right now."""
        ...

    def when_leased(self, done: Callable[[bool], None], deadline: float) -> None:
        """Call ``done`` with True as soon as this node holds a lease, or with False at a deadline in `seconds`."""
        ...

    def is_linked(self, node_id: int) -> bool:
        """Return True if the node's latest known boot is reachable."""
        ...

    def request(self, node_id: int, message: Message, sink: Callable[[Any], None]) -> bool:
        """Send a request to a node. Returns False if the node is unreachable.

        ``sink`` is called once, asynchronously, with the response, or with None if the request fails.
        """
        ...

    def encode(self, records: Iterable[FrozenRecord], done: Callable[[], object]) -> None:
        """Encode frozen records in steps, and then call ``done``."""
        ...

    def notify(self, node_id: int, message: Message) -> None:
        """Send a one-way message, best effort."""
        ...

    def schedule_send(self) -> None:
        """Send the queued messages at the end of this reactor iteration."""
        ...

    def drain(self) -> None:
        """Dispatch the stores' journaled changes now."""
        ...

    def call_later(self, function: Callable[..., None], *arguments: Any) -> None:
        """Call a function after the current call has returned to the reactor."""
        ...
