"""Batched forwarding of single-key commands that need no special handling. Most traffic is of this kind.

`hypercache.routing.forwarding` tracks each command individually. Here all commands for one node are handled as a unit, and their
replies are not inspected. If a reply is an error or the batch cannot be sent, the commands take the individual path.
"""

from __future__ import annotations

from binascii import crc_hqx
from typing import TYPE_CHECKING

from hypercache.errors import MalformedMessageError
from hypercache.resp.replies import request_parts
from hypercache.resp.reply_scanner import are_replies, split_replies
from hypercache.ring import NO_NODE
from hypercache.routing.forwarding import CommandTask
from hypercache.slots import BRACE, SLOT_MASK, slot_of
from hypercache.wire.messages import CommandReply

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.errors import RequestError
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command
    from hypercache.routing.pending_batch import PendingBatch
    from hypercache.wire import Message


def spread(entries: Iterable[Command], requests: Iterable[list[bytes]], primaries: Sequence[int]) -> dict[int, list[int]] | None:
    """Group a batch of commands by the primary of their keys.

    Args:
        entries: the command table entries.
        requests: the commands with their arguments.
        primaries: the primary of each slot.

    Returns:
        The indexes of each node's commands; None if a command does not have exactly one key, or a slot has no primary.
    """
    by_node: dict[int, list[int]] = {}
    for index, (entry, request) in enumerate(zip(entries, requests, strict=True)):
        if not entry.only_key:
            return None
        key = request[entry.only_key]
        node = primaries[crc_hqx(key, 0) & SLOT_MASK if BRACE not in key else slot_of(key)]
        if node in by_node:
            by_node[node].append(index)
        else:
            by_node[node] = [index]
    return None if NO_NODE in by_node else by_node


class ForwardedBatch:
    """The commands of one batch that are sent to one node in one frame.

    Args:
        indexes: the indexes of those commands in the batch.

    Attributes:
        session, indexes: see the arguments.
    """

    __slots__ = ("_entries", "_pending", "_requests", "indexes", "session")

    def __init__(
        self,
        session: Session,
        entries: Sequence[Command],
        requests: Sequence[list[bytes]],
        pending: PendingBatch,
        indexes: Sequence[int],
    ) -> None:
        self.session = session
        self.indexes = indexes
        self._entries = entries
        self._requests = requests
        self._pending = pending

    def commands(self) -> bytes:
        """Return the commands encoded as RESP."""
        requests = self._requests
        parts: list[bytes] = []
        for index in self.indexes:
            parts += request_parts(requests[index])
        return b"".join(parts)

    def tasks(self) -> list[CommandTask]:
        """Return the commands as individual tasks."""
        return [CommandTask(self._entries[index], self._requests[index], self._pending, index) for index in self.indexes]

    def deliver(self, response: Message | RequestError) -> bool:
        """Deliver the replies if none is an error. Otherwise return False, and the caller must handle them individually."""
        if response.__class__ is not CommandReply:
            return False
        data: bytes = response.replies
        if data.startswith(b"-") or b"\n-" in data:
            # An error, or a value that looks like one.
            return False
        pending, indexes = self._pending, self.indexes
        if len(indexes) == pending.count:
            if not are_replies(data, len(indexes)):
                return False
            pending.put_all(data)
            return True
        try:
            replies = split_replies(data, len(indexes))
        except MalformedMessageError:
            return False
        pending.put_some(indexes, replies)
        return True
