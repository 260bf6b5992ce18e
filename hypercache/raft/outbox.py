"""Outgoing Raft messages. Those that promise durability are held until the fsync."""

from typing import TYPE_CHECKING

import msgspec

from hypercache.raft.ready import Outbound
from hypercache.wire.messages import VoteRequest

if TYPE_CHECKING:
    from hypercache.wire.message import Message


class _Unsynced(msgspec.Struct, gc=False):
    """A message that waits for an fsync. `number` is the Ready that makes it durable; 0 until that Ready exists."""

    outbound: Outbound
    number: int = 0


class Outbox:
    """The outgoing messages of one node."""

    __slots__ = ("_messages", "_unsynced", "last_exchange")

    def __init__(self) -> None:
        self.last_exchange = 0  # the number of the last request
        self._messages: list[Outbound] = []
        self._unsynced: list[_Unsynced] = []

    def request(self, to: int, message: Message) -> int:
        """Send a request and return its exchange number."""
        self.last_exchange += 1
        outbound = Outbound(to, message, self.last_exchange, False)
        # Hold a vote request until the candidate's own vote is durable: after a crash it must not campaign in the same term with a
        # different log.
        if type(message) is VoteRequest:
            self._unsynced.append(_Unsynced(outbound))
        else:
            self._messages.append(outbound)
        return self.last_exchange

    def tell(self, to: int, message: Message) -> None:
        """Send a one-way message."""
        self._messages.append(Outbound(to, message, 0, False))

    def reply(self, to: int, message: Message, exchange: int) -> None:
        """Send a response that does not depend on unsynced state."""
        self._messages.append(Outbound(to, message, exchange, True))

    def promise(self, to: int, message: Message, exchange: int) -> None:
        """Send a response once all current state is durable."""
        self._unsynced.append(_Unsynced(Outbound(to, message, exchange, True)))

    @property
    def held_count(self) -> int:
        """The number of messages that wait for an fsync."""
        return len(self._unsynced)

    def bind(self, number: int) -> None:
        """Assign the held messages to the newest unsynced Ready. 0 means that all is durable, and releases them."""
        unsynced = self._unsynced
        if not number:
            self._messages += [item.outbound for item in unsynced]
            unsynced.clear()
            return
        for item in reversed(unsynced):
            if item.number:
                break
            item.number = number

    def release(self, number: int) -> bool:
        """Release the messages held for readies up to ``number``. Return whether there were any."""
        unsynced = self._unsynced
        count = 0
        while count < len(unsynced) and 0 < unsynced[count].number <= number:
            self._messages.append(unsynced[count].outbound)
            count += 1
        del unsynced[:count]
        return count > 0

    def take(self) -> tuple[Outbound, ...]:
        """Return and clear the messages that may be sent now."""
        messages = tuple(self._messages)
        self._messages.clear()
        return messages
