"""Write path of a storage node. A unit, or the single changes from one socket read, become one backend write."""

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, DeferredList, ensureDeferred, succeed
from twisted.logger import Logger, LogLevel

from hypercache.changes.apply import REFUSED, RETRY_LATER
from hypercache.changes.message_builder import FLUSH_COMMAND
from hypercache.changes.record_codec import SETS, value_set
from hypercache.changes.stamps import deadline_of, is_valid_stamp
from hypercache.errors import BackendError
from hypercache.memory_share import MemoryShare
from hypercache.net.outage_log import Outage
from hypercache.storage_tier._limits import STORAGE_BATCH_MAX_BYTES, STORAGE_RECORD_BYTES, STORAGE_UNCHECKED_BYTES
from hypercache.storage_tier.records import StoredRecord
from hypercache.storage_tier.server.batch_bisect import BatchBisector
from hypercache.wire import ErrorCode, Extension, Operation, Status
from hypercache.wire.messages import DONE, ReplicateData, ReplicateResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.units import Part

_log = Logger()
_DEFAULT_STORE: Final = "default"
_DELETE: Final = int(Operation.DELETE)
_EXPIRE: Final = int(Operation.EXPIRE)
_APPLY: Final = int(Operation.APPLY)

Answer = Deferred["ReplicateResponse"]

REJECTED_SINGLE: Final = ReplicateResponse(Status.ERROR, ErrorCode.MESSAGE_TOO_LARGE)
"""Response that rejects a single change; the following ones may still be accepted."""


class WriteHandler:
    """Writes received changes to the backend, and acknowledges each once it is stored.

    For the links it takes the role of `hypercache.changes.apply.Applier`.

    Attributes:
        memory: changes that do not fit are answered with "retry later".
        held_bytes: the `memory_of` the changes that are accepted and not yet written.
    """

    def __init__(self, backend: Any, *, node_id: int, batch: int, wall: Callable[[], float], clock: IReactorTime) -> None:
        self._backend = BatchBisector(backend, node_id=node_id, wall=wall)
        self.memory = MemoryShare()
        self.held_bytes = 0
        self._batch = batch  # record count that triggers a write before the socket read ends
        self._buffered: list[tuple[StoredRecord, Answer]] = []
        self._pending_bytes = 0
        self._in_flight: set[Deferred[Any]] = set()
        self._outage = Outage(_log, clock, "the backend is not accepting writes", "the backend is accepting writes again")
        self._rejections = Outage(_log, clock, "the backend rejected a record", "the backend no longer rejects records")
        self._shortage = Outage(_log, clock, "writes are waiting for memory", "writes are no longer waiting for memory")
        # Counters. `put_off`: changes answered with "retry later"; `refused`: changes that the backend rejected individually.
        self.records = self.put_off = self.refused = 0

    def apply(self, message: ReplicateData, extension: Extension, now_ms: int) -> ReplicateResponse | Answer:
        """Accept a member's change. Returns the response, or a Deferred for it that fires when the backend write has ended."""
        if not is_valid_stamp(extension.stamp):
            # A change without a stamp cannot be ordered.
            return REJECTED_SINGLE
        stamp = extension.stamp
        operation = message.operation
        store = message.store or _DEFAULT_STORE
        if operation in SETS:
            return self._enqueue(message, stamp)
        if operation == _DELETE:
            if extension.more is not None and extension.more.follows:
                # Evictions only apply to in-memory replicas.
                return DONE
            return self._enqueue(message, stamp)
        if operation == _EXPIRE:
            # The value is in the backend, so make the sender resend the full record (consistency.md, rule 8).
            return RETRY_LATER
        if operation == _APPLY and message.value == FLUSH_COMMAND:
            return self._raise_floor(store, stamp)
        return REJECTED_SINGLE

    def apply_unit(self, parts: Sequence[Part]) -> ReplicateResponse | Answer:
        """Accept changes that must be written together. After `REJECTED_SINGLE`, the sender sends them singly to find the cause."""
        accepted = (_DELETE, *SETS)
        floors: list[tuple[str, int]] = []
        records: list[StoredRecord] = []
        for message, extension in parts:
            if is_valid_stamp(extension.stamp) and message.operation in accepted:
                records.append(_record_of(message, extension.stamp))
            elif is_valid_stamp(extension.stamp) and message.operation == _APPLY and message.value == FLUSH_COMMAND:
                floors.append((message.store or _DEFAULT_STORE, extension.stamp))
            else:
                return REJECTED_SINGLE
        ack: Answer = Deferred()
        size = sum([memory_of(message) for message, _ in parts])
        self.held_bytes += size
        ack.addCallback(self._release, size)
        self._track(self._write_unit(floors, records, ack))
        return ack

    def reserve(self, size: int) -> bool:
        """Add a change to `held_bytes`, if it fits. The backend copies all changes of a write, and this one once more."""
        held = self.held_bytes + size
        if held // STORAGE_UNCHECKED_BYTES > self.held_bytes // STORAGE_UNCHECKED_BYTES:
            if not self.memory.fits(held + size):
                self.put_off += 1
                self._shortage.failed(f"{held} bytes of changes do not fit (memory.limit)")
                return False
            self._shortage.worked()
        self.held_bytes = held
        return True

    def schedule_flush(self) -> None:
        """Write the changes collected from the last socket read."""
        if self._buffered:
            pending, self._buffered, self._pending_bytes = self._buffered, [], 0
            self._track(self._write(pending))

    def flush(self) -> Deferred[Any]:
        """Return a Deferred that fires when all accepted changes are written."""
        self.schedule_flush()
        return DeferredList([_observe(each) for each in self._in_flight]) if self._in_flight else succeed(None)

    # Internals

    def _release(self, response: ReplicateResponse, size: int) -> ReplicateResponse:
        self.held_bytes -= size
        return response

    def _enqueue(self, message: ReplicateData, stamp: int) -> ReplicateResponse | Answer:
        record, size = _record_of(message, stamp), memory_of(message)
        if not self.reserve(size):
            return RETRY_LATER
        ack: Answer = Deferred()
        ack.addCallback(self._release, size)
        self._buffered.append((record, ack))
        self._pending_bytes += len(record.value) if record.value is not None else 0
        if len(self._buffered) >= self._batch or self._pending_bytes >= STORAGE_BATCH_MAX_BYTES:
            self.schedule_flush()
        return ack

    def _raise_floor(self, store: str, stamp: int) -> Answer:
        # Write the changes that preceded the flush first.
        self.schedule_flush()
        ack: Answer = Deferred()
        self._track(self._write_floor(store, stamp, ack))
        return ack

    async def _write(self, pending: list[tuple[StoredRecord, Answer]]) -> None:
        try:
            refused = await self._backend.write([record for record, _ in pending])
        except Exception as error:  # noqa: BLE001 - the senders need a response whatever the error is
            self.put_off += len(pending)
            response = self._on_outage(error)
            for _, ack in pending:
                ack.callback(response)
            return
        self._outage.worked()
        self.records += len(pending) - len(refused)
        for index, (record, ack) in enumerate(pending):
            if index in refused:
                ack.callback(self._on_rejection(f"{record.key[:64]!r} in {record.store}", refused[index]))
            else:
                ack.callback(DONE)

    async def _write_unit(self, floors: list[tuple[str, int]], records: list[StoredRecord], ack: Answer) -> None:
        try:
            rejection = await self._backend.write_whole(records) if records else None
            for store, stamp in floors:
                rejection = rejection or await self._backend.set_floor(store, stamp)
        except Exception as error:  # noqa: BLE001 - as above
            self.put_off += len(records)
            ack.callback(self._on_outage(error))
            return
        self._outage.worked()
        self.records += len(records) if rejection is None else 0
        ack.callback(DONE if rejection is None else REJECTED_SINGLE)

    async def _write_floor(self, store: str, stamp: int, ack: Answer) -> None:
        try:
            rejection = await self._backend.set_floor(store, stamp)
        except Exception as error:  # noqa: BLE001 - as above
            ack.callback(self._on_outage(error))
            return
        ack.callback(DONE if rejection is None else self._on_rejection(f"the flush of {store}", rejection))

    def _track(self, work: Coroutine[Any, Any, None]) -> None:
        in_flight = ensureDeferred(work)
        self._in_flight.add(in_flight)
        in_flight.addBoth(lambda _: self._in_flight.discard(in_flight))

    def _on_outage(self, error: Exception) -> ReplicateResponse:
        """Record a backend outage, and return the response for the affected changes."""
        retryable = isinstance(error, BackendError) and error.retryable
        self._outage.failed(error, LogLevel.warn if retryable else LogLevel.error)
        return RETRY_LATER if retryable else REFUSED

    def _on_rejection(self, what: str, error: Exception) -> ReplicateResponse:
        """Record the rejection of a single change, and return the response for it."""
        self.refused += 1
        self._rejections.failed(f"{what}: {error}", LogLevel.error)
        return REJECTED_SINGLE


def memory_of(message: ReplicateData) -> int:
    """Return the memory that the backend needs for a change."""
    return STORAGE_RECORD_BYTES + len(message.key) + len(message.value)


def _record_of(message: ReplicateData, stamp: int) -> StoredRecord:
    """Return the record that a SET, SET_TYPED or DELETE carries."""
    store = message.store or _DEFAULT_STORE
    if message.operation == _DELETE:
        return StoredRecord(store, message.key, None, 0, stamp)
    return StoredRecord(store, message.key, value_set(message), deadline_of(message.ttl, stamp), stamp)


def _observe(work: Deferred[Any]) -> Deferred[Any]:
    """Return a new Deferred that fires when ``work`` does."""
    done: Deferred[Any] = Deferred()

    def pass_on(result: Any) -> Any:
        done.callback(None)
        return result

    work.addBoth(pass_on)
    return done
