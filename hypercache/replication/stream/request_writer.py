"""Turns the keys that a feed has chosen into numbered requests, and records them as in flight."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.changes.acked_stamps import AcknowledgedStamps
from hypercache.changes.message_builder import EncodedRequest, RequestBuilder, SourceStore
from hypercache.changes.outbox import Change, KeyBatch
from hypercache.changes.traced_keys import TracedKeys
from hypercache.limits import DELTA_VALUE_MIN_BYTES, REPLICATION_RUN_BYTES
from hypercache.replication.stream.backfill import Backfill
from hypercache.wire import Operation

if TYPE_CHECKING:
    from hypercache.replication.send_window import SendWindow
    from hypercache.wire.parts import Payload

_DELETE: Final = int(Operation.DELETE)

Batch = Sequence[tuple[bytes, Change]] | KeyBatch
"""The keys covered by one batch message."""


class Sent(msgspec.Struct, frozen=True, gc=False):
    """A request in flight."""

    store: str
    key: bytes
    operation: int
    size: int
    stamp: int
    change: Change
    backfill: Backfill | None
    batch: Batch = ()  # the keys of a unit that the compiled core has sent


class RequestWriter:
    """Writes one feed's requests. Each is appended to the caller's ``frames`` and enters the send window.

    Attributes:
        number: the next request number. The caller reserves the numbers.
        stream: the stream to send on; 0 for the link's default stream.
        traced: the traces to attach to the next request for their keys.
        versions: the versions of large values that the peer was sent, which are the bases of deltas.
    """

    __slots__ = ("framer", "number", "stream", "traced", "versions", "window")

    def __init__(self, framer: RequestBuilder, window: SendWindow[Sent]) -> None:
        self.framer = framer
        self.window = window
        self.number = 1
        self.stream = 0
        self.traced = TracedKeys()
        self.versions = AcknowledgedStamps()

    @property
    def batches_fit(self) -> bool:
        """Whether the peer's frames are large enough for batches."""
        return self.framer.max_frame >= 2 * REPLICATION_RUN_BYTES

    def write_key(
        self, store: SourceStore, key: bytes, change: Change, now_ms: int, frames: list[Payload], backfill: Backfill | None = None
    ) -> None:
        """Write the request for one key outside a unit, if there is anything to send. It is never a delta."""
        framed = self.framer.change(store, key, change, now_ms, self.number, stream=self.stream)
        if framed is not None:
            self.write(store.name, key, framed, change, backfill, frames)

    def note_version(self, name: str, key: bytes, request: EncodedRequest, value_bytes: int) -> None:
        """Remember which version of a large value the peer was sent, as the base of the next delta.

        ``value_bytes`` is the value's memory use. It decides which changes are logged, and may be several times the encoded size.
        """
        versions = self.versions
        if request.operation == _DELETE:
            versions.forget(name, key)
        elif request.is_large or value_bytes >= DELTA_VALUE_MIN_BYTES or (name, key) in versions.stamps:
            versions.record_sent(name, key, request.stamp, is_full_value=request.is_full_value)

    def write(
        self,
        store: str,
        key: bytes,
        framed: EncodedRequest,
        change: Change,
        backfill: Backfill | None,
        frames: list[Payload],
    ) -> None:
        """Write a request that was encoded with the current `number`."""
        operation, stamp, payload = framed
        # Count a huge message as half the window, so that others can still be sent.
        size = min(len(payload), self.window.max_bytes // 2)
        self.window.add(self.number, Sent(store, key, operation, size, stamp, change, backfill))
        self.number += 1
        if backfill is not None:
            backfill.sent(len(payload))
        frames.append(payload)
