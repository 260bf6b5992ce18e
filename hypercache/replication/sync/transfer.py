"""Sends missing records to a member in batches, with one message in flight at a time."""

from collections import deque
from functools import partial
from itertools import chain, islice
from typing import TYPE_CHECKING, Final

from hypercache.errors import HyperCacheError
from hypercache.replication._requests import in_version
from hypercache.replication.stream.backfill import Backfill
from hypercache.replication.stream.feed import is_full, is_success
from hypercache.replication.sync._limits import ANTI_ENTROPY_MESSAGE_BYTES, ANTI_ENTROPY_SLICE_COUNT, COMPILED_RECORDS_PER_COST
from hypercache.replication.sync.record_packer import pack, pack_in_core
from hypercache.wire.messages import SlotRecords

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.errors import RequestError
    from hypercache.net.peers.factory import PeerLink
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.wire import Message

_FIXED_BYTES: Final = 512
"""Maximum size of a message, excluding its records."""


class RecordTransfer:
    """Sends the local state of some keys to a member.

    Records too large for a batch go through the member's feed individually, as do all records of a store with version vectors. One
    refused message fails the whole transfer. The caller then starts again with whatever is still missing.

    Args:
        done: called once, with the number of records that the member accepted and whether that was all of them.
        version: the ring version in which the member has asked for them.
    """

    def __init__(
        self,
        anti_entropy: AntiEntropy,
        node_id: int,
        store: str,
        keys: Iterable[bytes],
        done: Callable[[int, bool], None],
        *,
        version: int | None,
    ) -> None:
        self._anti_entropy = anti_entropy
        self._node_id = node_id
        self._store = store
        self._keys = deque(keys)
        self._slow: deque[bytes] = deque()  # the keys that the compiled core has left. They are sent next
        self._done = done
        self._extension = None if version is None else in_version(version)
        self._accepted = 0
        self._over = False
        # The keys of the message in flight, and the number of keys being sent through the feed.
        self._sent: Sequence[bytes] = ()
        self._in_feed = 0
        self._queued = False
        self._advance()

    def _advance(self) -> None:
        """Schedule the next message unless one is in flight. Finishes after the last response."""
        if self._over or self._sent or self._in_feed or self._queued:
            return
        if self._keys or self._slow:
            self._queued = True
            self._anti_entropy.slices.add(self._send)
        else:
            self._finish(complete=True)

    def _send(self) -> int:
        """Send the next message."""
        self._queued = False
        replicator = self._anti_entropy.replicator
        link = replicator.link_to(self._node_id)
        store = self._anti_entropy.keyspace.stores.get(self._store)
        if self._over:
            return 0
        upcoming = islice(chain(self._slow, self._keys), ANTI_ENTROPY_SLICE_COUNT)
        if link is None or store is None or replicator.is_half_written(store, upcoming):
            self._finish(complete=False)
            return 0
        max_bytes = min(ANTI_ENTROPY_MESSAGE_BYTES, link.longest[SlotRecords.TYPE] - _FIXED_BYTES)
        if not self._slow:
            message, keys, others = pack_in_core(store, self._keys, ANTI_ENTROPY_SLICE_COUNT, max_bytes)
            self._slow += others
            if keys:
                self._send_batch(link, message, keys, len(message.data))
                return len(keys) // COMPILED_RECORDS_PER_COST
        records, large, size = pack(store, self._slow, ANTI_ENTROPY_SLICE_COUNT, max_bytes, partial(store.record, packed=True))
        if large:
            self._backfill(large)
        if records and not self._over:
            self._send_batch(link, SlotRecords(self._store, tuple(records)), [record.key for record in records], size)
        self._advance()
        return len(records)

    def _send_batch(self, link: PeerLink, message: Message, keys: list[bytes], size: int) -> None:
        try:
            link.ask(message, self._on_response, timeout=link.factory.settings.bulk_timeout, extension=self._extension)
        except HyperCacheError:
            # The link is closing or overloaded.
            self._finish(complete=False)
            return
        self._sent = keys
        self._anti_entropy.pace.spend(size)

    def _on_response(self, number: int, response: Message | RequestError) -> None:
        sent, self._sent = self._sent, ()
        if is_success(response):
            self._accepted += len(sent)
            self._advance()
        else:
            if is_full(response):
                # The member has no memory for the remaining keys either.
                self._anti_entropy.replicator.evict_for_keys(self._node_id, self._store, chain(sent, self._slow, self._keys))
            self._finish(complete=False)

    def _backfill(self, keys: list[bytes]) -> None:
        def sent(count: int, complete: bool) -> None:
            self._in_feed -= len(keys)
            self._accepted += count
            self._anti_entropy.pace.spend(backfill.sent_bytes)
            if complete:
                self._advance()
            else:
                self._finish(complete=False)

        self._in_feed += len(keys)
        backfill = Backfill(self._store, keys, sent)
        if not self._anti_entropy.replicator.add_backfill(self._node_id, backfill):
            self._finish(complete=False)

    def _finish(self, *, complete: bool) -> None:
        if not self._over:
            self._over = True
            self._slow.clear()
            self._keys.clear()
            self._done(self._accepted, complete)
