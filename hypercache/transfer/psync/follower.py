"""Applies the replication stream of one primary to the target."""

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.limits import TRANSFER_BATCH_BYTES
from hypercache.transfer._limits import IMPORT_REWIND_BYTES
from hypercache.transfer.checkpoint import Position, StartOverError
from hypercache.transfer.connection import CommandParser, pack
from hypercache.transfer.psync.recopy import Recopier
from hypercache.transfer.psync.slot_filter import SLOT_COMMANDS, SlotFilter, emptied_slots, parse_slots
from hypercache.transfer.psync.source import LOST_IN_FAILOVER, SLOTS_MOVED, SlotsLostError
from hypercache.transfer.replay import WHOLE_DATABASES, Replayer

if TYPE_CHECKING:
    from hypercache.transfer.psync.source import Source
    from hypercache.transfer.replay import Change, Command
    from hypercache.transfer.target import Target

_PIECE_OVERHEAD_BYTES: Final = 200


class _Piece(NamedTuple):
    """Bytes of the stream, and the follower's state before them."""

    offset: int
    applied: int
    database: int
    data: bytes


class Follower:
    """Sends each command at most once. If its outcome is unknown, its keys are copied again instead.

    Args:
        database: the one that the stream has selected at the source's `offset`.
        shares: whether the target also has keys from elsewhere.
        sent_until: the offset up to which an earlier run may have sent commands.
        slot_filter: for a Redis Cluster; by default it has the source's slots.
    """

    def __init__(
        self,
        source: Source,
        target: Target,
        database: int,
        *,
        shares: bool,
        sent_until: int = -1,
        slot_filter: SlotFilter | None = None,
    ) -> None:
        self.source = source
        self.shares = shares
        self.slot_filter = slot_filter or SlotFilter(parse_slots(source.slots))
        self._target = target
        self._sent_until = sent_until
        self._parser = CommandParser()
        self._recopier = Recopier(target.loader, in_cluster=bool(source.slots))
        self._replayer = Replayer(target.loader, self._recopier.observe)
        self._replayer.database = database
        self._unconfirmed: list[Change] = []
        self._parsed = source.offset  # the end of the last complete command
        self._applied = source.offset  # the same, but not within a transaction
        self._recent: deque[_Piece] = deque()  # the last IMPORT_REWIND_BYTES of the stream
        self._recent_bytes = 0
        self._replication_id = source.replication_id  # the history in which the recopier has read its copies
        self.position = self._position()  # all earlier changes are confirmed
        self.can_resume = True  # whether the commands after `position` name all keys that the target lacks
        source.on_rewind = self._rewind

    @property
    def stale_count(self) -> int:
        """About how many keys must still be copied again."""
        return self._recopier.count

    def step(self) -> int:
        """Apply what has arrived, and return its size in bytes."""
        source, recopier = self.source, self._recopier
        if source.replication_id != self._replication_id:
            self._replication_id = source.replication_id
            recopier.drop_copies()
        try:
            if recopier.count:
                source.query(lambda connection: recopier.read(connection, source.replication_id))
                self._target.retry(lambda: recopier.write(source.offset))
            due = recopier.due_offset
            data = source.receive(TRANSFER_BATCH_BYTES if due is None else min(TRANSFER_BATCH_BYTES, due - source.offset))
        except SlotsLostError:
            return 0
        if data:
            self.apply(data)
        return len(data)

    def apply(self, data: bytes) -> None:
        """Apply the next bytes of the stream."""
        self._keep(data)
        self.source.offset += len(data)
        changes: list[Change] = []
        for command in self._parser.parse(data):
            self._parsed += len(pack(*command))
            ready = self._replayer.resolve(command)
            if self._replayer.transaction is None:
                self._applied = self._parsed
            for change in ready:
                if self.source.slots and not self._admits(change, changes):
                    continue
                if self._parsed <= self._sent_until:
                    self._recopier.distrust([change])
                else:
                    changes.append(change)
        self._send(changes)

    def acquire(self, slots: set[int], in_target: list[tuple[int, bytes]]) -> None:
        """Take over slots that no follower has. Their keys in the target, and those of this primary, are copied again."""
        self.can_resume = False
        self._recopier.mark([*in_target, *self.slot_filter.acquire(slots)])

    def copy_as_text(self, documents: set[tuple[int, bytes]]) -> None:
        """Copy the JSON documents of the snapshot again that the target has refused."""
        self.can_resume = False
        self._recopier.text_reads.add(documents)
        self._recopier.mark(documents)

    def release(self, slots: set[int]) -> None:
        """Stop applying the changes of slots. Raises StartOverError for a merge, which cannot tell its keys from others."""
        if self._target.merges:
            raise StartOverError(SLOTS_MOVED)
        self.slot_filter.release(slots)
        keys, suspects = self._recopier.remove(slots)
        for database, key in keys:
            self.slot_filter.hold(database, key)
        self._distrust(suspects)

    def on_fault(self) -> None:
        """Treat all unconfirmed writes as lost, and use the target's new connection."""
        self._replayer.loader = self._target.loader
        self._recopier.on_fault(self._target.loader)
        self._distrust(self._unconfirmed)
        self._unconfirmed = []

    def on_confirmed(self) -> None:
        """Advance `position`, unless keys are stale: the next run finds those from the commands after it."""
        self._unconfirmed = []
        self._recopier.on_confirmed()
        if not self._recopier.count:
            self.position, self.can_resume = self._position(), True

    def _position(self) -> Position:
        return Position(self.source.replication_id, self._applied, self._replayer.database, self.slot_filter.foreign_slots)

    def _admits(self, change: Change, earlier: list[Change]) -> bool:
        """Return whether the target gets a change of a Redis Cluster. ``earlier`` has the changes that are not sent yet."""
        command = change[1]
        if command[0] == b"RESTORE-ASKING":
            command[0] = b"RESTORE"
        if command[0] not in SLOT_COMMANDS:
            return self.slot_filter.admits(change)
        if emptied := emptied_slots(command):
            self._send(earlier)
            earlier.clear()
            # Their next owner, which may be this primary, replaces the keys in the target.
            if own := emptied & self.slot_filter.slots:
                self.release(own)
            self.slot_filter.forget(emptied)
        return False

    def _send(self, changes: list[Change]) -> None:
        flushes = WHOLE_DATABASES.intersection(command[0] for _, command in changes)
        if self.shares and flushes:
            raise StartOverError(f"the source ran {min(flushes).decode()}")
        self._unconfirmed += changes
        with self._target.surviving():
            if flushes:
                self._target.guards.require_own_keys(f"the source ran {min(flushes).decode()}")
            self._target.will_write(flushes=bool(flushes))
            self._replayer.send(changes)

    def _distrust(self, changes: list[Change]) -> None:
        self._recopier.distrust(
            each for each in changes if not self.source.slots or self.slot_filter.admits(each, is_certain=False)
        )

    def _keep(self, data: bytes) -> None:
        self._recent.append(_Piece(self.source.offset, self._applied, self._replayer.database, data))
        self._recent_bytes += len(data) + _PIECE_OVERHEAD_BYTES
        while self._recent_bytes > IMPORT_REWIND_BYTES:
            self._recent_bytes -= len(self._recent.popleft().data) + _PIECE_OVERHEAD_BYTES

    def _rewind(self, end: int) -> None:
        """Go back to the offset at which a new primary took over. The keys of the commands after it become stale."""
        start = next((each for each in reversed(self._recent) if each.applied <= end), None)
        if start is None or start.applied < self._recent[0].offset or self._sent_until > self.source.offset:
            raise StartOverError(LOST_IN_FAILOVER)
        data = b"".join(each.data for each in self._recent)[start.applied - self._recent[0].offset :]
        self._parser, replayer = CommandParser(), self._replayer
        replayer.database, replayer.transaction = start.database, None
        for command in CommandParser().parse(data[: end - start.applied]):
            replayer.resolve(command)
        database = replayer.database
        lost = [change for command in CommandParser().parse(data[end - start.applied :]) for change in replayer.resolve(command)]
        if any(_empties_slots(command) for _, command in lost):
            raise StartOverError(LOST_IN_FAILOVER)
        self._distrust([each for each in lost if each[1][0] not in SLOT_COMMANDS])
        replayer.database, replayer.transaction = database, None
        self.source.offset = self._parsed = self._applied = end
        self._sent_until = min(self._sent_until, end)
        self._recopier.drop_copies()
        self._recent.clear()
        self._recent_bytes, self.can_resume = 0, False


def _empties_slots(command: Command) -> bool:
    return command[0] in SLOT_COMMANDS and bool(emptied_slots(command))
