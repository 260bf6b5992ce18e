"""Applies the replication stream of one primary to the target."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hypercache.limits import TRANSFER_BATCH_BYTES
from hypercache.transfer.checkpoint import Position, StartOverError
from hypercache.transfer.connection import CommandParser, pack
from hypercache.transfer.recopy import Recopier
from hypercache.transfer.replay import WHOLE_DATABASES, Replayer
from hypercache.transfer.source import SLOTS_MOVED

if TYPE_CHECKING:
    from hypercache.transfer.replay import Change
    from hypercache.transfer.source import Source
    from hypercache.transfer.target import Target


class Follower:
    """Sends each command at most once. If its outcome is unknown, its keys are copied again instead.

    Args:
        database: the one that the stream has selected at the source's `offset`.
        shares: whether the target also has keys from elsewhere.
        sent_until: the offset up to which an earlier run may have sent commands.
    """

    def __init__(self, source: Source, target: Target, database: int, *, shares: bool, sent_until: int = -1) -> None:
        self.source = source
        self._target = target
        self._shares = shares
        self._sent_until = sent_until
        self._parser = CommandParser()
        self._recopier = Recopier(target.loader, in_cluster=bool(source.slots))
        self._replayer = Replayer(target.loader, self._recopier.observe)
        self._replayer.database = database
        self._unconfirmed: list[Change] = []
        self._parsed = source.offset  # the end of the last complete command
        self._applied = source.offset  # the same, but not within a transaction
        self._replication_id = source.replication_id  # the history in which the recopier has read its copies
        self.position = Position(source.replication_id, source.offset, database)  # all earlier changes are confirmed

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
        if recopier.count:
            source.query(lambda connection: recopier.read(connection, source.replication_id))
            self._target.retry(lambda: recopier.write(source.offset))
        due = recopier.due_offset
        data = source.receive(TRANSFER_BATCH_BYTES if due is None else min(TRANSFER_BATCH_BYTES, due - source.offset))
        if data:
            self.apply(data)
        return len(data)

    def apply(self, data: bytes) -> None:
        """Apply the next bytes of the stream."""
        commands, changes = self._parser.parse(data), []
        self.source.offset += len(data)
        for command in commands:
            self._parsed += len(pack(*command))
            ready = self._replayer.resolve(command)
            if self._replayer.transaction is None:
                self._applied = self._parsed
            if self._parsed <= self._sent_until:
                self._recopier.distrust(ready)
            else:
                changes += ready
        names = {command[0] for _, command in changes}
        if self._shares and names & WHOLE_DATABASES:
            raise StartOverError(f"the source ran {min(names & WHOLE_DATABASES).decode()}")
        if b"RESTORE-ASKING" in names and self.source.slots:
            raise StartOverError(SLOTS_MOVED)
        self._unconfirmed += changes
        self._target.will_write(flushes=bool(names & WHOLE_DATABASES))
        with self._target.surviving():
            self._replayer.send(changes)
        # WAIT at the source asks for an acknowledgement.
        if any(command[0] == b"REPLCONF" for command in commands):
            self.source.acknowledge()

    def on_fault(self) -> None:
        """Treat all unconfirmed writes as lost, and use the target's new connection."""
        self._replayer.loader = self._target.loader
        self._recopier.on_fault(self._target.loader)
        self._recopier.distrust(self._unconfirmed)
        self._unconfirmed = []

    def on_confirmed(self) -> None:
        """Advance `position`, unless keys are stale: the next run finds those from the commands after it."""
        self._unconfirmed = []
        self._recopier.on_confirmed()
        if not self._recopier.count:
            self.position = Position(self.source.replication_id, self._applied, self._replayer.database)
