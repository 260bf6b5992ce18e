"""Records on their way to a member that lacks them: many in a message, the next when that is acknowledged."""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import TYPE_CHECKING, Final

from hypercache.errors import HyperCacheError
from hypercache.limits import ANTI_ENTROPY_MESSAGE_BYTES, ANTI_ENTROPY_SLICE_COUNT
from hypercache.replication.stream.backfill import Backfill
from hypercache.replication.stream.feed import is_full
from hypercache.replication.sync.record_packer import pack
from hypercache.wire import Status
from hypercache.wire.messages import ReplicateResponse, SlotRecords

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.errors import RequestError
    from hypercache.net.peers.factory import PeerLink
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.wire import Message

_FIXED_BYTES: Final = 512
"""What a message takes beside its records, at most."""


class RecordTransfer:
    """Sends a member what is held here of some keys.

    Records that are too large for such a message go by its feed, one by one, and so do all of a store that keeps version vectors.

    What the member does not take now fails the whole: whoever began it begins again with what is lacking then.

    Args:
        done: called once, with how many records the member has taken, and whether these are all that there were to send.
        urgent: whether clients wait for it.
    """

    def __init__(
        self,
        anti_entropy: AntiEntropy,
        node_id: int,
        store: str,
        keys: Iterable[bytes],
        done: Callable[[int, bool], None],
        *,
        urgent: bool = False,
    ) -> None:
        self._anti_entropy = anti_entropy
        self._node_id = node_id
        self._store = store
        self._keys = deque(keys)
        self._done = done
        self._urgent = urgent
        self._taken = 0
        self._over = False
        # The keys of the message that is not answered, and how many are on their way by the feed.
        self._sent: Sequence[bytes] = ()
        self._owed = 0
        self._queued = False
        self._go_on()

    def _go_on(self) -> None:
        """Have the next message sent, unless one is under way; with the last one answered, it is over."""
        if self._over or self._sent or self._owed or self._queued:
            return
        if self._keys:
            self._queued = True
            self._anti_entropy.slices.add(self._send, urgent=self._urgent)
        else:
            self._finish(complete=True)

    def _send(self) -> int:
        """Send the next message."""
        self._queued = False
        link = self._anti_entropy.replicator.link_to(self._node_id)
        store = self._anti_entropy.keyspace.stores.get(self._store)
        if self._over:
            return 0
        upcoming = islice(self._keys, ANTI_ENTROPY_SLICE_COUNT)
        if link is None or store is None or self._anti_entropy.replicator.is_half_written(store, upcoming):
            self._finish(complete=False)
            return 0
        longest = min(ANTI_ENTROPY_MESSAGE_BYTES, link.longest[SlotRecords.TYPE] - _FIXED_BYTES)
        records, large, size = pack(store, self._keys, ANTI_ENTROPY_SLICE_COUNT, longest)
        if large:
            self._owe(large)
        if records and not self._over:
            self._tell(link, SlotRecords(self._store, tuple(records)), size)
        self._go_on()
        return len(records)

    def _tell(self, link: PeerLink, message: SlotRecords, size: int) -> None:
        try:
            link.ask(message, self._answered, timeout=link.factory.settings.bulk_timeout)
        except HyperCacheError:
            # The link is about to be lost, or has too much to do.
            self._finish(complete=False)
            return
        self._sent = [record.key for record in message.records]
        self._anti_entropy.pace.spend(size)

    def _answered(self, number: int, answer: Message | RequestError) -> None:
        sent, self._sent = self._sent, ()
        if isinstance(answer, ReplicateResponse) and answer.status == Status.SUCCESS:
            self._taken += len(sent)
            self._go_on()
        else:
            if is_full(answer):
                # There is none for what would follow, either.
                self._anti_entropy.replicator.evict_for_keys(self._node_id, self._store, [*sent, *self._keys])
            self._finish(complete=False)

    def _owe(self, keys: list[bytes]) -> None:
        def sent(count: int, complete: bool) -> None:
            self._owed -= len(keys)
            self._taken += count
            self._anti_entropy.pace.spend(owed.sent_bytes)
            if complete:
                self._go_on()
            else:
                self._finish(complete=False)

        self._owed += len(keys)
        owed = Backfill(self._store, keys, sent)
        if not self._anti_entropy.replicator.add_backfill(self._node_id, owed):
            self._finish(complete=False)

    def _finish(self, *, complete: bool) -> None:
        if not self._over:
            self._over = True
            self._keys.clear()
            self._done(self._taken, complete)
