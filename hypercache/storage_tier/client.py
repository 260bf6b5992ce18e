"""Client for the internal read commands of a storage node (`hypercache.storage_tier.server.reads`)."""

import re
from typing import TYPE_CHECKING, Any, Final

import hiredis
from twisted.internet.defer import Deferred, FirstError, gatherResults

from hypercache.errors import BackendUnavailableError
from hypercache.limits import TRANSFER_PART_BYTES
from hypercache.resp.replies import bulks
from hypercache.slots import SLOTS
from hypercache.storage_tier.records import StoredRecord, unpack
from hypercache.storage_tier.server.reads import FETCH, FILLED, FLOOR, PARTS, STAMPS, TOO_LARGE
from hypercache.wire.messages import Command, CommandReply

if TYPE_CHECKING:
    from collections.abc import Sized

    from twisted.python.failure import Failure

    from hypercache.net.peers.protocol import PeerLink

_RESP: Final = 2
_ONE_BULK: Final = re.compile(rb"\*1\r\n\$(\d+)\r\n")


class StorageClient:
    """Sends read requests to storage nodes.

    The Deferreds fail with RequestError on a lost link or a timeout, and with BackendError if the storage node returns an error.
    """

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout

    def records(self, link: PeerLink, store: str, keys: list[bytes]) -> Deferred[Any]:
        """Fetch keys. Fires with a `StoredRecord` or None per key."""

        def read(answer: Any) -> list[StoredRecord | None]:
            _check_length(answer, keys)
            return [None if data is None else unpack(store, key, data) for key, data in zip(keys, answer, strict=True)]

        return self._request(link, store, [FETCH, *keys]).addCallback(read)

    def stamps(self, link: PeerLink, store: str, keys: list[bytes]) -> Deferred[Any]:
        """Fetch the stamps of keys or their tombstones. Fires with one stamp per key, 0 if the key is unknown."""

        def read(reply: Any) -> list[int]:
            _check_length(reply, keys)
            return [0 if data is None else int.from_bytes(data, "big") for data in reply]

        return self._request(link, store, [STAMPS, *keys]).addCallback(read)

    def parts(self, link: PeerLink, store: str, cursors: list[tuple[int, bytes]], count: int) -> Deferred[Any]:
        """Scan a page of each of several slots.

        ``count`` is the maximum number of records per slot; it is reduced if the reply exceeds a frame. Fires with the next cursor
        (empty at the end) and the records of each slot.
        """

        def read(replies: Any) -> list[tuple[bytes, list[StoredRecord]]]:
            _check_length(replies, cursors)
            return [
                (bytes(cursor_after), [unpack(store, key, data) for key, data in zip(rest[::2], rest[1::2], strict=True)])
                for cursor_after, *rest in replies
            ]

        def retry_smaller(failure: Failure) -> Any:
            if TOO_LARGE not in str(failure.value) or (len(cursors) == 1 and count == 1):
                return failure
            if len(cursors) == 1:
                return self.parts(link, store, cursors, count // 2)
            half = len(cursors) // 2
            both = gatherResults(
                [self.parts(link, store, some, count) for some in (cursors[:half], cursors[half:])], consumeErrors=True
            )
            return both.addCallbacks(lambda found: found[0] + found[1], first_failure)

        arguments = [argument for slot, cursor in cursors for argument in (b"%d" % slot, cursor)]
        return self._request(link, store, [PARTS, b"%d" % count, *arguments]).addCallbacks(read, retry_smaller)

    def floor(self, link: PeerLink, store: str) -> Deferred[Any]:
        """Fetch a store's floor. Fires with a stamp, 0 for none."""
        return self._request(link, store, [FLOOR]).addCallback(lambda reply: int.from_bytes(reply or b"", "big"))

    def filled(self, link: PeerLink, since: int) -> Deferred[Any]:
        """Fetch the bitmap of fully backfilled slots. ``since`` is the log index at which the storage node joined."""
        pending = self._request(link, "", [FILLED, b"%d" % since])
        return pending.addCallback(lambda reply: int.from_bytes(reply or b"", "big"))

    def mark_filled(self, link: PeerLink, since: int, slots: int) -> Deferred[Any]:
        """Mark the slots in a bitmap as fully backfilled."""
        return self._request(link, "", [FILLED, b"%d" % since, slots.to_bytes(SLOTS // 8, "big")])

    def _request(self, link: PeerLink, store: str, request: list[bytes]) -> Deferred[Any]:
        pending = link.request(Command(_RESP, 0, store, bulks(request)), timeout=self._timeout)
        return pending.addCallback(_parse_reply)


def first_failure(failure: Failure) -> Failure:
    """Unwrap the `FirstError` of `gatherResults`."""
    error = failure.value
    return error.subFailure if isinstance(error, FirstError) else failure


def _parse_reply(reply: CommandReply) -> Any:
    """Parse a storage node's reply. Raises BackendUnavailableError if it is an error or incomplete."""
    replies = reply.replies
    if len(replies) > TRANSFER_PART_BYTES and (one := _ONE_BULK.match(replies)) and one.end() + int(one[1]) + 2 == len(replies):
        # Avoid copying a large value.
        return [memoryview(replies)[one.end() : -2]]
    reader = hiredis.Reader()
    reader.feed(replies)
    try:
        parsed = reader.gets()
    except hiredis.ProtocolError as error:
        raise BackendUnavailableError(f"cannot parse a storage node's reply: {error}") from None
    if parsed is False or isinstance(parsed, hiredis.ReplyError):
        raise BackendUnavailableError(str(parsed))
    return parsed


def _check_length(reply: Any, requested: Sized) -> None:
    """Raise BackendUnavailableError unless the reply has one element per requested item."""
    if not isinstance(reply, list) or len(reply) != len(requested):
        raise BackendUnavailableError(f"a storage node's reply does not match the {len(requested)} keys or slots requested")
