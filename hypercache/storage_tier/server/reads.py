"""What a storage node answers: internal commands that read the backend, in Command frames.

| command | reply |
|---|---|
| ``HYPERCACHE.FETCH key [key …]`` | an array with an element a key: nil where nothing is known, else a record |
| ``HYPERCACHE.PARTS count slot cursor [slot cursor …]`` | a slot an array: next cursor (empty at the end), key and record in turn |
| ``HYPERCACHE.FLOOR`` | the store's floor, 16 bytes big endian; nil where there is none |
| ``HYPERCACHE.STAMPS key [key …]`` | an array with an element a key: its stamp, or its deletion's, 16 bytes; nil for none |
| ``HYPERCACHE.FILLED since`` | a bit a slot: whether all of it is here, as was said since that entry of the log; nil for none |
| ``HYPERCACHE.FILLED since slots`` | notes more such slots: OK |

A record is as `hypercache.storage_tier.records.pack` makes it: stamp, deadline, whether it is a deletion, value.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, DeferredLock, ensureDeferred, gatherResults, inlineCallbacks, succeed
from twisted.logger import Logger, LogLevel
from zope.interface import implementer

from hypercache.errors import BackendError
from hypercache.interfaces import IMessageHandler
from hypercache.limits import STORAGE_FETCH_MAX_COUNT, STORAGE_SCANS_COUNT, TRANSFER_MAX_BYTES
from hypercache.net.outage_log import Outage
from hypercache.resp.parser import RequestParser
from hypercache.resp.replies import OK, array, bulk, error, nil
from hypercache.slots import SLOTS
from hypercache.storage_tier.records import HEAD_BYTES, MS_SHIFT, StoredRecord, head_of, stamp_bytes
from hypercache.storage_tier.server.batch_bisect import OWN_STORE
from hypercache.wire import ErrorCode
from hypercache.wire.messages import Command, CommandReply, GenericError

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Mapping

    from hypercache.net.peers.factory import PeerContext

    Reading = Callable[["Serving", str, list[bytes]], Deferred[bytes]]

_log = Logger()
_RESP: Final = 2
_DEFAULT_STORE: Final = "default"

FETCH: Final = b"HYPERCACHE.FETCH"
PARTS: Final = b"HYPERCACHE.PARTS"
FLOOR: Final = b"HYPERCACHE.FLOOR"
STAMPS: Final = b"HYPERCACHE.STAMPS"
FILLED: Final = b"HYPERCACHE.FILLED"
TOO_LARGE: Final = "TOOLARGE the answer fits no frame: ask for less"
"""The error line that tells who asks to ask for fewer keys."""

_FRAME_ROOM_BYTES: Final = 1024
_SINCE_BYTES: Final = 8

AWAY: Final = "TRYAGAIN the storage backend cannot be read now"
"""The error line that tells who asks to ask again."""


@implementer(IMessageHandler)
class Serving:
    """Answers Command."""

    message_type = Command.TYPE
    requires_auth = True

    def __init__(self, backend: Any, max_frame: int, *, node_id: int, wall: Callable[[], float], clock: Any) -> None:
        self._backend = backend
        # The longest payload of an answer, in bytes; that to a request for one record alone may exceed it.
        self._max_frame = max_frame
        self._filled_key = b"filled:%016x" % node_id
        self._wall = wall
        self._outage = Outage(_log, clock, "the backend cannot be read", "the backend can be read again")
        self._filling = DeferredLock()
        self.fetched = self.found = 0  # keys that were asked for, and those of which something was known

    def handle(self, context: PeerContext, message: Command) -> CommandReply | GenericError | Deferred[CommandReply]:
        """Answer the commands of one frame, in their order."""
        if not context.member:
            return GenericError(ErrorCode.NOT_AUTHORIZED, 0, "only members are served here")
        parser = RequestParser()
        requests = list(parser.take(message.commands))
        if parser.fault is not None or parser.buffered_bytes:
            return GenericError(ErrorCode.MALFORMED_MESSAGE, 0, "these are no commands")
        store = message.store or _DEFAULT_STORE
        # A Deferred and no subclass: that is what a link takes for an answer that comes later.
        answer: Deferred[CommandReply] = Deferred()
        answering = gatherResults([self._answer(store, request) for request in requests], consumeErrors=True)
        # What nobody can ask less of may exceed a frame.
        longest = TRANSFER_MAX_BYTES if len(requests) == 1 and _asks_for_one(requests[0]) else self._max_frame
        answering.addCallback(self._joined, longest).addCallbacks(answer.callback, answer.errback)
        return answer

    def _joined(self, replies: list[bytes], longest: int) -> CommandReply:
        joined = b"".join(replies)
        if len(joined) + _FRAME_ROOM_BYTES > longest:
            joined = error(TOO_LARGE) * len(replies)
        return CommandReply(joined)

    def _answer(self, store: str, request: list[bytes]) -> Deferred[bytes]:
        reading = _READINGS.get(request[0].upper())
        if reading is None:
            return succeed(error(f"ERR a storage node runs no {request[0][:64].decode(errors='replace')}"))
        try:
            answer = reading(self, store, request[1:])
        except ValueError as fault:
            return succeed(error(f"ERR {fault}"))
        return answer.addCallbacks(self._answered, self._failed)

    def _answered(self, answer: bytes) -> bytes:
        self._outage.worked()
        return answer

    def _failed(self, failure: Any) -> bytes:
        fault = failure.value
        if not isinstance(fault, BackendError):
            _log.failure("what the backend has told could not be taken", failure)
        elif fault.retryable:
            self._outage.failed(fault)
            return error(AWAY)
        else:
            self._outage.failed(fault, LogLevel.error)
        return error("ERR the storage backend refuses")

    def _fetch(self, store: str, keys: list[bytes]) -> Deferred[bytes]:
        _check_count(keys)
        self.fetched += len(keys)
        reading: Deferred[list[StoredRecord | None]] = self._backend.read(store, keys)
        return reading.addCallback(self._found)

    def _found(self, records: list[StoredRecord | None]) -> bytes:
        self.found += sum(record is not None for record in records)
        pieces = [b"*%d\r\n" % len(records)]
        for record in records:
            pieces += (nil(_RESP),) if record is None else _packed(record)
        return b"".join(pieces)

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
        return scanning.addCallback(lambda parts: array([_part(*part) for part in parts]))

    def _stamps(self, store: str, keys: list[bytes]) -> Deferred[bytes]:
        _check_count(keys)
        reading: Deferred[list[StoredRecord | None]] = ensureDeferred(self._readable(store, keys))
        return reading.addCallback(
            lambda records: array([nil(_RESP) if record is None else bulk(stamp_bytes(record.stamp)) for record in records])
        )

    async def _readable(self, store: str, keys: list[bytes]) -> list[StoredRecord | None]:
        """Look keys up; what the backend refuses to read counts as missing where it reads others: it is brought again, then."""
        try:
            found: list[StoredRecord | None] = await self._backend.read(store, keys)
        except BackendError as error:
            if error.retryable or len(keys) == 1:
                raise
        else:
            return found
        half = len(keys) // 2
        parts: list[list[StoredRecord | None]] = []
        refused: BackendError | None = None
        for some in (keys[:half], keys[half:]):
            try:
                parts.append(await self._readable(store, some))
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
        return self._filling.run(self._note_filled, since, arguments[1])

    def _read_filled(self, since: int) -> Deferred[tuple[int, bytes] | None]:
        """Return what was noted, and under which stamp; None where that was nothing, or of an earlier membership."""

        def judge(records: list[StoredRecord | None]) -> tuple[int, bytes] | None:
            (record,) = records
            if record is None or record.value is None or record.value[:_SINCE_BYTES] != since.to_bytes(_SINCE_BYTES, "big"):
                return None
            return record.stamp, record.value[_SINCE_BYTES:]

        reading: Deferred[Any] = self._backend.read(OWN_STORE, [self._filled_key])
        return reading.addCallback(judge)

    @inlineCallbacks
    def _note_filled(self, since: int, slots: bytes) -> Generator[Any, Any, bytes]:
        (record,) = yield self._backend.read(OWN_STORE, [self._filled_key])
        head, before, stamp = since.to_bytes(_SINCE_BYTES, "big"), 0, 0
        if record is not None and record.value is not None:
            stamp = record.stamp + 1
            if record.value[:_SINCE_BYTES] == head:
                before = int.from_bytes(record.value[_SINCE_BYTES:], "big")
        value = head + (before | int.from_bytes(slots, "big")).to_bytes(SLOTS // 8, "big")
        stamp = max(stamp, int(self._wall() * 1000) << MS_SHIFT)
        yield self._backend.write([StoredRecord(OWN_STORE, self._filled_key, value, 0, stamp)])
        return OK

    def _floor(self, store: str, arguments: list[bytes]) -> Deferred[bytes]:
        reading: Deferred[dict[str, int]] = self._backend.floors()
        return reading.addCallback(lambda floors: bulk(stamp_bytes(floors[store])) if store in floors else nil(_RESP))


def _part(cursor: bytes, records: list[StoredRecord]) -> bytes:
    pieces = [b"*%d\r\n" % (1 + 2 * len(records)), bulk(cursor)]
    for record in records:
        pieces += (bulk(record.key), *_packed(record))
    return b"".join(pieces)


def _packed(record: StoredRecord) -> tuple[bytes, ...]:
    """Return what a record is made of as a bulk string, to be joined with others: a long value is copied once."""
    value = record.value or b""
    return b"$%d\r\n" % (HEAD_BYTES + len(value)), head_of(record), value, b"\r\n"


def _asks_for_one(request: list[bytes]) -> bool:
    """Say whether a request is for one record at most."""
    name, *arguments = request
    return (name.upper() == FETCH and len(arguments) == 1) or (
        name.upper() == PARTS and len(arguments) == 3 and arguments[0] == b"1"
    )


def _check_count(keys: list[bytes]) -> None:
    if not 0 < len(keys) <= STORAGE_FETCH_MAX_COUNT:
        raise ValueError(f"from 1 to {STORAGE_FETCH_MAX_COUNT} keys")


_READINGS: Final[Mapping[bytes, Reading]] = {
    FETCH: Serving._fetch,
    PARTS: Serving._parts,
    FLOOR: Serving._floor,
    STAMPS: Serving._stamps,
    FILLED: Serving._filled,
}
