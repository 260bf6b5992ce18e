"""Read path of a storage node: internal commands, carried in Command frames.

| command | reply |
|---|---|
| ``HYPERCACHE.FETCH key [key …]`` | per key, a record or nil |
| ``HYPERCACHE.PARTS count slot cursor [slot cursor …]`` | per slot, the next cursor (empty at the end), then keys and records |
| ``HYPERCACHE.FLOOR`` | the store's floor (16 bytes, big endian) or nil |
| ``HYPERCACHE.STAMPS key [key …]`` | per key, the stamp of its record or tombstone (16 bytes) or nil |
| ``HYPERCACHE.FILLED since`` | bitmap of the slots backfilled since the node joined at log index ``since``, or nil |
| ``HYPERCACHE.FILLED since slots`` | OK, after adding ``slots`` to that bitmap |

Records are encoded by `hypercache.storage_tier.records.pack`.
"""

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, DeferredLock, ensureDeferred, gatherResults, inlineCallbacks, succeed
from twisted.logger import Logger, LogLevel
from zope.interface import implementer

from hypercache.errors import BackendError
from hypercache.interfaces import IMessageHandler
from hypercache.limits import TRANSFER_MAX_BYTES
from hypercache.net.outage_log import Outage
from hypercache.resp.parser import RequestParser
from hypercache.resp.replies import OK, array, bulk, error, nil
from hypercache.slots import SLOTS
from hypercache.storage_tier._limits import STORAGE_FETCH_MAX_COUNT, STORAGE_SCANS_COUNT
from hypercache.storage_tier.backends._read_budget import ReadTooLargeError
from hypercache.storage_tier.records import HEAD_BYTES, MS_SHIFT, StoredRecord, head_of, stamp_bytes
from hypercache.storage_tier.server.batch_bisect import METADATA_STORE
from hypercache.wire import ErrorCode
from hypercache.wire.messages import Command, CommandReply, GenericError

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.factory import PeerContext

    Reading = Callable[["ReadHandler", str, list[bytes]], Deferred[bytes]]

_log = Logger()
_RESP: Final = 2
_DEFAULT_STORE: Final = "default"

FETCH: Final = b"HYPERCACHE.FETCH"
PARTS: Final = b"HYPERCACHE.PARTS"
FLOOR: Final = b"HYPERCACHE.FLOOR"
STAMPS: Final = b"HYPERCACHE.STAMPS"
FILLED: Final = b"HYPERCACHE.FILLED"
TOO_LARGE: Final = "TOOLARGE the response exceeds the frame limit; request less"
"""Error reply that makes the requester retry with fewer keys."""

_FRAME_OVERHEAD_BYTES: Final = 1024
_SINCE_BYTES: Final = 8

UNAVAILABLE: Final = "TRYAGAIN the storage backend cannot be read now"
"""Error reply that makes the requester retry later."""


@implementer(IMessageHandler)
class ReadHandler:
    """Handles Command messages on a storage node."""

    message_type = Command.TYPE
    requires_auth = True

    def __init__(self, backend: Any, max_frame: int, *, node_id: int, wall: Callable[[], float], clock: IReactorTime) -> None:
        self._backend = backend
        # Maximum reply payload in bytes. The reply to a request for a single record may exceed it.
        self._max_frame = max_frame
        self._filled_key = b"filled:%016x" % node_id
        self._wall = wall
        self._outage = Outage(_log, clock, "the backend cannot be read", "the backend can be read again")
        self._filled_lock = DeferredLock()
        self.fetched = self.found = 0  # keys requested, and keys found

    def handle(self, context: PeerContext, message: Command) -> CommandReply | GenericError | Deferred[CommandReply]:
        """Run the commands of one frame and reply in order."""
        if not context.member:
            return GenericError(ErrorCode.NOT_AUTHORIZED, 0, "only members are served here")
        parser = RequestParser()
        requests = list(parser.take(message.commands))
        if parser.error is not None or parser.buffered_bytes:
            return GenericError(ErrorCode.MALFORMED_MESSAGE, 0, "malformed commands")
        store = message.store or _DEFAULT_STORE
        # The link recognizes an asynchronous response by the exact type Deferred, so do not return a subclass.
        reply: Deferred[CommandReply] = Deferred()
        replies_ready = gatherResults([self._execute(store, request) for request in requests], consumeErrors=True)
        # A request for one record cannot be split, so its reply may exceed a frame.
        max_size = TRANSFER_MAX_BYTES if len(requests) == 1 and _is_single_record(requests[0]) else self._max_frame
        replies_ready.addCallback(self._join_replies, max_size).addCallbacks(reply.callback, reply.errback)
        return reply

    def _join_replies(self, replies: list[bytes], max_size: int) -> CommandReply:
        joined = b"".join(replies)
        if len(joined) + _FRAME_OVERHEAD_BYTES > max_size:
            joined = error(TOO_LARGE) * len(replies)
        return CommandReply(joined)

    def _execute(self, store: str, request: list[bytes]) -> Deferred[bytes]:
        reading = _HANDLERS.get(request[0].upper())
        if reading is None:
            return succeed(error(f"ERR a storage node runs no {request[0][:64].decode(errors='replace')}"))
        try:
            reply = reading(self, store, request[1:])
        except ValueError as cause:
            return succeed(error(f"ERR {cause}"))
        return reply.addCallbacks(self._on_success, self._on_failure)

    def _on_success(self, reply: bytes) -> bytes:
        self._outage.worked()
        return reply

    def _on_failure(self, failure: Any) -> bytes:
        cause = failure.value
        if isinstance(cause, ReadTooLargeError):
            return error(TOO_LARGE)
        if not isinstance(cause, BackendError):
            _log.failure("cannot process the backend's result", failure)
        elif cause.retryable:
            self._outage.failed(cause)
            return error(UNAVAILABLE)
        else:
            self._outage.failed(cause, LogLevel.error)
        return error("ERR the storage backend refuses")

    def _fetch(self, store: str, keys: list[bytes]) -> Deferred[bytes]:
        _check_count(keys)
        self.fetched += len(keys)
        reading: Deferred[list[StoredRecord | None]] = self._backend.read(store, keys)
        return reading.addCallback(self._found)

    def _found(self, records: list[StoredRecord | None]) -> bytes:
        self.found += sum(record is not None for record in records)
        parts = [b"*%d\r\n" % len(records)]
        for record in records:
            parts += (nil(_RESP),) if record is None else _encode_record(record)
        return b"".join(parts)

    def _parts(self, store: str, arguments: list[bytes]) -> Deferred[bytes]:
        if len(arguments) < 3 or not len(arguments) % 2:
            raise ValueError("a count is needed, and slots with a cursor each")
        count, slots, cursors = int(arguments[0]), list(map(int, arguments[1::2])), arguments[2::2]
        if not 0 < count <= STORAGE_FETCH_MAX_COUNT or not all(0 <= slot < SLOTS for slot in slots):
            raise ValueError("a slot or the count is out of range")
        if len(slots) > STORAGE_SCANS_COUNT:
            raise ValueError(f"{STORAGE_SCANS_COUNT} slots at most")
        scanning: Deferred[list[tuple[bytes, list[StoredRecord]]]]
        scanning = self._backend.scan(store, list(zip(slots, cursors, strict=True)), count)
        return scanning.addCallback(lambda parts: array([_encode_page(*part) for part in parts]))

    def _stamps(self, store: str, keys: list[bytes]) -> Deferred[bytes]:
        _check_count(keys)
        reading: Deferred[list[int | None]] = ensureDeferred(self._read_stamps(store, keys))
        return reading.addCallback(
            lambda stamps: array([nil(_RESP) if each is None else bulk(stamp_bytes(each)) for each in stamps])
        )

    async def _read_stamps(self, store: str, keys: list[bytes]) -> list[int | None]:
        """Look up keys, in parts if their values are large. If only some are unreadable, report those as missing for backfill."""
        try:
            found: list[StoredRecord | None] = await self._backend.read(store, keys)
        except BackendError as error:
            if error.retryable or len(keys) == 1:
                raise
        else:
            return [None if record is None else record.stamp for record in found]
        half = len(keys) // 2
        parts: list[list[int | None]] = []
        refused: BackendError | None = None
        for some in (keys[:half], keys[half:]):
            try:
                parts.append(await self._read_stamps(store, some))
            except BackendError as error:
                if error.retryable or refused is not None:
                    raise
                refused = error
                parts.append([None] * len(some))
        return parts[0] + parts[1]

    def _filled(self, store: str, arguments: list[bytes]) -> Deferred[bytes]:
        if not 0 < len(arguments) <= 2:
            raise ValueError("an entry of the log is needed, and perhaps slots")
        since = int(arguments[0])
        if len(arguments) == 1:
            return self._read_filled(since).addCallback(lambda known: nil(_RESP) if known is None else bulk(known[1]))
        if len(arguments[1]) != SLOTS // 8:
            raise ValueError(f"the slots are {SLOTS // 8} bytes")
        return self._filled_lock.run(self._mark_filled, since, arguments[1])

    def _read_filled(self, since: int) -> Deferred[tuple[int, bytes] | None]:
        """Return the stamp and bitmap of the backfill marker, or None if it is absent or from an earlier membership."""

        def decode(records: list[StoredRecord | None]) -> tuple[int, bytes] | None:
            (record,) = records
            if record is None or record.value is None or record.value[:_SINCE_BYTES] != since.to_bytes(_SINCE_BYTES, "big"):
                return None
            return record.stamp, record.value[_SINCE_BYTES:]

        reading: Deferred[Any] = self._backend.read(METADATA_STORE, [self._filled_key])
        return reading.addCallback(decode)

    @inlineCallbacks
    def _mark_filled(self, since: int, slots: bytes) -> Generator[Any, Any, bytes]:
        (record,) = yield self._backend.read(METADATA_STORE, [self._filled_key])
        head, before, stamp = since.to_bytes(_SINCE_BYTES, "big"), 0, 0
        if record is not None and record.value is not None:
            stamp = record.stamp + 1
            if record.value[:_SINCE_BYTES] == head:
                before = int.from_bytes(record.value[_SINCE_BYTES:], "big")
        value = head + (before | int.from_bytes(slots, "big")).to_bytes(SLOTS // 8, "big")
        stamp = max(stamp, int(self._wall() * 1000) << MS_SHIFT)
        yield self._backend.write([StoredRecord(METADATA_STORE, self._filled_key, value, 0, stamp)])
        return OK

    def _floor(self, store: str, arguments: list[bytes]) -> Deferred[bytes]:
        reading: Deferred[dict[str, int]] = self._backend.floors()
        return reading.addCallback(lambda floors: bulk(stamp_bytes(floors[store])) if store in floors else nil(_RESP))


def _encode_page(cursor: bytes, records: list[StoredRecord]) -> bytes:
    parts = [b"*%d\r\n" % (1 + 2 * len(records)), bulk(cursor)]
    for record in records:
        parts += (bulk(record.key), *_encode_record(record))
    return b"".join(parts)


def _encode_record(record: StoredRecord) -> tuple[bytes, ...]:
    """Return a record as the pieces of a bulk string, so that a large value is copied only once, by the caller's join."""
    value = record.value or b""
    return b"$%d\r\n" % (HEAD_BYTES + len(value)), head_of(record), value, b"\r\n"


def _is_single_record(request: list[bytes]) -> bool:
    """Return whether a request is for at most one record."""
    name, *arguments = request
    return (name.upper() == FETCH and len(arguments) == 1) or (
        name.upper() == PARTS and len(arguments) == 3 and arguments[0] == b"1"
    )


def _check_count(keys: list[bytes]) -> None:
    if not 0 < len(keys) <= STORAGE_FETCH_MAX_COUNT:
        raise ValueError(f"from 1 to {STORAGE_FETCH_MAX_COUNT} keys")


_HANDLERS: Final[Mapping[bytes, Reading]] = {
    FETCH: ReadHandler._fetch,
    PARTS: ReadHandler._parts,
    FLOOR: ReadHandler._floor,
    STAMPS: ReadHandler._stamps,
    FILLED: ReadHandler._filled,
}
