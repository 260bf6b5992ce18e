"""Runs of commands on one key each, where nothing is asked of a node but to pass them on or to run them: the bulk of all traffic.

What `hypercache.routing.forwarding` does with each command by itself is done here with all that go to one node: their replies are
not looked at, unless an error is among them. Then, and where they cannot be sent, they are seen to one by one.
"""

from __future__ import annotations

from binascii import crc_hqx
from typing import TYPE_CHECKING

from hypercache.errors import MalformedMessageError
from hypercache.resp.replies import request_parts
from hypercache.resp.reply_scanner import are_replies, split_replies
from hypercache.ring import NOBODY
from hypercache.routing.forwarding import Piece
from hypercache.slots import BRACE, SLOT_MASK, slot_of
from hypercache.wire.messages import CommandReply

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.errors import RequestError
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command
    from hypercache.routing.router import PendingBatch
    from hypercache.wire import Message


def spread(entries: Iterable[Command], requests: Iterable[list[bytes]], primaries: Sequence[int]) -> dict[int, list[int]] | None:
    """Divide the commands of a run among the nodes that have their keys.

    Args:
        entries: the commands.
        requests: each with its arguments.
        primaries: the primary of each slot.

    Returns:
        By node, the places of its commands in the run; None where one of them has not one key, or a key has no node.
    """
    found: dict[int, list[int]] = {}
    for place, (entry, request) in enumerate(zip(entries, requests, strict=True)):
        if not entry.only_key:
            return None
        key = request[entry.only_key]
        node = primaries[crc_hqx(key, 0) & SLOT_MASK if BRACE not in key else slot_of(key)]
        if node in found:
            found[node].append(place)
        else:
            found[node] = [place]
    return None if NOBODY in found else found


class ForwardedBatch:
    """Commands of one run that one node is sent in one frame.

    Args:
        places: where in the run the commands stand that the node is sent.

    Attributes:
        session, places: as given.
    """

    __slots__ = ("_entries", "_pending", "_requests", "places", "session")

    def __init__(
        self,
        session: Session,
        entries: Sequence[Command],
        requests: Sequence[list[bytes]],
        pending: PendingBatch,
        places: Sequence[int],
    ) -> None:
        self.session = session
        self.places = places
        self._entries = entries
        self._requests = requests
        self._pending = pending

    def commands(self) -> bytes:
        """Return the commands, encoded."""
        requests = self._requests
        parts: list[bytes] = []
        for place in self.places:
            parts += request_parts(requests[place])
        return b"".join(parts)

    def pieces(self) -> list[Piece]:
        """Return the commands one by one."""
        return [Piece(self._entries[place], self._requests[place], self._pending, place) for place in self.places]

    def answered(self, answer: Message | RequestError) -> bool:
        """Take the answer, where it is nothing but good news; otherwise say False, and leave them to be seen to one by one."""
        if answer.__class__ is not CommandReply:
            return False
        data: bytes = answer.replies
        if data.startswith(b"-") or b"\n-" in data:
            # An error, or a value that looks like one.
            return False
        pending, places = self._pending, self.places
        if len(places) == pending.count:
            if not are_replies(data, len(places)):
                return False
            pending.put_all(data)
            return True
        try:
            replies = split_replies(data, len(places))
        except MalformedMessageError:
            return False
        pending.put_some(places, replies)
        return True
