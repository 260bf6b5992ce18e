"""What a node asks one storage node: commands of its own, in Command frames (`hypercache.storage_tier.server.reads`)."""

from __future__ import annotations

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


class Asking:
    """Asks storage nodes.

    What is returned fails with a RequestError where the link is lost or the answer takes too long, with a BackendError where the
    storage node cannot say.
    """

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout

    def records(self, link: PeerLink, store: str, keys: list[bytes]) -> Deferred[Any]:
        """Ask for keys; fires with what is known of each, a `StoredRecord` or None."""

        def read(answer: Any) -> list[StoredRecord | None]:
            _check_length(answer, keys)
            return [None if data is None else unpack(store, key, data) for key, data in zip(keys, answer, strict=True)]

        return self._ask(link, store, [FETCH, *keys]).addCallback(read)

    def stamps(self, link: PeerLink, store: str, keys: list[bytes]) -> Deferred[Any]:
        """Ask under which stamps keys, or their deletions, are there; fires with a stamp each, 0 where nothing is known."""

        def read(answer: Any) -> list[int]:
            _check_length(answer, keys)
            return [0 if data is None else int.from_bytes(data, "big") for data in answer]

        return self._ask(link, store, [STAMPS, *keys]).addCallback(read)

    def parts(self, link: PeerLink, store: str, places: list[tuple[int, bytes]], count: int) -> Deferred[Any]:
        """Ask for parts of slots at once.

        ``count``: how many records of each at most; fewer where they are too long for a frame. Fires with the next cursor of each,
        empty at the end, and a list of its records.
        """

        def read(answers: Any) -> list[tuple[bytes, list[StoredRecord]]]:
            _check_length(answers, places)
            return [
                (bytes(begin), [unpack(store, key, data) for key, data in zip(rest[::2], rest[1::2], strict=True)])
                for begin, *rest in answers
            ]

        def ask_less(failure: Failure) -> Any:
            if TOO_LARGE not in str(failure.value) or (len(places) == 1 and count == 1):
                return failure
            if len(places) == 1:
                return self.parts(link, store, places, count // 2)
            half = len(places) // 2
            both = gatherResults(
                [self.parts(link, store, some, count) for some in (places[:half], places[half:])], consumeErrors=True
            )
            return both.addCallbacks(lambda found: found[0] + found[1], first_failure)

        asked = [argument for slot, cursor in places for argument in (b"%d" % slot, cursor)]
        return self._ask(link, store, [PARTS, b"%d" % count, *asked]).addCallbacks(read, ask_less)

    def floor(self, link: PeerLink, store: str) -> Deferred[Any]:
        """Ask for a store's floor; fires with a stamp, 0 for none."""
        return self._ask(link, store, [FLOOR]).addCallback(lambda answer: int.from_bytes(answer or b"", "big"))

    def filled(self, link: PeerLink, since: int) -> Deferred[Any]:
        """Ask of which slots all is there, as was said since entry ``since`` of the log; fires with a bit a slot."""
        asking = self._ask(link, "", [FILLED, b"%d" % since])
        return asking.addCallback(lambda answer: int.from_bytes(answer or b"", "big"))

    def tell_filled(self, link: PeerLink, since: int, slots: int) -> Deferred[Any]:
        """Tell of more slots, a bit each, of which all is there."""
        return self._ask(link, "", [FILLED, b"%d" % since, slots.to_bytes(SLOTS // 8, "big")])

    def _ask(self, link: PeerLink, store: str, request: list[bytes]) -> Deferred[Any]:
        asking = link.request(Command(_RESP, 0, store, bulks(request)), timeout=self._timeout)
        return asking.addCallback(_parsed)


def first_failure(failure: Failure) -> Failure:
    """Return what has failed first of several Deferreds that were waited for together."""
    error = failure.value
    return error.subFailure if isinstance(error, FirstError) else failure


def _parsed(reply: CommandReply) -> Any:
    """Return what a storage node answers. Raises BackendUnavailableError where it is an error, or too short."""
    replies = reply.replies
    if len(replies) > TRANSFER_PART_BYTES and (one := _ONE_BULK.match(replies)) and one.end() + int(one[1]) + 2 == len(replies):
        # Of a long value as few copies are made as can be.
        return [memoryview(replies)[one.end() : -2]]
    reader = hiredis.Reader()
    reader.feed(replies)
    try:
        answer = reader.gets()
    except hiredis.ProtocolError as error:
        raise BackendUnavailableError(f"a storage node's answer cannot be read: {error}") from None
    if answer is False or isinstance(answer, hiredis.ReplyError):
        raise BackendUnavailableError(str(answer))
    return answer


def _check_length(answer: Any, asked: Sized) -> None:
    """Hold an answer to what was asked. Raises BackendUnavailableError where it is about something else."""
    if not isinstance(answer, list) or len(answer) != len(asked):
        raise BackendUnavailableError(f"a storage node was asked for {len(asked)} keys or slots and answers otherwise")
