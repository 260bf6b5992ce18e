"""The state of HYPERCACHE.SNAPSHOT (docs/internals/durability.md#backups).

The client's node or proxy has a `Backup`, and each primary has a `Lease` with the snapshots of its own slots.

The client's node renews the leases every second, and a primary releases one after 30 s without renewal. A node takes a store's
snapshot again only if that store's slots move before its own OPEN. For a ``raft`` store one node takes the snapshot, after a
ReadIndex.
"""

from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache._tasks import WorkQueue, scheduler_of
from hypercache.errors import CommandError
from hypercache.resp._limits import BACKUP_LEASE_SECONDS, BACKUPS_MAX_COUNT
from hypercache.resp.replies import array, bulk, integer
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session

NO_SNAPSHOT: Final = "NOSNAPSHOT the snapshot is not open, has expired, or was on a node that has restarted"
_PREPARE_REST_SECONDS: Final = 0.002
_ALL_SLOTS: Final = b"\1" * SLOTS


class Pages:
    """The numbered pages of a snapshot of the ``owned`` slots; None for all. The latest page may be read again."""

    def __init__(self, store: StoreLike, owned: Sequence[int] | None, now_ms: int, timer: Callable[[], float] = float) -> None:
        self._timer = timer
        self._owned = bytes(owned or _ALL_SLOTS)
        self._snapshot = store.open_snapshot(self._owned, now_ms)
        self._number = -1
        self._reply = b""

    @property
    def held_bytes(self) -> int:
        """The memory that only this snapshot needs."""
        return self._snapshot.held_bytes

    def covers(self, owned: Sequence[int] | None) -> bool:
        """Return whether the snapshot is unread and has exactly these slots."""
        return self._number < 0 and self._owned == bytes(owned or _ALL_SLOTS)

    def reply(self, number: int, size: int) -> bytes:
        """Reply with whether more pages follow, a number of keys, and up to ``size`` bytes of entries."""
        if number == self._number + 1:
            count, data = self._snapshot.read(size, self._timer)
            self._number, self._reply = number, array([integer(not self._snapshot.is_finished), integer(count), bulk(data)])
        elif number != self._number or number < 0:
            raise CommandError(NO_SNAPSHOT)
        return self._reply


class Lease(msgspec.Struct):
    """A node's snapshots for one backup, by store name, and the timer that releases them."""

    timer: Any
    stores: dict[str, Pages] = {}
    failure: str = ""  # the error for further requests, if the node has ended the backup


class Cursor(msgspec.Struct):
    """The nodes whose snapshots of a store remain to be read, and the next page of the first."""

    nodes: list[int]
    page: int = 0


class Backup(msgspec.Struct):
    """One connection's open snapshots."""

    token: bytes  # identifies its leases
    timer: Any = None  # renews them
    cursors: dict[str, Cursor] = {}  # by store name
    last_ms: int = 0  # `Session.last_ms` at the last renewal
    idle_seconds: float = 0.0  # counted in renewals, because the node's clock may be wrong or step


class Snapshots:
    """The backups of a node's clients, and the snapshots that the node holds for the clients of any member."""

    def __init__(self, clock: IReactorTime) -> None:
        self.clock = clock
        self.backups: dict[Session, Backup] = {}
        self.leases: dict[bytes, Lease] = {}
        self._preparing = WorkQueue(scheduler_of(clock), "backup", rest=_PREPARE_REST_SECONDS, steps_max=1)

    def prepare(self, stores: Sequence[StoreLike]) -> bool:
        """Return True if a snapshot of the stores takes little time now. Otherwise work towards that in the background."""
        steps = _prepare_in_steps(stores)
        if next(steps, True) is True:
            return True
        if not self._preparing:
            self._preparing.add(steps, bool)
        return False

    def lease(self, token: bytes) -> Lease:
        """Return a backup's lease, which is created if necessary. Raises CommandError if it has failed or there are too many."""
        if token not in self.leases:
            if len(self.leases) >= BACKUPS_MAX_COUNT:
                raise CommandError(f"ERR {BACKUPS_MAX_COUNT} backups are already running")
            self.leases[token] = Lease(self.clock.callLater(BACKUP_LEASE_SECONDS, self.leases.pop, token))
        if self.leases[token].failure:
            raise CommandError(self.leases[token].failure)
        return self.leases[token]

    def fail(self, token: bytes, failure: str) -> None:
        """Release the snapshots of a lease, and keep the error for its further requests."""
        self.leases[token].stores, self.leases[token].failure = {}, failure

    def renew(self, token: bytes) -> None:
        """Extend a lease, if it exists."""
        if token in self.leases:
            self.leases[token].timer.reset(BACKUP_LEASE_SECONDS)

    def release(self, token: bytes) -> None:
        """End a lease, if it exists."""
        if token in self.leases:
            self.leases.pop(token).timer.cancel()


def _prepare_in_steps(stores: Sequence[StoreLike]) -> Iterator[None]:
    while not all(each.prepare_freeze() for each in stores):
        yield


def snapshots_of(session: Session) -> Snapshots:
    """Return the node's snapshots. Raises CommandError if they are not wired."""
    if session.server.local.snapshots is None:
        raise CommandError("ERR this server takes no snapshots")
    return session.server.local.snapshots


def own_id(session: Session) -> int:
    """Return this node's id; 0 on a proxy or without a cluster."""
    return 0 if session.server.cluster.topology is None else session.server.cluster.topology.own_id
