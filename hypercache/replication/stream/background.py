"""The existing records that a feed sends alongside the live changes."""

from collections import deque
from typing import TYPE_CHECKING

from hypercache.changes.outbox import COPIED
from hypercache.replication.stream.full_copy import FullCopy

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.changes.message_builder import SourceStore
    from hypercache.replication.stream.backfill import Backfill
    from hypercache.replication.stream.request_writer import RequestWriter
    from hypercache.wire.parts import Payload


class BackgroundTraffic:
    """Sends the backfills in order, and then a base peer's full copy.

    Attributes:
        backfills: those with keys that are not sent yet.
        copy: the full copy.
    """

    __slots__ = ("_writer", "backfills", "copy")

    def __init__(self, writer: RequestWriter) -> None:
        self._writer = writer
        self.backfills: deque[Backfill] = deque()
        self.copy = FullCopy()

    def add(self, backfill: Backfill) -> None:
        """Queue a backfill. An empty one completes at once."""
        if backfill.keys:
            self.backfills.append(backfill)
        else:
            backfill.check()

    def on_refused(self, backfill: Backfill) -> None:
        """Fail a backfill because one of its requests has failed."""
        backfill.on_response(accepted=False)
        if backfill in self.backfills:
            self.backfills.remove(backfill)

    def abort_backfills(self) -> None:
        """Fail all queued backfills."""
        backfills, self.backfills = self.backfills, deque()
        for each in backfills:
            each.abort()

    def write_next(self, stores: Mapping[str, SourceStore], now_ms: int, frames: list[Payload]) -> bool:
        """Append the request for the next key to ``frames``, if it needs one. Return False if no key is left."""
        if self.backfills:
            backfill = self.backfills[0]
            key = backfill.keys.popleft()
            if not backfill.keys:
                self.backfills.popleft()
            self._writer.write_key(stores[backfill.store], key, COPIED, now_ms, frames, backfill)
            backfill.check()
            return True
        copied = self.copy.next(stores)
        if copied is None:
            return False
        self._writer.write_key(stores[copied[0]], copied[1], COPIED, now_ms, frames)
        return True
